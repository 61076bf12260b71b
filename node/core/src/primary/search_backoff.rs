//! Backoff between a chunk's unsuccessful searches (design.md section 7).

use alloc::collections::VecDeque;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::{ChunkConfig, Time};
use core::time::Duration;

const BACKOFF: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(100), max: Duration::from_secs(60) };
/// Maximum searches of a chunk within [`SEARCHES_WITHIN`], regardless of jitter. Bursts are allowed: with even spacing,
/// writes would wait many seconds after a few premature searches.
const SEARCHES_MAX: usize = 12;
const SEARCHES_WITHIN: Duration = Duration::from_secs(60);
/// Searches that are not spent on a further replica while writes depend on a learner, which may yet be lost.
const KEPT_FOR_WRITES: usize = 2;

/// A chunk's search backoff.
#[derive(Debug)]
pub(super) struct SearchBackoff {
    backoff: Backoff,
    /// When the backoff ends.
    until: Time,
    /// The last searches, oldest first.
    searches: VecDeque<Time>,
}

impl Default for SearchBackoff {
    fn default() -> Self {
        Self { backoff: Backoff::new(BACKOFF), until: Time::ZERO, searches: VecDeque::new() }
    }
}

impl SearchBackoff {
    /// Resets the next wait to the minimum.
    pub(super) fn reset(&mut self) {
        self.backoff.reset();
    }

    /// Also ends the current wait: a node has returned, and may have free space.
    pub(super) fn end(&mut self, now: Time) {
        self.reset();
        self.until = now;
    }

    /// Whether the chunk may search now.
    pub(super) fn may(&self, now: Time, config: &ChunkConfig) -> bool {
        let coming = config.in_sync.len() + config.learners.len();
        let depends = !config.may_acknowledge() && coming >= usize::from(config.copies_min);
        let allowed = SEARCHES_MAX - if depends { KEPT_FOR_WRITES } else { 0 };
        let recent = self.searches.iter().filter(|at| now.since(**at) <= SEARCHES_WITHIN);
        now >= self.until && recent.count() < allowed
    }

    /// Records a search. No reply is expected before `retry`.
    pub(super) fn take(&mut self, now: Time, rng: u64, retry: Duration) {
        self.searches.push_back(now);
        if self.searches.len() > SEARCHES_MAX {
            self.searches.pop_front();
        }
        self.until = now + self.backoff.next_wait(rng).max(retry);
    }
}
