//! Node streams: registration, and messages in both directions.
//!
//! Only the leader serves streams. A stream becomes active when its registration is committed; until then, the node's
//! messages wait in a bounded queue. On an active stream, the node first gets the addresses of all nodes, its
//! configurations (except those it reports as adopted) and its erase orders, then every change. A node's new stream
//! closes its old one.

mod orders;

use crate::errors;
use crate::ids::SessionKey;
use crate::messages::MemberOutput;
use crate::nodes::descriptors::descriptors_for_nodes;
use crate::nodes::due::{DueOrders, peers_for_nodes};
use crate::nodes::registration::{check_labels, labelling};
use crate::nodes::relay::Relays;
use crate::reports::processes::NodeDetails;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use crate::zone::level::check_node_level;
use ashlar_controlplane_core::describe::events::ZoneEvent;
use ashlar_controlplane_core::describe::outages::OutageWatch;
use ashlar_controlplane_core::liveness::purge::was_attached_after_deletion;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::command::{NodeRecord, ZoneAction};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::message::cluster::{ControlDown, ControlUp, Registration, SearchBudget};
use ashlar_types::message::marks::ConfigRequest;
use ashlar_types::{ChunkConfig, ControlTerm, NodeId};
use std::collections::BTreeMap;

/// Most messages that wait for a registration to be committed. A node sends few before that.
const WAITING_MAX: usize = 64;

/// Slots in a node's queue reserved for messages other than configurations and erase orders.
const RESERVED_SLOTS: usize = 256;
/// The share of the reserved slots that droppable messages may use.
const DROPPABLE_SLOTS: usize = RESERVED_SLOTS / 2;
/// Capacity of a node's queue. A few configuration messages, of 80 KB each, keep the node busy until the queue is
/// refilled.
pub const NODE_QUEUE: usize = RESERVED_SLOTS + 32;
/// Maximum configuration or erase messages sent at a time, across all nodes. After a leader change all nodes connect at
/// once, and calls wait meanwhile.
const ORDER_BURST: usize = 128;

/// Changes that concern all streams, until they are next flushed.
#[derive(Debug, Default)]
struct SessionNews {
    /// The list of nodes changed.
    peers: bool,
    /// The zone has got its key.
    key: bool,
    /// The list of members changed.
    members: bool,
    /// Stores were revoked or the level was raised: streams of nodes that would now be refused end.
    revoked: bool,
}

/// One stream.
#[derive(Debug)]
struct NodeSession {
    key: SessionKey,
    registration: Registration,
    details: NodeDetails,
    /// The registration is committed.
    active: bool,
    waiting: Vec<ControlUp>,
    due: DueOrders,
    /// The search budget that the node was sent last.
    search_told: Option<SearchBudget>,
    /// Free queue slots for configuration or erase messages.
    room: usize,
    /// Free slots for droppable messages. Counted separately, or thousands of repeatedly rejected proposals would
    /// starve the node of configurations.
    spare: usize,
}

impl NodeSession {
    const fn node(&self) -> NodeId {
        self.registration.node
    }

    /// Sets the free capacity of the node's queue.
    fn set_queue_capacity(&mut self, messages: usize) {
        self.room = messages.saturating_sub(RESERVED_SLOTS);
        self.spare = messages.saturating_sub(RESERVED_SLOTS - DROPPABLE_SLOTS).min(DROPPABLE_SLOTS);
    }

    /// Reserves a slot for a droppable message.
    const fn take_room(&mut self) -> bool {
        let has_room = self.spare > 0;
        if has_room {
            self.spare -= 1;
        }
        has_room
    }
}

/// The streams of nodes, and the relays that stand in for missing ones.
#[derive(Debug)]
pub(crate) struct NodeStreams {
    term: u64,
    sessions: BTreeMap<SessionKey, NodeSession>,
    due: SessionNews,
    relays: Relays,
}

impl NodeStreams {
    pub(crate) fn new(term: u64) -> Self {
        Self {
            term,
            sessions: BTreeMap::new(),
            due: SessionNews::default(),
            relays: Relays::default(),
        }
    }

    /// Adds a stream whose registration was admitted. The stream is not active yet.
    pub(crate) fn open(
        &mut self,
        key: SessionKey,
        registration: Registration,
        details: NodeDetails,
    ) {
        let session = NodeSession {
            key,
            registration,
            details,
            active: false,
            waiting: Vec::new(),
            due: DueOrders::default(),
            search_told: None,
            room: usize::MAX,
            spare: usize::MAX,
        };
        self.sessions.insert(key, session);
    }

    /// All open streams, active or not.
    pub(crate) fn keys(&self) -> impl Iterator<Item = SessionKey> {
        self.sessions.keys().copied()
    }

    /// The node of a stream, even if its registration is not committed yet.
    pub(crate) fn node_of(&self, key: SessionKey) -> Option<NodeId> {
        self.sessions.get(&key).map(NodeSession::node)
    }

    /// The node of a stream whose registration is committed.
    pub(crate) fn active_node_of(&self, key: SessionKey) -> Option<NodeId> {
        self.sessions.get(&key).filter(|session| session.active).map(NodeSession::node)
    }

    pub(crate) fn active_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.sessions.values().filter(|session| session.active).map(NodeSession::node)
    }

    /// Reserves a slot for a droppable message on a node's own stream, and returns that stream.
    pub(crate) fn reserve_slot(&mut self, node: NodeId) -> Option<SessionKey> {
        let session = self.sessions.values_mut().find(|it| it.active && it.node() == node)?;
        session.take_room().then_some(session.key)
    }

    #[cfg(test)]
    pub(crate) fn relay_count(&self) -> usize {
        self.relays.by_node.len()
    }

    /// False if the node had no relay.
    #[cfg(test)]
    pub(crate) fn end_relay(&mut self, node: NodeId) -> bool {
        self.relays.by_node.remove(&node).is_some()
    }

    /// Commands for the labels that the zone could not take when their nodes registered.
    pub(crate) fn late_labels(&self, state: &ZoneState) -> Vec<ZoneAction> {
        let active = self.sessions.values().filter(|session| session.active);
        active.filter_map(|session| labelling(session.node(), &session.details, state)).collect()
    }

    /// How many messages of pending orders each node gets at a time.
    fn messages_per_node(&self) -> usize {
        let streams = self.sessions.values().map(|session| &session.due);
        let all = streams.chain(self.relays.by_node.values().map(|relay| &relay.due));
        let waiting = all.filter(|due| !due.is_empty()).count();
        (ORDER_BURST / waiting.max(1)).max(1)
    }

    pub(crate) fn on_cpu(&self, zone: &mut Zone, now: Now, session: SessionKey, percent: u32) {
        if let Some(lead) = &mut zone.lead
            && let Some(session) = self.sessions.get(&session).filter(|session| session.active)
        {
            lead.seen.on_cpu_wait(now.time, session.node(), percent);
        }
    }

    pub(crate) fn on_starved(&self, zone: &mut Zone, now: Now, session: SessionKey) {
        if let Some(lead) = &mut zone.lead
            && let Some(session) = self.sessions.get(&session).filter(|session| session.active)
        {
            lead.seen.on_starved(now.time, session.node());
        }
    }

    /// Keeps for operators why a known node cannot return. Returns the events to note, if the node is known.
    pub(crate) fn note_refusal(
        &mut self,
        zone: &mut Zone,
        registration: &Registration,
        details: NodeDetails,
        error: &ApiError,
    ) -> Option<Vec<ZoneEvent>> {
        let node = registration.node;
        if registration.zone != zone.options.zone || zone.state.node(node).is_none() {
            return None;
        }
        let is_ours = check_labels(&details.labels).is_ok()
            && details.installation.is_none_or(|theirs| Some(theirs) == zone.installation());
        let lead = leading(&mut zone.lead);
        let events =
            if is_ours && registration.stores.is_empty() && !details.failed_stores.is_empty() {
                self.due.peers |= lead.seen.on_storeless(node);
                lead.processes.on_node(node, details)
            } else {
                lead.processes.on_refused(node, &error.message).into_iter().collect()
            };
        Some(events)
    }

    /// Serves a stream whose registration is committed. Returns the events to note, and the messages that have waited.
    pub(crate) fn activate(
        &mut self,
        zone: &mut Zone,
        now: Now,
        key: SessionKey,
        outages: &mut OutageWatch,
        out: &mut Vec<MemberOutput>,
    ) -> Option<(Vec<ZoneEvent>, Vec<ControlUp>)> {
        let lead = leading(&mut zone.lead);
        // The stream may have ended while its registration was committed.
        let node = self.node_of(key)?;
        let older: Vec<SessionKey> = self
            .sessions
            .values()
            .filter(|session| session.key != key && session.node() == node)
            .map(|session| session.key)
            .collect();
        for session in older {
            self.sessions.remove(&session);
            let error = ApiError::new(
                Reason::SessionReplaced,
                "superseded by a newer stream of the same node",
            );
            out.push(MemberOutput::CloseNode { session, error });
        }
        tracing::info!(%node, "node stream opened");
        self.due.peers |= lead.seen.is_storeless(node);
        lead.seen.on_connected(now.time, node);
        lead.plan_due = true;
        let term = ControlTerm(lead.term);
        let mut tell = |message| out.push(MemberOutput::Node { session: key, term, message });
        tell(ControlDown::Peers(peers_for_nodes(&zone.state, &lead.seen)));
        zone.key.public_key_message(&zone.state).into_iter().for_each(&mut tell);
        if let Some(members) = zone.changed_addresses() {
            tell(ControlDown::Members(members));
        }
        let lead = leading(&mut zone.lead);
        let Some(session) = self.sessions.get_mut(&key) else {
            unreachable!("the stream of {node} is open")
        };
        session.active = true;
        session.due = DueOrders::for_new_stream(now.time, &zone.state, node);

        self.relays.on_registered(node, session.registration.start);
        outages.on_node(now.time, node, session.details.downtime());
        lead.seen.on_uptime(now.time, node, session.details.uptime);
        let events = lead.processes.on_node(node, session.details.clone());
        Some((events, std::mem::take(&mut session.waiting)))
    }

    pub(crate) fn on_node_message(
        &mut self,
        zone: &mut Zone,
        now: Now,
        key: SessionKey,
        message: ControlUp,
        out: &mut Vec<MemberOutput>,
    ) {
        let Some(lead) = &mut zone.lead else { return };
        let Some(session) = self.sessions.get_mut(&key) else { return };
        if !session.active {
            if session.waiting.len() < WAITING_MAX {
                session.waiting.push(message);
            } else {
                self.sessions.remove(&key);
                let error = errors::api_error::throttled("registration timed out");
                out.push(MemberOutput::CloseNode { session: key, error });
            }
            return;
        }
        let node = session.node();
        lead.seen.on_stream_message(now.time, node);
        match message {
            ControlUp::Heartbeat(beat) => {
                let ended = beat.noted.iter().filter(|noted| zone.state.has_ended(noted));
                let ended: Vec<_> = ended.map(|noted| noted.volume).collect();
                if !ended.is_empty() {
                    let (term, message) = (ControlTerm(lead.term), ControlDown::Ended(ended));
                    out.push(MemberOutput::Node { session: key, term, message });
                }
                lead.seen.on_heartbeat(now.time, node, beat);
            }
            ControlUp::Replicas(reports) => {
                if reports.iter().any(|report| was_attached_after_deletion(&zone.state, report)) {
                    lead.behind_node.get_or_insert(node);
                }
                session.due.on_reports(now.time, &reports);
                lead.plan_due |= lead.seen.on_reports(&zone.state, node, reports);
                lead.attachments_due = true;
            }
            ControlUp::Propose(mut proposals) => {
                let requests = ConfigRequest::take_from(&mut proposals);
                let chunks = requests.iter().map(|request| request.chunk);
                session.due.configs.extend(chunks.filter(|at| zone.state.config(*at).is_some()));
                lead.seen.on_proposals(&zone.state, node, proposals);
                lead.plan_due = true;
            }
            ControlUp::Relayed(relayed) => self.relays.on_relayed(zone, now, key, node, relayed),
            ControlUp::Configs(held) => {
                lead.seen.inquiry.on_query_reply(&zone.state, node, held, true);
                lead.plan_due = true;
            }
        }
    }

    pub(crate) fn on_node_queue_capacity(&mut self, session: SessionKey, messages: usize) {
        let session = self.sessions.get_mut(&session);
        session.into_iter().for_each(|session| session.set_queue_capacity(messages));
    }

    pub(crate) fn drop_session(&mut self, zone: &mut Zone, now: Now, key: SessionKey) {
        let Some(lead) = &mut zone.lead else { return };
        let Some(session) = self.sessions.remove(&key) else { return };
        self.relays.by_node.retain(|_, relay| !relay.is_relayed_via(key));
        if session.active {
            tracing::info!(node = %session.node(), "node stream ended");
            lead.seen.on_disconnected(now.time, session.node());
            lead.plan_due = true;
        }
    }

    /// Ends the streams of nodes that registered a store which was revoked since, or do not support the new level.
    fn close_revoked_sessions(&mut self, zone: &mut Zone, now: Now, out: &mut Vec<MemberOutput>) {
        if !std::mem::take(&mut self.due.revoked) {
            return;
        }
        let refused = |session: &NodeSession| {
            if let Err(error) = check_node_level(&session.details.build, zone.state.level()) {
                return Some((session.key, error));
            }
            let record = NodeRecord::from(&session.registration);
            let refusal = zone.state.check_revoked(&record).err()?;
            Some((session.key, errors::refusal(&refusal, None)))
        };
        let refused: Vec<_> = self.sessions.values().filter_map(refused).collect();
        for (session, error) in refused {
            self.drop_session(zone, now, session);
            out.push(MemberOutput::CloseNode { session, error });
        }
    }

    /// Sends to all nodes what has changed for them.
    pub(crate) fn flush_sessions(
        &mut self,
        zone: &mut Zone,
        now: Now,
        out: &mut Vec<MemberOutput>,
    ) {
        self.close_revoked_sessions(zone, now, out);
        let members = zone.changed_addresses();
        self.relays.greet_relayed(zone, now, members.as_ref(), out);
        let Some(lead) = &zone.lead else { return };
        let peers =
            std::mem::take(&mut self.due.peers).then(|| peers_for_nodes(&zone.state, &lead.seen));
        let key = std::mem::take(&mut self.due.key)
            .then(|| zone.key.public_key_message(&zone.state))
            .flatten();
        let members = members.filter(|_| std::mem::take(&mut self.due.members));
        let term = ControlTerm(lead.term);
        let search = lead.search_budget(now.time, &zone.state);
        let most = self.messages_per_node();
        for session in self.sessions.values_mut().filter(|session| session.active) {
            let mut tell =
                |message| out.push(MemberOutput::Node { session: session.key, term, message });
            if let Some(peers) = &peers {
                tell(ControlDown::Peers(peers.clone()));
            }
            key.iter().for_each(|key| tell(key.clone()));
            let search = zone.state.budget_of(session.registration.node, search);
            if session.search_told.replace(search) != Some(search) {
                tell(ControlDown::Search(search));
            }
            if let Some(members) = &members {
                tell(ControlDown::Members(members.clone()));
            }
            let (room, node) = (session.room.min(most), session.registration.node);
            let has_adopted = |config: &ChunkConfig| lead.seen.has_reported_adoption(node, config);
            session.due.check_stalled_reports(now.time);
            session.room -= session.due.send_batch(&zone.state, node, room, has_adopted, tell);
            // May take one reserved slot, so that configurations cannot hold limits back.
            if room > 0 && !session.due.limited.is_empty() {
                session.room = session.room.saturating_sub(1);
                let limits = session.due.take_limits(&zone.state);
                out.push(MemberOutput::VolumeLimits { session: session.key, term, limits });
            }
            if room > 0
                && !session.due.described.is_empty()
                && !lead.seen.inquiry.awaits_descriptors(&zone.state, node)
            {
                let (volumes, revision) = (session.due.take_described(), zone.applied.0);
                let kept = descriptors_for_nodes(volumes, revision, &zone.state, &lead.seen);
                session.room = session.room.saturating_sub(1);
                out.push(MemberOutput::Descriptors { session: session.key, term, kept });
            }
        }
        self.relays.by_node.retain(|_, relay| relay.is_used(now));
        for (node, relay) in &mut self.relays.by_node {
            let Some(session) = self.sessions.get_mut(&relay.by()) else { continue };
            let room = session.room.min(most);
            let to = (*node, term);
            session.room -= relay.flush(now, to, &zone.state, &lead.seen, room, out);
        }
    }
}
