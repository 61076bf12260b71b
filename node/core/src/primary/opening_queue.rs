//! Decides when a primary collects its followers' histories: at once, or after queueing (`openings.rs`).

use super::Primary;
use super::follower::Follower;
use super::opening::OpeningPhase;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::retry::Retry;

impl Primary {
    /// Whether it has not begun to collect yet.
    pub(super) fn is_waiting_to_collect(&self) -> bool {
        matches!(&self.phase, OpeningPhase::Collecting { asked } if !asked.is_open())
    }

    /// Whether it holds a permit to collect.
    pub(crate) const fn has_place(&self) -> bool {
        self.place_since.is_some()
    }

    /// Whether the opening waits for this follower's history.
    pub(super) fn is_history_outstanding(
        &self,
        follower: &Follower,
        durable: &ReplicaDurable,
    ) -> bool {
        self.is_required(follower.replica, durable) && follower.history.is_none()
    }

    /// Collects now if a permit is free, a client waits, or there is no follower to ask.
    pub(super) fn collect_or_enqueue(
        &mut self,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let must_ask =
            self.followers.iter().any(|follower| self.is_history_outstanding(follower, durable));
        let has_place = self.has_place() || context.openings.has_place(context.timing.openings_max);
        let may_ask = has_place || self.is_in_use();
        if may_ask || !must_ask {
            self.ask_all(durable, context);
        } else {
            context.openings.wait(durable.config.chunk);
        }
    }

    /// Called when the queue reaches this chunk. Returns whether it collects now: if a follower is unreachable, it
    /// waits for that ([`Self::enqueue_opening`]).
    pub(crate) fn on_opening_permit(
        &mut self,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) -> bool {
        let asks = self.is_waiting_to_collect() && self.are_followers_reachable(durable, context);
        if asks {
            self.ask_all(durable, context);
        }
        asks
    }

    /// Joins the queue once all followers are reachable.
    pub(super) fn enqueue_opening(&self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        if self.are_followers_reachable(durable, context) {
            context.openings.wait(durable.config.chunk);
        }
    }

    fn are_followers_reachable(&self, durable: &ReplicaDurable, context: &Context<'_>) -> bool {
        let mut asked = self.followers.iter().filter(|f| self.is_history_outstanding(f, durable));
        asked.all(|follower| context.peers.reachable(follower.replica.node))
    }

    /// Asks all followers that have not answered.
    fn ask_all(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        self.phase = OpeningPhase::Collecting { asked: Retry::begun(context.now) };
        self.opening_since = context.now;
        let mut asks = false;
        for follower in self.followers.iter().filter(|f| self.is_history_outstanding(f, durable)) {
            asks = true;
            self.request_history(follower, durable, context);
        }
        if asks && !self.has_place() {
            self.place_since = Some(context.now);
            context.openings.enter();
        }
    }

    /// Releases the permit: the primary serves or steps down, or a reply is overdue.
    pub(super) fn release_opening_permit(&mut self, context: &mut Context<'_>) {
        if self.place_since.take().is_some() {
            context.openings.leave();
        }
    }

    /// Checks the permit and the queue after a tick or a possible client request.
    pub(super) fn tick_opening_queue(
        &mut self,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let retry = context.timing.retry;
        let served = context.openings.served;
        if self.place_since.is_some_and(|since| context.now.since(since.max(served)) >= retry) {
            self.release_opening_permit(context);
        }
        if !self.is_waiting_to_collect() {
            return;
        }
        if self.is_in_use() {
            self.ask_all(durable, context);
        } else {
            self.enqueue_opening(durable, context);
        }
    }
}
