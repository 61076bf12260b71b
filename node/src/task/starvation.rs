//! Tells a lack of CPU from other pauses: Linux counts how long a thread was ready to run, but did not.

use std::time::{Duration, Instant};

/// Peers begin to miss a node after a wait like this.
const STARVED_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct RunDelay(Option<(Instant, Duration)>);

impl RunDelay {
    /// Whether the calling thread has waited that long since the last call, and for most of the time.
    pub(super) fn is_starved(&mut self) -> bool {
        let counters = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let nanos = counters.split(' ').nth(1).and_then(|nanos| nanos.parse().ok());
        let Some(waited) = nanos.map(Duration::from_nanos) else { return false };
        self.0
            .replace((Instant::now(), waited))
            .is_some_and(|(at, before)| waited >= before + STARVED_AFTER.max(at.elapsed() / 2))
    }
}
