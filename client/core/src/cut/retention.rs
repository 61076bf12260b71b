//! The order of a volume's snapshots, and which of a schedule's are purged.

use alloc::vec::Vec;

/// What a snapshot is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotWorth {
    /// Consistent, and not known to be damaged.
    Good,
    /// Not proven consistent.
    Doubtful,
    /// Some of it cannot be read.
    Damaged,
}

/// The sequence number of a snapshot that begins now, given the highest so far. The clock only places snapshots from
/// catalogs that have never seen each other's, as after a copy.
#[must_use]
pub fn next_sequence(highest: u64, unix_millis: u64) -> u64 {
    unix_millis.max(highest.saturating_add(1))
}

/// Where a snapshot goes among others, which are given oldest first.
pub fn place_of(
    sequence: u64,
    mut others: impl DoubleEndedIterator<Item = u64> + ExactSizeIterator,
) -> usize {
    others.rposition(|other| other <= sequence).map_or(0, |before| before + 1)
}

/// Whether each of a schedule's snapshots, given oldest first, is purged. Only a good one displaces a good one. Of the
/// others `keep` stay as well, except damaged ones that would have gone if they were good.
#[must_use]
pub fn purged(snapshots: &[SnapshotWorth], keep: u32) -> Vec<bool> {
    let (mut good, mut doubtful, mut damaged) = (0, 0, 0);
    let is_purged = |worth: &SnapshotWorth| {
        let is_outdated = *worth == SnapshotWorth::Damaged && good >= keep;
        let seen = match worth {
            SnapshotWorth::Good => &mut good,
            SnapshotWorth::Doubtful => &mut doubtful,
            SnapshotWorth::Damaged => &mut damaged,
        };
        *seen += 1;
        *seen > keep || is_outdated
    };
    let mut purged: Vec<bool> = snapshots.iter().rev().map(is_purged).collect();
    purged.reverse();
    purged
}
