//! The errors after which a member must stop. Errors for callers are in `errors.rs`.

use ashlar_controlplane_core::state::ZoneStateError;
use ashlar_controlplane_core::state::command::CommandError;
use ashlar_env::meta::MetaError;
use ashlar_types::ZoneId;
use ashlar_types::level::FeatureLevel;
use ashlar_zone_raft::{DriverError, StorageError};
use thiserror::Error;

/// Why a member must stop.
#[derive(Debug, Error)]
pub enum MemberError {
    /// Raft or its storage.
    #[error(transparent)]
    Raft(#[from] DriverError),
    /// Raft's storage, at the start.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The metadata store.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// Stored state that cannot be used.
    #[error(transparent)]
    State(#[from] ZoneStateError),
    /// A thread cannot be started.
    #[error("start a thread: {0}")]
    Thread(std::io::Error),
    /// A committed command that this release does not understand.
    #[error("log entry {index}: {cause}")]
    Command {
        /// The entry.
        index: u64,
        /// What is wrong with it.
        cause: CommandError,
    },
    /// It has crashed on an entry that the others have applied.
    #[error("{0}")]
    Halted(String),
    /// Its notes of crashes were lost.
    #[error(
        "this member has applied log entry {0}, which the others have skipped: replace it with `ashlar controlplane remove` and `add`"
    )]
    Diverged(u64),
    /// The zone was upgraded beyond this release.
    #[error("this release does not support the zone's feature level {0}: upgrade it")]
    Level(FeatureLevel),
    /// This member was removed from the zone.
    #[error(
        "member {member} was removed from zone {zone}: its number is never reused; delete its \
         folder; `ashlar controlplane add` assigns a new number"
    )]
    Removed {
        /// This member.
        member: u64,
        /// Its zone.
        zone: ZoneId,
    },
    /// Both the metadata store and the newest snapshot end before the log begins.
    #[error("state up to entry {base} is lost: neither the metadata store nor a snapshot has it")]
    StateLost {
        /// Position before the first entry of the log.
        base: u64,
    },
}
