//! Search statistics: how often chunks search, and the time from the primary's first search to the configuration that
//! names the new replica (design.md section 7). For operators only; no decision depends on them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::cluster::SearchTime;
use ashlar_types::{ChunkConfig, ChunkId, ReplicaId, Time};
use core::time::Duration;

/// Up to how many milliseconds searches are counted together. In a healthy zone one takes less than 10; if there is no
/// room, it goes on until there is.
const WITHIN_MILLIS: [u32; 16] =
    [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 60_000, 600_000, 3_600_000];

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct SearchTimes {
    /// Chunks that search, since when.
    since: BTreeMap<ChunkId, Time>,
    /// How often chunks have searched, also in vain.
    begun: u64,
    /// Those that found a place, by the time that this took.
    counts: [u32; WITHIN_MILLIS.len()],
}

impl SearchTimes {
    /// A chunk searches, for the first time or again.
    pub(crate) fn begin(&mut self, now: Time, chunk: ChunkId) {
        self.begun += 1;
        self.since.entry(chunk).or_insert(now);
    }

    /// How often chunks have searched since the start.
    pub(crate) const fn begun(&self) -> u64 {
        self.begun
    }

    /// The control plane has sent a configuration of a chunk of which this node has adopted another one.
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

    /// The replica here is gone.
    pub(crate) fn forget(&mut self, chunk: ChunkId) {
        self.since.remove(&chunk);
    }

    /// How many took how long.
    pub(crate) fn told(&self) -> Vec<SearchTime> {
        let all = WITHIN_MILLIS.iter().zip(&self.counts);
        let some = all.filter(|(_, searches)| **searches > 0);
        some.map(|(within_millis, searches)| SearchTime {
            within_millis: *within_millis,
            searches: *searches,
        })
        .collect()
    }
}
