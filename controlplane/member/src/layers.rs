//! Local snapshots, reverts and linked clones: their calls, and the rounds in which nodes carry them out.

pub(crate) mod clones;
pub(crate) mod flatten;
pub(crate) mod reverts;
pub(crate) mod rounds;
pub(crate) mod schedules;
pub(crate) mod shown;
pub(crate) mod sizes;
pub(crate) mod snapshots;
