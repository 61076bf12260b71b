//! Failback: a pair of nodes returns to its primary network while both networks work (design.md section 5).
//!
//! Nothing is lost in this case, so nothing is resent. New writes and copies are held until the follower has received
//! everything still in flight on the old network, where they would have queued behind it anyway.

use super::Primary;
use super::fill::Fill;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use ashlar_types::message::data::Network;
use ashlar_types::{Lsn, NodeId, Time};

/// What a follower still has to read before it is sent more.
#[derive(Clone, Copy, Debug)]
pub(super) struct WayBack {
    /// The network that the pair leaves.
    left: Network,
    /// The question that was sent behind everything there.
    question: u64,
    /// The newest write that was sent there.
    pub(super) upto: Lsn,
    pub(super) asked: Time,
}

impl Primary {
    /// A node is reached over its primary network again, and the network used so far works too.
    pub(crate) fn on_way_back(
        &mut self,
        (node, left): (NodeId, Network),
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let Some(at) = self.followers.iter().position(|f| f.replica.node == node) else { return };
        let follower = &self.followers[at];
        if follower.acked.term != self.term {
            return self.on_link_up(node, durable, context);
        }
        let is_copying = follower.fill.as_deref().and_then(Fill::oldest_sent).is_some();
        if follower.acked < durable.last || is_copying {
            let (upto, asked) = (durable.last, context.now);
            let question = self.ask_how_far_over(Some(left), at, durable, context);
            let follower = &mut self.followers[at];
            // Until it is answered, what the follower lacks is on its way.
            follower.trail.resent = question;
            follower.failback = Some(WayBack { left, question, upto, asked });
        }
    }

    /// The connection over which the follower was to read the rest is gone, or another one.
    pub(crate) fn on_left_way_lost(
        &mut self,
        (node, network): (NodeId, Network),
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let is_lost = |f: &super::Follower| {
            f.replica.node == node && f.failback.is_some_and(|failback| failback.left == network)
        };
        if let Some(at) = self.followers.iter().position(is_lost) {
            self.on_new_way(at, durable, context);
        }
    }

    /// The follower has answered a question: it may have read everything.
    pub(super) fn resume_after_way_back(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &mut self.followers[at];
        let answered = follower.trail.answered;
        let Some(failback) = follower.failback.take_if(|back| back.question <= answered) else {
            return;
        };
        self.send_writes(at, failback.upto, durable, context);
        self.send_ready_copies(durable, context);
        // What was asked meanwhile was put off.
        self.ask(at, durable, context);
    }

    /// Whether more has to wait for the rest. Asks again after a while: the answer takes its own way.
    pub(super) fn tick_way_back(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) -> bool {
        let follower = &self.followers[at];
        let Some(failback) = follower.failback else { return false };
        if !context.peers.works_over(
            context.now,
            follower.replica.node,
            failback.left,
            context.timing,
        ) {
            self.on_new_way(at, durable, context);
        } else if context.now.since(failback.asked) > context.timing.stall {
            self.ask_how_far_over(Some(failback.left), at, durable, context);
            self.followers[at].failback = Some(WayBack { asked: context.now, ..failback });
        }
        true
    }
}
