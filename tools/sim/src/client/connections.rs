//! Connections of clients to nodes, and the effects of the clients' cores.

use crate::client::attached::FIRST;
use crate::client::completions;
use crate::client::observer::is_observers;
use crate::faults::pause::LOOK_AGAIN;
use crate::net::{SimHost, SimWire};
use crate::node::{SimNode, WriteMark, mark_of};
use crate::operator::former::is_former;
use crate::scenario::ProtocolTrigger;
use crate::world::{SimEvent, World};
use ashlar_client_core::{ClientEffect, ClientInput, ClientOutbox};
use ashlar_node_core as node;
use ashlar_node_core::ConnectionId;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{ChunkId, NodeId, SessionId, Time, VolumeId};
use std::time::Duration;

/// Timeout of a client's hello.
const HELLO_WITHIN: Duration = Duration::from_secs(3);

/// A request that was sent to a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentRequest {
    chunk: ChunkId,
    at: Time,
    /// The content of a write.
    write: Option<WriteMark>,
    /// A write of zeroes, which needs no space.
    zeroes: bool,
}

/// The wire from a client to a node.
pub(crate) const fn wire_to(client: usize, node: NodeId) -> SimWire {
    SimWire { from: SimHost::Client(client), to: SimHost::Node(node), network: Network::Primary }
}

impl World {
    pub(crate) fn note_asked(&mut self, connection: u64, message: &DataMessage) {
        let (id, chunk, write) = match message {
            DataMessage::Read { id, stamp, .. } => (id, stamp.chunk, None),
            DataMessage::Write { id, stamp, data } => {
                let mark = mark_of(data);
                self.note_sent_again(message, mark);
                self.note_unanswered(connection, message);
                (id, stamp.chunk, Some(mark))
            }
            _neither => return,
        };
        let zeroes = matches!(message, DataMessage::Write { data, .. } if data.data_blocks() == 0);
        let asked = SentRequest { chunk, at: self.now, write, zeroes };
        self.asked.insert((connection, id.0), asked);
    }

    pub(crate) fn answer_client(
        &mut self,
        id: NodeId,
        connection: ConnectionId,
        message: DataMessage,
    ) {
        if is_former(connection) {
            self.answer_former(id, &message);
            return;
        }
        let asked_by = self.clients.iter().enumerate().find_map(|(client, known)| {
            let session = known.sessions.get(&id).filter(|(_, forth, _)| *forth == connection.0);
            session.map(|(.., back)| (client, *back))
        });
        if asked_by.is_none() && !is_observers(connection) {
            return;
        }
        self.check_answer(id, connection, &message);
        self.note_answered(connection.0, &message);
        let Some((client, back)) = asked_by else {
            self.answer_observer(message);
            return;
        };
        let wire = wire_to(client, id).back();
        if self.net.connection(wire) == Some(back) {
            self.transmit(wire, message);
        }
    }

    /// Checks a node's answer against the answers of other nodes.
    fn check_answer(&mut self, id: NodeId, connection: ConnectionId, message: &DataMessage) {
        let (DataMessage::WriteDone { id: request } | DataMessage::ReadDone { id: request, .. }) =
            message
        else {
            return;
        };
        let Some(asked) = self.asked.remove(&(connection.0, request.0)) else { return };
        self.note_served_under_limit(asked.chunk.volume);
        if !self.short_of_space.is_empty() {
            match asked.write {
                Some(_) if asked.zeroes => self.tally.note("trims done while space is short"),
                Some(_) => self.tally.note("writes done while space is short"),
                None => self.tally.note("reads judged while space is short"),
            }
        }
        let Some(node) = self.nodes.get(&id) else { return };
        match asked.write.map(|mark| node.position(asked.chunk, mark)) {
            // Layers move a write, so its mark may be that of an earlier one.
            Some(_) if self.swarm.kinds.contains(crate::FaultKind::Layers) => {}
            Some(Some(lsn)) => {
                self.checker.node_acknowledges(self.now, asked.chunk, lsn, id);
                self.moment(asked.chunk, ProtocolTrigger::Committed);
            }
            Some(None) => {}
            None => {
                let term = node.end(asked.chunk).term;
                self.checker.node_answers_read(self.now, asked.at, asked.chunk, term, id);
            }
        }
    }

    pub(crate) fn client_dial(
        &mut self,
        (client, process): (usize, u64),
        node: NodeId,
        session: SessionId,
        since: Time,
    ) {
        if !self.is_process(client, process) {
            // Otherwise this session number would count as the last one used by the current process.
            return;
        }
        let forth = wire_to(client, node);
        let up = self.nodes.get(&node).is_some_and(SimNode::is_up);
        let cannot = self.lacks_descriptor(forth.from);
        let open = up && !cannot && !self.net.is_dark(self.now, forth) && !self.is_off(node);
        let mute = open && self.is_mute(SimHost::Node(node));
        if mute && self.now.since(since) < HELLO_WITHIN {
            let again = SimEvent::ClientDial { client, process, node, session, since };
            self.schedule_in(LOOK_AGAIN, again);
        } else if open && !mute {
            self.end_client_connection(client, node);
            let there = self.net.connect(self.now, forth);
            let here = self.net.connect(self.now, forth.back());
            let known = &mut self.clients[client];
            known.sessions.insert(node, (session, there, here));
            known.last_sessions.insert(node, session);
            self.client_input(client, ClientInput::LinkUp { node, session });
        } else {
            self.client_input(client, ClientInput::LinkDown { node, session });
        }
    }

    pub(crate) fn client_link_lost(&mut self, client: usize, node: NodeId, session: SessionId) {
        if self.session(client, node).is_some_and(|(known, ..)| known == session) {
            self.end_client_connection(client, node);
            self.client_input(client, ClientInput::LinkDown { node, session });
        }
    }

    /// Whether this is the client's present process.
    fn is_process(&self, client: usize, process: u64) -> bool {
        self.clients[client].process == process
    }

    /// A client's connection to a node: session number, and the connection ids of both directions.
    pub(crate) fn session(&self, client: usize, node: NodeId) -> Option<(SessionId, u64, u64)> {
        self.clients[client].sessions.get(&node).copied()
    }

    /// Ends a client's connection to a node. The node is notified.
    pub(crate) fn end_client_connection(&mut self, client: usize, node: NodeId) {
        let session = self.clients[client].sessions.remove(&node);
        let Some((_, there, _)) = session else { return };
        self.net.disconnect(wire_to(client, node), false);
        self.net.disconnect(wire_to(client, node).back(), false);
        let (life, volume) = (self.life(node), self.clients[client].volume);
        let connection = ConnectionId(there);
        self.execute(SimEvent::ClientGone { node, life, connection, volume });
    }

    /// Ends all connections of a client.
    pub(crate) fn end_client_connections(&mut self, client: usize) {
        let nodes: Vec<NodeId> = self.clients[client].sessions.keys().copied().collect();
        for node in nodes {
            self.end_client_connection(client, node);
        }
    }

    /// Notifies a node that a client's connection has ended.
    pub(crate) fn client_gone(
        &mut self,
        (node, life): (NodeId, u64),
        connection: ConnectionId,
        volume: VolumeId,
    ) {
        if self.lives(node, life) {
            self.input(node, node::NodeInput::ClientGone { connection, volume });
        }
    }

    /// Gives a client's core an input, and executes the effects.
    pub(crate) fn client_input(&mut self, client: usize, input: ClientInput) {
        let mut out = ClientOutbox::new();
        let now = self.now;
        self.clients[client].client.handle(now, input, &mut out);
        self.client_effects(client, out);
    }

    fn client_effects(&mut self, client: usize, mut out: ClientOutbox) {
        let known = &mut self.clients[client];
        let process = known.process;
        for (op, result) in completions(&mut out) {
            known.client.completed(self.now, op, result, &mut self.checker);
        }
        for effect in out {
            match effect {
                ClientEffect::Send { node, session, message } => {
                    let known = self.session(client, node).filter(|(s, ..)| *s == session);
                    if let Some((_, there, _)) = known {
                        self.note_request(&message);
                        self.note_asked(there, &message);
                        if client == FIRST {
                            self.note_for_former(&message);
                        }
                        self.transmit(wire_to(client, node), message);
                    }
                }
                ClientEffect::Connect { node, session } => {
                    let wait = self.net.delay(&mut self.rng);
                    let since = self.now;
                    let dial = SimEvent::ClientDial { client, process, node, session, since };
                    self.schedule_in(wait, dial);
                }
                ClientEffect::Disconnect { node, session } => {
                    if self.session(client, node).is_some_and(|(known, ..)| known == session) {
                        self.end_client_connection(client, node);
                    }
                }
                ClientEffect::RefreshMap => self.refresh_map(client),
                ClientEffect::Complete { .. } => {}
            }
        }
        let known = &mut self.clients[client];
        if !known.ticking
            && let Some(wake) = known.client.next_wake(self.now)
        {
            known.ticking = true;
            self.schedule(wake, SimEvent::ClientTick { client, process });
        }
    }

    /// Ticks a client's process, unless another one has replaced it.
    pub(crate) fn client_ticks(&mut self, client: usize, process: u64) {
        if self.is_process(client, process) {
            self.clients[client].ticking = false;
            self.client_input(client, ClientInput::Tick);
        }
    }

    pub(crate) fn work(&mut self, client: usize, process: u64) {
        if !self.is_process(client, process) {
            return;
        }
        let (known, mut out) = (&mut self.clients[client], ClientOutbox::new());
        known.client.work(self.now, &mut self.checker, &mut out);
        let pace = known.client.pace();
        self.client_effects(client, out);
        let wait = self.draw(pace);
        self.schedule_in(wait, SimEvent::Work { client, process });
    }
}
