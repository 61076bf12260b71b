//! Decides whether a thread stays awake for its only read.
//!
//! Falling asleep and waking take about as long as a fast disk does. Under load there is other work to do, and a slow
//! disk would cost a core. So it takes a run of reads that came alone, and mostly were quick.

use std::time::{Duration, Instant};

/// A read of flash takes less.
const QUICK: Duration = Duration::from_micros(120);
const SCORE_MIN: u8 = 16;
/// What a slow read takes from the score; a quick one adds one.
const SLOW_PENALTY: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct LoneReads {
    score: u8,
    /// Until when the only read in flight counts as quick.
    quick_until: Option<Instant>,
}

impl LoneReads {
    pub(super) fn on_begun(&mut self, now: Instant, in_flight: usize) {
        match in_flight {
            1 => self.quick_until = Some(now + QUICK),
            _ => *self = Self::default(),
        }
    }

    pub(super) fn on_ended(&mut self, now: Instant) {
        self.score = match self.quick_until.take() {
            Some(until) if now < until => (self.score + 1).min(2 * SCORE_MIN),
            _ => self.score.saturating_sub(SLOW_PENALTY),
        };
    }

    pub(super) fn awake_until(&self) -> Option<Instant> {
        self.quick_until.filter(|_| self.score >= SCORE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_of_quick_lone_reads_keeps_the_thread_awake() {
        let (mut reads, now) = (LoneReads::default(), Instant::now());
        let mut awake_for = |count, in_flight, took| {
            let is_awaited = |_: &u32| {
                reads.on_begun(now, in_flight);
                let until = reads.awake_until();
                reads.on_ended(now + took);
                assert_eq!(reads.awake_until(), None);
                until.is_some()
            };
            (0..count).filter(is_awaited).count()
        };
        assert_eq!(awake_for(100, 1, QUICK / 2), 84);
        assert_eq!(awake_for(100, 1, QUICK), 5);
        assert_eq!(awake_for(100, 1, QUICK / 2), 84);
        assert_eq!(awake_for(1, 2, QUICK / 2) + awake_for(16, 1, QUICK / 2), 0);
    }
}
