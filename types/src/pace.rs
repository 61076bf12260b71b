//! A rate limiter: evenly spaced starts, with a burst allowance.
//!
//! After the loss of a node, every chunk on it needs work. Most of that is unnecessary if the node returns.

use crate::Time;
use core::time::Duration;

/// How long to wait for a node with many chunks before reconfiguring those that are idle and have two other replicas.
/// Longer than a restart: thousands of changes, and as many to undo them, would delay the node's return.
pub const RESTART_AWAITED: Duration = Duration::from_secs(15);

/// Spaces out the starts of one kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    interval: Duration,
    /// Burst allowance: how far ahead of even spacing a start may be.
    ahead: Duration,
    /// When the next start is due under even spacing.
    turn: Time,
}

impl Pace {
    /// A rate of `per_second`, with bursts of `at_once`.
    #[must_use]
    pub const fn new(per_second: u32, at_once: u32) -> Self {
        let interval = Duration::from_nanos(1_000_000_000 / per_second as u64);
        Self { interval, ahead: interval.saturating_mul(at_once), turn: Time::ZERO }
    }

    /// Changes the limit. A previous lower limit no longer delays the next start.
    pub fn change(&mut self, now: Time, per_second: u32, at_once: u32) {
        let next = Self::new(per_second, at_once);
        *self = Self { turn: self.turn.min(now + next.interval), ..next };
    }

    /// How many starts are allowed now.
    #[must_use]
    pub fn left(&self, now: Time) -> usize {
        let room = (now + self.ahead).since(self.turn.max(now));
        usize::try_from(room.as_nanos() / self.interval.as_nanos().max(1)).unwrap_or(usize::MAX)
    }

    /// Whether a start is allowed by borrowing from the next `turns` slots, which delays later starts.
    #[must_use]
    pub fn may_borrow(&self, now: Time, turns: u32) -> bool {
        self.left(now + self.interval.saturating_mul(turns)) > 0
    }

    /// So many begin.
    pub fn take(&mut self, now: Time, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.turn = self.turn.max(now) + self.interval.saturating_mul(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_begin_at_once_and_the_others_evenly() {
        let mut pace = Pace::new(100, 30);
        let mut now = Time::from_millis(5_000);
        assert_eq!(pace.left(now), 30);
        pace.take(now, 30);
        let mut begun = 0;
        for _ in 0..20 {
            now = now + Duration::from_millis(50);
            begun += pace.left(now);
            pace.take(now, pace.left(now));
        }
        assert_eq!(begun, 100);
        assert_eq!(pace.left(now + Duration::from_secs(60)), 30, "a rest saves up no more");
    }
}
