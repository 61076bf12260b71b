//! The calls about volumes, and what the leader keeps for them.

pub(crate) mod adoption;
pub(crate) mod attach_layers;
pub(crate) mod attachments;
pub(crate) mod classes;
pub(crate) mod create;
pub(crate) mod degraded;
pub(crate) mod delete;
pub(crate) mod groups;
pub(crate) mod grow;
pub(crate) mod ids;
pub(crate) mod locality;
pub(crate) mod master_keys;
pub(crate) mod parameters;
pub(crate) mod publication;
pub(crate) mod readers;
pub(crate) mod recycle_bin;
pub(crate) mod rename;
pub(crate) mod restore;
pub(crate) mod salvage;
pub(crate) mod standby;
pub(crate) mod tokens;
pub(crate) mod unknown_clones;
pub(crate) mod volume_health;
pub(crate) mod volume_limits;
