//! Counts what happens in a history: the limits of a scene, and the faults that a counterexample needs.

use std::fmt;

/// Numbers of faults and other special events: those that a scene allows, or those that a history has needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Faults {
    /// Restores of one node each.
    pub restores: u8,
    /// The restores among these that resume a node with its memory.
    pub with_memory: u8,
    /// Snapshots that are taken after the scene's past, so that two nodes can go back to different times.
    pub later_snapshots: u8,
    /// Crashes of one node, or of all at once. The stop of a node for its restore does not count.
    pub crashes: u8,
    /// Timeouts against a running node: it is removed, deposed, or not heard during a brief wait.
    pub partitions: u8,
    /// Acknowledged writes that the replicas do not record as committed at once.
    pub unrecorded_writes: u8,
    /// Writes that reach one disk before their primary crashes.
    pub torn_writes: u8,
    /// Elections in which the former primary stays in sync.
    pub handovers: u8,
    /// Changes of the generation.
    pub attaches: u8,
    /// Replicas that lose their data and report that.
    pub damages: u8,
}

impl Faults {
    pub(super) const NONE: Self = Self {
        restores: 0,
        with_memory: 0,
        later_snapshots: 0,
        crashes: 0,
        partitions: 0,
        unrecorded_writes: 0,
        torn_writes: 0,
        handovers: 0,
        attaches: 0,
        damages: 0,
    };

    const fn named(self) -> [(&'static str, u8); 10] {
        [
            ("restore", self.restores),
            ("memory", self.with_memory),
            ("later-snapshot", self.later_snapshots),
            ("crash", self.crashes),
            ("partition", self.partitions),
            ("unrecorded", self.unrecorded_writes),
            ("torn", self.torn_writes),
            ("handover", self.handovers),
            ("attach", self.attaches),
            ("damage", self.damages),
        ]
    }

    /// Whether no number is higher than in `limit`.
    #[must_use]
    pub fn is_within(self, limit: Self) -> bool {
        self.named().iter().zip(limit.named()).all(|((_, count), (_, most))| *count <= most)
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = self.named().into_iter().filter(|(_, count)| *count > 0);
        let words: Vec<String> = used.map(|(name, count)| format!("{count} {name}")).collect();
        f.write_str(&words.join(", "))
    }
}

/// How much may happen after the snapshots, or how much has. Starts, openings and fills need no limit of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    /// Client writes. Together with torn writes, at most four.
    pub(super) writes: u8,
    /// Elections, and removals of secondaries.
    pub(super) changes: u8,
    pub(super) faults: Faults,
}
