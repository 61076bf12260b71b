//! The driver's rejections and fatal errors.

use crate::driver::ENTRY_BYTES_MAX;
use crate::storage::StorageError;
use thiserror::Error;

/// Why a member must stop.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DriverError {
    /// Its storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// raft-rs refused the options, or found its state inconsistent.
    #[error("raft: {0}")]
    Raft(String),
}

/// Why a proposal was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This member does not lead.
    #[error("this member is not the leader")]
    NotLeader,
    /// Too much data is uncommitted.
    #[error("too many uncommitted proposals")]
    Busy,
    /// Longer than [`ENTRY_BYTES_MAX`].
    #[error("the change has {0} bytes; the limit is {ENTRY_BYTES_MAX}")]
    TooLong(usize),
}

/// Why a change of members was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// This member is not the leader, or too much data is uncommitted.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Another membership change is pending.
    #[error("another membership change is in progress; try again when it is done")]
    Pending,
    /// Not a member.
    #[error("{0} is not a member")]
    Unknown(u64),
    /// The leader cannot carry out its own removal.
    #[error("member {0} is the leader; retry after a leader change")]
    Leads(u64),
    /// No voter would remain.
    #[error("member {0} is the last voter")]
    Last(u64),
    /// The remaining members would have no quorum.
    #[error("only {heard} of the {left} other voters are reachable: no quorum")]
    NoMajority {
        /// Remaining members that were heard from recently.
        heard: usize,
        /// Members left.
        left: usize,
    },
}
