//! Search statistics: how often chunks search, and the time from the primary's first search to the configuration that
//! names the new replica (design.md section 7). For operators only; no decision depends on them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::cluster::SearchTime;
use ashlar_types::{ChunkConfig, ChunkId, ReplicaId, Time};
use core::time::Duration;

/// Histogram bucket bounds in milliseconds. In a healthy zone a search takes less than 10; without free space it lasts
/// until there is some.
const WITHIN_MILLIS: [u32; 16] =
    [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 60_000, 600_000, 3_600_000];

/// A node's search statistics.
#[derive(Clone, Debug, Default)]
pub(crate) struct SearchTimes {
    /// Start time of each pending search.
    since: BTreeMap<ChunkId, Time>,
    /// Total searches, including unsuccessful ones.
    begun: u64,
    /// Histogram of the durations of successful searches.
    counts: [u32; WITHIN_MILLIS.len()],
}

impl SearchTimes {
    /// Records a search or its retry.
    pub(crate) fn begin(&mut self, now: Time, chunk: ChunkId) {
        self.begun += 1;
        self.since.entry(chunk).or_insert(now);
    }

    /// How often chunks have searched since the start.
    pub(crate) const fn begun(&self) -> u64 {
        self.begun
    }

    /// Handles a configuration from the control plane that differs from the adopted one.
    pub(crate) fn on_config(&mut self, now: Time, adopted: &ChunkConfig, next: &ChunkConfig) {
        if self.since.is_empty() || next.epoch <= adopted.epoch {
            return;
        }
        let is_new = |learner: &ReplicaId| adopted.replicas().all(|known| known != *learner);
        let is_found = next.learners.iter().any(is_new);
        let copies = next.in_sync.len() + next.learners.len();
        let is_over = copies >= usize::from(next.copies_wanted) || next.primary != adopted.primary;
        if !is_found && !is_over {
            return;
        }
        let since = self.since.remove(&next.chunk);
        if let Some(since) = since.filter(|_| is_found) {
            self.note(now, since);
        }
    }

    fn note(&mut self, now: Time, since: Time) {
        let took = now.since(since);
        let is_less = |within: &&u32| Duration::from_millis(u64::from(**within)) < took;
        let longer = WITHIN_MILLIS.iter().filter(is_less).count();
        if let Some(count) = self.counts.get_mut(longer.min(WITHIN_MILLIS.len() - 1)) {
            *count = count.saturating_add(1);
        }
    }

    /// Forgets the search of a replica that is gone.
    pub(crate) fn forget(&mut self, chunk: ChunkId) {
        self.since.remove(&chunk);
    }

    /// The histogram of search durations.
    pub(crate) fn histogram(&self) -> Vec<SearchTime> {
        let all = WITHIN_MILLIS.iter().zip(&self.counts);
        let some = all.filter(|(_, searches)| **searches > 0);
        some.map(|(within_millis, searches)| SearchTime {
            within_millis: *within_millis,
            searches: *searches,
        })
        .collect()
    }
}
