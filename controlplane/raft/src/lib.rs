//! raft-rs as a synchronous state machine with an injected RNG.
//!
//! Input enters through [`Driver::tick`], [`Driver::step`] and [`Driver::propose`]; [`Driver::settle`] then persists
//! Raft's state, and only afterwards releases messages and committed entries. No threads, clock or randomness of its
//! own: the same inputs and the same RNG give the same bytes. raft-rs needs std and draws its own random numbers;
//! [`driver`] explains how they are replaced.
//!
//! Left to the caller: the meaning of entries, the transport, and when to compact.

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
