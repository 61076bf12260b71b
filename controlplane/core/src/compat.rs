//! The released paths of modules that have moved. A new module of the same name takes precedence.

pub use crate::describe::{events, filter, networks, partitions, quarantine, remirror};
pub use crate::liveness::{inquiry, interruption, observe, votes};
pub use crate::place::search_gate as gate;
pub use crate::plan::{balance, drain, elect, moves, primary_balance, salvage_plan, stages};
pub use crate::region::{bulkhead, remote_calls};
pub use crate::state::{
    apply, change, client_tokens as quota, clock, command, deleted_volumes, grow, key, limit,
    missed_growth, raft_snapshot as snapshot, replaced, rescue, salvage, sharing,
};

/// Removal of nodes.
pub mod removal {
    pub use crate::liveness::removable::check;
    pub use crate::state::removal::*;
}
