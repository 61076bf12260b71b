//! The end of a fill: limits how far a learner may lag behind the writes.
//!
//! While blocks remain to be copied, a lagging learner does not delay writes: its fill is aborted, and the next one
//! copies the remainder. To finish, the learner must have every write at some instant, which never happens by itself
//! under load. So the allowed lag shrinks to zero. If the learner cannot keep up even then, it backs off. While another
//! learner's promotion is pending this fill cannot finish, so writes are not delayed and the timer is paused.

use super::Fill;
use crate::context::Context;
use crate::primary::{InFlight, Primary};
use core::ops::Range;
use core::time::Duration;

/// The allowed lag halves after each such interval.
const HALF_LIFE: Duration = Duration::from_millis(250);
/// Maximum time for which writes are throttled.
const TAIL_MAX: Duration = Duration::from_secs(6);
/// Timeout for a learner to acknowledge the opening of its fill, while writes are retained for it.
const OPENS_WITHIN: Duration = Duration::from_secs(1);

impl Fill {
    /// The learner's currently allowed lag in writes, if writes are throttled for it.
    fn ahead_max(&self, context: &Context<'_>) -> Option<usize> {
        let lag_max = context.timing.learner_lag_max;
        let passed = context.waited_since(self.tail_since?).as_millis() / HALF_LIFE.as_millis();
        let halvings = u32::try_from(passed).unwrap_or(u32::MAX);
        Some(lag_max.checked_shr(halvings).unwrap_or(0))
    }
}

impl Primary {
    /// Committed writes that are retained for a learner.
    fn writes_retained_for(&self, at: usize) -> Range<usize> {
        let follower = &self.followers[at];
        let Some(fill) = &follower.fill else { return 0..0 };
        let upto = |lsn| self.in_flight.partition_point(|write| write.lsn <= lsn);
        upto(fill.base.max(follower.acked))..upto(self.committed)
    }

    /// Whether the retained writes are so large that the learner may soon block new ones. They are summed only if the
    /// total in flight is that large.
    fn retains_too_much(&self, kept: Range<usize>, context: &Context<'_>) -> bool {
        let bytes_max = context.timing.chunk_bytes_max / 2;
        let bytes = |write: &InFlight| write.data.data.len();
        self.in_flight_bytes > bytes_max
            && !kept.is_empty()
            && self.in_flight.range(kept).map(bytes).sum::<usize>() > bytes_max
    }

    /// Whether every fully copied learner is within its allowed lag.
    pub(in crate::primary) fn are_learners_within_lag(&self, context: &Context<'_>) -> bool {
        let ahead_max = |at: usize| self.followers[at].fill.as_deref()?.ahead_max(context);
        let admits = |at| ahead_max(at).is_none_or(|max| self.writes_retained_for(at).len() <= max);
        (0..self.followers.len()).all(admits)
    }

    /// Whether a learner's fill should be aborted.
    pub(super) fn is_too_far_behind(&mut self, at: usize, context: &Context<'_>) -> bool {
        let kept = self.writes_retained_for(at);
        // Half of both limits, so that a learner rarely blocks the writes themselves.
        let lagging =
            kept.len() > context.timing.learner_lag_max || self.retains_too_much(kept, context);
        let follower = &mut self.followers[at];
        let Some(fill) = &follower.fill else { return false };
        if let Some(since) = fill.tail_since {
            let gives_up = context.waited_since(since) > TAIL_MAX;
            if gives_up {
                follower.rests_until = context.now + context.timing.slow_rest;
            }
            return gives_up;
        }
        let is_opening = follower.acked.term < self.term;
        let may_open = is_opening && context.waited_since(fill.began) <= OPENS_WITHIN;
        lagging && !may_open
    }
}
