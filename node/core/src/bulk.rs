//! Detects that a peer is sending bulk data to this node. Its data and its replies share one connection, so on a
//! saturated link its acknowledgements are late even if its disk is fast (`primary/slow.rs`).

use ashlar_types::Time;
use core::time::Duration;

/// This much within [`WINDOW`] is bulk data. A 10 Mbit/s link never reaches it: a peer behind one counts as slow.
const BYTES: usize = 3 << 20;
const WINDOW: Duration = Duration::from_secs(2);

/// Data received from one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BulkTrafficDetector {
    bytes: usize,
    counted_since: Time,
    /// The peer counts as sending bulk data until then.
    until: Time,
}

impl BulkTrafficDetector {
    pub(crate) fn note(&mut self, now: Time, bytes: usize) {
        if now.since(self.counted_since) > WINDOW {
            // This frame was in flight before the window began.
            (self.bytes, self.counted_since) = (0, now);
            return;
        }
        self.bytes += bytes;
        if self.bytes >= BYTES {
            // Long enough to bridge one window below the threshold: a connection's share of a saturated link varies.
            *self = Self { bytes: 0, counted_since: now, until: now + 2 * WINDOW };
        }
    }

    pub(crate) fn is_sent(&self, now: Time) -> bool {
        now < self.until
    }
}
