//! The table of all warnings and errors that a node logs about its store and its core.
//!
//! The shell logs only these lines for events from the core and the store. The simulator checks the same lines, and
//! fails a scenario that logs one without listing it. Lines about sockets and files are defined where they are logged:
//! the simulation has neither.

use crate::outbox::Alarm;

/// Severity of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Something was damaged or late, and Ashlar handles it.
    Warn,
    /// Needs an operator's attention: something was lost, refused or stopped.
    Error,
}

impl Level {
    /// The level as printed in a log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Warn => "WARN",
            Self::Error => "ERROR",
        }
    }
}

/// One line of the table. Details (chunk, range, cause) are logged as fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLine {
    /// [`Alarm::LacksCommitted`].
    LacksCommitted,
    /// [`Alarm::RolledBack`].
    RolledBack,
    /// A store is older than a peer remembers it.
    StoreRestored,
    /// [`Alarm::TailDiscarded`].
    TailDiscarded,
    /// [`Alarm::CommittedDiscarded`].
    CommittedDiscarded,
    /// [`Alarm::ConfigRefused`].
    ConfigRefused,
    /// [`Alarm::Unreadable`].
    Unreadable,
    /// [`Alarm::Repaired`].
    Repaired,
    /// [`Alarm::Lost`].
    Lost,
    /// [`Alarm::StoreLost`].
    StoreLost,
    /// [`Alarm::ClockRunsAhead`].
    ClockRunsAhead,
    /// A store read returned an error.
    ReadFailed,
    /// Data read from disk does not match its checksum.
    Damaged,
    /// The store has no free space for a record, which blocks it and all later ones.
    Full,
    /// A store cannot continue (a sync or a write failed). If it is the only one, the process exits.
    StoreEnds,
    /// At startup the store found that it has, or may have, lost records of a replica.
    LostPart,
    /// The control plane rejects this node, and retrying will not help.
    Refused,
}

impl LogLine {
    /// All of them.
    pub const ALL: [Self; 17] = [
        Self::LacksCommitted,
        Self::RolledBack,
        Self::StoreRestored,
        Self::TailDiscarded,
        Self::CommittedDiscarded,
        Self::ConfigRefused,
        Self::Unreadable,
        Self::Repaired,
        Self::Lost,
        Self::StoreLost,
        Self::ClockRunsAhead,
        Self::ReadFailed,
        Self::Damaged,
        Self::Full,
        Self::StoreEnds,
        Self::LostPart,
        Self::Refused,
    ];

    /// How loud.
    #[must_use]
    pub const fn level(self) -> Level {
        match self {
            Self::Repaired | Self::TailDiscarded | Self::StoreRestored => Level::Warn,
            Self::LacksCommitted
            | Self::RolledBack
            | Self::CommittedDiscarded
            | Self::ConfigRefused
            | Self::Unreadable
            | Self::Lost
            | Self::StoreLost
            | Self::ClockRunsAhead
            | Self::ReadFailed
            | Self::Damaged
            | Self::Full
            | Self::StoreEnds
            | Self::LostPart
            | Self::Refused => Level::Error,
        }
    }

    /// The text.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::LacksCommitted => {
                "store lost committed writes of this chunk; replica taken out of service"
            }
            Self::RolledBack => {
                "another node has newer data, as after a restore; replica taken out of service"
            }
            Self::StoreRestored => {
                "the store was restored from a snapshot; each replica waits for the control plane"
            }
            Self::TailDiscarded => {
                "discarding a returning replica's last writes; unacknowledged unless a node was restored"
            }
            Self::CommittedDiscarded => {
                "discarding a replica's committed writes, as after a restore or a salvage"
            }
            Self::ConfigRefused => "rejected a configuration that conflicts with this store",
            Self::Unreadable => "blocks of the chunk cannot be read",
            Self::Repaired => "repaired damaged blocks",
            Self::Lost => "no in-sync replica can read these blocks",
            Self::StoreLost => "continuing without a failed store; its replicas are lost",
            Self::ClockRunsAhead => {
                "clock drift exceeds the lease tolerance; confirming reads instead of using leases"
            }
            Self::ReadFailed => "store read failed",
            Self::Damaged => "checksum mismatch in stored blocks",
            Self::Full => "store is out of space; writes are blocked",
            Self::StoreEnds => "the store has failed",
            Self::LostPart => "the store has lost part of this replica; it is suspect and not used",
            Self::Refused => "the control plane rejected this node",
        }
    }
}

impl Alarm {
    /// The line that the shell logs for it.
    #[must_use]
    pub const fn line(&self) -> LogLine {
        match self {
            Self::LacksCommitted { .. } => LogLine::LacksCommitted,
            Self::RolledBack { .. } => LogLine::RolledBack,
            Self::StoreRestored { .. } => LogLine::StoreRestored,
            Self::TailDiscarded { .. } => LogLine::TailDiscarded,
            Self::CommittedDiscarded { .. } => LogLine::CommittedDiscarded,
            Self::ConfigRefused { .. } => LogLine::ConfigRefused,
            Self::Unreadable { .. } => LogLine::Unreadable,
            Self::Repaired { .. } => LogLine::Repaired,
            Self::Lost { .. } => LogLine::Lost,
            Self::StoreLost { .. } => LogLine::StoreLost,
            Self::ClockRunsAhead { .. } => LogLine::ClockRunsAhead,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn every_line_has_words_of_its_own() {
        let words: BTreeSet<&str> = LogLine::ALL.into_iter().map(LogLine::text).collect();
        assert_eq!(words.len(), LogLine::ALL.len());
        assert!(Level::Warn < Level::Error);
    }
}
