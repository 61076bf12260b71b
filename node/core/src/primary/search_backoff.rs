//! When a chunk may search for a new place again, after searches that found none (design.md section 7).

use ashlar_types::Time;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::pace::Pace;
use core::time::Duration;

const BACKOFF: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(100), max: Duration::from_secs(60) };
/// So many searches may follow each other quickly, and then one in each [`SEARCH_EVERY`]: 12 in any minute, however often
/// the backoff is reset. If all 12 could come at once, the chunk would then wait for a minute, even with room.
const SEARCHES_AT_ONCE: u32 = 7;
const SEARCH_EVERY: Duration = Duration::from_secs(12);

/// See the module.
#[derive(Debug)]
pub(super) struct SearchBackoff {
    backoff: Backoff,
    /// When it searched last, and when the backoff ends.
    searched: Time,
    until: Time,
    pace: Pace,
    /// So many searches may take the last turn, because a node has come back.
    after_return: u8,
}

impl Default for SearchBackoff {
    fn default() -> Self {
        let (backoff, pace) = (Backoff::new(BACKOFF), Pace::every(SEARCH_EVERY, SEARCHES_AT_ONCE));
        Self { backoff, searched: Time::ZERO, until: Time::ZERO, pace, after_return: 0 }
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
        // The first one may come before the control plane has heard that node.
        (self.until, self.after_return) = (now, 2);
    }

    /// Whether the chunk may search now. One that `hurries` does so whenever it has a turn: nobody here notices that a
    /// volume was deleted to make room.
    pub(super) fn may(&self, now: Time, hurries: bool) -> bool {
        let is_overdue = hurries && now.since(self.searched) >= SEARCH_EVERY;
        // The last turn is kept for a node that comes back.
        (now >= self.until || is_overdue)
            && self.pace.left(now) > usize::from(self.after_return == 0)
    }

    /// It searches. No answer is expected before `retry`.
    pub(super) fn take(&mut self, now: Time, dice: u64, retry: Duration) {
        self.pace.take(now, 1);
        self.after_return = self.after_return.saturating_sub(1);
        // Chunks that began together get their next turn together: the backoff spreads them after that.
        let turn = if self.pace.left(now) > 1 { now } else { now + SEARCH_EVERY };
        (self.searched, self.until) = (now, turn + self.backoff.next_wait(dice).max(retry));
    }
}
