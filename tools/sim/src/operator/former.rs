//! Forced attachment of a volume elsewhere (N40), and its former client.
//!
//! The former client is as hostile as the client library allows: it repeats its unanswered writes to every
//! primary, with the newest epoch and its own generation. None of them may be acknowledged once the attach call
//! has returned, and none may undo what the new client wrote. (Clients never repeat answered writes; a node could
//! not tell those from new ones.)

use crate::client::SimClient;
use crate::client::attached::FIRST;
use crate::client::clone::CloneStep;
use crate::net::SimHost;
use crate::node::SimNode;
use crate::run::InjectedBug;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::Request;
use ashlar_env::rng::Rng;
use ashlar_node_core as node;
use ashlar_node_core::{ConnectionId, Endpoint};
use ashlar_proto::v1;
use ashlar_types::message::data::{DataMessage, RequestFence};
use ashlar_types::{ChunkConfig, Generation, NodeId, RequestId, SessionId, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// Connection ids of the former client begin here, one for each process of a node. They are below those of the
/// observer.
const CONNECTIONS: u64 = 1 << 47;
const CONNECTIONS_END: u64 = 1 << 48;
/// Longest time between two writes of the former client.
const WRITE_MAX: Duration = Duration::from_millis(30);
/// Number of its last writes, which it repeats.
const WRITES_KEPT: usize = 16;
/// A new process of a client starts with a session number this far above the last one.
const SESSIONS_APART: u64 = 1_000;

/// The former client of the first volume.
#[derive(Debug, Default)]
pub(crate) struct FormerClient {
    /// The volume may be attached elsewhere in this run: the client's last writes are kept.
    pub(crate) expected: bool,
    /// Its last writes.
    writes: VecDeque<DataMessage>,
    /// Set once the volume is to be attached elsewhere: how long the former client keeps writing.
    length: Option<Duration>,
    /// When the volume was attached elsewhere, and the generation of the former client.
    pub(crate) ended: Option<(Time, Generation)>,
    /// Set if its successor is a clone of it, which uses no force.
    pub(crate) clone: Option<CloneStep>,
    sent: u64,
}

/// Whether a connection is the former client's.
pub(crate) const fn is_former(connection: ConnectionId) -> bool {
    connection.0 >= CONNECTIONS && connection.0 < CONNECTIONS_END
}

impl FormerClient {
    /// Whether the volume is attached elsewhere, or is about to be.
    pub(crate) const fn is_former(&self) -> bool {
        self.length.is_some()
    }

    /// Stops its writes.
    pub(crate) fn rest(&mut self) {
        self.writes.clear();
    }
}

impl World {
    /// Attaches the volume elsewhere by force, as soon as the control plane allows it.
    pub(crate) fn reattach(&mut self, length: Duration) {
        if !self.former.is_former() {
            self.former.length = Some(length);
            if let Some(first) = self.clients.first_mut() {
                first.client.may_be_fenced = true;
            }
            self.attach_again();
        }
    }

    /// Requests the attachment, until it is granted.
    pub(crate) fn attach_again(&mut self) {
        if !self.former.is_former() || self.former.ended.is_some() {
            return;
        }
        if let Some(step) = self.former.clone {
            return self.ask(step.request());
        }
        self.ask(Request::AttachVolume(v1::AttachVolumeRequest {
            volume: "demo".into(),
            client_name: "another client".into(),
            force: true,
            client_token: "attach-elsewhere".into(),
            ..Default::default()
        }));
    }

    /// Keeps the client's last writes, in case the volume is attached elsewhere.
    pub(crate) fn note_for_former(&mut self, message: &DataMessage) {
        let former = &mut self.former;
        if former.expected && former.ended.is_none() && matches!(message, DataMessage::Write { .. })
        {
            former.writes.push_back(message.clone());
            if former.writes.len() > WRITES_KEPT {
                former.writes.pop_front();
            }
        }
    }

    /// The attach call has returned. Another client takes over, and the former one keeps writing.
    pub(crate) fn attached_elsewhere(&mut self, map: &v1::VolumeMap) {
        let configs: Vec<ChunkConfig> =
            map.chunks.iter().filter_map(|config| config.try_into().ok()).collect();
        self.replace_client(Generation(map.generation), configs);
    }

    /// Another process takes over under this generation.
    pub(crate) fn replace_client(&mut self, generation: Generation, configs: Vec<ChunkConfig>) {
        // If the answer has waited for a paused host, a salvage may have taken the volume since, or may be about
        // to.
        let is_later = |config: &ChunkConfig| {
            configs.iter().any(|g| g.chunk == config.chunk && g.generation < config.generation)
        };
        let may_be_fenced = self.salvages.is_asking() || self.control.configs().any(is_later);
        let (now, seed) = (self.now, self.rng.next_u64());
        let (Some(first), former) = (self.clients.first_mut(), &mut self.former) else { return };
        let client = &mut first.client;
        if former.ended.is_some() {
            return;
        }
        former.ended = Some((now, client.generation()));
        let checker = &self.checker;
        former.writes.retain(|write| client.is_unanswered(write, checker));
        let mut next = client.succeeded(generation, SessionId(1), configs, seed);
        next.may_be_fenced = may_be_fenced;
        // Each attachment has session numbers of its own.
        first.last_sessions.clear();
        self.take_over(FIRST, next);
        self.tally.note("forced attachments");
        self.schedule_in(WRITE_MAX, SimEvent::FormerWrites);
    }

    /// Restarts a client's process under the same attachment.
    pub(crate) fn restart_client(&mut self, client: usize) {
        let seed = self.rng.next_u64();
        let known = &mut self.clients[client];
        // A client keeps its map on disk: the next process needs no member to find the nodes.
        let configs = known.client.configs();
        let last = known.last_sessions.values().map(|session| session.0).max().unwrap_or(0);
        let session = SessionId(last + SESSIONS_APART);
        let mut next = known.client.succeeded(known.client.generation(), session, configs, seed);
        next.may_be_fenced = known.client.may_be_fenced;
        self.take_over(client, next);
        self.tally.note("client restarts");
    }

    /// Replaces a client's process. Its connections end.
    fn take_over(&mut self, client: usize, next: SimClient) {
        self.pauses.forget(SimHost::Client(client));
        self.end_client_connections(client);
        let known = &mut self.clients[client];
        known.client = next;
        known.process += 1;
        known.ticking = true;
        let process = known.process;
        self.schedule_in(Duration::from_millis(1), SimEvent::ClientTick { client, process });
        self.schedule_in(Duration::from_millis(1), SimEvent::Work { client, process });
    }

    /// The former client repeats one of its writes.
    pub(crate) fn former_writes(&mut self) {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        let former = &mut self.former;
        let (Some((ended, generation)), Some(length)) = (former.ended, former.length) else {
            return;
        };
        if self.now > ended + length {
            return;
        }
        former.sent += 1;
        let number = former.sent;
        let at = usize::try_from(self.rng.below(former.writes.len() as u64)).unwrap_or(0);
        let write = former.writes.get(at).cloned();
        let wait = self.draw(WRITE_MAX);
        self.schedule_in(wait, SimEvent::FormerWrites);
        let Some(DataMessage::Write { stamp, data, .. }) = write else { return };
        for to in nodes {
            let core = self.nodes.get(&to).and_then(SimNode::core);
            let config = core.and_then(|core| core.config(stamp.chunk));
            let Some(config) = config.filter(|config| config.primary.node == to) else { continue };
            let session = SessionId(u64::MAX);
            let stamp = RequestFence { epoch: config.epoch, generation, session, ..stamp };
            let (id, data) = (RequestId(number), data.clone());
            let delay = self.net.delay(&mut self.rng);
            let life = self.life(to);
            let message = DataMessage::Write { id, stamp, data };
            self.schedule_in(delay, SimEvent::FormerHeard { node: to, life, message });
        }
    }

    /// A write of the former client reaches a node.
    pub(crate) fn on_former_client_write(&mut self, node: NodeId, life: u64, message: DataMessage) {
        if self.lives(node, life) {
            self.tally.note("former client's writes");
            let message = self.forge(node, message);
            let from = Endpoint::Client(ConnectionId(CONNECTIONS + life));
            self.input(node, node::NodeInput::Frame { from, message });
            self.input(node, node::NodeInput::BatchEnd);
        }
    }

    /// The node with the injected bug accepts every generation as the current one.
    fn forge(&self, node: NodeId, message: DataMessage) -> DataMessage {
        let core = self.nodes.get(&node).and_then(SimNode::core);
        match message {
            DataMessage::Write { id, stamp, data }
                if self.bug == InjectedBug::IgnoreGenerations =>
            {
                let current = core.and_then(|core| core.config(stamp.chunk));
                let generation = current.map_or(stamp.generation, |config| config.generation);
                let first = self.clients.first();
                let known = first.and_then(|first| first.last_sessions.get(&node).copied());
                let session = known.unwrap_or(stamp.session);
                DataMessage::Write {
                    id,
                    stamp: RequestFence { generation, session, ..stamp },
                    data,
                }
            }
            other => other,
        }
    }

    /// A node answers the former client.
    pub(crate) fn answer_former(&mut self, node: NodeId, message: &DataMessage) {
        if matches!(message, DataMessage::WriteDone { .. }) {
            let detail = format!("{node} acknowledges a write of the former client");
            self.checker.violated(self.now, "fenced writer", detail);
        }
    }
}
