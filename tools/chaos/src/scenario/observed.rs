//! The quantities for which a scenario can set a minimum or a maximum (`[at-least]`, `[at-most]`).

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;

/// A quantity that a scenario can require.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Observed {
    /// Most nodes that were dead at once.
    DeadNodes,
    /// Most nodes that a large interruption counted as lost.
    NodesInInterruption,
    /// Most nodes that were quarantined at once.
    QuarantinedNodes,
    /// Primaries that nodes lost, for whatever reason.
    Failovers,
    /// Most chunks that lacked replicas or took no writes.
    DegradedChunks,
    /// Most such chunks while there was no space for them.
    ChunksWithoutSpace,
    /// Seconds in which chunks lacked replicas while searches were paused.
    SecondsPaused,
    /// KiB copied to nodes whose disk was replaced, while an operator's limit was set.
    KibToNewDisks,
    /// Creates that were rejected for lack of space (side load `creates`).
    RejectedCreates,
    /// Calls that another zone rejected on behalf of this one (side load `creates`).
    ShedCalls,
    /// Members that were added or removed while another was unreachable (side load `members`).
    MemberChangesInACut,
    /// Snapshots that were cut off on their way to a new member (side load `members`).
    CutSnapshots,
    /// Calls of floods that the zone refused because of load.
    ShedFloodCalls,
    /// Calls by name in another zone that had to name their zone (side load `names`).
    CallsWithZone,
    /// Mean changes of configuration in a sample of the idle volumes, until the zone is whole again.
    ChangesPerIdleChunk,
    /// Restores in another zone that ended while the volume was still stuck (side load `escape`).
    Escapes,
}

impl fmt::Display for Observed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DeadNodes => "dead-nodes",
            Self::NodesInInterruption => "nodes-in-interruption",
            Self::QuarantinedNodes => "quarantined-nodes",
            Self::Failovers => "failovers",
            Self::DegradedChunks => "degraded-chunks",
            Self::ChunksWithoutSpace => "chunks-without-space",
            Self::SecondsPaused => "seconds-paused",
            Self::KibToNewDisks => "kib-to-new-disks",
            Self::RejectedCreates => "rejected-creates",
            Self::ShedCalls => "shed-calls",
            Self::MemberChangesInACut => "member-changes-in-a-cut",
            Self::CutSnapshots => "cut-snapshots",
            Self::ShedFloodCalls => "shed-flood-calls",
            Self::Escapes => "escapes",
            Self::CallsWithZone => "calls-with-zone",
            Self::ChangesPerIdleChunk => "changes-per-idle-chunk",
        })
    }
}

/// Values of such quantities; an absent one is 0.
pub type ObservedCounts = BTreeMap<Observed, u64>;
