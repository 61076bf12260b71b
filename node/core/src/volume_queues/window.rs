//! Bounds the reads, or the writes, that a volume has in flight at a contended primary.
//!
//! The size follows the delay, as in FAST TCP: it settles where requests take 1.5 times as long as the quickest did.
//! So a volume fills a long or fast path, and builds no queue in it.
//!
//! One large write at each of several primaries is already a queue at the nodes that they share. So such a window may
//! shrink to half a request, as in Swift: the primary rests between two writes.

use super::QueuedIo;
use alloc::collections::VecDeque;
use ashlar_types::Time;
use core::time::Duration;

/// The smallest window, in bytes: one large request, or 64 small ones.
const BYTES_MIN: u64 = 1 << 20;
/// A small request costs a node about as much as this many bytes of a large one.
pub(super) const REQUEST_BYTES_MIN: u64 = 16 << 10;
/// Only a write of this size is followed by a rest.
const LARGE_BYTES: u64 = 256 << 10;
/// How long another primary counts as busy after it has mirrored a write.
const SHARED_FOR: Duration = Duration::from_millis(100);
/// A write that was held up by a fault must not hold up the next one as long.
const REST_MAX: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct IoWindow {
    pub(super) waiting: VecDeque<QueuedIo>,
    pub(super) bytes_in_flight: u64,
    bytes: u64,
    quickest: Option<Duration>,
    shared_until: Time,
    rests_until: Time,
}

impl IoWindow {
    pub(super) fn has_room(&self, now: Time) -> bool {
        self.bytes_in_flight < self.bytes.max(BYTES_MIN) && now >= self.rests_until
    }

    /// Another primary writes to the volume through this node.
    pub(super) fn on_mirror(&mut self, now: Time) {
        self.shared_until = now + SHARED_FOR;
    }

    /// Begins the rest that is due after a request, if any. Returns its end.
    pub(super) fn rest(&mut self, now: Time, bytes: u64, took: Duration) -> Option<Time> {
        if bytes < LARGE_BYTES || self.bytes >= BYTES_MIN || now >= self.shared_until {
            return None;
        }
        let size = u32::try_from(self.bytes.max(BYTES_MIN / 2)).ok()?;
        let cycle = took * u32::try_from(BYTES_MIN).ok()? / size;
        self.rests_until = now + cycle.saturating_sub(took).min(REST_MAX);
        Some(self.rests_until)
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
