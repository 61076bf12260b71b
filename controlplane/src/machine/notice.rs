//! A wake-up for the member when Raft has output for it. At most one is in the member's queue.

use crate::sync::{AtomicBool, Ordering};

/// Coalesces the wake-ups that Raft sends to the member.
#[derive(Debug)]
pub(crate) struct RaftWakeup {
    /// A wake-up is queued, or about to be.
    waits: AtomicBool,
}

impl RaftWakeup {
    pub(crate) const fn new() -> Self {
        Self { waits: AtomicBool::new(false) }
    }

    /// Sends a wake-up through `send`, unless one is pending. If `send` fails, the next call retries.
    pub(crate) fn notify(&self, send: impl FnOnce() -> bool) {
        // Set the flag before sending: afterwards, the member may consume the wake-up at any time.
        if !self.waits.swap(true, Ordering::SeqCst) && !send() {
            self.waits.store(false, Ordering::SeqCst);
        }
    }

    /// Marks the wake-up as consumed. Call before the member collects the output, so that later output triggers a new
    /// one.
    pub(crate) fn taken(&self) {
        self.waits.store(false, Ordering::SeqCst);
    }
}
