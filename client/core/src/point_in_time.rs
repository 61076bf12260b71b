//! Holds writes back while a volume is copied, so that the copy is a point-in-time image.
//!
//! The volume is divided into regions, which are copied in any order. A write to a region waits until that region is
//! copied; all other requests proceed. No data is stored apart from the copy.
//!
//! Invariants:
//! - a request submitted after the point in time changes no region before it is copied;
//! - overlapping writes proceed in submission order, and a flush after all earlier writes. A flush does not wait for
//!   zeroings: no caller relies on an unacknowledged one;
//! - a region that a held write waits for is among the next to be copied ([`PointInTimeCopy::wanted`]).
//!
//! Writes in flight at the point in time appear in the copy fully, partly or not at all, as after a power cut.

use crate::input::{Io, OpId};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::Time;
use core::time::Duration;

/// Unit of copying. A write waits a few milliseconds for one region; smaller regions would need more requests.
pub const REGION_BYTES: u64 = 1 << 20;

/// How long a write may wait while none of its regions is copied. The copy is then aborted, not the write. Longer than
/// a failover.
pub const HELD_MAX: Duration = Duration::from_secs(5);

/// Limit on a write's total wait, even if the copy makes progress for it. The kernel blocks other writes to a file
/// during a trim, so a mounted file system stalls that long. Operating systems time out a disk after 30 s.
const TOTAL_MAX: Duration = Duration::from_secs(15);

/// Maximum number of regions prioritised at a time.
const WANTED_MAX: usize = 8;

/// The released requests, in order.
pub type ReleasedRequests = VecDeque<(OpId, Io)>;

/// A volume copy in progress.
#[derive(Debug)]
pub struct PointInTimeCopy {
    /// Runs of uncopied regions: maps the first region to the end (exclusive).
    uncopied: BTreeMap<u64, u64>,
    /// In order of submission.
    held: Vec<HeldRequest>,
    /// How many of them are writes: flushes wait for these.
    writes: usize,
    /// The earliest deadline among them.
    due: Option<Time>,
    /// How many times a held request was compared with all others.
    #[cfg(test)]
    checked: usize,
}

#[derive(Debug)]
struct HeldRequest {
    op: OpId,
    request: Io,
    submitted: Time,
    /// When it was held, or when a region that it waits for was last copied: a long trim waits for thousands.
    since: Time,
}

impl PointInTimeCopy {
    /// Starts a copy of a volume of this size. Later growth is not copied.
    #[must_use]
    pub fn new(size_bytes: u64) -> Self {
        let uncopied = BTreeMap::from([(0, size_bytes.div_ceil(REGION_BYTES))]);
        Self {
            uncopied,
            held: Vec::new(),
            writes: 0,
            due: None,
            #[cfg(test)]
            checked: 0,
        }
    }

    /// Returns the request if it may proceed at once. Otherwise holds it, to be released later.
    #[must_use]
    pub fn submit(&mut self, now: Time, op: OpId, request: Io) -> Option<Io> {
        if self.must_wait(&request) {
            self.hold(HeldRequest { op, request, submitted: now, since: now });
            return None;
        }
        Some(request)
    }

    fn hold(&mut self, held: HeldRequest) {
        // A flush has no deadline of its own: it waits for writes that are also held.
        if held.request.writes() {
            let due = (held.since + HELD_MAX).min(held.submitted + TOTAL_MAX);
            self.due = Some(self.due.map_or(due, |first| first.min(due)));
        }
        self.writes += usize::from(matches!(held.request, Io::Write { .. }));
        self.held.push(held);
    }

    /// Whether a request must wait for the copy or for a held request.
    fn must_wait(&self, request: &Io) -> bool {
        match request {
            Io::Read { .. } | Io::Survey { .. } => false,
            Io::Flush => self.writes > 0,
            Io::Write { .. } | Io::Zero { .. } => {
                self.uncopied_of(request).next().is_some()
                    || self.held.iter().any(|held| overlap(&held.request, request))
            }
        }
    }

    /// Marks a region as copied, and releases the requests that only it blocked.
    pub fn copied(&mut self, now: Time, region: u64, released: &mut ReleasedRequests) {
        self.remove(region);
        let copied = (region * REGION_BYTES, REGION_BYTES);
        // Only requests that overlap the region, or a request released because of it, can be released.
        let mut opened = vec![copied];
        (self.writes, self.due) = (0, None);
        for mut held in core::mem::take(&mut self.held) {
            let range = held.request.range();
            let is_met =
                range.is_none_or(|range| opened.iter().any(|other| ranges_overlap(range, *other)));
            // `self.held` contains the earlier requests that still wait.
            if is_met && !self.evaluate(&held.request) {
                opened.extend(range.filter(|range| !is_range_within(*range, copied)));
                released.push_back((held.op, held.request));
                continue;
            }
            if range.is_some_and(|range| ranges_overlap(range, copied)) {
                held.since = now;
            }
            self.hold(held);
        }
    }

    /// [`Self::must_wait`] for a held request.
    fn evaluate(&mut self, request: &Io) -> bool {
        #[cfg(test)]
        {
            self.checked += 1;
        }
        self.must_wait(request)
    }

    /// The copy is complete or aborted: releases all requests.
    pub fn end(self, released: &mut ReleasedRequests) {
        released.extend(self.held.into_iter().map(|held| (held.op, held.request)));
    }

    /// The regions to copy next, because writes wait for them.
    #[must_use]
    pub fn wanted(&self) -> Vec<u64> {
        let mut wanted = Vec::new();
        // One region per request first, so that a long trim does not starve the others.
        for of_each in [1, WANTED_MAX] {
            for held in &self.held {
                for region in self.uncopied_of(&held.request).take(of_each) {
                    if wanted.len() == WANTED_MAX {
                        return wanted;
                    }
                    if !wanted.contains(&region) {
                        wanted.push(region);
                    }
                }
            }
        }
        wanted
    }

    /// When the copy must be aborted, unless it makes progress for the request with the earliest deadline.
    #[must_use]
    pub const fn due(&self) -> Option<Time> {
        self.due
    }

    /// The uncopied regions that a request modifies, last first.
    fn uncopied_of(&self, request: &Io) -> impl Iterator<Item = u64> {
        let (offset, len) = request.range().unwrap_or_default();
        let start = offset / REGION_BYTES;
        let end = offset.saturating_add(len).div_ceil(REGION_BYTES);
        // The runs are disjoint, so in reverse order each one ends before the previous one.
        let runs = self.uncopied.range(..end).rev().take_while(move |(_, last)| **last > start);
        runs.flat_map(move |(first, last)| ((*first).max(start)..(*last).min(end)).rev())
    }

    fn remove(&mut self, region: u64) {
        let Some((&first, &end)) = self.uncopied.range(..=region).next_back() else { return };
        if end <= region {
            return;
        }
        self.uncopied.remove(&first);
        if first < region {
            self.uncopied.insert(first, region);
        }
        if region + 1 < end {
            self.uncopied.insert(region + 1, end);
        }
    }
}

fn overlap(one: &Io, other: &Io) -> bool {
    one.range().zip(other.range()).is_some_and(|(one, other)| ranges_overlap(one, other))
}

/// Whether two (offset, length) ranges overlap.
fn ranges_overlap((a, a_len): (u64, u64), (b, b_len): (u64, u64)) -> bool {
    a < b.saturating_add(b_len) && b < a.saturating_add(a_len)
}

/// Whether the first range lies within the second one.
fn is_range_within((a, a_len): (u64, u64), (b, b_len): (u64, u64)) -> bool {
    b <= a && a.saturating_add(a_len) <= b.saturating_add(b_len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    const R: u64 = REGION_BYTES;

    fn write(offset: u64, len: u64) -> Io {
        Io::Write { offset, data: Bytes::from(vec![1; usize::try_from(len).unwrap()]) }
    }

    fn at(second: u64) -> Time {
        Time::ZERO + Duration::from_secs(second)
    }

    /// Submits a request at second `op`; returns whether it proceeds at once.
    fn proceeds(moment: &mut PointInTimeCopy, op: u64, request: Io) -> bool {
        moment.submit(at(op), OpId(op), request).is_some()
    }

    fn copy_at(moment: &mut PointInTimeCopy, second: u64, region: u64) -> Vec<u64> {
        let mut released = ReleasedRequests::new();
        moment.copied(at(second), region, &mut released);
        released.into_iter().map(|(op, _)| op.0).collect()
    }

    fn copy(moment: &mut PointInTimeCopy, region: u64) -> Vec<u64> {
        copy_at(moment, 9, region)
    }

    #[test]
    fn a_write_waits_for_its_own_regions_and_for_nothing_else() {
        let mut moment = PointInTimeCopy::new(10 * R);
        assert!(!proceeds(&mut moment, 1, write(3 * R + 5, 7)));
        assert!(!proceeds(&mut moment, 2, write(5 * R - 1, 2)));
        assert!(proceeds(&mut moment, 3, Io::Read { offset: 3 * R, len: 4096 }));
        assert!(proceeds(&mut moment, 4, write(10 * R, 9)), "the volume has grown since");
        assert_eq!(moment.wanted(), [3, 5, 4]);
        assert!(copy(&mut moment, 0).is_empty());
        assert!(copy(&mut moment, 4).is_empty());
        assert_eq!(copy(&mut moment, 3), [1]);
        assert_eq!(copy(&mut moment, 5), [2]);
        assert!(moment.wanted().is_empty() && moment.due().is_none());
        assert!(proceeds(&mut moment, 5, write(3 * R, 3 * R)), "all of it is copied");
        assert!(!proceeds(&mut moment, 6, write(0, 3 * R)), "the first one alone is");
        assert_eq!(moment.wanted(), [2, 1]);
    }

    #[test]
    fn overlapping_writes_and_flushes_stay_in_order() {
        let mut moment = PointInTimeCopy::new(4 * R);
        assert!(proceeds(&mut moment, 1, Io::Flush));
        assert!(copy(&mut moment, 0).is_empty());
        assert!(!proceeds(&mut moment, 2, write(0, R + 1)));
        assert!(!proceeds(&mut moment, 3, write(10, 1)), "an earlier write over it waits");
        assert!(proceeds(&mut moment, 4, Io::Read { offset: 10, len: 1 }));
        assert!(!proceeds(&mut moment, 5, Io::Flush));
        assert!(!proceeds(&mut moment, 6, Io::Zero { offset: 2 * R, len: R }));
        assert_eq!(copy(&mut moment, 1), [2, 3, 5]);
        assert_eq!(copy(&mut moment, 2), [6]);
    }

    #[test]
    fn a_long_trim_keeps_no_other_write_waiting() {
        let mut moment = PointInTimeCopy::new(1000 * R);
        assert!(!proceeds(&mut moment, 1, Io::Zero { offset: 0, len: 900 * R }));
        assert!(!proceeds(&mut moment, 2, write(950 * R, 1)));
        let wanted = moment.wanted();
        assert_eq!((wanted.len(), &wanted[..2]), (WANTED_MAX, &[899, 950][..]));
    }

    #[test]
    fn a_long_trim_ends_no_copy_that_advances_and_keeps_no_flush_waiting() {
        let mut moment = PointInTimeCopy::new(100 * R);
        assert!(!proceeds(&mut moment, 1, Io::Zero { offset: 0, len: 9 * R }));
        assert!(proceeds(&mut moment, 2, Io::Flush));
        for second in 2..10 {
            assert!(copy_at(&mut moment, second, second - 2).is_empty());
            assert_eq!(moment.due(), Some(at(second) + HELD_MAX));
        }
        // A request for which the copy makes no progress is stuck, even if others advance.
        assert!(!proceeds(&mut moment, 10, write(80 * R, 1)));
        assert!(!proceeds(&mut moment, 11, Io::Zero { offset: 60 * R, len: 10 * R }));
        assert_eq!(copy_at(&mut moment, 12, 8), [1]);
        assert!(copy_at(&mut moment, 13, 60).is_empty());
        assert_eq!(moment.due(), Some(at(10) + HELD_MAX));
    }

    #[test]
    fn a_trim_waits_for_a_limited_time_however_the_copy_advances_for_it() {
        let mut moment = PointInTimeCopy::new(100 * R);
        assert!(!proceeds(&mut moment, 1, Io::Zero { offset: 0, len: 90 * R }));
        for second in 2..60 {
            assert!(copy_at(&mut moment, second, second).is_empty());
            assert!(moment.due() <= Some(at(1) + TOTAL_MAX), "{second}: {:?}", moment.due());
        }
    }

    #[test]
    fn of_thousands_of_held_writes_only_those_of_the_copied_region_are_looked_at() {
        const REGIONS: u64 = 64;
        let mut moment = PointInTimeCopy::new(REGIONS * R);
        for op in 0..4_096 {
            assert!(!proceeds(&mut moment, op, write(op % REGIONS * R + op / REGIONS, 1)));
        }
        for region in 0..REGIONS {
            let mine: Vec<u64> = (0..4_096).filter(|op| op % REGIONS == region).collect();
            assert_eq!(copy(&mut moment, region), mine);
        }
        assert_eq!((moment.checked, moment.writes, moment.due()), (4_096, 0, None));
    }

    #[test]
    fn nothing_is_held_for_ever_and_the_end_releases_everything() {
        let mut moment = PointInTimeCopy::new(4 * R);
        assert!(!proceeds(&mut moment, 1, write(0, 1)));
        assert!(!proceeds(&mut moment, 2, write(2 * R, 1)));
        assert_eq!(moment.due(), Some(at(1) + HELD_MAX));
        assert_eq!(copy(&mut moment, 0), [1]);
        assert_eq!(moment.due(), Some(at(2) + HELD_MAX));
        let mut released = ReleasedRequests::new();
        moment.end(&mut released);
        assert_eq!(released, [(OpId(2), write(2 * R, 1))]);
    }
}
