//! A limit on how often something may begin: evenly, with some of it at once.
//!
//! After the loss of a node every chunk there is wants something. Most of it need not happen at all if the node returns.

use crate::Time;
use core::time::Duration;

/// How long a node with many chunks is waited for before those change that nobody uses and that have two other
/// replicas: longer than a restart takes. Thousands of changes, and as many to undo them, would delay its return.
pub const RESTART_AWAITED: Duration = Duration::from_secs(15);

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    interval: Duration,
    /// How much earlier than evenly spaced it may be.
    ahead: Duration,
    /// When the next one is due if they are evenly spaced.
    turn: Time,
}

impl Pace {
    /// So many a second, of which so many may begin at once.
    #[must_use]
    pub const fn new(per_second: u32, at_once: u32) -> Self {
        let interval = Duration::from_nanos(1_000_000_000 / per_second as u64);
        Self { interval, ahead: interval.saturating_mul(at_once), turn: Time::ZERO }
    }

    /// There is another limit from now on. One that was lower delays the next beginning no more.
    pub fn change(&mut self, now: Time, per_second: u32, at_once: u32) {
        let next = Self::new(per_second, at_once);
        *self = Self { turn: self.turn.min(now + next.interval), ..next };
    }

    /// How many may begin now.
    #[must_use]
    pub fn left(&self, now: Time) -> usize {
        let room = (now + self.ahead).since(self.turn.max(now));
        usize::try_from(room.as_nanos() / self.interval.as_nanos().max(1)).unwrap_or(usize::MAX)
    }

    /// Whether one may begin if it takes the turn of one of so many later ones, which then wait for longer.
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
