//! raft-rs as a synchronous state machine with injected random numbers.
//!
//! Input goes in by [`Driver::tick`], [`Driver::step`], [`Driver::propose`]; then
//! [`Driver::settle`] persists what Raft wants persisted and only after that releases messages and
//! committed entries. No threads, no clock, no randomness of its own: the same inputs and the same
//! rng give the same bytes. raft-rs needs std and rolls rng of its own; [`driver`] says how
//! these are replaced.
//!
//! What it does not know: what the entries mean, how messages travel, when to compact.

mod compaction;
pub mod driver;
mod error;
mod keep_alive;
mod logger;
mod message;
mod persistent;
mod snapshot;
mod storage;

pub use compaction::{Compaction, WrittenSnapshot};
pub use driver::{
    ChangeError, CommittedEntry, Driver, DriverError, ProposeError, RaftOptions, RaftOutbox,
    RaftStatus, ReadIndex,
};
pub use message::{EncodedMessage, MemberChange, MessageError, PAYLOAD_VERSION};
pub use persistent::PersistentState;
pub use storage::{StartMode, StorageError};

#[cfg(test)]
mod tests;
