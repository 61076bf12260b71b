//! The free parts of the arena.

use std::ops::Range;

/// In ascending order; no two touch. They are few, because buffers are large.
#[derive(Debug, Default)]
pub(super) struct FreeRanges(Vec<Range<usize>>);

impl FreeRanges {
    /// Takes the lowest that fits, so that the highest pages fall out of use.
    pub(super) fn take(&mut self, len: usize) -> Option<Range<usize>> {
        let start = self.0.iter().find(|free| free.len() >= len)?.start;
        self.remove(start..start + len).then_some(start..start + len)
    }

    /// Takes this range if all of it is free.
    pub(super) fn remove(&mut self, range: Range<usize>) -> bool {
        let at = self.0.partition_point(|free| free.end < range.end);
        let Some(free) = self.0.get(at).filter(|free| free.start <= range.start) else {
            return false;
        };
        let rests = [free.start..range.start, range.end..free.end];
        self.0.splice(at..=at, rests.into_iter().filter(|rest| !rest.is_empty()));
        true
    }

    pub(super) fn add(&mut self, range: Range<usize>) {
        let from = self.0.partition_point(|free| free.end < range.start);
        let to = self.0.partition_point(|free| free.start <= range.end);
        let join =
            |all: Range<usize>, one: Range<usize>| all.start.min(one.start)..all.end.max(one.end);
        let joined = self.0.drain(from..to).fold(range, join);
        self.0.insert(from, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::{Rng, SeededRng};

    #[test]
    fn no_byte_is_given_twice_and_all_join_again() {
        let (mut free, mut taken) = (FreeRanges::default(), Vec::<Range<usize>>::new());
        let mut rng = SeededRng::stream(1, "ranges");
        let mut below = |end: usize| usize::try_from(rng.below(end as u64)).unwrap();
        free.add(0..200);
        for _ in 0..20_000 {
            let (start, len) = (below(200), 1 + below(20));
            let new = match below(2) {
                0 => free.take(len),
                _ => free.remove(start..start + len).then_some(start..start + len),
            };
            if let Some(new) = new {
                assert!(new.end <= 200 && new.len() == len);
                assert!(taken.iter().all(|old| old.end <= new.start || new.end <= old.start));
                taken.push(new);
            } else if !taken.is_empty() {
                free.add(taken.swap_remove(below(taken.len())));
            }
        }
        taken.into_iter().for_each(|range| free.add(range));
        assert_eq!(free.take(200), Some(0..200));
    }
}
