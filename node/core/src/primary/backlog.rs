//! Counts a primary's pending work, for the status and for the simulator's checks. It is bounded (design.md section 12,
//! invariant 7), and zero once no client or learner waits.
//!
//! Also tracks since when clients have been waiting for another in-sync replica.

use super::Primary;
use super::follower::Follower;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::stats::WaitingIo;
use crate::urgency::Urgency;
use ashlar_types::{ChunkConfig, Time};

/// Pending client requests, and writes retained for learners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Requests that wait for the chunk.
    pub waiting: usize,
    /// Committed writes whose acknowledgement is withheld until enough replicas are in sync.
    pub withheld: usize,
    /// Reads under way.
    pub reads: usize,
    /// Writes that are not committed.
    pub writes: usize,
    /// Committed writes that a learner still needs; bounded with those in flight, in number and bytes.
    pub kept: usize,
}

impl Primary {
    /// Whether a client waits for the chunk, or for one of its writes.
    pub(crate) fn is_waited_for(&self) -> bool {
        !self.waiting.is_empty()
            || !self.withheld.is_empty()
            || self.after(self.committed).any(|write| write.reply.is_some())
    }

    /// Whether a client waits for anything, reads included.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_waited_for() || !self.reads.is_idle()
    }

    pub(super) fn note_stuck(&mut self, durable: &ReplicaDurable, context: &Context<'_>) {
        let may_acknowledge = durable.config.may_acknowledge();
        self.is_cut_off =
            may_acknowledge && self.is_in_use() && self.too_few_replicas_respond(durable, context);
        let is_stuck = self.is_cut_off || (!may_acknowledge && self.is_waited_for());
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(context.now));
    }

    /// Whether fewer in-sync replicas respond than a write needs. The control plane removes none of them whose node is
    /// alive, and has had time to find out whether it is.
    pub(super) fn too_few_replicas_respond(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> bool {
        let (config, timeout) = (&durable.config, context.timing.silence * 2);
        let is_lost = |follower: &&Follower| {
            let node = follower.replica.node;
            follower.in_sync
                && context.peers.unresponsive_reason(context.now, node, timeout).is_some()
        };
        let lost = self.followers.iter().filter(is_lost).count();
        config.in_sync.len() < usize::from(config.copies_min) + lost
    }

    /// How urgently the chunk needs another in-sync replica.
    pub(crate) fn urgency(&self, config: &ChunkConfig) -> Urgency {
        if self.is_cut_off {
            return Urgency::WritesWait;
        }
        Urgency::of(config, self.is_waited_for())
    }

    pub(crate) const fn stuck_since(&self) -> Option<Time> {
        self.stuck_since
    }

    /// What the oldest request of a client waits for, if there is one.
    pub(crate) fn oldest_request(&self, durable: &ReplicaDurable) -> Option<WaitingIo> {
        let write = self.after(self.committed).find(|write| write.reply.is_some());
        let (since, stage, peer) = if let Some(write) = write {
            let lacks = |follower: &&Follower| {
                self.is_required(follower.replica, durable) && follower.acked < write.lsn
            };
            match self.followers.iter().find(lacks).filter(|_| self.own_durable >= write.lsn) {
                Some(follower) => (write.since, "mirror", Some(follower.replica.node)),
                None => (write.since, "journal", None),
            }
        } else if let Some(since) = self.stuck_since {
            (since, "too-few-replicas", None)
        } else if !self.is_serving() && !self.waiting.is_empty() {
            let silent = self
                .followers
                .iter()
                .find(|follower| follower.in_sync && follower.history.is_none());
            (self.opening_since, "opening", silent.map(|follower| follower.replica.node))
        } else {
            self.reads.oldest()?
        };
        Some(WaitingIo { chunk: durable.config.chunk, since, stage, peer })
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let kept = self.in_flight.partition_point(|write| write.lsn <= self.committed);
        Backlog {
            waiting: self.waiting.len(),
            withheld: self.withheld.len(),
            reads: self.reads.len(),
            writes: self.in_flight.len() - kept,
            kept,
        }
    }
}
