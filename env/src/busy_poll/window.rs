//! Decides how long to poll, from the gaps between the last requests and replies.
//!
//! A short gap earns one credit, and a long gap costs several. The window opens only after a run of short gaps. So a
//! slow client never polls, not even for its replies, and a burst wastes little at its end.

use std::time::{Duration, Instant};

/// The longest window. A read of flash over a local network takes less; beside a longer wait a wake-up matters little.
const WINDOW_MAX: Duration = Duration::from_micros(250);
/// The credits with which the window is still closed.
const CREDITS_CLOSED: u32 = 16;
/// By how much each further credit widens the window.
const WINDOW_PER_CREDIT: Duration = Duration::from_micros(10);
/// More than the widest window needs, so that a single long gap does not narrow it.
const CREDITS_MAX: u32 = 64;
/// What a gap costs that is longer than the widest window. Polling ends if more than one gap in nine is that long.
const LONG_GAP_CREDITS: u32 = 8;
/// After a gap this long, the client has paused, and the window closes.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(super) struct AdaptiveWindow {
    credits: u32,
    last_request: Instant,
}

impl AdaptiveWindow {
    pub(super) const fn new(now: Instant) -> Self {
        Self { credits: 0, last_request: now }
    }

    /// Notes a request or a reply, and returns how long to poll for the next one.
    pub(super) fn after_request(&mut self, now: Instant) -> Duration {
        let gap = now - std::mem::replace(&mut self.last_request, now);
        if gap <= WINDOW_MAX {
            self.credits = (self.credits + 1).min(CREDITS_MAX);
        } else if gap < PAUSE {
            self.shrink();
        } else {
            self.close();
        }
        (WINDOW_PER_CREDIT * self.credits.saturating_sub(CREDITS_CLOSED)).min(WINDOW_MAX)
    }

    pub(super) const fn shrink(&mut self) {
        self.credits = self.credits.saturating_sub(LONG_GAP_CREDITS);
    }

    pub(super) const fn close(&mut self) {
        self.credits = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after each of these gaps, in microseconds.
    fn windows(gaps: impl IntoIterator<Item = u64>) -> Vec<u128> {
        let mut now = Instant::now();
        let mut window = AdaptiveWindow::new(now);
        let after = |gap| {
            now += Duration::from_micros(gap);
            window.after_request(now).as_micros()
        };
        gaps.into_iter().map(after).collect()
    }

    #[test]
    fn the_window_grows_while_requests_follow_closely_and_closes_at_a_pause() {
        let all = windows([100; 100].into_iter().chain([900, 100, 5_000, 100]));
        assert!(all[..100].is_sorted());
        assert_eq!([all[15], all[16], all[99]], [0, 10, 250]);
        assert_eq!(all[100..], [250, 250, 0, 0]);
    }

    #[test]
    fn the_window_falls_to_nothing_when_requests_no_longer_arrive_within_it() {
        let all = windows([100; 100].into_iter().chain([300; 6]));
        assert_eq!(all.last(), Some(&0));
    }

    #[test]
    fn a_slow_client_never_polls_although_its_replies_are_quick() {
        for pause in [300, 1_000, 100_000] {
            for burst in [1, 7] {
                let round = std::iter::repeat_n(50, burst).chain([pause]);
                assert_eq!(windows(round.cycle().take(1_000)).into_iter().max(), Some(0));
            }
        }
    }
}
