//! Backoff between a chunk's unsuccessful searches (design.md section 7).

use alloc::collections::VecDeque;
use ashlar_types::Time;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use core::time::Duration;

const BACKOFF: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(100), max: Duration::from_secs(60) };
/// Most searches of a chunk within [`SEARCHES_WITHIN`], whatever the rng say. They may follow each other quickly: if
/// they were spread evenly, writes would wait for many seconds after a few that came too early.
const SEARCHES_MAX: usize = 12;
const SEARCHES_WITHIN: Duration = Duration::from_secs(60);

/// See the module.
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
    /// The next wait is the shortest again.
    pub(super) fn reset(&mut self) {
        self.backoff.reset();
    }

    /// A node has come back, which may have room: the present wait is over, too.
    pub(super) fn end(&mut self, now: Time) {
        self.reset();
        self.until = now;
    }

    /// Whether the chunk may search now.
    pub(super) fn may(&self, now: Time) -> bool {
        let used_up = self.searches.len() >= SEARCHES_MAX
            && self.searches.front().is_some_and(|at| now.since(*at) <= SEARCHES_WITHIN);
        now >= self.until && !used_up
    }

    /// It searches. No answer is expected before `retry`.
    pub(super) fn take(&mut self, now: Time, rng: u64, retry: Duration) {
        self.searches.push_back(now);
        if self.searches.len() > SEARCHES_MAX {
            self.searches.pop_front();
        }
        self.until = now + self.backoff.next_wait(rng).max(retry);
    }
}
