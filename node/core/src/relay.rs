//! Talks to the control plane through a peer while this node has no stream of its own (design.md section 5).
//!
//! ```text
//!  this node -- Relay --> a peer with a stream -- Relayed --> control plane
//!            <-- Relayed --                    <-- Relay --
//! ```
//! - Beats carry whether the sender has a stream. A peer stays the relay as long as it has one and answers beats. Nodes
//!   that lose their streams together choose different relays.
//! - Relayed messages share their path with write acknowledgements, possibly on the smaller network. So the node does
//!   not report all replicas at once, but only those that change, and those that have already adopted a configuration
//!   that it receives. The control plane sends every configuration that the node has not reported as adopted; a new
//!   leader starts with no reports.
//! - Relayed messages can be lost silently. So the node also repeats all reports round-robin, some with each heartbeat,
//!   and the control plane resends configurations that are not adopted.
//! - In-sync replicas that cannot take part are reported first. The control plane may wait for that report before it
//!   removes them, and after a node restart it still has the previous process's reports.
//! - Relayed orders carry the leader's Raft term, like those on a stream.

use crate::outbox::{Endpoint, NodeEffect, NodeOutbox};
use crate::peers::Peers;
use crate::replica::{Replica, Replicas};
use crate::timing::NodeTiming;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ControlUp, ReplicaReport};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkId, NodeId, StoreId, Time};
use core::ops::Bound;
use core::time::Duration;

/// Reports repeated per heartbeat: about 13 KB. On a 10 Mbit/s network they delay later messages by 10 ms, and use 3 %
/// of it.
const REPEATS_PER_HEARTBEAT: usize = 128;
/// Minimum heartbeats between repeats of a report: 3 s by default.
const ROUND_HEARTBEATS: u32 = 10;
/// Maximum reports per message: well below the frame size limit.
const REPORTS_MAX: usize = 1_024;

/// This node's route to the control plane.
#[derive(Debug, Default)]
pub(crate) struct Uplink {
    is_open: bool,
    relay: Option<NodeId>,
    /// The report rounds for unusable replicas ([`Replica::is_unusable`]) and for all replicas.
    unusable: ReportRound,
    all: ReportRound,
    /// Counts route changes: messages sent over the previous route may be lost.
    changes: u64,
}

impl Uplink {
    /// The stream is open.
    pub(crate) fn opened(&mut self) {
        (self.is_open, self.relay) = (true, None);
        self.changes += 1;
    }

    /// The stream is gone.
    pub(crate) fn lost(&mut self) {
        self.is_open = false;
    }

    /// Whether this node has a stream, and so can relay for others.
    pub(crate) const fn is_open(&self) -> bool {
        self.is_open
    }

    /// A monotonic count of opened streams and relay changes.
    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    /// Chooses the relay. Returns true if it has changed.
    pub(crate) fn choose(
        &mut self,
        now: Time,
        me: NodeId,
        peers: &Peers,
        timing: &NodeTiming,
    ) -> bool {
        if self.is_open {
            return false;
        }
        let before = self.relay;
        let kept = before.filter(|node| peers.can_relay(now, *node, timing));
        self.relay = kept.or_else(|| {
            let relays: Vec<NodeId> = peers.relays(now, timing).collect();
            let turn = usize::try_from(me.0).unwrap_or_default().checked_rem(relays.len())?;
            relays.get(turn).copied()
        });
        if self.relay == before {
            return false;
        }
        self.changes += 1;
        (self.unusable.begins, self.all.begins) = (now, now);
        self.relay.is_some()
    }

    /// The reports to send with a relayed heartbeat: all replicas round-robin, unusable ones first.
    pub(crate) fn repeat(
        &mut self,
        now: Time,
        replicas: &Replicas,
        timing: &NodeTiming,
    ) -> Vec<ReplicaReport> {
        if self.relay.is_none() {
            return Vec::new();
        }
        let every = timing.heartbeat * ROUND_HEARTBEATS;
        let most = REPEATS_PER_HEARTBEAT;
        let mut reports =
            self.unusable.next_reports((now, every), replicas, most, Replica::is_unusable);
        let most = most - reports.len();
        reports.extend(self.all.next_reports((now, every), replicas, most, |_| true));
        reports
    }

    /// Redirects messages for the control plane to the relay, if there is one. Otherwise the shell drops them, as it
    /// has no stream.
    pub(crate) fn route(&self, from: usize, store: StoreId, peers: &Peers, out: &mut NodeOutbox) {
        let Some(relay) = self.relay else { return };
        let to = Endpoint::Peer(relay, peers.network_in_use(relay));
        for effect in out.since(from) {
            if let NodeEffect::Control(up) = effect {
                let up = core::mem::replace(up, ControlUp::Replicas(Vec::new()));
                let message = DataMessage::Relay { store, message: Box::new(up) };
                *effect = NodeEffect::Send { to, message };
            }
        }
    }
}

/// One round of repeated reports.
#[derive(Debug, Default)]
struct ReportRound {
    /// The cursor; `None`: the round is finished.
    next: Option<Bound<ChunkId>>,
    /// When the next round may begin.
    begins: Time,
}

impl ReportRound {
    /// The next reports of the selected replicas. Rounds begin at least `every` apart.
    fn next_reports(
        &mut self,
        (now, every): (Time, Duration),
        replicas: &Replicas,
        most: usize,
        is_wanted: impl Fn(&Replica) -> bool,
    ) -> Vec<ReplicaReport> {
        if self.next.is_none() && now >= self.begins {
            self.next = Some(Bound::Unbounded);
            self.begins = now + every;
        }
        let Some(from) = self.next.filter(|_| most > 0) else { return Vec::new() };
        let rest = replicas.range((from, Bound::Unbounded)).map(|(_, replica)| replica);
        let mut wanted = rest.filter(|replica| is_wanted(replica));
        let reports: Vec<_> = wanted.by_ref().take(most).map(Replica::report).collect();
        let last = reports.last().filter(|_| wanted.next().is_some());
        self.next = last.map(|last| Bound::Excluded(last.chunk));
        reports
    }
}

/// Reports replicas to the control plane in messages of bounded size. An empty report is sent as well.
pub(crate) fn send_replica_reports(reports: Vec<ReplicaReport>, out: &mut NodeOutbox) {
    if reports.len() <= REPORTS_MAX {
        out.push(NodeEffect::Control(ControlUp::Replicas(reports)));
        return;
    }
    for part in reports.chunks(REPORTS_MAX) {
        out.push(NodeEffect::Control(ControlUp::Replicas(part.to_vec())));
    }
}
