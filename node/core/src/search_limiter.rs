//! Rate limit for searches: how often this node may request the placement of a new replica (design.md section 7).
//!
//! The control plane sets the limit. In a large interruption only chunks with a single replica left, or whose writes
//! wait, may search. A node uses the last limit that it received, and the full rate before the first.
//!
//! Chunks with waiting clients may borrow from the future budget: at one search per second, the tenth would otherwise
//! wait ten seconds.
//!
//! While the rate for the other chunks ramps up again, urgent chunks keep their previous rate.

use crate::search_times::SearchTimes;
use crate::urgency::Urgency;
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::pace::Pace;
use ashlar_types::{ChunkId, Time};

/// Searches that chunks with waiting clients may borrow.
const BORROWED_MAX: u32 = 10;

/// A node's rate limiter for searches.
#[derive(Clone, Debug)]
pub(crate) struct SearchLimiter {
    only_urgent: bool,
    /// The limit on all searches.
    pace: Pace,
    /// The additional limit on searches of chunks that are not urgent.
    usual: Pace,
    /// Searches per second for urgent chunks, however low the rate of the others; 0: no higher rate.
    urgent_per_second: u32,
    /// No search may begin.
    is_stopped: bool,
    /// How often searches were allowed again after a restriction.
    openings: u64,
    /// Count and duration of searches.
    pub(crate) times: SearchTimes,
}

/// Chunks are checked once per tick, and several may be due in one: those of 100 ms may begin together.
const fn limits(budget: SearchBudget) -> (u32, u32) {
    let (per_second, at_once) = (budget.per_second, budget.per_second / 10);
    (if per_second == 0 { 1 } else { per_second }, if at_once == 0 { 1 } else { at_once })
}

impl Default for SearchLimiter {
    fn default() -> Self {
        let SearchBudget { only_urgent, .. } = SearchBudget::FULL;
        let (per_second, at_once) = limits(SearchBudget::FULL);
        let (pace, times) = (Pace::new(per_second, at_once), SearchTimes::default());
        Self {
            only_urgent,
            pace,
            usual: pace,
            urgent_per_second: 0,
            is_stopped: false,
            openings: 0,
            times,
        }
    }
}

impl SearchLimiter {
    /// Applies a new limit from the control plane.
    pub(crate) fn set(&mut self, now: Time, budget: SearchBudget) {
        if budget.only_urgent {
            self.urgent_per_second = budget.per_second;
        } else if budget.is_full() {
            self.urgent_per_second = 0;
        }
        let is_stopped = budget.most_per_second == Some(0);
        let opens = (self.is_stopped && !is_stopped) || (self.only_urgent && !budget.only_urgent);
        self.openings += u64::from(opens);
        (self.only_urgent, self.is_stopped) = (budget.only_urgent, is_stopped);
        let (per_second, at_once) = limits(budget);
        self.usual.change(now, per_second, at_once);
        let per_second = budget.per_second.max(self.urgent_per_second);
        let per_second = per_second.min(budget.most_per_second.unwrap_or(u32::MAX));
        let (per_second, at_once) = limits(SearchBudget { per_second, ..budget });
        self.pace.change(now, per_second, at_once);
    }

    /// Whether one more search may begin now.
    pub(crate) fn may(&self, now: Time, urgency: Urgency) -> bool {
        match urgency {
            _any if self.is_stopped => false,
            Urgency::WritesWait => self.pace.may_borrow(now, BORROWED_MAX),
            Urgency::Stuck | Urgency::SingleReplica => self.pace.left(now) > 0,
            Urgency::Usual => {
                !self.only_urgent && self.usual.left(now) > 0 && self.pace.left(now) > 0
            }
        }
    }

    /// A monotonic count that changes when a search may succeed where earlier ones failed.
    pub(crate) const fn openings(&self) -> u64 {
        self.openings
    }

    /// Charges a search or its retry.
    pub(crate) fn take(&mut self, now: Time, chunk: ChunkId, urgent: bool) {
        self.pace.take(now, 1);
        if !urgent {
            self.usual.take(now, 1);
        }
        self.times.begin(now, chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ChunkIndex, VolumeId};

    /// Counts the searches in ten seconds of ticks, under unlimited demand.
    fn in_ten_seconds(searches: &mut SearchLimiter, from: u64, urgent: bool) -> usize {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        let chunk = ChunkId { volume, index: ChunkIndex(0) };
        let (mut begun, urgency) = (0, if urgent { Urgency::Stuck } else { Urgency::Usual });
        for tick in 0..200 {
            let now = Time::from_millis(from + tick * 50);
            while searches.may(now, urgency) {
                searches.take(now, chunk, urgent);
                begun += 1;
            }
        }
        begun
    }

    #[test]
    fn searches_are_as_many_as_the_budget_says() {
        let mut searches = SearchLimiter::default();
        let begun = in_ten_seconds(&mut searches, 1_000, false);
        assert!((990..=1_011).contains(&begun));
        assert_eq!(searches.times.begun(), begun as u64, "each is counted");
        let interrupted = SearchBudget::of_urgent(1);
        searches.set(Time::from_millis(20_000), interrupted);
        assert_eq!(in_ten_seconds(&mut searches, 20_000, false), 0);
        assert!((9..=11).contains(&in_ten_seconds(&mut searches, 30_000, true)));
        searches.set(Time::from_millis(41_000), SearchBudget::FULL);
        assert!((990..=1_011).contains(&in_ten_seconds(&mut searches, 41_000, false)));
    }

    #[test]
    fn chunks_that_clients_wait_for_search_at_once_and_others_later_for_it() {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        let (chunk, now) = (ChunkId { volume, index: ChunkIndex(0) }, Time::from_millis(1_000));
        let mut searches = SearchLimiter::default();
        searches.set(now, SearchBudget::of_urgent(1));
        while searches.may(now, Urgency::WritesWait) {
            searches.take(now, chunk, true);
        }
        assert_eq!(searches.times.begun(), 11);
        assert_eq!(in_ten_seconds(&mut searches, 1_000, true), 0);
        assert!((9..=10).contains(&in_ten_seconds(&mut searches, 11_000, true)));
    }

    #[test]
    fn a_limit_holds_for_urgent_chunks_too_and_may_stop_them() {
        let mut searches = SearchLimiter::default();
        let most = |most| SearchBudget { most_per_second: Some(most), ..SearchBudget::of_all(1) };
        searches.set(Time::from_millis(1_000), SearchBudget::of_urgent(100));
        searches.set(Time::from_millis(2_000), most(2));
        assert!((19..=21).contains(&in_ten_seconds(&mut searches, 2_000, true)));
        searches.set(Time::from_millis(20_000), most(0));
        assert!(!searches.may(Time::from_millis(30_000), Urgency::WritesWait));
        let openings = searches.openings();
        searches.set(Time::from_millis(31_000), SearchBudget::FULL);
        assert!(searches.openings() > openings, "chunks need not wait for their backoff");
    }

    #[test]
    fn urgent_chunks_go_on_as_before_when_others_may_search_by_steps() {
        let mut searches = SearchLimiter::default();
        let first_step = SearchBudget::of_all(1);
        let only_urgent = SearchBudget { only_urgent: true, ..SearchBudget::FULL };
        searches.set(Time::from_millis(1_000), only_urgent);
        searches.set(Time::from_millis(2_000), first_step);
        assert!((990..=1_011).contains(&in_ten_seconds(&mut searches, 2_000, true)));
        assert!((9..=11).contains(&in_ten_seconds(&mut searches, 20_000, false)));
        // A node that was partitioned meanwhile sees only the ramp-up.
        searches.set(Time::from_millis(40_000), SearchBudget::FULL);
        searches.set(Time::from_millis(41_000), first_step);
        assert!((9..=11).contains(&in_ten_seconds(&mut searches, 41_000, true)));
    }
}
