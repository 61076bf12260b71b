//! The calls about operations, their workers and their schedules. The rules are in
//! `controlplane/core/src/state/operation.rs`.

pub(crate) mod ids;
mod repository;
pub(crate) mod schedules;
pub(crate) mod shown;
pub(crate) mod snapshot_access;
pub(crate) mod steering;
pub(crate) mod workers;
