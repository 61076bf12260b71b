//! A real client core, and a model of its nodes: they delay, drop, duplicate and reject, connections break, and
//! primaries change.
//!
//! Replication itself is assumed correct: a chunk has one content, served by its primary. Writes in flight during a
//! failover behave as design.md 4.5 and 4.8 allow: each is applied or lost before any request of the new term or
//! session.

#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a model for tests: sizes are small"
)]

use super::{chunk, replica, volume_id};
use ashlar_client_core::{
    ClientEffect, ClientInput, ClientOutbox, VolumeCore, VolumeSettings, WaitPolicy,
};
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkIndex, Generation,
    Geometry, NodeId, RequestId, SessionId, Time,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const CHUNKS: u32 = 3;
pub(crate) const BLOCKS: u32 = 16;
/// Cells per block. Unaligned writes begin and end at any cell boundary.
pub(crate) const CELLS: u32 = 4;
pub(crate) const CELL_BYTES: usize = BLOCK_SIZE / CELLS as usize;
const NODES: u32 = 3;

pub(crate) struct TestRng(pub(crate) u64);

impl TestRng {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }
    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// Content of a cell: the tag of the write that filled it; 0 means unwritten.
pub(crate) fn cell(tag: u64) -> Vec<u8> {
    let mut bytes = vec![0; CELL_BYTES];
    bytes[..8].copy_from_slice(&tag.to_le_bytes());
    bytes
}

/// The tags of the cells in these bytes.
pub(crate) fn tags_in(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.chunks(CELL_BYTES).map(|cell| u64::from_le_bytes(cell[..8].try_into().unwrap()))
}

/// A stand-in for the checksum.
pub(crate) fn checksum(block: &[u8]) -> u32 {
    tags_in(block).fold(1, |sum, tag| sum.wrapping_mul(31).wrapping_add(tag as u32))
}

fn tags(data: &BlockData) -> Vec<u64> {
    let tags = |content: Option<(u32, Bytes)>| match content {
        None => vec![0; CELLS as usize],
        Some((sum, bytes)) => {
            assert_eq!(sum, checksum(&bytes), "a checksum of other bytes");
            tags_in(&bytes).collect()
        }
    };
    data.iter().flat_map(|(_, content)| tags(content)).collect()
}

/// A write that a node has accepted but not applied.
struct PendingWrite {
    node: NodeId,
    session: SessionId,
    id: RequestId,
    chunk: ChunkIndex,
    data: BlockData,
    at: Time,
}

pub(crate) struct ModelZone {
    pub(crate) rng: TestRng,
    pub(crate) core: VolumeCore,
    pub(crate) now: Time,
    /// The tag of each cell.
    pub(crate) store: Vec<u64>,
    pub(crate) calm: bool,
    configs: Vec<ChunkConfig>,
    pending: Vec<PendingWrite>,
    /// Highest session that each node admitted.
    admitted: BTreeMap<NodeId, SessionId>,
    /// Ordered by time, then by send order.
    events: BTreeMap<(Time, u64), ModelEvent>,
    event_next: u64,
    pub(crate) user: Vec<ClientEffect>,
    pub(crate) sent: u64,
}

#[derive(Debug)]
enum ModelEvent {
    Dial(NodeId, SessionId),
    ToNode(NodeId, SessionId, DataMessage),
    ToClient(ClientInput),
}

impl ModelZone {
    pub(crate) fn new(seed: u64, policy: WaitPolicy) -> Self {
        let mut rng = TestRng(seed);
        let geometry =
            Geometry::new(u64::from(CHUNKS * BLOCKS) * BLOCK_SIZE as u64, 65_536).unwrap();
        let configs: Vec<_> = (0..CHUNKS).map(config).collect();
        let settings = VolumeSettings {
            volume: volume_id(1),
            geometry,
            generation: Generation(3),
            first_session: SessionId(1),
            read_only: false,
            policy,
        };
        let known = if rng.chance(50) { configs.clone() } else { vec![] };
        let mut core_rng = TestRng(seed ^ 1);
        let sums = |blocks: &[u8]| blocks.chunks(BLOCK_SIZE).map(checksum).collect();
        let core = VolumeCore::new(settings, known, Box::new(move || core_rng.next()), sums);
        Self {
            rng,
            core,
            now: Time::from_millis(1),
            store: vec![0; (CHUNKS * BLOCKS * CELLS) as usize],
            calm: false,
            configs,
            pending: vec![],
            admitted: BTreeMap::new(),
            events: BTreeMap::new(),
            event_next: 0,
            user: vec![],
            sent: 0,
        }
    }

    pub(crate) fn handle(&mut self, input: ClientInput) {
        let mut out = ClientOutbox::new();
        self.core.handle(self.now, input, &mut out);
        let (progress, status) = (self.core.progress(), self.core.status());
        if !self.core.has_refused_parts() {
            assert_eq!(progress.is_settled, status.doubtful_chunks.is_empty());
        }
        assert_eq!(progress.oldest.is_some(), status.waiting_since.is_some());
        for effect in out {
            match effect {
                ClientEffect::Send { node, session, message } => {
                    self.sent += 1;
                    self.later(ModelEvent::ToNode(node, session, message));
                }
                ClientEffect::Connect { node, session } => {
                    self.later(ModelEvent::Dial(node, session))
                }
                ClientEffect::Disconnect { node, session } => self.cut(node, session),
                ClientEffect::RefreshMap => {
                    let fails = !self.calm && self.rng.chance(30);
                    let configs = self.configs.clone();
                    let answer =
                        if fails { ClientInput::MapFailed } else { ClientInput::Map { configs } };
                    self.later(ModelEvent::ToClient(answer));
                }
                ClientEffect::Complete { .. } => self.user.push(effect),
            }
        }
    }

    fn later(&mut self, event: ModelEvent) {
        // One ordered stream per connection and direction, as with TCP: the delay is constant, and only events on
        // separate connections (dials, maps) can be outliers.
        let slow = matches!(event, ModelEvent::Dial(..)) && !self.calm && self.rng.chance(10);
        let delay = if slow { 200 } else { 2 };
        self.event_next += 1;
        let at = self.now + Duration::from_millis(delay);
        self.events.insert((at, self.event_next), event);
    }

    /// One millisecond passes.
    pub(crate) fn step(&mut self) {
        self.now = self.now + Duration::from_millis(1);
        if !self.calm {
            self.trouble();
        }
        while let Some((key, _)) = self.events.first_key_value() {
            if key.0 > self.now {
                break;
            }
            let Some((_, event)) = self.events.pop_first() else { break };
            match event {
                ModelEvent::Dial(node, session) => self.dial(node, session),
                ModelEvent::ToNode(node, session, message) => self.receive(node, session, message),
                ModelEvent::ToClient(input) => self.handle(input),
            }
        }
        self.carry_out_due();
        if self.core.next_wake(self.now).is_some() {
            self.handle(ClientInput::Tick);
        }
    }

    fn trouble(&mut self) {
        if self.rng.chance(2) {
            let links: Vec<_> = self.admitted.iter().map(|(n, s)| (*n, *s)).collect();
            if !links.is_empty() {
                let (node, session) = links[self.rng.below(links.len() as u64) as usize];
                self.cut(node, session);
                self.later(ModelEvent::ToClient(ClientInput::LinkDown { node, session }));
            }
        }
        if self.rng.chance(1) {
            let chunk = self.rng.below(u64::from(CHUNKS)) as usize;
            self.settle(|p| p.chunk.0 as usize == chunk);
            let next = self.rng.below(u64::from(NODES)) as usize;
            let config = &mut self.configs[chunk];
            config.epoch = config.epoch.next();
            config.primary = config.in_sync[next];
            config.elected = config.epoch;
        }
    }

    /// Messages in transit are lost; writes that the node has accepted stay pending until a newer session arrives.
    fn cut(&mut self, node: NodeId, session: SessionId) {
        self.events.retain(|_, event| match event {
            ModelEvent::ToNode(n, s, _) | ModelEvent::Dial(n, s) => (*n, *s) != (node, session),
            ModelEvent::ToClient(ClientInput::Message { node: n, session: s, .. }) => {
                (*n, *s) != (node, session)
            }
            ModelEvent::ToClient(_) => true,
        });
    }

    fn dial(&mut self, node: NodeId, session: SessionId) {
        if !self.calm && self.rng.chance(20) {
            self.later(ModelEvent::ToClient(ClientInput::LinkDown { node, session }));
            return;
        }
        if self.admitted.get(&node).is_some_and(|s| *s >= session) {
            return;
        }
        self.settle(|p| p.node == node);
        self.admitted.insert(node, session);
        self.later(ModelEvent::ToClient(ClientInput::LinkUp { node, session }));
    }

    /// Applies or loses each pending write now, in order.
    fn settle(&mut self, which: impl Fn(&PendingWrite) -> bool) {
        for pending in std::mem::take(&mut self.pending) {
            if !which(&pending) {
                self.pending.push(pending);
            } else if self.rng.chance(50) {
                self.execute(&pending);
                self.answer(
                    pending.node,
                    pending.session,
                    DataMessage::WriteDone { id: pending.id },
                );
            }
        }
    }

    fn execute(&mut self, pending: &PendingWrite) {
        let first = first_cell(pending.chunk, pending.data.range);
        for (cell, tag) in (first..).zip(tags(&pending.data)) {
            self.store[cell] = tag;
        }
    }

    fn carry_out_due(&mut self) {
        let now = self.now;
        let mut due: Vec<PendingWrite> = vec![];
        let mut rest: Vec<PendingWrite> = vec![];
        for pending in std::mem::take(&mut self.pending) {
            if pending.at <= now { due.push(pending) } else { rest.push(pending) }
        }
        self.pending = rest;
        // A primary orders writes as it assigns them, so these may be in any order.
        while !due.is_empty() {
            let pick = self.rng.below(due.len() as u64) as usize;
            let pending = due.remove(pick);
            self.execute(&pending);
            self.answer(pending.node, pending.session, DataMessage::WriteDone { id: pending.id });
        }
    }

    fn answer(&mut self, node: NodeId, session: SessionId, message: DataMessage) {
        if self.admitted.get(&node) != Some(&session) {
            return;
        }
        if !self.calm && self.rng.chance(1) {
            return;
        }
        let twice = !self.calm && self.rng.chance(5);
        let input = ClientInput::Message { node, session, message };
        if twice {
            self.later(ModelEvent::ToClient(input.clone()));
        }
        self.later(ModelEvent::ToClient(input));
    }

    fn receive(&mut self, node: NodeId, session: SessionId, message: DataMessage) {
        if self.admitted.get(&node) != Some(&session) {
            return;
        }
        match message {
            DataMessage::FindConfig { id, chunk } => {
                let config = Box::new(self.configs[chunk.index.0 as usize].clone());
                self.answer(node, session, DataMessage::ConfigIs { id, config });
            }
            DataMessage::Read { id, stamp, range } => {
                let answer = match self.refuse(node, stamp) {
                    Some(refusal) => DataMessage::Refused { id, refusal },
                    None => DataMessage::ReadDone { id, data: self.content(stamp, range) },
                };
                self.answer(node, session, answer);
            }
            DataMessage::BlockStatus { id, stamp, range } => {
                let answer = match self.refuse(node, stamp) {
                    Some(refusal) => DataMessage::Refused { id, refusal },
                    None => {
                        let written = self.content(stamp, range).written();
                        DataMessage::BlockStatusReply { id, range, written }
                    }
                };
                self.answer(node, session, answer);
            }
            DataMessage::Write { id, stamp, data } => {
                data.check().unwrap();
                if let Some(refusal) = self.refuse(node, stamp) {
                    self.answer(node, session, DataMessage::Refused { id, refusal });
                    return;
                }
                let wait = if self.calm { 1 } else { self.rng.below(30) };
                let at = self.now + Duration::from_millis(wait);
                let chunk = stamp.chunk.index;
                self.pending.push(PendingWrite { node, session, id, chunk, data, at });
            }
            other => panic!("a client sent {other:?}"),
        }
    }

    fn refuse(&mut self, node: NodeId, stamp: RequestFence) -> Option<Refusal> {
        let config = self.configs[stamp.chunk.index.0 as usize].clone();
        assert_eq!(stamp.generation, Generation(3));
        if config.primary.node != node {
            return Some(Refusal::NotPrimary(Box::new(config)));
        }
        if config.epoch != stamp.epoch {
            return Some(Refusal::WrongEpoch(Box::new(config)));
        }
        if self.calm || !self.rng.chance(10) {
            return None;
        }
        Some(match self.rng.below(4) {
            0 => Refusal::NotReady(NotReady::QueueFull),
            1 => Refusal::NotReady(NotReady::OpeningTerm),
            2 => Refusal::UnknownChunk,
            _ => Refusal::WrongGeneration { current: Generation(2) },
        })
    }

    pub(crate) fn content(&self, stamp: RequestFence, range: BlockRange) -> BlockData {
        let first = first_cell(stamp.chunk.index, range);
        let tags = &self.store[first..first + (range.count * CELLS) as usize];
        let blocks = tags.chunks(CELLS as usize).map(|tags| {
            let is_written = tags.iter().any(|tag| *tag != 0);
            is_written.then(|| tags.iter().map(|tag| cell(*tag)).collect::<Vec<_>>().concat())
        });
        let blocks: Vec<_> = blocks.collect();
        let sums = blocks.iter().map(|block| block.as_ref().map(|bytes| checksum(bytes)));
        let sums = BlockChecksums::Mixed(sums.collect());
        let data = blocks.into_iter().flatten().collect::<Vec<_>>().concat();
        BlockData { range, sums, data: Bytes::from(data) }
    }
}

fn first_cell(chunk: ChunkIndex, range: BlockRange) -> usize {
    ((chunk.0 * BLOCKS + range.first) * CELLS) as usize
}

/// The first configuration of a chunk; primaries take turns.
pub(crate) fn config(index: u32) -> ChunkConfig {
    let (chunk, primary) = (chunk(index), replica(index % NODES + 1));
    ChunkConfig { chunk, blocks: BLOCKS, generation: Generation(3), primary, ..super::config(5) }
}
