//! Streams between nodes and members: dialling, breaking, timeouts, and messages of nodes.

use super::{ControlPlaneEvent, NodeStream, REDIAL_MAX};
use crate::net::{SimHost, SimWire};
use crate::node::SimNode;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{MemberInput, SessionKey};
use ashlar_node_core as node;
use ashlar_types::NodeId;
use ashlar_types::message::cluster::{CLUSTER_PROTOCOL_VERSION, ControlUp, Registration};
use ashlar_types::message::data::Network;
use std::time::Duration;

/// Timeout of a node's registration at a member that accepts the connection and does not answer.
const REGISTER_WITHIN: Duration = Duration::from_secs(1);
/// How long a stream stays up while one end is paused: the ping interval and its timeout.
const PING_MISSED: Duration = Duration::from_secs(3);

impl World {
    pub(super) fn node_message_arrives(&mut self, session: SessionKey, message: ControlUp) {
        if let Some(known) = self.control.sessions.get(&session).copied()
            && self.control.is_up(known.member, known.member_life)
        {
            if matches!(message, ControlUp::Heartbeat(_)) && self.has_starved(known.node) {
                self.member_input(known.member, MemberInput::NodeStarved { session });
            }
            self.member_input(known.member, MemberInput::NodeSaid { session, message });
        }
    }

    /// A node's process dials the control plane.
    pub(crate) fn control_dial(&mut self, node: NodeId, life: u64) {
        let wait = Duration::from_millis(1) + self.draw(REDIAL_MAX);
        self.control_in(wait, ControlPlaneEvent::Open { node, life });
    }

    /// A node's process has ended: its stream breaks.
    pub(crate) fn control_lost(&mut self, node: NodeId) {
        if let Some(session) = self.control.stream_of.remove(&node) {
            let wait = self.draw(REDIAL_MAX);
            self.control_in(wait, ControlPlaneEvent::Close { session, leader: None });
        }
    }

    /// Schedules the ping timeouts of a paused host's streams.
    pub(crate) fn schedule_ping_timeouts(&mut self, host: SimHost) {
        let touches = |session: &NodeStream| {
            SimHost::Node(session.node) == host || SimHost::Member(session.member) == host
        };
        let sessions: Vec<SessionKey> =
            self.control.sessions.iter().filter(|(_, s)| touches(s)).map(|(k, _)| *k).collect();
        for session in sessions {
            let wait = PING_MISSED + self.draw(Duration::from_secs(1));
            self.control_in(wait, ControlPlaneEvent::Missed { session });
        }
    }

    /// Whether one end of a stream receives no messages from the other.
    pub(super) fn is_missed(&self, session: SessionKey) -> bool {
        let Some(known) = self.control.sessions.get(&session) else { return false };
        let (node, member) = (SimHost::Node(known.node), SimHost::Member(known.member));
        let wire = SimWire { from: node, to: member, network: Network::Primary };
        self.is_paused(node)
            || self.is_paused(member)
            || self.is_off(known.node)
            || self.net.is_dark(self.now, wire)
    }

    pub(super) fn open_stream(&mut self, id: NodeId, life: u64) {
        let streaming = self.control.stream_of.contains_key(&id);
        if !self.lives(id, life) || streaming {
            return;
        }
        let member = *self.control.try_next.entry(id).or_insert(1);
        let member_life = self.control.life(member);
        if self.is_mute(SimHost::Member(member)) {
            // The kernel accepts the connection, and the process does not answer.
            let next = self.control.next_for(id, member);
            self.control.try_next.insert(id, next);
            self.control_in(REGISTER_WITHIN, ControlPlaneEvent::Open { node: id, life });
            return;
        }
        let (from, to) = (SimHost::Node(id), SimHost::Member(member));
        let dark = self.net.is_dark(self.now, SimWire { from, to, network: Network::Primary });
        let cannot = self.lacks_descriptor(from);
        if dark || cannot || !self.control.is_up(member, member_life) {
            let next = self.control.next_for(id, member);
            self.control.try_next.insert(id, next);
            self.control_dial(id, life);
            return;
        }
        let Some(node) = self.nodes.get(&id) else { return };
        let (identity, stores) = (node.identity, node.living());
        let registration = Registration {
            version: CLUSTER_PROTOCOL_VERSION,
            zone: identity.zone,
            node: id,
            stores,
            start: identity.start,
            primary_address: format!("127.1.1.{}:1", id.0),
            replication_address: format!("127.2.1.{}:1", id.0),
            rack: self.rack_of(id),
        };
        let session = SessionKey(self.control.number());
        let known = NodeStream { node: id, node_life: life, member, member_life, spoken: false };
        self.control.sessions.insert(session, known);
        self.control.stream_of.insert(id, session);
        let (host, drive_class) = (self.host_label(id), self.class_label(id));
        let details =
            (&ashlar_proto::v1::Registration { host, drive_class, ..(&registration).into() })
                .into();
        self.member_input(member, MemberInput::NodeIntroduced { session, registration, details });
    }

    /// A node reports the space of its stores.
    pub(crate) fn report_store_space(&mut self, id: NodeId) {
        let capacity_bytes = self.capacity_bytes;
        let short = self.short_of_space.contains(&id);
        let used_bytes = if short { capacity_bytes + 1 } else { self.used_bytes };
        let up = self.nodes.get(&id).filter(|node| node.is_up());
        for store in up.map(SimNode::living).unwrap_or_default() {
            self.input(id, node::NodeInput::Space { store, capacity_bytes, used_bytes });
        }
    }

    /// Each node that has a stream reports these sizes for its replicas in sync, and their sum as used.
    #[cfg(test)]
    pub(crate) fn report_sizes(&mut self, size_of: impl Fn(ashlar_types::ChunkId) -> u64) {
        use ashlar_proto::v1;
        for (id, session) in self.control.stream_of.clone() {
            let mut sizes = Vec::new();
            for store in self.nodes.get(&id).map(SimNode::living).unwrap_or_default() {
                let held = self
                    .control
                    .configs()
                    .filter(|it| it.in_sync.iter().any(|one| one.store == store));
                let replicas = Vec::from_iter(held.map(|it| v1::ReplicaSize {
                    volume: it.chunk.volume.to_string(),
                    chunk: it.chunk.index.0,
                    bytes: size_of(it.chunk),
                }));
                let (capacity_bytes, used_bytes) =
                    (self.capacity_bytes, replicas.iter().map(|it| it.bytes).sum());
                self.input(
                    id,
                    node::NodeInput::WriteLimit(Some(
                        ashlar_types::overcommit::WRITE_LIMIT_PERCENT,
                    )),
                );
                self.input(id, node::NodeInput::Space { store, capacity_bytes, used_bytes });
                sizes.push(v1::StoreSizes {
                    store: store.to_string(),
                    replicas,
                    is_complete: true,
                    layers: Vec::new(),
                });
            }
            if let Some(known) = self.control.sessions.get(&session).copied()
                && self.control.is_up(known.member, known.member_life)
            {
                self.member_input(known.member, MemberInput::NodeSized { session, sizes });
            }
        }
    }

    /// A node registers again, because its stores have changed.
    pub(crate) fn register_again(&mut self, id: NodeId) {
        if let Some(session) = self.control.stream_of.get(&id).copied() {
            let leader = self.control.sessions.get(&session).map(|known| known.member);
            self.control_in(Duration::ZERO, ControlPlaneEvent::Close { session, leader });
        }
    }

    /// A stream has ended. Both sides are notified, and the node dials again.
    pub(super) fn end_session(&mut self, key: SessionKey, leader: Option<u64>) {
        let Some(session) = self.control.sessions.remove(&key) else { return };
        let NodeStream { member, member_life: life, .. } = session;
        self.execute(SimEvent::Control(ControlPlaneEvent::Gone { session: key, member, life }));
        if self.control.stream_of.get(&session.node) == Some(&key) {
            self.control.stream_of.remove(&session.node);
        }
        let (node, life) = (session.node, session.node_life);
        self.execute(SimEvent::Control(ControlPlaneEvent::Lost { node, life }));
        let next = self.control.next_for(session.node, session.member);
        let next = leader.unwrap_or(next);
        self.control.try_next.insert(session.node, next);
        if self.lives(session.node, session.node_life) {
            self.control_dial(session.node, session.node_life);
        }
    }

    pub(super) fn send_extra(&mut self, session: SessionKey, inputs: Vec<node::NodeInput>) {
        let Some(&NodeStream { member, node, .. }) = self.control.sessions.get(&session) else {
            return;
        };
        if self.is_cut_between(SimHost::Member(member), SimHost::Node(node)) {
            return self.control_in(REDIAL_MAX, ControlPlaneEvent::Close { session, leader: None });
        }
        let at = self.arrival(SimHost::Member(member), SimHost::Node(node));
        self.schedule(at, SimEvent::Control(ControlPlaneEvent::Extra { session, node, inputs }));
    }

    pub(super) fn extra_arrives(&mut self, session: SessionKey, inputs: Vec<node::NodeInput>) {
        let known = self.control.sessions.get(&session).copied();
        if let Some(known) = known.filter(|known| self.lives(known.node, known.node_life)) {
            inputs.into_iter().for_each(|input| self.input(known.node, input));
        }
    }

    pub(crate) fn send_to_control_plane(&mut self, node: NodeId, message: ControlUp) {
        let (from, said) = match &message {
            ControlUp::Relayed(relayed) => {
                self.tally.note("messages relayed");
                (relayed.node, &*relayed.message)
            }
            own => (node, own),
        };
        self.note_proposals(from, said);
        self.note_served(said);
        // Messages relayed by a peer may be older than what the node itself has sent since.
        if from == node {
            self.watch_reports(said);
        }
        self.send_up(node, |session, member| ControlPlaneEvent::Up { session, member, message });
    }

    pub(crate) fn send_layer_reports(
        &mut self,
        node: NodeId,
        reports: Vec<ashlar_types::message::layers::LayerReport>,
    ) {
        self.send_up(node, |session, member| ControlPlaneEvent::LayerReports {
            session,
            member,
            reports,
        });
    }

    fn send_up(&mut self, node: NodeId, event: impl FnOnce(SessionKey, u64) -> ControlPlaneEvent) {
        let Some(session) = self.control.stream_of.get(&node).copied() else { return };
        let Some(known) = self.control.sessions.get(&session).copied() else { return };
        if !known.spoken {
            return;
        }
        if self.is_cut_between(SimHost::Node(node), SimHost::Member(known.member)) {
            self.control_in(REDIAL_MAX, ControlPlaneEvent::Close { session, leader: None });
            return;
        }
        let member = known.member;
        let at = self.arrival(SimHost::Node(node), SimHost::Member(member));
        self.schedule(at, SimEvent::Control(event(session, member)));
    }
}
