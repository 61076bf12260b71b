//! Decides when a pair of nodes leaves a primary network that is up: when it has long been much too slow or lossy, and
//! the replication network is healthy (design.md section 5).
//!
//! The caller determines whether this node's own traffic may be the cause, and whether its traffic to the peer fits on
//! the replication network (`networks.rs`). All conditions must hold continuously for a minute, and traffic returns
//! only after the primary network has been healthy for a minute. So neither a brief fault nor the end of a load moves
//! any traffic.

use crate::timing::NodeTiming;
use ashlar_types::Time;
use ashlar_types::limit::SLOW_ROUND_TRIP_MILLIS;
use ashlar_types::message::cluster::PoorPath;
use core::time::Duration;

/// Median beat round trip that counts as much too slow: a write over the other network is faster, even at a tenth of
/// the capacity.
const ROUND_TRIP_MILLIS: u32 = 4 * SLOW_ROUND_TRIP_MILLIS;
/// Minimum interval between two pairs switching. By then the first one's traffic is measured on its new network.
const SWITCH_INTERVAL_MIN: Duration = Duration::from_secs(3);

/// Whether a path is poor enough to leave. Any path rated lossy is.
pub(super) fn is_poor_enough_to_leave(poor: Option<PoorPath>) -> bool {
    poor.is_some_and(|poor| poor.round_trip_millis >= ROUND_TRIP_MILLIS || poor.lost_permille > 0)
}

/// Since when a pair would be better off on the replication network.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Overflow(Option<Time>);

impl Overflow {
    /// Whether the pair switches now. `last`: when another pair last did.
    pub(super) fn is_due(
        &mut self,
        now: Time,
        is_better: bool,
        last: Time,
        timing: &NodeTiming,
    ) -> bool {
        self.0 = is_better.then_some(self.0.unwrap_or(now));
        let has_lasted = self.0.is_some_and(|since| now.since(since) >= timing.overflow_after);
        has_lasted && now.since(last) >= SWITCH_INTERVAL_MIN
    }
}
