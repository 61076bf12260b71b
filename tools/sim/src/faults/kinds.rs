//! Kinds of faults by name, and sets of them.

use std::fmt;
use std::str::FromStr;
use thiserror::Error;

/// A kind of fault that a swarm may draw.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A node's process crashes and restarts.
    CrashNode,
    /// A member's process crashes and restarts; usually the leader's.
    CrashMember,
    /// All processes crash at once and restart.
    CrashAll,
    /// Two nodes are cut off from each other on one network, in one direction or both.
    CutNodes,
    /// A node is cut off from all nodes and members, on both networks. The client still reaches it.
    Isolate,
    /// The client is cut off from a node.
    CutClient,
    /// A node is cut off from a member.
    CutMember,
    /// Two members are cut off from each other.
    CutMembers,
    /// Messages are lost, and their connections with them.
    Loss,
    /// A node's process is paused.
    PauseNode,
    /// A member's process is paused, usually the leader's.
    PauseMember,
    /// A client's process is paused.
    PauseClient,
    /// Connections between two hosts deliver nothing for a while, then everything.
    Clog,
    /// A node is cut off, and its connections break only when TCP times out.
    HalfOpen,
    /// A node's machine loses power: unsynced data is lost, and connections are not refused.
    PowerOff,
    /// A node's messages take many times as long.
    Slow,
    /// Messages are lost anywhere for a moment.
    LossBurst,
    /// A node's disk stalls.
    StallDisk,
    /// A node's disk is nearly full for a while.
    ShortOfSpace,
    /// Reads of a node's disk fail for a moment.
    FailReads,
    /// A sync of a node's journal fails; its process exits, as it must.
    FailSync,
    /// A node's disk is replaced by an empty one, once.
    NewDisk,
    /// The volume is attached elsewhere by force, once; the former client keeps writing.
    Reattach,
    /// The client's process crashes and is restarted.
    RestartClient,
    /// A member's wall clock jumps.
    JumpClock,
    /// A node's monotonic clock runs up to 10 % fast or slow.
    Drift,
    /// A node's data core stalls while its beats continue.
    StallCore,
    /// An operator drains a node, or cancels a drain.
    Drain,
    /// The disk of one node corrupts a block, loses or misplaces a write, or returns old content.
    BadDisk,
    /// Another volume is created, and deleted after a while.
    ShortLived,
    /// An operator grows the volume.
    Grow,
    /// A node is isolated and its machine refuses connections: it appears dead immediately, but is alive.
    TurnAway,
    /// A partition of nodes and members into two sets. The client may be in one of them.
    Partition,
    /// Reads of a node's disks take up to 6 s for a while, and return the content from when they were submitted.
    LateReads,
    /// Additional clients use their own volumes during the whole run.
    SeveralVolumes,
    /// A member's disk is lost. The member is removed, and another one added.
    ReplaceMember,
    /// Stores are small, and another node joins: replicas move until all nodes are balanced.
    AddNode,
    /// Another client's volume is deleted while in use, and its name is reused.
    NameAgain,
    /// The first volume has chunks of the real size, and trims that may be as long.
    RealChunks,
    /// The first volume gets writes of up to 1 MiB, 64 at a time, over slow links.
    Bulk,
    /// All stores are full together for some seconds, while hundreds of writes are in flight.
    FullStores,
    /// All in-sync replicas of a chunk are lost while it has a stale one, and an operator salvages the volume; once.
    Salvage,
    /// An idle volume has up to some hundreds of chunks.
    ManyChunks,
    /// Dozens of volumes are created and deleted, several at a time.
    Churn,
    /// Wall clocks of members are wrong by up to ten years for some seconds.
    YearsWrong,
    /// An identical clone of the client's host boots, once; the original keeps writing.
    CloneClient,
    /// A node, or one of its disks, is put back to a snapshot; once.
    Restore,
    /// An operator sets and changes the IOPS and bandwidth limits of the first volume.
    LimitVolume,
    /// A worker takes snapshots of the first volume, one after another.
    Snapshots,
    /// An operator changes the number of the first volume's replicas, and puts nodes into maintenance.
    PlannedWork,
    /// An operator takes and deletes local snapshots of the first volume.
    Layers,
    /// The zone begins at the previous feature level, and an operator finalizes the upgrade.
    Upgrade,
    /// After the zone has recovered, two nodes are put back to snapshots that were taken during the faults.
    RestorePair,
    /// A member is put back to a snapshot; once.
    RestoreMember,
}

/// The node's log line when it continues without a store.
const LOST: &str = "continuing without a failed store";

/// Warnings caused by a salvage, and by a node whose store it revoked.
const OF_A_SALVAGE: &[&str] = &[
    "proposed a salvage",
    "the control plane rejected this node",
    "node registration rejected",
    "the node registered without one of its stores",
];

impl FaultKind {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 54] = [
        Self::CrashNode,
        Self::CrashMember,
        Self::CrashAll,
        Self::CutNodes,
        Self::Isolate,
        Self::CutClient,
        Self::CutMember,
        Self::CutMembers,
        Self::Loss,
        Self::PauseNode,
        Self::PauseMember,
        Self::PauseClient,
        Self::Clog,
        Self::HalfOpen,
        Self::PowerOff,
        Self::Slow,
        Self::LossBurst,
        Self::StallDisk,
        Self::ShortOfSpace,
        Self::FailReads,
        Self::FailSync,
        Self::NewDisk,
        Self::Reattach,
        Self::RestartClient,
        Self::JumpClock,
        Self::Drift,
        Self::StallCore,
        Self::Drain,
        Self::BadDisk,
        Self::ShortLived,
        Self::Grow,
        Self::TurnAway,
        Self::Partition,
        Self::LateReads,
        Self::SeveralVolumes,
        Self::ReplaceMember,
        Self::AddNode,
        Self::NameAgain,
        Self::RealChunks,
        Self::Bulk,
        Self::FullStores,
        Self::Salvage,
        Self::ManyChunks,
        Self::Churn,
        Self::YearsWrong,
        Self::CloneClient,
        Self::Restore,
        Self::LimitVolume,
        Self::Snapshots,
        Self::PlannedWork,
        Self::Layers,
        Self::Upgrade,
        Self::RestorePair,
        Self::RestoreMember,
    ];

    /// Kinds that give a zone its size and age (`age.rs`).
    pub const OF_AGE: [Self; 3] = [Self::ManyChunks, Self::Churn, Self::YearsWrong];

    /// Kinds that replace the usual load (`loads.rs`). A seed has at most one.
    pub(crate) const LOADS: [Self; 3] = [Self::RealChunks, Self::Bulk, Self::FullStores];

    /// Number of kinds when seeds were first recorded. Later kinds are drawn after everything else, so that seeds
    /// still draw the same as before.
    const FIRST_ONES: usize = 27;

    /// The original kinds, and those added later.
    pub(crate) fn first_and_later() -> (&'static [Self], &'static [Self]) {
        Self::ALL.split_at(Self::FIRST_ONES)
    }

    /// Its name on the command line and in the tally of a run.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CrashNode => "crash-node",
            Self::CrashMember => "crash-member",
            Self::CrashAll => "crash-all",
            Self::CutNodes => "cut-nodes",
            Self::Isolate => "isolate",
            Self::CutClient => "cut-client",
            Self::CutMember => "cut-member",
            Self::CutMembers => "cut-members",
            Self::Loss => "loss",
            Self::PauseNode => "pause-node",
            Self::PauseMember => "pause-member",
            Self::PauseClient => "pause-client",
            Self::Clog => "clog",
            Self::HalfOpen => "half-open",
            Self::PowerOff => "power-off",
            Self::Slow => "slow",
            Self::LossBurst => "loss-burst",
            Self::StallDisk => "stall-disk",
            Self::ShortOfSpace => "short-of-space",
            Self::FailReads => "fail-reads",
            Self::FailSync => "fail-sync",
            Self::NewDisk => "new-disk",
            Self::Reattach => "reattach",
            Self::RestartClient => "restart-client",
            Self::JumpClock => "jump-clock",
            Self::Drift => "drift",
            Self::StallCore => "stall-core",
            Self::Drain => "drain",
            Self::BadDisk => "bad-disk",
            Self::ShortLived => "short-lived",
            Self::Grow => "grow",
            Self::TurnAway => "turn-away",
            Self::Partition => "partition",
            Self::LateReads => "late-reads",
            Self::SeveralVolumes => "several-volumes",
            Self::ReplaceMember => "replace-member",
            Self::AddNode => "add-node",
            Self::NameAgain => "name-again",
            Self::RealChunks => "real-chunks",
            Self::Bulk => "bulk",
            Self::FullStores => "full-stores",
            Self::Salvage => "salvage",
            Self::ManyChunks => "many-chunks",
            Self::Churn => "churn",
            Self::YearsWrong => "years-wrong",
            Self::CloneClient => "clone-client",
            Self::Restore => "restore",
            Self::LimitVolume => "limit-volume",
            Self::PlannedWork => "planned-work",
            Self::Layers => "layers",
            Self::Upgrade => "upgrade",
            Self::RestorePair => "restore-pair",
            Self::RestoreMember => "restore-member",
            Self::Snapshots => "snapshots",
        }
    }

    /// Substrings of the warnings and errors that it causes. Any other such line is a violation.
    pub(crate) const fn lines(self) -> &'static [&'static str] {
        match self {
            Self::FailReads => &["store read failed", "Unreadable", "Repaired"],
            Self::BadDisk => &[
                "checksum mismatch in stored blocks",
                "store read failed",
                "Unreadable",
                "Repaired",
            ],
            // A node with several stores continues with the others, and registers again.
            Self::FailSync => {
                &["the store has failed", LOST, "the node registered without one of its stores"]
            }
            // With a replaced disk it comes back while its previous process still counts as up: it retries until that
            // one has been silent long enough.
            Self::NewDisk => &[
                "the node registered without one of its stores",
                "node registration rejected",
                "the control plane rejected this node",
            ],
            Self::Salvage => OF_A_SALVAGE,
            Self::Restore => {
                &["replica taken out of service", "rejected a configuration", "StoreRestored"]
            }
            // Raft logs this when a leader has lost its quorum and steps down, as it must.
            Self::CrashMember
            | Self::CrashAll
            | Self::CutMembers
            | Self::Partition
            | Self::PauseMember
            | Self::ReplaceMember
            | Self::RestoreMember
            | Self::Loss
            | Self::LossBurst => &["stepped down to follower since quorum is not active"],
            _nothing_is_logged => &[],
        }
    }

    /// Whether it occurs at most once per run.
    pub(crate) const fn is_injected_once(self) -> bool {
        matches!(self, Self::NewDisk | Self::Reattach)
    }

    /// Kinds that occur at a point in time, for pairs of them.
    pub fn injectable() -> impl Iterator<Item = Self> + Clone {
        Self::ALL.into_iter().filter(|kind| kind.weight() > 0)
    }

    /// Its weight among the enabled kinds.
    pub(crate) const fn weight(self) -> u64 {
        match self {
            Self::CrashNode => 6,
            Self::CrashMember | Self::CutNodes | Self::PauseNode | Self::Clog => 3,
            Self::CutClient
            | Self::CutMember
            | Self::Isolate
            | Self::PauseMember
            | Self::HalfOpen
            | Self::PowerOff
            | Self::StallDisk
            | Self::FailSync
            | Self::StallCore
            | Self::TurnAway
            | Self::Partition
            | Self::Slow => 2,
            Self::CrashAll
            | Self::CutMembers
            | Self::PauseClient
            | Self::LossBurst
            | Self::NewDisk
            | Self::Reattach
            | Self::RestartClient
            | Self::JumpClock
            | Self::ShortOfSpace
            | Self::FailReads
            | Self::Drain
            | Self::BadDisk
            | Self::ShortLived
            | Self::Grow
            | Self::LateReads
            | Self::ReplaceMember
            | Self::NameAgain
            | Self::Drift => 1,
            // These are in effect during the whole run if they are enabled.
            Self::Loss | Self::SeveralVolumes | Self::AddNode | Self::RealChunks | Self::Bulk => 0,
            // These have their own schedules.
            Self::FullStores
            | Self::CloneClient
            | Self::Salvage
            | Self::ManyChunks
            | Self::Churn
            | Self::Restore
            | Self::LimitVolume
            | Self::PlannedWork
            | Self::Layers
            | Self::Upgrade
            | Self::RestorePair
            | Self::RestoreMember
            | Self::Snapshots
            | Self::YearsWrong => 0,
        }
    }
}

impl FromStr for FaultKind {
    type Err = UnknownKind;

    fn from_str(text: &str) -> Result<Self, UnknownKind> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| UnknownKind(text.to_owned()))
    }
}

/// An unknown fault name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("there is no fault {0:?}; the kinds are: {all}", all = Kinds::ALL)]
pub struct UnknownKind(String);

/// A set of kinds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Kinds(u64);

const _: () = assert!(FaultKind::ALL.len() <= 64, "a set is 64 bits");

impl Kinds {
    /// No kind.
    pub const NONE: Self = Self(0);
    /// Every kind.
    pub const ALL: Self = Self(u64::MAX);
    /// The kinds that each occur in half of the seeds. The rest change a whole run, and are drawn last and more rarely,
    /// so a seed with only the common kinds runs as if the rest did not exist.
    pub const COMMON: Self = Self((1 << FaultKind::RealChunks as u64) - 1);

    /// The kinds up to [`FaultKind::Layers`], for seeds that were recorded before the later ones existed.
    pub const UP_TO_LAYERS: Self = Self((1 << FaultKind::Upgrade as u64) - 1);

    /// The set with one more kind.
    #[must_use]
    pub const fn with(self, kind: FaultKind) -> Self {
        Self(self.0 | 1 << kind as u64)
    }

    /// The set with one kind less.
    #[must_use]
    pub const fn without(self, kind: FaultKind) -> Self {
        Self(self.0 & !(1 << kind as u64))
    }

    /// Whether a kind is in the set.
    #[must_use]
    pub const fn contains(self, kind: FaultKind) -> bool {
        self.0 & (1 << kind as u64) != 0
    }

    /// Kinds that are in both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The kinds, in order.
    pub fn iter(self) -> impl Iterator<Item = FaultKind> {
        FaultKind::ALL.into_iter().filter(move |kind| self.contains(*kind))
    }

    /// The number of kinds.
    #[must_use]
    pub fn len(self) -> usize {
        self.iter().count()
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

impl fmt::Display for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.iter().map(FaultKind::name).collect();
        f.write_str(if names.is_empty() { "none".into() } else { names.join(",") }.as_str())
    }
}

impl fmt::Debug for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Kinds {
    type Err = UnknownKind;

    /// Comma-separated names, `all`, or `none`.
    fn from_str(text: &str) -> Result<Self, UnknownKind> {
        match text {
            "all" => Ok(Self::ALL),
            "none" => Ok(Self::NONE),
            names => names.split(',').try_fold(Self::NONE, |set, name| {
                let kind: FaultKind = name.trim().parse()?;
                Ok(set.with(kind))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_reads_back_as_it_is_written_and_a_wrong_name_is_named() {
        for set in [Kinds::NONE, Kinds::NONE.with(FaultKind::Loss).with(FaultKind::CrashAll)] {
            assert_eq!(set.to_string().parse::<Kinds>().unwrap(), set);
        }
        let error = "crash-node,meteor".parse::<Kinds>().unwrap_err().to_string();
        assert!(error.contains("\"meteor\"") && error.contains("pause-node"), "{error}");
        assert_eq!(Kinds::ALL.without(FaultKind::Loss).len(), FaultKind::ALL.len() - 1);
    }
}
