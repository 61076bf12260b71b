//! Records reads and writes of a volume's blocks, and checks that they are linearizable.
//!
//! Writes to a block are sequential, each with a higher version than the previous one; reads happen
//! at any time. Such a history is linearizable exactly if each read returns
//! - at least every version that was acknowledged, or returned by a completed read, before it
//!   began;
//! - at most the newest version whose write began before the read ended.

use std::collections::BTreeMap;
use std::time::Instant;

pub(crate) mod record;
pub mod stamp;

/// A completed request.
#[derive(Debug, Clone, Copy)]
pub struct HistoryEvent {
    /// The block.
    pub block: u64,
    /// Version written or returned.
    pub version: u64,
    /// A write, or a read.
    pub write: bool,
    /// When the request was sent.
    pub began: Instant,
    /// When the answer arrived.
    pub ended: Instant,
}

/// A read that violates linearizability.
#[derive(Debug, PartialEq, Eq)]
pub struct LinearizabilityViolation {
    /// The block.
    pub block: u64,
    /// The version that it returned.
    pub returned: u64,
    /// The lowest version allowed.
    pub floor: u64,
    /// The highest version allowed.
    pub ceiling: u64,
}

/// Checks completed requests; returns every read that violates linearizability.
#[must_use]
pub fn check(events: &[HistoryEvent]) -> Vec<LinearizabilityViolation> {
    let mut by_block: BTreeMap<u64, Vec<HistoryEvent>> = BTreeMap::new();
    for event in events {
        by_block.entry(event.block).or_default().push(*event);
    }
    by_block.into_values().flat_map(|events| check_block_history(&events)).collect()
}

fn check_block_history(events: &[HistoryEvent]) -> Vec<LinearizabilityViolation> {
    // For each moment, the highest version completed by then, and the highest one begun by then.
    let settled = running_maximum(events.iter().map(|event| (event.ended, event.version)));
    let begun = running_maximum(events.iter().filter(|e| e.write).map(|e| (e.began, e.version)));
    let mut violations = Vec::new();
    for read in events.iter().filter(|event| !event.write) {
        let floor = highest_before(&settled, read.began);
        let ceiling = highest_before(&begun, read.ended);
        if read.version < floor || read.version > ceiling {
            let (block, returned) = (read.block, read.version);
            violations.push(LinearizabilityViolation { block, returned, floor, ceiling });
        }
    }
    violations
}

fn running_maximum(points: impl Iterator<Item = (Instant, u64)>) -> Vec<(Instant, u64)> {
    let mut points: Vec<_> = points.collect();
    points.sort_unstable();
    let mut highest = 0;
    for (_, version) in &mut points {
        highest = highest.max(*version);
        *version = highest;
    }
    points
}

/// The highest version of a point strictly before `moment`.
fn highest_before(points: &[(Instant, u64)], moment: Instant) -> u64 {
    let count = points.partition_point(|(at, _)| *at < moment);
    let last = count.checked_sub(1).and_then(|last| points.get(last));
    last.map_or(0, |(_, version)| *version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Requests as (write, version, began, ended), in milliseconds.
    fn verdict(requests: &[(bool, u64, u64, u64)]) -> usize {
        let zero = Instant::now();
        let at = |millis| zero + Duration::from_millis(millis);
        let events: Vec<HistoryEvent> = requests
            .iter()
            .map(|(write, version, began, ended)| HistoryEvent {
                block: 7,
                version: *version,
                write: *write,
                began: at(*began),
                ended: at(*ended),
            })
            .collect();
        check(&events).len()
    }

    #[test]
    fn a_concurrent_read_may_return_either() {
        let writes = [(true, 1, 0, 10), (true, 2, 20, 40)];
        for version in [1, 2] {
            assert_eq!(verdict(&[&writes[..], &[(false, version, 15, 30)]].concat()), 0);
        }
    }

    #[test]
    fn a_stale_read_a_lost_write_and_one_that_was_seen_and_unseen_are_found() {
        assert_eq!(verdict(&[(true, 1, 0, 10), (true, 2, 20, 30), (false, 1, 31, 40)]), 1);
        assert_eq!(verdict(&[(true, 1, 0, 10), (false, 0, 11, 12)]), 1);
        let unseen = [(true, 1, 0, 100), (false, 1, 10, 20), (false, 0, 30, 40)];
        assert_eq!(verdict(&unseen), 1);
        assert_eq!(verdict(&[(true, 1, 50, 60), (false, 1, 10, 20)]), 1, "from the future");
    }
}
