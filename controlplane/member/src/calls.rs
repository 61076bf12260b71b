//! The handlers of calls about volumes, capacity, operations and the cluster.
//! `member/table.rs` names one for each call.
//!
//! A handler validates its request, and returns the reply or what must be committed first (`step.rs`).

pub(crate) mod capacity;
pub(crate) mod cluster;
pub(crate) mod commit;
pub(crate) mod load;
pub(crate) mod operations;
pub(crate) mod queries;
pub(crate) mod throttling;
pub(crate) mod volumes;
