//! Sets of times in bounded space.

use alloc::vec::Vec;
use core::ops::Range;

/// By the zone's clock.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PeriodRecord {
    /// The start.
    #[prost(uint64, tag = "1")]
    pub from: u64,
    /// The end.
    #[prost(uint64, tag = "2")]
    pub to: u64,
    /// The time between the periods that were joined into it.
    #[prost(uint64, tag = "3")]
    gaps: u64,
}

impl From<Range<u64>> for PeriodRecord {
    fn from(range: Range<u64>) -> Self {
        Self { from: range.start, to: range.end, gaps: 0 }
    }
}

impl PeriodRecord {
    fn overlap(self, range: &Range<u64>) -> u64 {
        self.to.min(range.end).saturating_sub(self.from.max(range.start))
    }
}

/// Adding a time twice changes nothing.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PeriodSet {
    /// In order, and apart.
    #[prost(message, repeated, tag = "1")]
    pub periods: Vec<PeriodRecord>,
}

impl PeriodSet {
    /// Beyond `most` periods the two closest are joined, which keeps their sum.
    pub fn add(&mut self, range: Range<u64>, most: usize) {
        if range.is_empty() {
            return;
        }
        let (all, mut new) = (&mut self.periods, PeriodRecord::from(range.clone()));
        let at = all.partition_point(|one| one.to < range.start);
        for old in all.extract_if(at.., |one| one.from <= range.end) {
            new.gaps += old.gaps.min(old.to - old.from - old.overlap(&range));
            (new.from, new.to) = (new.from.min(old.from), new.to.max(old.to));
        }
        all.insert(at, new);
        let gaps = all.iter().zip(all.iter().skip(1)).map(|(one, next)| next.from - one.to);
        if all.len() > most
            && let Some((gap, at)) = gaps.zip(0..).min()
        {
            let (one, next) = (all.remove(at), all.remove(at));
            all.insert(at, PeriodRecord { to: next.to, gaps: one.gaps + gap + next.gaps, ..one });
        }
    }

    /// Its milliseconds within a range. For a part of a joined period that is an upper bound.
    #[must_use]
    pub fn millis_in(&self, range: &Range<u64>) -> u64 {
        self.periods.iter().map(|one| one.overlap(range).min(one.to - one.from - one.gaps)).sum()
    }

    /// With a period that has not ended by `now`.
    #[must_use]
    pub fn with_open(&self, since: Option<u64>, now: u64) -> Self {
        let mut all = self.clone();
        all.add(since.unwrap_or(now)..now, usize::MAX);
        all
    }
}
