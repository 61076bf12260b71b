//! Orders the writes of one chunk so that no two overlapping ones are ever in flight.
//!
//! Invariants:
//! - the ranges of all active writes are disjoint;
//! - a write waits while an earlier overlapping write is active or waiting, so overlapping writes take effect in
//!   submission order.
//!
//! This makes it safe to resend a write (design.md 4.9): it cannot undo a later one, because the later one has not been
//! sent yet. Reads are not ordered here.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::BlockRange;

/// Active and waiting writes of one chunk, identified by their slots in the part table.
#[derive(Debug, Default)]
pub(crate) struct WriteOrder {
    /// Maps the first block to (end block, slot). The ranges are disjoint, so one lookup finds an overlap.
    active: BTreeMap<u32, (u32, u16)>,
    /// In order of submission.
    waiting: Vec<(u16, BlockRange)>,
    /// Disables ordering, to prove that the tests detect it.
    #[cfg(feature = "testing")]
    pub(crate) broken: bool,
}

impl WriteOrder {
    /// Adds a write. Returns whether it is active at once; if not, [`Self::leave`] of an earlier write returns its
    /// slot later.
    pub(crate) fn enter(&mut self, slot: u16, range: BlockRange) -> bool {
        #[cfg(feature = "testing")]
        if self.broken {
            return true;
        }
        if self.overlaps_active(range) || self.waiting.iter().any(|(_, w)| w.overlaps(range)) {
            self.waiting.push((slot, range));
            return false;
        }
        self.active.insert(range.first, (range.end(), slot));
        true
    }

    /// Removes a write that is done, or was abandoned while waiting. Appends the slots of the writes that become active
    /// as a result.
    pub(crate) fn leave(&mut self, slot: u16, range: BlockRange, freed: &mut Vec<u16>) {
        if self.active.get(&range.first).is_some_and(|(_, s)| *s == slot) {
            self.active.remove(&range.first);
        } else {
            self.waiting.retain(|(s, _)| *s != slot);
        }
        if self.waiting.is_empty() {
            return;
        }
        let mut ahead: Vec<BlockRange> = Vec::new();
        let mut waiting = core::mem::take(&mut self.waiting);
        waiting.retain(|&(slot, w)| {
            // A write that does not overlap `range` is still blocked by another write.
            let free = w.overlaps(range)
                && !self.overlaps_active(w)
                && !ahead.iter().any(|other| other.overlaps(w));
            if free {
                self.active.insert(w.first, (w.end(), slot));
                freed.push(slot);
            } else {
                ahead.push(w);
            }
            !free
        });
        self.waiting = waiting;
    }

    fn overlaps_active(&self, range: BlockRange) -> bool {
        // Active ranges are disjoint: the last one that starts before our end reaches furthest.
        self.active.range(..range.end()).next_back().is_some_and(|(_, (end, _))| *end > range.first)
    }

    /// The first waiting write that overlaps a range.
    pub(crate) fn first_waiting_over(&self, range: BlockRange) -> Option<u16> {
        self.waiting.iter().find(|(_, waiting)| waiting.overlaps(range)).map(|(slot, _)| *slot)
    }

    /// Whether the write is active: it may be sent.
    pub(crate) fn is_active(&self, slot: u16, range: BlockRange) -> bool {
        #[cfg(feature = "testing")]
        if self.broken {
            return true;
        }
        self.active.get(&range.first).is_some_and(|(end, s)| *s == slot && *end == range.end())
    }

    /// Panics if two active writes overlap, or if a write waits although nothing blocks it.
    pub(crate) fn check(&self) {
        let mut last = 0;
        for (first, (end, _)) in &self.active {
            assert!(*first >= last && end > first, "two overlapping writes are in flight");
            last = *end;
        }
        for (at, (slot, range)) in self.waiting.iter().enumerate() {
            let ahead = self.waiting.iter().take(at).any(|(_, other)| other.overlaps(*range));
            assert!(
                ahead || self.overlaps_active(*range),
                "write {slot} is blocked without an overlapping write"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn r(first: u32, count: u32) -> BlockRange {
        BlockRange::new(first, count)
    }

    #[test]
    fn overlapping_writes_go_one_after_the_other_in_order() {
        let mut order = WriteOrder::default();
        let mut freed = vec![];
        assert!(order.enter(1, r(0, 4)));
        assert!(order.enter(2, r(4, 4)));
        assert!(!order.enter(3, r(2, 4)));
        assert!(
            !order.enter(4, r(5, 1)),
            "overlaps 3, which waits, though 2 is all that is active"
        );
        assert!(order.enter(5, r(9, 1)));
        order.leave(1, r(0, 4), &mut freed);
        assert!(freed.is_empty());
        order.leave(2, r(4, 4), &mut freed);
        assert_eq!(freed, [3]);
        freed.clear();
        order.leave(3, r(2, 4), &mut freed);
        assert_eq!(freed, [4]);
        order.check();
    }

    #[test]
    fn giving_up_a_waiting_write_frees_those_behind_it() {
        let mut order = WriteOrder::default();
        let mut freed = vec![];
        assert!(order.enter(1, r(0, 1)));
        assert!(!order.enter(2, r(0, 9)));
        assert!(!order.enter(3, r(8, 1)));
        order.leave(2, r(0, 9), &mut freed);
        assert_eq!(freed, [3]);
    }
}
