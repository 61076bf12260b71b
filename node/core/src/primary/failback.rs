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

/// What a follower must still receive before it is sent more.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failback {
    /// The network that the pair leaves.
    left: Network,
    /// The probe sent after all other messages on that network.
    question: u64,
    /// The newest write sent on that network.
    pub(super) upto: Lsn,
    pub(super) asked: Time,
}

impl Primary {
    /// Begins a failback: traffic to a node returns to the primary network while the other one still works.
    pub(crate) fn begin_failback(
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
            let question = self.probe_follower_over(Some(left), at, durable, context);
            let follower = &mut self.followers[at];
            // Until the probe is answered, whatever the follower lacks is in flight.
            follower.trail.resent = question;
            follower.failback = Some(Failback { left, question, upto, asked });
        }
    }

    /// The connection that the follower was draining was closed or replaced.
    pub(crate) fn on_draining_link_lost(
        &mut self,
        (node, network): (NodeId, Network),
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let is_lost = |f: &super::Follower| {
            f.replica.node == node && f.failback.is_some_and(|failback| failback.left == network)
        };
        if let Some(at) = self.followers.iter().position(is_lost) {
            self.on_new_connection(at, durable, context);
        }
    }

    /// Resumes sending if the follower's reply to a probe shows that it has received everything.
    pub(super) fn resume_after_failback(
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
        // Probes were deferred during the failback.
        self.ask(at, durable, context);
    }

    /// Whether sending is still held for the failback. Retries the probe after a while: its reply travels on another
    /// connection.
    pub(super) fn tick_failback(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) -> bool {
        let follower = &self.followers[at];
        let Some(failback) = follower.failback else { return false };
        if !context.peers.is_responsive_on(
            context.now,
            follower.replica.node,
            failback.left,
            context.timing,
        ) {
            self.on_new_connection(at, durable, context);
        } else if context.now.since(failback.asked) > context.timing.stall {
            self.probe_follower_over(Some(failback.left), at, durable, context);
            self.followers[at].failback = Some(Failback { asked: context.now, ..failback });
        }
        true
    }
}
