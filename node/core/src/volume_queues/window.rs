//! Bounds the reads, or the writes, that a volume has in flight at a contended primary.
//!
//! The size follows the delay, as in FAST TCP: it settles where requests take 1.5 times as long as the quickest did.
//! So a volume fills a long or fast path, and builds no queue in it.

use super::QueuedIo;
use alloc::collections::VecDeque;
use core::time::Duration;

/// The smallest window, in bytes: one large request, or 64 small ones.
const BYTES_MIN: u64 = 1 << 20;
/// A small request costs a node about as much as this many bytes of a large one.
pub(super) const REQUEST_BYTES_MIN: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct IoWindow {
    pub(super) waiting: VecDeque<QueuedIo>,
    pub(super) bytes_in_flight: u64,
    bytes: u64,
    quickest: Option<Duration>,
}

impl IoWindow {
    pub(super) fn has_room(&self) -> bool {
        self.bytes_in_flight < self.bytes.max(BYTES_MIN)
    }

    /// Learns from a request that began with so many bytes in flight, its own included.
    pub(super) fn measure(&mut self, bytes_in_flight: u64, took: Duration) {
        let quickest = self.quickest.map_or(took, |known| known.min(took));
        self.quickest = Some(quickest);
        let fitting =
            u128::from(bytes_in_flight) * 3 * quickest.as_nanos() / (2 * took.as_nanos()).max(1);
        self.bytes = (self.bytes * 7 + u64::try_from(fitting).unwrap_or(0)) / 8;
    }
}
