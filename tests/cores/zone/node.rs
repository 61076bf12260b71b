//! A real node core. The test plays its peers, its clients, its stores and the control plane.

pub(crate) use super::{config, replica};

use super::{store_of, zone_id};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{
    Alarm, BeatEvent, ConnectionId, Endpoint, JournalSeq, NodeCore, NodeEffect, NodeIdentity,
    NodeInput, NodeOutbox, NodeTiming, PeerProcess, ReadTicket, Record, SnapshotEffect,
};
use ashlar_types::message::cluster::{
    Change, ControlDown, ControlUp, Heartbeat, NotedVolume, Order, ReplicaReport, ReplicaState,
};
use ashlar_types::message::data::{DataMessage, History, Network, PeerRefusal, RequestFence};
use ashlar_types::message::load::LoadReport;
use ashlar_types::message::marks::{ConfigRequest, MarkReport};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkId, ControlTerm, Epoch,
    Generation, Lsn, NodeId, RequestId, SessionId, StartNumber, StoreId, Term, Time,
};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

thread_local! {
    /// Timing of the nodes that a test creates afterwards; each test has its own thread.
    pub(crate) static TIMING: Cell<Option<NodeTiming>> = const { Cell::new(None) };
}

/// Messages and their receivers; node 0 is a client.
pub(crate) type Sent = Vec<(NodeId, DataMessage)>;

pub(crate) const CLIENT: Endpoint = Endpoint::Client(ConnectionId(1));

/// The chunk that most tests of a node are about.
pub(crate) fn chunk() -> ChunkId {
    super::chunk(0)
}

/// Later configurations, in which node 2 is not in sync but a learner or stale.
pub(crate) fn without_2_in_sync() -> [ChunkConfig; 2] {
    let (in_sync, learners) = (vec![replica(1), replica(3)], vec![replica(2)]);
    let learning = ChunkConfig { in_sync, learners, ..config(2) };
    let stale = ChunkConfig {
        learners: vec![],
        stale: vec![(replica(2), Default::default())],
        ..learning.clone()
    };
    [learning, stale]
}

/// A message from the current control-plane leader.
pub(crate) fn order(message: ControlDown) -> NodeInput {
    NodeInput::Control(Order { term: ControlTerm(1), message })
}

/// A node process with one store, whose id is the node's number.
pub(crate) fn process(node: u32, start: u64) -> PeerProcess {
    PeerProcess { stores: vec![store_of(node)], start: StartNumber(start) }
}

pub(crate) fn block(at: u32, fill: u8) -> BlockData {
    let range = BlockRange::new(at, 1);
    let data = Bytes::from(vec![fill; BLOCK_SIZE]);
    BlockData { range, sums: BlockChecksums::Full(vec![u32::from(fill)].into()), data }
}

pub(crate) fn term(elected: u64, start: u64) -> Term {
    Term { elected: Epoch(elected), start: StartNumber(start) }
}

pub(crate) fn lsn(of: Term, counter: u64) -> Lsn {
    Lsn { term: of, counter }
}

/// A node whose whole environment the test controls.
pub(crate) struct TestNode {
    pub(crate) number: u32,
    pub(crate) core: NodeCore,
    pub(crate) now: Time,
    /// The records of all stores, in order.
    pub(crate) journal: Vec<Record>,
    pub(crate) journals: BTreeMap<StoreId, Vec<Record>>,
    pub(crate) reads: Vec<(ReadTicket, BlockRange)>,
    pub(crate) proposed: Vec<Change>,
    /// The number of proposals in the largest message so far.
    pub(crate) proposals_per_message_max: usize,
    /// Chunks that have searched for a new replica, in order.
    pub(crate) searched: Vec<ChunkId>,
    /// How often an erasure was confirmed.
    pub(crate) erasures: usize,
    pub(crate) loads: Vec<(NodeId, LoadReport)>,
    /// The last marks that each peer was sent.
    pub(crate) marks: BTreeMap<NodeId, MarkReport>,
    /// Chunks whose configuration was asked for.
    pub(crate) requested: Vec<ChunkId>,
    /// Each with the number of records before it.
    pub(crate) snapshots: Vec<(usize, SnapshotEffect)>,
    pub(crate) alarms: Vec<Alarm>,
    pub(crate) reported: Vec<ReplicaReport>,
    /// Volumes of erased replicas that were reported to the control plane.
    pub(crate) noted: Vec<NotedVolume>,
    pub(crate) last_heartbeat: Heartbeat,
    /// Network that the last mirror to each node took.
    pub(crate) mirrored_over: BTreeMap<NodeId, Network>,
}

impl TestNode {
    /// A node with one store.
    pub(crate) fn new(number: u32, start: u64, recovered: DurableState) -> (Self, Sent) {
        Self::on_stores(number, start, [(store_of(number), recovered)])
    }

    pub(crate) fn on_stores(
        number: u32,
        start: u64,
        found: impl IntoIterator<Item = (StoreId, DurableState)>,
    ) -> (Self, Sent) {
        let me = NodeIdentity {
            zone: zone_id(),
            node: NodeId(number),
            start: StartNumber(start),
            nonce: Default::default(),
        };
        let mut out = NodeOutbox::default();
        let now = Time::from_millis(1_000);
        let timing = TIMING.get().unwrap_or_default();
        let core = NodeCore::new(now, me, timing, found, &mut out);
        let mut node = Self {
            number,
            core,
            now,
            journal: vec![],
            reads: vec![],
            proposed: vec![],
            proposals_per_message_max: 0,
            searched: vec![],
            erasures: 0,
            loads: vec![],
            marks: BTreeMap::new(),
            requested: vec![],
            snapshots: vec![],
            alarms: vec![],
            reported: vec![],
            journals: BTreeMap::new(),
            noted: vec![],
            last_heartbeat: Heartbeat::default(),
            mirrored_over: BTreeMap::new(),
        };
        let sent = node.take(out);
        (node, sent)
    }

    /// A fresh node that knows its peers and has adopted a configuration durably.
    pub(crate) fn with(number: u32, config: ChunkConfig) -> (Self, Sent) {
        let (mut node, _) = Self::new(number, 1, DurableState::default());
        for peer in (1..=4).filter(|peer| *peer != number) {
            node.link_up(peer, 1);
        }
        let mut sent = node.feed(order(ControlDown::Configs(vec![config])));
        sent.extend(node.sync());
        (node, sent)
    }

    pub(crate) fn link_up(&mut self, peer: u32, start: u64) -> Sent {
        self.feed(NodeInput::LinkUp {
            node: NodeId(peer),
            network: Network::Primary,
            process: process(peer, start),
        })
    }

    pub(crate) fn take(&mut self, mut out: NodeOutbox) -> Sent {
        let mut sent = vec![];
        for effect in out.drain() {
            match effect {
                NodeEffect::Send { to: Endpoint::Peer(node, network), message } => {
                    if matches!(message, DataMessage::Mirror { .. }) {
                        self.mirrored_over.insert(node, network);
                    }
                    sent.push((node, message));
                }
                NodeEffect::Send { to: Endpoint::Client(_), message } => {
                    sent.push((NodeId(0), message))
                }
                NodeEffect::Persist { store, seq, record } => {
                    let journal = self.journals.entry(store).or_default();
                    journal.push(record.clone());
                    assert_eq!(seq.0, journal.len() as u64, "records are numbered without gaps");
                    self.journal.push(record);
                }
                NodeEffect::Read { ticket, range, .. } => self.reads.push((ticket, range)),
                NodeEffect::Control(ControlUp::Propose(proposals)) => {
                    let requests = proposals.iter().filter_map(ConfigRequest::decode);
                    self.requested.extend(requests.map(|p| p.chunk));
                    self.proposals_per_message_max =
                        self.proposals_per_message_max.max(proposals.len());
                    let searches = proposals.iter().filter(|p| p.change == Change::SeekLearner);
                    self.searched.extend(searches.map(|p| p.chunk));
                    self.proposed.extend(proposals.into_iter().map(|p| p.change));
                }
                NodeEffect::Control(ControlUp::Replicas(reports)) => {
                    let gone = reports.iter().filter(|report| report.state == ReplicaState::Gone);
                    self.erasures += gone.count();
                    self.reported.extend(reports);
                }
                NodeEffect::Control(ControlUp::Heartbeat(beat)) => {
                    self.noted.extend(beat.noted.clone());
                    self.last_heartbeat = beat;
                }
                NodeEffect::Load { node, report, .. } => self.loads.push((node, report)),
                NodeEffect::Marks { node, report, .. } => {
                    self.marks.insert(node, report);
                }
                NodeEffect::Snapshot(effect) => self.snapshots.push((self.journal.len(), effect)),
                NodeEffect::Control(_) => {}
                NodeEffect::VolumeLeft(_) | NodeEffect::Layers(_) | NodeEffect::RelayedOrder(_) => {
                }
                NodeEffect::Alarm(alarm) => self.alarms.push(alarm),
            }
        }
        sent
    }

    pub(crate) fn feed(&mut self, input: NodeInput) -> Sent {
        let mut out = NodeOutbox::default();
        self.core.handle(self.now, input, &mut out);
        self.take(out)
    }

    /// A frame of a peer that also answers this node's beats, without granting a lease.
    pub(crate) fn peer_says(&mut self, peer: u32, message: DataMessage) -> Sent {
        let (node, network, at) = (NodeId(peer), Network::Primary, self.now);
        let (answer, granted, except) = (None, false, vec![]);
        self.feed(NodeInput::Beats(BeatEvent::Answered {
            node,
            network,
            at,
            answer,
            granted,
            except,
        }));
        self.deaf_peer_says(peer, message)
    }

    /// A frame of a peer that receives nothing from this node.
    pub(crate) fn deaf_peer_says(&mut self, peer: u32, message: DataMessage) -> Sent {
        self.feed(NodeInput::Frame {
            from: Endpoint::Peer(NodeId(peer), Network::Primary),
            message,
        })
    }

    pub(crate) fn client_says(&mut self, message: DataMessage) -> Sent {
        let mut sent = self.feed(NodeInput::Frame { from: CLIENT, message });
        sent.extend(self.feed(NodeInput::BatchEnd));
        sent
    }

    /// The journal's group commit.
    pub(crate) fn sync(&mut self) -> Sent {
        self.sync_store(store_of(self.number))
    }

    pub(crate) fn sync_store(&mut self, store: StoreId) -> Sent {
        let seq = JournalSeq(self.journals.get(&store).map_or(0, Vec::len) as u64);
        self.feed(NodeInput::Durable { store, seq })
    }

    /// What a restart would find on a store.
    pub(crate) fn found(&self, store: StoreId) -> (StoreId, DurableState) {
        let mut state = DurableState::default();
        self.journals.get(&store).into_iter().flatten().for_each(|record| state.apply(record));
        (store, state)
    }

    /// The store answers every read with one byte value, or as holes.
    pub(crate) fn answer_reads(&mut self, fill: u8) -> Sent {
        let mut sent = vec![];
        for (ticket, range) in std::mem::take(&mut self.reads) {
            let content = match range.count {
                1 => block(range.first, fill),
                _ => BlockData::holes(range),
            };
            sent.extend(self.feed(NodeInput::BlocksRead { ticket, content: Some(content) }));
        }
        sent
    }

    pub(crate) fn tick_after(&mut self, wait: Duration) -> Sent {
        self.now = self.now + wait;
        self.feed(NodeInput::Tick)
    }

    pub(crate) fn state(&self) -> ReplicaState {
        self.core.reports().next().unwrap().state
    }

    pub(crate) fn ack(&mut self, peer: u32, at: Lsn) -> Sent {
        self.ack_of(peer, at, None)
    }

    /// A learner's acknowledgement for the fill that starts at that base.
    pub(crate) fn ack_of(&mut self, peer: u32, at: Lsn, fill: Option<Lsn>) -> Sent {
        let epoch = self.core.config(chunk()).unwrap().epoch;
        let start = StartNumber(1);
        let message = DataMessage::MirrorAck { chunk: chunk(), epoch, lsn: at, start, fill };
        self.peer_says(peer, message)
    }

    pub(crate) fn collected(&mut self, peer: u32, of: Term, history: History) -> Sent {
        let epoch = self.core.config(chunk()).unwrap().epoch;
        self.peer_says(peer, DataMessage::Collected { chunk: chunk(), epoch, term: of, history })
    }

    /// Everything that a restart would find.
    pub(crate) fn crash(self) -> DurableState {
        let mut state = DurableState::default();
        self.journal.iter().for_each(|record| state.apply(record));
        state
    }
}

/// Node 1 as a primary that serves; nothing written yet.
pub(crate) fn serving(config: ChunkConfig) -> TestNode {
    let required: Vec<u32> = config.secondaries().map(|r| r.node.0).collect();
    let stale: Vec<u32> = config.stale.iter().map(|(r, _)| r.node.0).collect();
    let (mut node, _) = TestNode::with(1, config);
    let of = term(1, 1);
    // A sole primary asks its stale replicas.
    for peer in if required.is_empty() { &stale } else { &required } {
        node.collected(*peer, of, History::default());
    }
    node.sync();
    for peer in &required {
        node.ack(*peer, Lsn::opening(of));
    }
    assert_eq!(node.state(), ReplicaState::Serving);
    node
}

/// Likewise, with a fully filled learner on node 4 that is ready for promotion.
pub(crate) fn with_filled_learner() -> TestNode {
    let one_block = ChunkConfig {
        blocks: 1,
        in_sync: vec![replica(1), replica(2)],
        learners: vec![replica(4)],
        ..config(2)
    };
    let mut node = serving(one_block);
    complete_fill(&mut node, 4, Lsn::opening(term(1, 1)));
    node
}

/// A learner acknowledges the opening of its fill and all copies.
pub(crate) fn complete_fill(node: &mut TestNode, peer: u32, base: Lsn) {
    node.ack_of(peer, base, Some(base));
    for (_, message) in node.answer_reads(1) {
        if let DataMessage::Copy { number, .. } = message {
            let (chunk, term, learner_start) = (chunk(), term(1, 1), StartNumber(1));
            node.peer_says(peer, DataMessage::CopyAck { chunk, term, learner_start, number });
        }
    }
    node.sync();
}

pub(crate) fn write(id: u64, epoch: u64, data: BlockData) -> DataMessage {
    DataMessage::Write { id: RequestId(id), stamp: stamp(epoch), data }
}

/// A peer's beat.
pub(crate) fn beat() -> DataMessage {
    DataMessage::Beat {
        number: 1,
        adopted: vec![],
        short_of_space: vec![],
        has_control: false,
        behind_millis: 0,
    }
}

pub(crate) fn stamp(epoch: u64) -> RequestFence {
    RequestFence {
        chunk: chunk(),
        epoch: Epoch(epoch),
        generation: Generation(1),
        session: SessionId(1),
    }
}

pub(crate) fn is_done(sent: &[(NodeId, DataMessage)], id: u64) -> bool {
    sent.iter().any(|(_, m)| matches!(m, DataMessage::WriteDone { id: done } if done.0 == id))
}

pub(crate) fn refusal(sent: &[(NodeId, DataMessage)]) -> Option<&PeerRefusal> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::PeerRefused { refusal, .. } => Some(refusal),
        _ => None,
    })
}

pub(crate) fn acked(sent: &[(NodeId, DataMessage)]) -> Option<Lsn> {
    sent.iter().rev().find_map(|(_, message)| match message {
        DataMessage::MirrorAck { lsn, .. } => Some(*lsn),
        _ => None,
    })
}

/// A peer that lacks writes answers how far it has read: it has read everything sent to it, and its prefix ends at the
/// given position.
pub(crate) fn lacks(
    node: &mut TestNode,
    sent: &[(NodeId, DataMessage)],
    (peer, network): (u32, Network),
    last: Lsn,
) -> Sent {
    let answer = sent.iter().rev().find_map(|(to, message)| match message {
        DataMessage::Confirm { chunk, term, round, .. } if to.0 == peer => {
            Some(DataMessage::Confirmed { chunk: *chunk, term: *term, round: *round })
        }
        _ => None,
    });
    let from = Endpoint::Peer(NodeId(peer), network);
    node.feed(NodeInput::Frame { from, message: answer.unwrap() });
    let refusal = PeerRefusal::Gap(last);
    node.feed(NodeInput::Frame {
        from,
        message: DataMessage::PeerRefused { chunk: chunk(), refusal },
    })
}

/// Node 2 as a secondary of node 1's first term.
pub(crate) fn following() -> (TestNode, Term) {
    let (mut node, _) = TestNode::with(2, config(1));
    let of = term(1, 1);
    node.peer_says(1, DataMessage::Collect { config: Box::new(config(1)), term: of });
    node.sync();
    node.peer_says(
        1,
        DataMessage::OpenTerm {
            chunk: chunk(),
            epoch: Epoch(1),
            term: of,
            base: Lsn::ZERO,
            overwrite: vec![],
        },
    );
    node.sync();
    (node, of)
}

pub(crate) fn mirror(epoch: u64, at: Lsn, data: BlockData) -> DataMessage {
    DataMessage::Mirror { chunk: chunk(), epoch: Epoch(epoch), lsn: at, committed: Lsn::ZERO, data }
}

pub(crate) fn messages(sent: Sent) -> Vec<DataMessage> {
    sent.into_iter().map(|(_, message)| message).collect()
}
