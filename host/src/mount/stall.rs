//! Measures how long a mount's final writes have stalled. A slow volume may take arbitrarily long, but a stuck one
//! completes no requests.

use std::time::{Duration, Instant};

use ashlar_client::daemon::DaemonReport;

/// Polling interval for the attach daemon's status.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Time without progress.
#[derive(Debug)]
pub(super) struct StallTimer {
    since: Instant,
    asked: Instant,
    /// The oldest in-flight request, as last reported by the daemon.
    oldest: Option<u64>,
}

impl StallTimer {
    /// Begins now.
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, asked: now, oldest: None }
    }

    /// The duration of the stall. `ask` returns the daemon's status, if it responds.
    pub(super) fn lasts(
        &mut self,
        now: Instant,
        ask: impl FnOnce() -> Option<DaemonReport>,
    ) -> Duration {
        if now.duration_since(self.asked) >= POLL_EVERY {
            self.asked = now;
            if let Some(DaemonReport { oldest_request, .. }) = ask() {
                if self.oldest.is_some() && self.oldest != oldest_request {
                    self.since = now;
                }
                self.oldest = oldest_request;
            }
        }
        now.duration_since(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_in_which_no_request_is_answered_counts() {
        let began = Instant::now();
        let mut still = StallTimer::new(began);
        let mut after = |seconds, oldest_request| {
            let report = DaemonReport { oldest_request, ..DaemonReport::default() };
            still.lasts(began + Duration::from_secs(seconds), || Some(report)).as_secs()
        };
        assert_eq!(after(3, Some(7)), 3, "it may be stuck");
        assert_eq!(after(6, Some(8)), 0, "a request was answered");
        assert_eq!(after(9, Some(8)), 3);
        assert_eq!(after(12, None), 0, "that was the last one");
        assert_eq!(after(15, None), 3);
        assert_eq!(still.lasts(began + Duration::from_secs(18), || None).as_secs(), 6);
    }
}
