//! Messages from and to nodes without a stream, relayed by a peer (design.md section 5).
//!
//! Relayed messages can be lost silently, so unadopted configurations are resent after each of the node's reports. A
//! relay ends when it has been idle for a while, when the peer's stream ends, or when the node has a stream again.
//! Addresses are resent periodically, since all members that the node knows may have been replaced.
//!
//! If the peer reaches the node only over the replication network, that link may be slow, and it carries write
//! acknowledgements. Orders are then rate-limited: chunks in use go first, and those that the node reports as adopted
//! are skipped.

use crate::ids::SessionKey;
use crate::messages::MemberOutput;
use crate::nodes::due::{DueOrders, peers_for_nodes};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness;
use ashlar_controlplane_core::liveness::observe::{HEARTBEAT_TIMEOUT, Observations};
use ashlar_controlplane_core::state::ZoneState;
use ashlar_types::message::cluster::{ControlDown, ControlUp, PathState, Relayed, ReplicaReport};
use ashlar_types::message::marks::ConfigRequest;
use ashlar_types::pace::Pace;
use ashlar_types::{ChunkConfig, ChunkId, ControlTerm, NodeId, StartNumber, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const GREETED_EVERY: Duration = Duration::from_secs(5);
/// Maximum nodes that are sent the addresses at a time, since a few streams carry them all.
const GREETED_MAX: usize = 8;
/// Number of addresses that always fits into a frame between nodes.
const PEERS_MAX: usize = 1_000;
/// Rate limit per node over the replication network, in configurations or erase orders per second. At about 240 bytes
/// each, this is a tenth of 10 Mbit/s.
const ORDERS_PER_SECOND: u32 = 512;
/// Burst size of that limit: it delays later traffic by 25 ms.
const ORDER_BURST: u32 = 128;
/// Maximum chunks scanned per burst.
const SCANNED_PER_BURST: usize = 4_096;

/// The relay to one node.
#[derive(Debug)]
pub(crate) struct Relay {
    /// Stream of the peer.
    by: SessionKey,
    /// The peer.
    peer: NodeId,
    /// When the last message came through it.
    heard: Time,
    /// When the node was last sent a stream's initial messages. They are not sent at once: most nodes soon have a
    /// stream again.
    greeted: Time,
    pub(crate) due: DueOrders,
    /// Rate limit for orders over the replication network.
    pace: Pace,
    /// Changed chunks of volumes that are being read or written.
    urgent: BTreeSet<ChunkId>,
    /// Changed chunks of other volumes.
    later: BTreeSet<ChunkId>,
}

impl Relay {
    /// The peer with this stream begins to relay.
    pub(crate) const fn new(by: SessionKey, peer: NodeId, now: Time) -> Self {
        Self {
            by,
            peer,
            heard: now,
            greeted: now,
            due: DueOrders::everything(),
            pace: Pace::new(ORDERS_PER_SECOND, ORDER_BURST),
            urgent: BTreeSet::new(),
            later: BTreeSet::new(),
        }
    }

    pub(crate) const fn by(&self) -> SessionKey {
        self.by
    }

    pub(super) fn is_relayed_via(&self, session: SessionKey) -> bool {
        self.by == session
    }

    pub(crate) fn is_used(&self, now: Now) -> bool {
        now.time.since(self.heard) < HEARTBEAT_TIMEOUT
    }

    /// A message for the node.
    pub(crate) fn message(
        &self,
        to: NodeId,
        term: ControlTerm,
        message: ControlDown,
    ) -> MemberOutput {
        let message = ControlDown::Relay { to, message: Box::new(message) };
        MemberOutput::Node { session: self.by, term, message }
    }

    /// Sends the node its pending orders, up to the free queue capacity. Returns the number of messages.
    pub(crate) fn flush(
        &mut self,
        now: Now,
        (node, term): (NodeId, ControlTerm),
        state: &ZoneState,
        seen: &Observations,
        room: usize,
        out: &mut Vec<MemberOutput>,
    ) -> usize {
        let said = seen.node(self.peer).and_then(|peer| peer.evidence_about(node));
        if said.is_none_or(|said| said.primary_net != PathState::Up) {
            let message =
                if room > 0 { self.next_rate_limited(now, node, state, seen) } else { None };
            let message = message.map(|message| self.message(node, term, message));
            let told = usize::from(message.is_some());
            out.extend(message);
            return told;
        }
        let mut due = std::mem::take(&mut self.due);
        due.configs.append(&mut self.urgent);
        due.configs.append(&mut self.later);
        let has_adopted = |config: &ChunkConfig| seen.has_reported_adoption(node, config);
        let tell = |message| out.push(self.message(node, term, message));
        let told = due.send_batch(state, node, room, has_adopted, tell);
        self.due = due;
        told
    }

    /// The next message under the rate limit.
    fn next_rate_limited(
        &mut self,
        now: Now,
        node: NodeId,
        state: &ZoneState,
        seen: &Observations,
    ) -> Option<ControlDown> {
        let has_adopted = |config: &ChunkConfig| seen.has_reported_adoption(node, config);
        for chunk in self.due.take_configs(state, node, SCANNED_PER_BURST, has_adopted) {
            let volume = state.volume(chunk.volume);
            let is_attached = volume.is_some_and(|volume| volume.attachment.is_some());
            // Readers have no attachment.
            let is_used = is_attached || seen.was_looked_up_recently(now.time, chunk.volume);
            let waiting = if is_used { &mut self.urgent } else { &mut self.later };
            waiting.insert(chunk);
        }
        let most = self.pace.left(now.time).min(ORDER_BURST as usize);
        let mut configs = Vec::new();
        for _ in 0..SCANNED_PER_BURST {
            if configs.len() >= most {
                break;
            }
            let next = self.urgent.pop_first().or_else(|| self.later.pop_first());
            let Some(chunk) = next else { break };
            // The node may have reported it as adopted meanwhile.
            let is_due = |config: &&ChunkConfig| state.is_settled(config) && !has_adopted(config);
            configs.extend(state.config(chunk).filter(is_due).cloned());
        }
        if !configs.is_empty() {
            self.pace.take(now.time, configs.len());
            return Some(ControlDown::Configs(configs));
        }
        if most == 0 || !self.urgent.is_empty() || !self.later.is_empty() {
            return None;
        }
        let orders = self.due.take_erasures(state, node, most);
        self.pace.take(now.time, orders.len());
        (!orders.is_empty()).then_some(ControlDown::Erase(orders))
    }
}

/// The relays to all nodes that have one.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    /// Nodes whose stream is gone, and the peers that relay for them.
    pub(super) by_node: BTreeMap<NodeId, Relay>,
    /// The last process of each node that has registered, or was relayed.
    starts: BTreeMap<NodeId, StartNumber>,
}

impl Relays {
    /// The node has a stream of its own again.
    pub(super) fn on_registered(&mut self, node: NodeId, start: StartNumber) {
        self.by_node.remove(&node);
        self.starts.insert(node, start);
    }

    /// Sends relayed nodes a stream's initial messages.
    pub(super) fn greet_relayed(
        &mut self,
        zone: &Zone,
        now: Now,
        members: Option<&Vec<String>>,
        out: &mut Vec<MemberOutput>,
    ) {
        let Some(lead) = &zone.lead else { return };
        let term = ControlTerm(lead.term);
        let is_due = |relay: &Relay| now.time.since(relay.greeted) >= GREETED_EVERY;
        let (mut greeting, search) = (None, lead.search_budget(now.time, &zone.state));
        let due = self.by_node.iter_mut().filter(|(_, relay)| is_due(relay));
        for (node, relay) in due.take(GREETED_MAX) {
            relay.greeted = now.time;
            let greeting = greeting.get_or_insert_with(|| {
                let members = members.cloned().map(ControlDown::Members);
                let peers = Some(peers_for_nodes(&zone.state, &lead.seen))
                    .filter(|peers| peers.len() <= PEERS_MAX);
                [peers.map(ControlDown::Peers), zone.key.public_key_message(&zone.state), members]
            });
            let search = ControlDown::Search(zone.state.budget_of(*node, search));
            let messages = greeting.iter().flatten().cloned().chain([search]);
            out.extend(messages.map(|message| relay.message(*node, term, message)));
        }
    }

    /// Handles a node's message relayed by the peer with stream `key`. It is ignored while the node's own stream works,
    /// if the node is not registered with this store, or if it has a store that was since revoked. Messages from an
    /// earlier process, which may have been queued at another peer, are ignored too.
    pub(super) fn on_relayed(
        &mut self,
        zone: &mut Zone,
        now: Now,
        key: SessionKey,
        by: NodeId,
        said: Relayed,
    ) {
        let Relayed { node, store, start, message } = said;
        let Some(lead) = &mut zone.lead else { return };
        let known = zone.state.node(node).is_some_and(|record| {
            record.stores.contains(&store) && zone.state.check_revoked(record).is_ok()
        });
        if !known || liveness::is_fresh(now.time, node, &lead.seen) {
            tracing::debug!(%node, %by, known, "ignored a node's message relayed by a peer");
            return;
        }
        if let Some(start) = start {
            let registered = zone.state.node(node).map_or(start, |record| record.start);
            let last = self.starts.entry(node).or_insert(registered);
            if start < *last {
                tracing::debug!(%node, %by, "ignored a relayed message from an earlier process");
                return;
            }
            *last = start;
        }
        if self.by_node.get(&node).is_none_or(|relay| relay.by != key) {
            tracing::info!(%node, %by, "a peer is relaying for a node with no control stream");
            self.by_node.insert(node, Relay::new(key, by, now.time));
            lead.plan_due = true;
        }
        let Some(relay) = self.by_node.get_mut(&node) else {
            unreachable!("the relay of {node} was just inserted")
        };
        relay.heard = now.time;
        match *message {
            ControlUp::Heartbeat(_) => lead.seen.on_relayed(now.time, node, by),
            ControlUp::Replicas(reports) => {
                let lags = |report: &&ReplicaReport| {
                    let config = zone.state.config(report.chunk);
                    config.is_some_and(|config| report.adopted < config.epoch)
                };
                relay.due.configs.extend(reports.iter().filter(lags).map(|report| report.chunk));
                lead.plan_due |= lead.seen.on_reports(&zone.state, node, reports);
                lead.attachments_due = true;
            }
            ControlUp::Propose(mut proposals) => {
                for asked in ConfigRequest::take_from(&mut proposals) {
                    if asked.asker.node == node && zone.state.config(asked.chunk).is_some() {
                        // An earlier process may have reported an adoption that the store has lost.
                        lead.seen.forget_report(asked.chunk, asked.asker);
                        relay.due.configs.insert(asked.chunk);
                    }
                }
                lead.seen.on_proposals(&zone.state, node, proposals);
                lead.plan_due = true;
            }
            ControlUp::Configs(held) => {
                lead.seen.inquiry.on_query_reply(&zone.state, node, held, false);
                lead.plan_due = true;
            }
            // Nested relaying cannot arrive over the wire.
            ControlUp::Relayed(_) => {}
        }
    }
}
