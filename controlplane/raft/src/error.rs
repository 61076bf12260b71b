//! Why the driver refuses something, or cannot go on.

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

/// Why a proposal was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This member does not lead.
    #[error("this member is not the leader")]
    NotLeader,
    /// Too much waits to be committed already.
    #[error("too many changes wait to be committed")]
    Busy,
    /// Longer than [`ENTRY_BYTES_MAX`].
    #[error("the change has {0} bytes; the limit is {ENTRY_BYTES_MAX}")]
    TooLong(usize),
}

/// Why a change of members was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// This member does not lead, or too much waits.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// One at a time.
    #[error("another change of members is under way; ask again when it is done")]
    Pending,
    /// Not a member.
    #[error("{0} is not a member")]
    Unknown(u64),
    /// The leader cannot carry out its own removal.
    #[error("member {0} is the leader; ask again when another one is")]
    Leads(u64),
    /// Nobody would vote any more.
    #[error("member {0} is the last voter")]
    Last(u64),
    /// The others would not be able to go on.
    #[error("only {heard} of the {left} other voters were heard from lately: no majority")]
    NoMajority {
        /// Members left that were heard of lately.
        heard: usize,
        /// Members left.
        left: usize,
    },
}
