//! Rate-limits what this node sends over its two networks, if their capacities are configured (design.md section 2).
//!
//! Data is every message with content: mirrored writes, copies for learners, read replies. It takes at most 80 % of a
//! network, measured over a second (`budget.rs`). The rest is for beats, elections, fences, acknowledgements and
//! queries, which do not wait for data. Rules:
//! - data above the ceiling is queued per receiver and chunk, and the queues are served round-robin;
//! - the protocol relies on the order of messages to a node about a chunk. So a small message queues behind data for
//!   the same node and chunk, and behind no other;
//! - copies for learners get the bandwidth that writes leave, and a guaranteed share. They reserve it before they are
//!   sent (`primary/fill/copies.rs`), so few of them queue here;
//! - a queue is dropped when its connection breaks, or when the pair leaves its network;
//! - a chunk's queues are dropped when its configuration changes, so they do not delay the change.
//!
//! The queues have no bound of their own: each entry is in flight at a primary or was requested by a client, and both
//! are bounded. A primary that opens a term or repairs a block may request the same content again: the reply is queued
//! only once. Without a configured capacity nothing is queued.

use crate::outbox::{Endpoint, NodeEffect, NodeOutbox};
use crate::primary::SHARED_LINK_TRANSIT_MAX;
use crate::timing::NodeTiming;
use alloc::collections::{BTreeMap, VecDeque};
use ashlar_types::message::cluster::{NetworkUse, PeerAddress};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{ChunkId, NodeId, Time};
use core::ops::Bound;
use core::time::Duration;

mod budget;
mod meter;

use budget::Budget;
use meter::Meter;

/// If data uses at most the ceiling divided by this, it is not the cause of a slow network.
const LOW_USAGE_DIVISOR: u64 = 2;

/// How long to remember that data was queued: longer than any slow-replica timeout (`primary/slow.rs`).
const QUEUEING_REMEMBERED_FOR: Duration = Duration::from_secs(26);
const _: () = assert!(QUEUEING_REMEMBERED_FOR.as_secs() > SHARED_LINK_TRANSIT_MAX.as_secs() + 1);

/// A receiver, and the chunk that its messages concern (`None` for clients).
type Flow = (Endpoint, Option<ChunkId>);

/// The rate limits of both networks; `None` where the capacity is not configured.
#[derive(Debug)]
pub(crate) struct NetworkLimiter {
    primary: Option<PacedNetwork>,
    replication: Option<PacedNetwork>,
}

impl NetworkLimiter {
    pub(crate) fn new(timing: &NodeTiming) -> Self {
        let paced = |capacity: u64| (capacity > 0).then(|| PacedNetwork::new(capacity));
        Self {
            primary: paced(timing.primary_bytes_per_second),
            replication: paced(timing.replication_bytes_per_second),
        }
    }

    /// Divides each network among the nodes that have this one's IP address on it. Dead nodes count: they may return at
    /// any moment, also while the control plane is down.
    pub(crate) fn share(&mut self, me: NodeId, zone: &[PeerAddress], timing: &NodeTiming) {
        let own = zone.iter().find(|peer| peer.node == me);
        let Some(own) = own.filter(|_| timing.shares_networks) else { return };
        let nodes_on = |address_of: fn(&PeerAddress) -> &str| {
            let ip = |peer| address_of(peer).rsplit_once(':').map(|(ip, _port)| ip);
            zone.iter().filter(|peer| ip(peer) == ip(own)).count() as u64
        };
        if let Some(network) = &mut self.primary {
            network
                .budget
                .resize(timing.primary_bytes_per_second / nodes_on(|peer| &peer.primary_address));
        }
        if let Some(network) = &mut self.replication {
            network.budget.resize(
                timing.replication_bytes_per_second / nodes_on(|peer| &peer.replication_address),
            );
        }
    }

    fn all(&mut self) -> impl Iterator<Item = &mut PacedNetwork> {
        self.primary.iter_mut().chain(&mut self.replication)
    }

    /// Messages that wait for a ceiling.
    pub(crate) fn queued(&self) -> usize {
        let networks = self.primary.iter().chain(&self.replication);
        networks.flat_map(|network| network.waiting.values()).map(VecDeque::len).sum()
    }

    fn paced_network_to(&mut self, receiver: Endpoint) -> Option<&mut PacedNetwork> {
        match receiver {
            Endpoint::Client(_) | Endpoint::Peer(_, Network::Primary) => self.primary.as_mut(),
            Endpoint::Peer(_, Network::Replication) => self.replication.as_mut(),
        }
    }

    pub(crate) fn refund(&mut self, bytes: usize) {
        if let Some(network) = &mut self.replication {
            network.budget.refund(bytes);
            network.meter.refund(bytes);
        }
    }

    /// Time has passed.
    pub(crate) fn on_tick(&mut self, now: Time) {
        for network in self.all() {
            network.meter.on_tick(now);
            network.waited.retain(|_, at| now.since(*at) < QUEUEING_REMEMBERED_FOR);
        }
    }

    /// Usage of the primary and the replication network, for operators.
    pub(crate) fn usage(&self) -> (Option<NetworkUse>, Option<NetworkUse>) {
        let told = |network: &PacedNetwork| NetworkUse {
            bytes_per_second: network.meter.per_second(),
            ceiling_bytes_per_second: network.budget.ceiling(),
        };
        (self.primary.as_ref().map(told), self.replication.as_ref().map(told))
    }

    /// Whether traffic to a node may move to the replication network although the primary one is up. Both ceilings must
    /// be known, and this node's own traffic must be too low to explain a poor primary network. The traffic must also
    /// fit on the replication network, even if all `peers` of that node (about as many as this node has) send it as
    /// much.
    pub(crate) fn may_overflow(&self, node: NodeId, peers: usize) -> bool {
        let (Some(primary), Some(replication)) = (&self.primary, &self.replication) else {
            return false;
        };
        let free = replication.budget.ceiling().saturating_sub(replication.meter.per_second());
        let is_quiet = primary.meter.per_second() <= primary.budget.ceiling() / LOW_USAGE_DIVISOR;
        let sent = primary.meter.per_second_to(node);
        is_quiet && primary.waiting.is_empty() && sent.saturating_mul(peers as u64) <= free
    }

    /// Queues data above a ceiling from the effects at index `from` onward, and appends queued data that is now due.
    pub(crate) fn pace(&mut self, now: Time, from: usize, out: &mut NodeOutbox) {
        if self.primary.is_none() && self.replication.is_none() {
            return;
        }
        let leaving = out.since(from).take_while(|effect| self.admits(now, effect)).count();
        if from + leaving < out.len() {
            for effect in out.take_since(from + leaving) {
                if self.admits(now, &effect) {
                    out.push(effect);
                } else if let NodeEffect::Send { to, message } = effect
                    && let Some(network) = self.paced_network_to(to)
                {
                    network.keep(now, to, message);
                }
            }
        }
        self.all().for_each(|network| network.release(now, out));
    }

    /// Whether a copy of this size may be sent to a learner's node. If so, the caller must send it.
    pub(crate) fn try_admit_copy(
        &mut self,
        now: Time,
        to: Endpoint,
        (bytes, is_awaited): (usize, bool),
    ) -> bool {
        self.paced_network_to(to).is_none_or(|network| {
            let is_free = network.waiting.is_empty();
            let is_let = network.budget.try_charge_copy(now, bytes, (is_free, is_awaited));
            if is_let {
                network.meter.add(to, bytes);
            }
            is_let
        })
    }

    fn admits(&mut self, now: Time, effect: &NodeEffect) -> bool {
        let NodeEffect::Send { to, message } = effect else { return true };
        self.paced_network_to(*to).is_none_or(|network| network.admits(now, *to, message))
    }

    /// The flows to a node for a chunk, one for each network with a ceiling.
    fn flows(&self, node: NodeId, chunk: ChunkId) -> impl Iterator<Item = (&PacedNetwork, Flow)> {
        let flow = move |network| (Endpoint::Peer(node, network), Some(chunk));
        let primary = self.primary.iter().map(move |paced| (paced, flow(Network::Primary)));
        let replication = self.replication.iter();
        primary.chain(replication.map(move |paced| (paced, flow(Network::Replication))))
    }

    /// Whether a chunk's data for a node is queued here.
    pub(crate) fn keep_from(&self, node: NodeId, chunk: ChunkId) -> bool {
        self.flows(node, chunk).any(|(network, flow)| network.waiting.contains_key(&flow))
    }

    /// When a chunk's data for a node was last queued here. That time does not count against the node or its network.
    /// Data of other chunks is ignored: on a busy network some is always queued, which would mask a hung disk.
    pub(crate) fn waited(&self, now: Time, node: NodeId, chunk: ChunkId) -> Time {
        if self.keep_from(node, chunk) {
            return now;
        }
        let waited =
            self.flows(node, chunk).filter_map(|(network, flow)| network.waited.get(&flow));
        waited.max().copied().unwrap_or_default()
    }

    /// Drops a receiver's queues: its connection was closed or replaced, or is no longer used.
    pub(crate) fn forget(&mut self, receiver: Endpoint) {
        if let Some(network) = self.paced_network_to(receiver) {
            network.waiting.retain(|(to, _), _| *to != receiver);
        }
    }

    /// Drops a chunk's queues after a configuration change: receivers that know of it would reject the messages.
    pub(crate) fn forget_chunk(&mut self, chunk: ChunkId) {
        self.all().for_each(|network| network.waiting.retain(|(_, of), _| *of != Some(chunk)));
    }

    /// Panics if a flow has an empty queue.
    ///
    /// # Panics
    /// On a broken invariant.
    pub(crate) fn check(&self) {
        for network in self.primary.iter().chain(&self.replication) {
            let mut flows = network.waiting.values();
            assert!(flows.all(|messages| !messages.is_empty()), "an empty flow is queued");
        }
    }
}

/// One network with a ceiling.
#[derive(Debug)]
struct PacedNetwork {
    budget: Budget,
    meter: Meter,
    /// The queue of each flow.
    waiting: BTreeMap<Flow, VecDeque<DataMessage>>,
    /// The flow that was served last.
    last: Option<Flow>,
    /// When a message of a flow to a node was last queued or released.
    waited: BTreeMap<Flow, Time>,
}

/// The budget that a message uses when it is sent. Copies were already charged on admission.
fn bytes_of(message: &DataMessage) -> usize {
    if matches!(message, DataMessage::Copy { .. }) { 0 } else { message.content_bytes() }
}

/// Whether both are replies to the same content request of a primary.
fn is_same_answer(one: &DataMessage, other: &DataMessage) -> bool {
    match (one, other) {
        (
            DataMessage::Fetched { term, data, .. },
            DataMessage::Fetched { term: other_term, data: other_data, .. },
        ) => term == other_term && data.range == other_data.range,
        (
            DataMessage::Recalled { at, data, .. },
            DataMessage::Recalled { at: other_at, data: other_data, .. },
        ) => at == other_at && data.range == other_data.range,
        _no_answers => false,
    }
}

impl PacedNetwork {
    fn new(capacity: u64) -> Self {
        let (waiting, waited) = (BTreeMap::new(), BTreeMap::new());
        let (budget, meter) = (Budget::new(capacity), Meter::new());
        Self { budget, meter, waiting, last: None, waited }
    }

    fn takes(&mut self, now: Time, to: Endpoint, bytes: usize) -> bool {
        let fits = self.budget.takes(now, bytes);
        if fits && bytes > 0 {
            self.meter.add(to, bytes);
        }
        fits
    }

    /// Whether a message may be sent at once.
    fn admits(&mut self, now: Time, to: Endpoint, message: &DataMessage) -> bool {
        let (bytes, chunk) = (bytes_of(message), message.peer_chunk());
        if self.waiting.is_empty() {
            return self.takes(now, to, bytes);
        }
        // Otherwise a stream of small writes would starve a large one.
        bytes == 0 && (chunk.is_none() || !self.waiting.contains_key(&(to, chunk)))
    }

    fn keep(&mut self, now: Time, to: Endpoint, message: DataMessage) {
        let flow = (to, message.peer_chunk());
        let messages = self.waiting.entry(flow).or_default();
        let is_answer =
            matches!(message, DataMessage::Fetched { .. } | DataMessage::Recalled { .. });
        if !is_answer || !messages.iter().any(|known| is_same_answer(known, &message)) {
            messages.push_back(message);
        }
        self.note_queued(now, flow);
    }

    fn note_queued(&mut self, now: Time, flow: Flow) {
        if matches!(flow.0, Endpoint::Peer(..)) {
            self.waited.insert(flow, now);
        }
    }

    /// The next flow in round-robin order.
    fn next(&self) -> Option<Flow> {
        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.waiting.range((after, Bound::Unbounded)).next();
        next.or_else(|| self.waiting.first_key_value()).map(|(flow, _)| *flow)
    }

    /// Emits the messages that may be sent now, round-robin across flows.
    fn release(&mut self, now: Time, out: &mut NodeOutbox) {
        while let Some((to, message)) = self.take_next(now) {
            out.push(NodeEffect::Send { to, message });
        }
    }

    fn take_next(&mut self, now: Time) -> Option<(Endpoint, DataMessage)> {
        let flow = self.next()?;
        let bytes = bytes_of(self.waiting.get(&flow)?.front()?);
        if !self.takes(now, flow.0, bytes) {
            return None;
        }
        let messages = self.waiting.get_mut(&flow)?;
        let message = messages.pop_front()?;
        if messages.is_empty() {
            self.waiting.remove(&flow);
        }
        self.last = Some(flow);
        self.note_queued(now, flow);
        Some((flow.0, message))
    }
}
