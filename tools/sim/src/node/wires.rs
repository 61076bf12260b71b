//! Processes of nodes and their connections: start, end, dial, break, deliver.

use crate::faults::pause::LOOK_AGAIN;
use crate::net::{CONNECTION_TIMEOUT, DeliveryOutcome, SimHost, SimWire};
use crate::node::{ProcessExit, SimNode};
use crate::world::{NODE_TICK, SimEvent, World};
use ashlar_client_core::ClientInput;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core as node;
use ashlar_node_core::{ConnectionId, Endpoint};
use ashlar_types::NodeId;
use ashlar_types::message::data::{DataMessage, Lane, Network};
use ashlar_types::message::peer::PeerMessage;
use std::time::Duration;

/// Longest time until the dialler notices a broken connection.
const NOTICE_MAX: Duration = Duration::from_millis(400);
/// Longest redial interval.
const REDIAL_MAX: Duration = Duration::from_millis(150);

/// Bytes of a message on a wire: its content and a small header.
fn bytes_of(message: &DataMessage) -> usize {
    const REST: usize = 100;
    match message {
        DataMessage::Write { data, .. }
        | DataMessage::ReadDone { data, .. }
        | DataMessage::Mirror { data, .. }
        | DataMessage::Copy { data, .. }
        | DataMessage::Fetched { data, .. } => REST + data.data.len(),
        _without_content => REST,
    }
}

/// The connection that a message takes.
const fn lane_of(message: &DataMessage) -> Lane {
    match message {
        DataMessage::Beat { .. } | DataMessage::BeatReply { .. } => Lane::Beats,
        _anything_else => Lane::Data,
    }
}

impl World {
    /// Starts a node's process, if it is down: it ticks, dials its peers and the control plane.
    pub(crate) fn start_node(&mut self, id: NodeId) {
        let now = self.now;
        if self.nodes.get(&id).is_none_or(SimNode::is_up) || self.lost.nodes.contains(&id) {
            return;
        }
        if self.start_waits(id) || self.is_blocked_by_foreign_disk(id) {
            return;
        }
        if self.is_off(id) {
            // The restarted kernel resets the old connections.
            for wire in self.net.wires_of(SimHost::Node(id)) {
                self.net.disconnect(wire, false);
                self.notice_later(wire);
            }
            self.control_lost(id);
        }
        for chunk in self.nodes.get_mut(&id).map(SimNode::take_lost_parts).unwrap_or_default() {
            self.node_logs(id, node::LogLine::LostPart, &chunk.to_string());
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let mut out = node::NodeOutbox::default();
        node.start(now, &mut out);
        let (life, uncommitted) = (node.life, node.uncommitted() as u64);
        if self.script.is_some() {
            self.tally.measure("most uncommitted writes at a start", uncommitted);
        }
        self.effects(id, &mut out);
        self.schedule_in(NODE_TICK, SimEvent::NodeTick { node: id, life });
        let peers: Vec<NodeId> = self.nodes.keys().copied().filter(|peer| *peer != id).collect();
        self.input(id, node::NodeInput::KnownPeers(peers.clone()));
        for to in peers {
            for network in [Network::Primary, Network::Replication] {
                let wait = self.draw(REDIAL_MAX);
                self.schedule_in(wait, SimEvent::Dial { from: id, to, network, life });
            }
        }
        self.control_dial(id, life);
    }

    /// Whether a node's machine is powered off: connections to it are not refused, but time out.
    pub(crate) fn is_off(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.off)
    }

    /// Terminates a node's process, even if it is paused.
    pub(crate) fn end_node(&mut self, id: NodeId, how: ProcessExit) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_up()) else { return };
        let lost = node.end_process(how, &mut self.rng);
        self.tally.add_to("unsynced records lost", lost);
        if how == ProcessExit::Torn && lost > 0 {
            self.tally.note("writes torn");
        }
        let host = SimHost::Node(id);
        self.pauses.forget(host);
        // The others may have writes that its journal has not taken. The checker knows whether they were acknowledged.
        self.lines_allowed.push("TailDiscarded".into());
        if self.is_off(id) {
            // The connections are not closed: the peers notice when TCP times out.
            for wire in self.net.wires_of(host).into_iter().filter(|wire| wire.to == host) {
                if let Some(connection) = self.net.connection(wire) {
                    let gives_up = self.now + CONNECTION_TIMEOUT;
                    self.schedule(gives_up, SimEvent::GivenUp { wire, connection });
                }
            }
            self.net.lose_all_to(host);
            self.schedule_ping_timeouts(host);
            return;
        }
        for wire in self.net.wires_of(host) {
            // Messages that it has sent may still arrive. Messages to it are lost.
            let drains = wire.from == host && self.rng.chance(1, 2);
            self.net.disconnect(wire, drains);
            self.notice_later(wire);
        }
        self.net.lose_all_to(host);
        self.control_lost(id);
    }

    /// A node makes its peers reconnect, so that they learn its stores.
    pub(crate) fn close_accepted_peers(&mut self, node: NodeId) {
        for wire in self.net.wires_of(SimHost::Node(node)) {
            if matches!(wire.from, SimHost::Node(peer) if peer != node) {
                self.net.disconnect(wire, false);
                self.notice_later(wire);
            }
        }
    }

    /// The dialler of a broken connection will notice after a while.
    pub(crate) fn notice_later(&mut self, wire: SimWire) {
        let wait = self.draw(NOTICE_MAX);
        match (wire.from, wire.to) {
            (SimHost::Node(from), SimHost::Node(_)) => {
                let life = self.life(from);
                self.schedule_in(wait, SimEvent::LinkLost { wire, life });
            }
            (SimHost::Client(client), SimHost::Node(node))
            | (SimHost::Node(node), SimHost::Client(client)) => {
                if let Some((session, ..)) = self.session(client, node) {
                    self.schedule_in(wait, SimEvent::ClientLinkLost { client, node, session });
                }
            }
            _ => {}
        }
    }

    pub(crate) fn dial(&mut self, from: NodeId, to: NodeId, network: Network, life: u64) {
        let wire = SimWire { from: SimHost::Node(from), to: SimHost::Node(to), network };
        if !self.lives(from, life) || self.net.connection(wire).is_some() {
            return;
        }
        let peer = self.nodes.get(&to).filter(|peer| peer.is_up()).map(SimNode::process);
        let cannot = self.lacks_descriptor(wire.from);
        let dark = cannot || self.net.is_dark(self.now, wire) || self.is_off(to);
        let turned_away =
            !cannot && !self.is_off(to) && self.net.refuses_connections(self.now, wire.to);
        let refused = turned_away || peer.is_none() && !dark;
        match peer.filter(|_| !dark) {
            // The kernel accepts the connection, but the hello gets no reply.
            Some(_) if self.is_mute(SimHost::Node(to)) => {
                self.schedule_in(LOOK_AGAIN, SimEvent::Dial { from, to, network, life });
            }
            Some(process) => {
                self.net.connect(self.now, wire);
                self.input(from, node::NodeInput::LinkUp { node: to, network, process });
            }
            None => {
                self.input(from, node::NodeInput::LinkDown { node: to, network, refused });
                // A dialler that times out retries later than one whose connection is refused.
                let wait = if refused { REDIAL_MAX } else { 2 * REDIAL_MAX };
                let wait = Duration::from_millis(20) + self.draw(wait);
                self.schedule_in(wait, SimEvent::Dial { from, to, network, life });
            }
        }
    }

    pub(crate) fn link_lost(&mut self, wire: SimWire, life: u64) {
        let (SimHost::Node(from), SimHost::Node(to)) = (wire.from, wire.to) else { return };
        if !self.lives(from, life) || self.net.connection(wire).is_some() {
            return;
        }
        self.note_closed(from);
        let network = wire.network;
        self.input(from, node::NodeInput::LinkDown { node: to, network, refused: false });
        let wait = self.draw(REDIAL_MAX);
        self.schedule_in(wait, SimEvent::Dial { from, to, network, life });
    }

    /// Sends a message over the current connection of a wire.
    pub(crate) fn transmit(&mut self, wire: SimWire, message: impl Into<PeerMessage>) {
        let message: PeerMessage = message.into();
        let frame = (bytes_of(&message.released), lane_of(&message.released));
        match self.net.send(self.now, wire, frame, &mut self.rng) {
            DeliveryOutcome::Deliver { at, connection } => {
                self.schedule(at, SimEvent::Deliver { wire, connection, message });
            }
            DeliveryOutcome::Broken => {
                self.tally.note("connections broken");
                if matches!((wire.from, wire.to), (SimHost::Client(_), _) | (_, SimHost::Client(_)))
                {
                    self.net.disconnect(wire.back(), false);
                }
                self.notice_later(wire);
            }
            DeliveryOutcome::Stuck { connection, gives_up } => {
                self.schedule(gives_up, SimEvent::GivenUp { wire, connection });
            }
            DeliveryOutcome::NoConnection => {}
        }
    }

    /// A report has random numbers of its own, so that it does not change what a seed runs.
    pub(crate) fn send_report(
        &mut self,
        (from, to): (NodeId, NodeId),
        network: Network,
        report: node::NodeInput,
    ) {
        let wire = SimWire { from: SimHost::Node(from), to: SimHost::Node(to), network };
        let connection = self.net.connection(wire).filter(|_| !self.net.is_dark(self.now, wire));
        if let Some(connection) = connection {
            let delay = self.net.delay_on(wire, &mut SeededRng::new(self.now.as_nanos()));
            self.schedule(
                self.net.unclogged(self.now, wire) + delay,
                SimEvent::Report { wire, connection, report: Box::new(report) },
            );
        }
    }

    pub(crate) fn report_arrives(
        &mut self,
        wire: SimWire,
        connection: u64,
        report: node::NodeInput,
    ) {
        if let SimHost::Node(to) = wire.to
            && self.net.delivers(wire, connection)
        {
            self.input(to, report);
        }
    }

    /// A host's TCP connection times out.
    pub(crate) fn given_up(&mut self, wire: SimWire, connection: u64) {
        if self.net.connection(wire) == Some(connection) {
            self.net.disconnect(wire, false);
            self.tally.note("connections broken");
            self.notice_later(wire);
        }
    }

    /// The receiver reads a message.
    pub(crate) fn arrive(&mut self, wire: SimWire, connection: u64, whole: PeerMessage) {
        match (wire.from, wire.to) {
            (SimHost::Node(from), SimHost::Node(to)) => {
                let message = &whole.released;
                let member = self.nodes.get(&to).filter(|node| node.is_up());
                let instead = member.and_then(|m| self.bug.answer_instead(m, message));
                if let Some(answer) = instead {
                    self.transmit(wire.back(), answer);
                    return;
                }
                self.note_late_config(to, message);
                // Beats are handled by a separate thread, even while the core is stalled.
                let is_data = lane_of(message) == Lane::Data;
                self.input(to, node::NodeInput::from_peer(from, wire.network, whole));
                if is_data {
                    self.input(to, node::NodeInput::BatchEnd);
                }
            }
            (SimHost::Client(_), SimHost::Node(to)) => {
                let from = Endpoint::Client(ConnectionId(connection));
                self.input(to, node::NodeInput::Frame { from, message: whole.released });
                self.input(to, node::NodeInput::BatchEnd);
            }
            (SimHost::Node(node), SimHost::Client(client)) => {
                let known = self.session(client, node).filter(|(_, _, back)| *back == connection);
                if let Some((session, ..)) = known {
                    let message = whole.released;
                    self.requests_refused +=
                        u64::from(matches!(message, DataMessage::Refused { .. }));
                    self.client_input(client, ClientInput::Message { node, session, message });
                }
            }
            _ => {}
        }
    }
}
