//! A timer for requests that are repeated until they are answered.

use ashlar_types::Time;
use core::time::Duration;

/// Retry timer with exponential backoff, up to eight times the first interval. The reply may be lost with one of the
/// peer's connections, or its disk may hang.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retry {
    asked_at: Option<Time>,
    asked: u32,
}

impl Retry {
    /// The timer of a request that was just sent for the first time.
    pub(crate) const fn begun(now: Time) -> Self {
        Self { asked_at: Some(now), asked: 1 }
    }

    /// Whether the request was sent.
    pub(crate) const fn is_open(&self) -> bool {
        self.asked_at.is_some()
    }

    /// Whether the request has been sent at most once, and a quick answer can still come.
    pub(crate) fn is_first_attempt(&self, now: Time, first: Duration) -> bool {
        self.asked <= 1 && self.asked_at.is_none_or(|then| now.since(then) < first)
    }

    /// Whether to send the request now; if so, it counts as sent.
    pub(crate) fn is_due(&mut self, now: Time, first: Duration) -> bool {
        let wait = first * 2_u32.pow(self.asked.saturating_sub(1).min(3));
        let is_due = self.asked_at.is_none_or(|then| now.since(then) >= wait);
        if is_due {
            (self.asked_at, self.asked) = (Some(now), self.asked.saturating_add(1));
        }
        is_due
    }
}
