//! The calls by which operators run a zone: members, nodes, rebuilds, throttles, health, trust and upgrades.

pub(crate) mod addresses;
pub(crate) mod certificates;
pub(crate) mod config;
pub(crate) mod drain;
pub(crate) mod drill;
pub(crate) mod health;
pub(crate) mod hosts;
mod lagging;
pub(crate) mod limit;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod network_change;
pub(crate) mod remirror;
pub(crate) mod removal;
pub(crate) mod throttles;
pub(crate) mod trust;
pub(crate) mod upgrade;
pub(crate) mod witness;
