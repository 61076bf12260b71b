//! Read leases between pairs of nodes. Follows `node/core/src/lease.rs` and
//! `docs/internals/decisions/0002-reads.md`.
//!
//! Times are ticks of one true clock, and include the allowed drift: a holder with the slowest clock uses a grant no
//! longer than a granter with the fastest clock waits.

use crate::messages::{Body, Config, NODES, NodeId};
use crate::mutation::Mutation;
use crate::node::NodeStep;

/// Leases that a process has granted and holds. A restart forgets them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leases {
    /// Until when each node may use the lease granted to it.
    granted: [u8; NODES],
    /// For each node, the first epoch in which it is no longer primary: grants do not cover it.
    except: [u8; NODES],
    /// When the last grant of an earlier process expires.
    earlier_end: u8,
    /// Adoptions are not confirmed before this time.
    pub(crate) confirm_at: u8,
    /// The former primary and the epoch that replaced it, if only its lease is awaited.
    only_for: Option<(NodeId, u8)>,
    /// Until when the lease of each granter is used.
    until: [u8; NODES],
    /// Start number of the process that granted it.
    start: [u8; NODES],
    /// The first epoch in which the lease covers the chunk.
    from_epoch: [u8; NODES],
}

impl Leases {
    pub(crate) const NONE: Self = Self {
        granted: [0; NODES],
        except: [0; NODES],
        earlier_end: 0,
        confirm_at: 0,
        only_for: None,
        until: [0; NODES],
        start: [0; NODES],
        from_epoch: [0; NODES],
    };

    /// Resets expired times, which have no effect, to merge states that differ only in them.
    pub(crate) fn forget_past(&mut self, clock: u8, mutation: Mutation) {
        let kept = mutation == Mutation::LeaseKept;
        let held = self.until.iter_mut().filter(|_| !kept);
        let ends = [&mut self.confirm_at, &mut self.earlier_end];
        for until in held.chain(&mut self.granted).chain(ends) {
            if *until <= clock {
                *until = 0;
            }
        }
        self.only_for = self.only_for.filter(|_| self.confirm_at > 0);
    }
}

impl NodeStep<'_> {
    /// The node has adopted an epoch in which `former` is no longer primary. Later grants do not cover the chunk, and
    /// the adoption is not confirmed while an earlier grant may be in use.
    pub(crate) fn except_former(&mut self, former: NodeId, config: Config) {
        if former == config.primary {
            return;
        }
        if former == self.me {
            return self.announce_step_down(config);
        }
        let is_alone = self.clock >= self.node.leases.confirm_at
            || self.without(Mutation::StepDownEndsEveryWait);
        let leases = &mut self.node.leases;
        leases.except[former] = leases.except[former].max(config.epoch);
        if self.scene.mutation != Mutation::AdoptionBeforeLeaseEnds {
            let end = leases.granted[former].max(leases.earlier_end);
            leases.confirm_at = leases.confirm_at.max(end);
        }
        let waits = leases.confirm_at > self.clock;
        leases.only_for = (waits && is_alone).then_some((former, config.epoch));
    }

    /// Announces that this node is no longer the primary.
    fn announce_step_down(&mut self, config: Config) {
        let me = self.me;
        let granters = (0..NODES).filter(|node| *node != me && config.in_sync.contains(*node));
        if self.scene.has_leases() {
            granters.for_each(|node| self.send(node, Body::SteppedDown { epoch: config.epoch }));
        }
    }

    /// A former primary has adopted an epoch in which it serves no reads.
    pub(crate) fn on_stepped_down(&mut self, from: NodeId, adopted: u8) {
        let leases = &mut self.node.leases;
        if leases.only_for.is_some_and(|(holder, epoch)| holder == from && adopted >= epoch) {
            (leases.confirm_at, leases.only_for) = (0, None);
        }
    }

    /// After a restart the grants of the earlier process are unknown, so the node waits for the length of a grant.
    /// It does not wait for an election whose term it has opened already.
    pub(crate) fn restart_leases(&mut self) {
        if !self.scene.has_leases() || self.without(Mutation::LeaseForgottenByRestart) {
            return;
        }
        let stable = &self.node.stable;
        let opened = stable.last.term.elected >= stable.config.elected;
        let leases = &mut self.node.leases;
        leases.earlier_end = self.clock + self.scene.grant;
        leases.confirm_at = if opened { 0 } else { leases.earlier_end };
    }

    /// Grants a lease, with the first epoch in which it covers the chunk.
    pub(crate) fn on_beat(&mut self, from: NodeId, sent_at: u8, adopted: u8) {
        let leases = &mut self.node.leases;
        if adopted >= leases.except[from] {
            leases.except[from] = 0;
        }
        leases.granted[from] = leases.granted[from].max(self.clock + self.scene.grant);
        let covers_all = self.scene.mutation == Mutation::GrantWithoutException;
        let except = if covers_all { 0 } else { leases.except[from] };
        let start = self.node.start;
        self.send_eagerly(from, Body::BeatReply { sent_at, start, except });
    }

    /// Uses a grant, counted from the time when the beat was sent.
    pub(crate) fn on_beat_reply(&mut self, from: NodeId, sent_at: u8, start: u8, except: u8) {
        let drift = u8::from(self.without(Mutation::DriftBeyondBound));
        let until = sent_at + self.scene.hold() + drift;
        let leases = &mut self.node.leases;
        if start < leases.start[from] {
            return;
        }
        if start > leases.start[from] {
            leases.start[from] = start;
            leases.until[from] = 0;
            leases.from_epoch[from] = 0;
        }
        leases.from_epoch[from] = leases.from_epoch[from].max(except);
        leases.until[from] = leases.until[from].max(until);
    }

    /// Whether this process holds a lease for the chunk now, from the same process of the granter that acknowledged
    /// the term.
    pub(crate) fn is_covered(&self, granter: NodeId, acked_by: u8) -> bool {
        let leases = &self.node.leases;
        let kept = self.without(Mutation::LeaseKept) && leases.until[granter] > 0;
        let same =
            leases.start[granter] == acked_by || self.without(Mutation::LeaseOfAnotherProcess);
        same && (leases.until[granter] > self.clock || kept)
            && leases.from_epoch[granter] <= self.node.now.config.epoch
    }
}
