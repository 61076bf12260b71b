//! The remainders of long zeroings, and the writes that wait for them.
//!
//! A zeroing of many GiB runs in steps, and a chunk's write order (`order.rs`) contains only the parts of the current
//! step. This module tracks the remainder, as byte ranges of the volume. Invariants:
//! - a write waits here while it overlaps the remainder of an earlier zeroing, or an earlier write that waits here, so
//!   overlapping writes enter their chunk's order in submission order;
//! - a step starts with the ranges that other writes wait for, so a small write does not wait for the whole zeroing.
//!
//! Writes outside a remainder, including those to ranges already zeroed, do not wait here.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

/// Remainders of zeroings, and the writes that they block. Requests are identified by submission number.
#[derive(Debug, Default)]
pub(crate) struct HeldWrites {
    /// For each zeroing: non-empty, sorted, disjoint ranges.
    rests: BTreeMap<u64, Vec<Range<u64>>>,
    /// In order of submission.
    waiting: Vec<HeldPart>,
    /// Ranges unblocked since the last [`Self::release`]: only writes that overlap them can proceed.
    opened: Vec<Range<u64>>,
    /// How many times a waiting part was compared with all others.
    #[cfg(test)]
    checked: usize,
    /// Disables holding back, to prove that the tests detect it.
    #[cfg(feature = "testing")]
    pub(crate) broken: bool,
}

/// Part of a write, with its slot in the part table.
#[derive(Debug)]
struct HeldPart {
    number: u64,
    slot: u16,
    bytes: Range<u64>,
}

impl HeldWrites {
    /// Whether no zeroing has a remainder. If so, no write waits after [`Self::release`].
    pub(crate) fn is_empty(&self) -> bool {
        self.rests.is_empty()
    }

    /// Adds the remainder of a new zeroing.
    pub(crate) fn add_remainder(&mut self, number: u64, rest: Range<u64>) {
        if !rest.is_empty() {
            self.rests.insert(number, vec![rest]);
        }
    }

    /// The next range to zero; `None` if nothing remains. Ranges that other writes wait for come first, in whole parts
    /// of `part_bytes`.
    pub(crate) fn next_of(&self, number: u64, part_bytes: u64) -> Option<Range<u64>> {
        let rest = self.rests.get(&number)?;
        let mut behind = self.waiting.iter().filter(|waiting| waiting.number > number);
        let wanted = behind.find_map(|waiting| {
            let range = first_overlap(rest, &waiting.bytes)?;
            let start = waiting.bytes.start / part_bytes * part_bytes;
            let end = waiting.bytes.end.next_multiple_of(part_bytes);
            Some(range.start.max(start)..range.end.min(end))
        });
        wanted.or_else(|| rest.first().cloned())
    }

    /// Removes a started range from a zeroing's remainder. Call [`Self::release`] once its parts are in the write
    /// order.
    pub(crate) fn begin(&mut self, number: u64, begun: &Range<u64>) {
        let Some(rest) = self.rests.get_mut(&number) else {
            unreachable!("zeroing {number} starts a range and has no remainder")
        };
        self.opened.push(begun.clone());
        let at = rest.partition_point(|range| range.end <= begun.start);
        if let Some(range) = rest.get(at).cloned() {
            let left = [range.start..begun.start, begun.end..range.end];
            drop(rest.splice(at..=at, left.into_iter().filter(|range| !range.is_empty())));
        }
        if rest.is_empty() {
            self.rests.remove(&number);
        }
    }

    /// Drops the remainder of a finished zeroing. Returns whether there was one; if so, call [`Self::release`].
    pub(crate) fn end(&mut self, number: u64) -> bool {
        let rest = self.rests.remove(&number);
        let had_rest = rest.is_some();
        self.opened.extend(rest.into_iter().flatten());
        had_rest
    }

    /// Adds part of a write. Returns whether it has to wait here; if so, [`Self::release`] returns its slot later.
    pub(crate) fn enter(&mut self, number: u64, slot: u16, bytes: Range<u64>) -> bool {
        #[cfg(feature = "testing")]
        if self.broken {
            return false;
        }
        let mut ahead = self.waiting.iter().take_while(|other| other.number < number);
        let waits =
            self.overlaps_remainder(number, &bytes) || ahead.any(|other| other.meets(&bytes));
        if waits {
            let at = self.waiting.partition_point(|other| other.number <= number);
            self.waiting.insert(at, HeldPart { number, slot, bytes });
        }
        waits
    }

    /// Removes a part that was abandoned while waiting. Returns whether it was here; if so, call [`Self::release`].
    pub(crate) fn leave(&mut self, slot: u16) -> bool {
        let Some(at) = self.waiting.iter().position(|waiting| waiting.slot == slot) else {
            return false;
        };
        self.opened.push(self.waiting.remove(at).bytes);
        true
    }

    /// Removes the parts that are no longer blocked, and appends their slots in submission order.
    pub(crate) fn release(&mut self, freed: &mut Vec<u16>) {
        let mut opened = core::mem::take(&mut self.opened);
        let mut ahead: Vec<HeldPart> = Vec::new();
        for waiting in core::mem::take(&mut self.waiting) {
            if !opened.iter().any(|range| waiting.meets(range)) {
                ahead.push(waiting);
                continue;
            }
            #[cfg(test)]
            {
                self.checked += 1;
            }
            let waits = self.overlaps_remainder(waiting.number, &waiting.bytes)
                || ahead.iter().any(|other| other.meets(&waiting.bytes));
            if waits {
                ahead.push(waiting);
                continue;
            }
            freed.push(waiting.slot);
            // Other writes may have been blocked only by this one.
            let Range { start, end } = waiting.bytes;
            if !opened.iter().any(|range| range.start <= start && end <= range.end) {
                opened.push(start..end);
            }
        }
        self.waiting = ahead;
    }

    /// Whether these bytes overlap the remainder of a zeroing submitted before this request.
    fn overlaps_remainder(&self, number: u64, bytes: &Range<u64>) -> bool {
        self.rests.range(..number).any(|(_, rest)| first_overlap(rest, bytes).is_some())
    }

    /// The zeroings that have a remainder.
    pub(crate) fn zeroings(&self) -> impl Iterator<Item = u64> + '_ {
        self.rests.keys().copied()
    }

    /// Panics if a remainder is malformed, or if a write waits although nothing blocks it.
    pub(crate) fn check(&self) {
        for rest in self.rests.values() {
            let mut last = 0;
            for range in rest {
                assert!(
                    range.start >= last && !range.is_empty(),
                    "the remaining write-zeroes ranges overlap"
                );
                last = range.end;
            }
            assert!(last > 0, "a write-zeroes remainder is empty");
        }
        for (at, waiting) in self.waiting.iter().enumerate() {
            let mut ahead = self.waiting.iter().take(at);
            assert!(
                self.overlaps_remainder(waiting.number, &waiting.bytes)
                    || ahead.any(|other| other.meets(&waiting.bytes)),
                "write {} is blocked without an overlapping request",
                waiting.slot
            );
        }
    }
}

impl HeldPart {
    fn meets(&self, bytes: &Range<u64>) -> bool {
        self.bytes.start < bytes.end && bytes.start < self.bytes.end
    }
}

/// The first range that overlaps the bytes; the ranges are sorted and disjoint.
fn first_overlap<'a>(ranges: &'a [Range<u64>], bytes: &Range<u64>) -> Option<&'a Range<u64>> {
    let at = ranges.partition_point(|range| range.end <= bytes.start);
    ranges.get(at).filter(|range| range.start < bytes.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn released(held: &mut HeldWrites) -> Vec<u16> {
        let mut freed = vec![];
        held.release(&mut freed);
        held.check();
        freed
    }

    #[test]
    fn a_zeroing_turns_first_to_what_others_wait_for() {
        let mut held = HeldWrites::default();
        held.add_remainder(3, 100..1_000);
        assert!(!held.enter(2, 1, 500..600), "submitted before it");
        assert!(!held.enter(4, 2, 0..100), "where it has been");
        assert!(held.enter(5, 3, 500..600));
        assert!(held.enter(6, 4, 590..610));
        assert!(released(&mut held).is_empty());
        assert_eq!(held.next_of(3, 64), Some(448..640));
        held.begin(3, &(448..640));
        assert_eq!(released(&mut held), [3, 4]);
        assert_eq!(held.next_of(3, 64), Some(100..448));
        held.begin(3, &(100..448));
        assert_eq!(held.next_of(3, 64), Some(640..1_000));
        held.begin(3, &(640..1_000));
        assert!(held.next_of(3, 64).is_none() && held.is_empty());
    }

    #[test]
    fn a_write_waits_behind_an_earlier_one_that_waits() {
        let mut held = HeldWrites::default();
        held.add_remainder(1, 0..10);
        assert!(held.enter(2, 1, 5..20));
        assert!(held.enter(4, 2, 15..30));
        assert!(!held.enter(5, 3, 30..40));
        // A later step of an earlier zeroing does not wait for requests submitted after that zeroing.
        assert!(!held.enter(1, 4, 15..16));
        assert!(released(&mut held).is_empty());
        assert!(held.leave(1) && !held.leave(1));
        assert_eq!(released(&mut held), [2]);
    }

    #[test]
    fn of_thousands_that_wait_only_those_in_the_way_of_a_step_are_looked_at() {
        let mut held = HeldWrites::default();
        held.add_remainder(1, 0..4_096);
        for slot in 0..4_096 {
            assert!(held.enter(2, slot, slot.into()..u64::from(slot) + 1));
        }
        let mut freed = vec![];
        for step in 0..64 {
            held.begin(1, &(step * 64..(step + 1) * 64));
            held.release(&mut freed);
        }
        assert_eq!((freed, held.checked), ((0..4_096).collect(), 4_096));
    }

    #[test]
    fn nobody_waits_for_a_zeroing_that_has_ended() {
        let mut held = HeldWrites::default();
        held.add_remainder(1, 0..10);
        held.add_remainder(2, 5..20);
        assert!(held.enter(3, 1, 0..20));
        assert!(held.end(1) && !held.end(1));
        assert!(released(&mut held).is_empty());
        assert!(held.end(2));
        assert_eq!(released(&mut held), [1]);
    }
}
