//! The order of a volume's snapshots, and which of a schedule's are purged.

use alloc::collections::BTreeSet;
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

/// Whether each of a schedule's snapshots is the first good one in one of the last `keep` periods. Periods without one
/// do not count, so neither an outage nor a jump of a clock empties the history.
///
/// They are given oldest first, each with its time and the volumes of its group. The first with other volumes stays too,
/// so that all of these keep the same moments.
#[must_use]
pub fn first_of_periods<G: Ord>(
    snapshots: &[(SnapshotWorth, u64, G)],
    period_millis: u64,
    keep: u32,
) -> Vec<bool> {
    let (mut seen, mut kept) = (BTreeSet::new(), BTreeSet::new());
    let period = |millis: &u64| millis / period_millis.max(1);
    for (worth, millis, _) in snapshots.iter().rev() {
        kept.extend(
            (*worth == SnapshotWorth::Good && kept.len() < keep as usize).then(|| period(millis)),
        );
    }
    let all = snapshots.iter().map(|(worth, millis, group)| {
        *worth == SnapshotWorth::Good
            && kept.contains(&period(millis))
            && seen.insert((period(millis), group))
    });
    all.collect()
}
