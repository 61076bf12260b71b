//! The state of one attached volume, input dispatch, and request completion.
//!
//! Invariants (checked after every input in debug builds):
//! - no two overlapping writes are in flight, whatever epoch they were sent in;
//! - requests in flight per connection and the total number of parts are bounded;
//! - a request completes exactly once; after a fence, all requests fail with it.
//!
//! A request ends only by its acknowledgement, a fence, a final rejection, or the volume's policy: the core never gives
//! up by itself.

use crate::content::Content;
use crate::held::HeldWrites;
use crate::input::{
    ClientEffect, ClientInput, ClientOutbox, Fence, Io, OpError, OpId, PARTS_MAX, VolumeSettings,
};
use crate::link::{LinkState, NodeLink};
use crate::narrow::narrow;
use crate::op::{Op, PartState, RequestPart, Zeroes};
use crate::order::WriteOrder;
use crate::route::{ChunkRoute, MapRefresh};
use crate::slab::Slab;
use crate::submit::ZeroStep;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::{Checksums, ChunkConfig, ChunkIndex, Epoch, Geometry, NodeId, SessionId, Time};
use core::fmt;
use core::time::Duration;

/// Interval of [`ClientInput::Tick`] while anything is in progress. Halving it would double the cost of waiting;
/// doubling it would visibly lengthen a failover.
pub(crate) const TICK: Duration = Duration::from_millis(10);

/// Source of random numbers: 64 random bits per call.
pub type RandomSource = Box<dyn FnMut() -> u64 + Send>;

/// CRC32C of each of these blocks. Nodes store it with the block and verify it.
pub type Checksum = fn(&[u8]) -> Checksums;

/// One attached volume.
pub struct VolumeCore {
    pub(crate) settings: VolumeSettings,
    pub(crate) rng: RandomSource,
    pub(crate) checksum: Checksum,
    pub(crate) chunks: Vec<ChunkRoute>,
    pub(crate) nodes: BTreeMap<NodeId, NodeLink>,
    pub(crate) parts: Slab<RequestPart>,
    pub(crate) ops: BTreeMap<OpId, Op>,
    /// Numbers of the writes that are not done: flushes wait for them.
    pub(crate) writes_open: BTreeSet<u64>,
    /// [`ClientInput::Allocate`]s that are not done: flushes do not wait for them.
    pub(crate) allocations: BTreeSet<OpId>,
    pub(crate) flushes: VecDeque<(u64, OpId)>,
    /// Remainders of long zeroings, and the writes that wait for them.
    pub(crate) held: HeldWrites,
    pub(crate) zero_step: ZeroStep,
    pub(crate) number_next: u64,
    pub(crate) session_next: SessionId,
    pub(crate) request_next: u64,
    pub(crate) ticket_next: u64,
    pub(crate) map: MapRefresh,
    /// Number of configurations adopted.
    pub(crate) map_version: u64,
    /// See [`Self::allow_filling`].
    pub(crate) is_filler: bool,
    /// Chunks that may have a primary lookup in progress; checked on every tick.
    pub(crate) pending_lookups: BTreeSet<ChunkIndex>,
    pub(crate) fenced: Option<Fence>,
    /// When parts in flight were last checked for timeouts and silence.
    pub(crate) looked: Time,
    /// The first write from this time on probes the sessions.
    pub(crate) probe_at: Time,
    /// Writes unblocked by the end of a part. Empty between inputs; kept to reuse its memory.
    freed: Vec<u16>,
}

/// What `status` shows of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeStatus {
    /// Requests in progress.
    pub requests: usize,
    /// Parts in progress.
    pub parts: usize,
    /// Parts sent and not answered.
    pub in_flight: usize,
    /// Chunks with parts in progress whose primary does not answer or has no space for them, and since when.
    pub doubtful_chunks: Vec<(ChunkIndex, Time)>,
    /// Nodes with a connection.
    pub nodes_up: Vec<NodeId>,
    /// Nodes that are needed and have no connection.
    pub nodes_down: Vec<NodeId>,
    /// When the oldest unanswered request was submitted.
    pub waiting_since: Option<Time>,
    /// Why the attachment was fenced.
    pub fenced: Option<Fence>,
}

/// A volume's progress on its pending requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The oldest pending request, and when it or its current step was submitted. Ids increase with submission, so a
    /// different id means that it has completed.
    pub oldest: Option<(OpId, Time)>,
    /// The oldest and the newest pending [`ClientInput::Allocate`]. Flushes do not wait for them.
    pub allocations: Option<(OpId, OpId)>,
    /// The primary of every chunk with requests in progress is known.
    pub is_settled: bool,
}

impl fmt::Debug for VolumeCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VolumeCore")
            .field("volume", &self.settings.volume)
            .field("parts", &self.parts.len())
            .field("fenced", &self.fenced)
            .finish_non_exhaustive()
    }
}

impl VolumeCore {
    /// Creates the core for an attachment. `configs` is the known part of the map; the core requests the rest on
    /// demand. `rng` adds jitter to retries, `checksum` is applied to each block written.
    #[must_use]
    pub fn new(
        settings: VolumeSettings,
        configs: Vec<ChunkConfig>,
        rng: RandomSource,
        checksum: Checksum,
    ) -> Self {
        let count = settings.geometry.chunk_count();
        let session_next = settings.first_session;
        let mut core = Self {
            settings,
            rng,
            checksum,
            chunks: (0..count).map(|_| ChunkRoute::default()).collect(),
            nodes: BTreeMap::new(),
            parts: Slab::new(PARTS_MAX),
            ops: BTreeMap::new(),
            writes_open: BTreeSet::new(),
            allocations: BTreeSet::new(),
            flushes: VecDeque::new(),
            held: HeldWrites::default(),
            zero_step: ZeroStep::default(),
            number_next: 1,
            session_next,
            request_next: 1,
            ticket_next: 1,
            map: MapRefresh::default(),
            map_version: 0,
            is_filler: false,
            pending_lookups: BTreeSet::new(),
            fenced: None,
            looked: Time::ZERO,
            probe_at: Time::ZERO,
            freed: Vec::new(),
        };
        // Nothing is in progress yet, so there can be no effects. A fence is kept in `fenced`.
        core.adopt_all(Time::ZERO, configs, &mut ClientOutbox::new());
        core
    }

    /// Reacts to one input. Effects are appended to `out`.
    pub fn handle(&mut self, now: Time, input: ClientInput, out: &mut ClientOutbox) {
        let is_checked = cfg!(debug_assertions) && self.is_checked_after(&input);
        match input {
            ClientInput::Submit { op, request } => {
                self.on_submit(now, op, request, Zeroes::Holes, out);
            }
            ClientInput::Allocate { op, offset, len } => {
                self.on_submit(now, op, Io::Zero { offset, len }, Zeroes::Content, out);
            }
            ClientInput::LinkUp { node, session } => self.on_link_up(now, node, session, out),
            ClientInput::LinkDown { node, session } => self.on_link_down(now, node, session, out),
            ClientInput::Message { node, session, message } => {
                self.on_message(now, node, session, message, out);
            }
            ClientInput::Map { configs } => self.on_map(now, configs, out),
            ClientInput::MapFailed => self.on_map_failed(now),
            ClientInput::NoVolume => self.on_no_volume(now, out),
            ClientInput::Deleted => self.fence(Fence::Deleted, out),
            ClientInput::Grow { geometry } => self.on_grow(geometry),
            ClientInput::Tick => self.on_tick(now, out),
        }
        if is_checked {
            self.check();
        }
    }

    /// Accepts requests up to the new end from now on. Requests in progress are not touched.
    fn on_grow(&mut self, geometry: Geometry) {
        let known = self.settings.geometry;
        let is_larger = geometry.size_bytes() > known.size_bytes();
        if is_larger && geometry.chunk_bytes() == known.chunk_bytes() {
            self.settings.geometry = geometry;
            let count = narrow(geometry.chunk_count());
            self.chunks.resize_with(count, ChunkRoute::default);
        }
    }

    /// Size of the volume, and of its chunks.
    #[must_use]
    pub const fn geometry(&self) -> Geometry {
        self.settings.geometry
    }

    /// Lets a reader write. With the right token, nodes take that for the base of a linked clone.
    #[doc(hidden)]
    pub const fn allow_filling(&mut self) {
        self.is_filler = true;
    }

    /// Whether the holes of a chunk stand for the content of its base, under the epoch that requests carry now.
    #[doc(hidden)]
    #[must_use]
    pub fn has_base(&self, chunk: ChunkIndex) -> bool {
        let config = self.find_chunk(chunk).and_then(|chunk| chunk.config.as_ref());
        config.is_some_and(|config| config.layout().has_base())
    }

    /// Whether this client is a reader, without an attachment.
    pub(crate) const fn is_reader(&self) -> bool {
        self.settings.generation.is_readers()
    }

    /// When [`ClientInput::Tick`] is due at the latest; `None` while nothing is in progress.
    #[must_use]
    pub fn next_wake(&self, now: Time) -> Option<Time> {
        let busy = self.fenced.is_none() && (self.parts.len() > 0 || self.map.wanted);
        busy.then(|| now + TICK)
    }

    /// Whether another request of any size would be accepted. Check before every submission.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.parts.room() >= crate::PARTS_PER_REQUEST_MAX
    }

    /// Whether every request is answered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.ops.values().all(|op| op.reported) && self.flushes.is_empty()
    }

    /// Why the attachment was fenced, if it was.
    #[must_use]
    pub const fn fenced(&self) -> Option<Fence> {
        self.fenced
    }

    /// The configurations known: what a client keeps on disk as its map.
    pub fn configs(&self) -> impl Iterator<Item = &ChunkConfig> {
        self.chunks.iter().filter_map(|chunk| chunk.config.as_deref())
    }

    /// Changes whenever any configuration does.
    #[must_use]
    pub const fn map_version(&self) -> u64 {
        self.map_version
    }

    /// The current progress. Cheap: visits only the chunks with a primary lookup.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let is_looked_up = |index: &ChunkIndex| {
            let chunk = usize::try_from(index.0).ok().and_then(|index| self.chunks.get(index));
            chunk.is_some_and(|chunk| chunk.parts > 0 && chunk.lookup.is_some())
        };
        let mut unanswered = self.ops.iter().filter(|(_, op)| !op.reported);
        Progress {
            oldest: unanswered.next().map(|(id, op)| (*id, op.submitted)),
            allocations: self.allocations.first().copied().zip(self.allocations.last().copied()),
            is_settled: !self.pending_lookups.iter().any(is_looked_up),
        }
    }

    /// What `status` shows.
    #[must_use]
    pub fn status(&self) -> VolumeStatus {
        let looked_up = (0_u32..).map(ChunkIndex).zip(&self.chunks).filter_map(|(index, chunk)| {
            chunk.lookup.as_ref().filter(|_| chunk.parts > 0).map(|lookup| (index, lookup.since))
        });
        let refused = self.parts.iter().filter(|(_, part)| part.refused_by.is_some());
        let refused =
            refused.filter_map(|(_, part)| Some((part.chunk, self.ops.get(&part.op)?.submitted)));
        let pending_lookups: BTreeMap<ChunkIndex, Time> = refused.chain(looked_up).collect();
        // A node that could not be queried about such a chunk also counts as down between attempts.
        let holds_pending_lookups = |id: NodeId| {
            let pending_lookups =
                self.chunks.iter().filter(|chunk| chunk.lookup.is_some() && chunk.parts > 0);
            let mut configs = pending_lookups.filter_map(|chunk| chunk.config.as_deref());
            configs.any(|config| config.replicas().any(|replica| replica.node == id))
        };
        let is_down = |(id, node): &(&NodeId, &NodeLink)| match node.link {
            LinkState::Up(_) => false,
            LinkState::Dialling(..) => node.wants_link(),
            LinkState::Down { retry_at } => {
                node.wants_link() || (retry_at > Time::ZERO && holds_pending_lookups(**id))
            }
        };
        let is_up = |(_, node): &(&NodeId, &NodeLink)| matches!(node.link, LinkState::Up(_));
        let unanswered = self.ops.values().filter(|op| !op.reported);
        VolumeStatus {
            requests: self.ops.len() + self.flushes.len(),
            parts: self.parts.len(),
            in_flight: self.nodes.values().map(|node| node.in_flight).sum(),
            doubtful_chunks: pending_lookups.into_iter().collect(),
            nodes_up: self.nodes.iter().filter(is_up).map(|(id, _)| *id).collect(),
            nodes_down: self.nodes.iter().filter(is_down).map(|(id, _)| *id).collect(),
            waiting_since: unanswered.map(|op| op.submitted).min(),
            fenced: self.fenced,
        }
    }

    /// Since when the oldest request waits, the stage that it is in, and the node that it waits for.
    #[must_use]
    pub fn oldest_wait(&self) -> Option<(Time, &'static str, Option<NodeId>)> {
        let (id, op) = self.ops.iter().find(|(_, op)| !op.reported)?;
        let (_, part) = self.parts.iter().find(|(_, part)| part.op == *id)?;
        let is_up =
            |node| self.nodes.get(&node).is_some_and(|node| matches!(node.link, LinkState::Up(_)));
        let (stage, node) = match part.state {
            _ if part.refused_by.is_some() => ("free space", self.primary_of(part.chunk)),
            PartState::Ordered => ("an earlier write", None),
            PartState::Unrouted => ("the chunk's configuration", None),
            PartState::Ready { node, .. } if is_up(node) => ("room on the connection", Some(node)),
            PartState::Ready { node, .. } => ("a connection", Some(node)),
            PartState::Waiting { .. } => ("the primary to serve", self.primary_of(part.chunk)),
            PartState::InFlight { node, .. } => ("an answer", Some(node)),
        };
        Some((op.submitted, stage, node))
    }

    /// A chunk of the volume; none beyond its end.
    pub(crate) fn find_chunk(&self, index: ChunkIndex) -> Option<&ChunkRoute> {
        self.chunks.get(index.0 as usize)
    }

    /// The chunk of a part or a query. It always exists, because a volume never shrinks.
    pub(crate) fn chunk_mut(&mut self, index: ChunkIndex) -> &mut ChunkRoute {
        let Some(chunk) = self.chunks.get_mut(index.0 as usize) else {
            unreachable!("{index:?} lies beyond the end of the volume")
        };
        chunk
    }

    /// The request of a part: it exists as long as any of its parts.
    pub(crate) fn op_mut(&mut self, id: OpId) -> &mut Op {
        let Some(op) = self.ops.get_mut(&id) else { unreachable!("{id:?} has already completed") };
        op
    }

    /// Whether the request has already been completed to the user.
    pub(crate) fn is_reported(&mut self, id: OpId) -> bool {
        self.op_mut(id).reported
    }

    /// A node that was dialled: it is kept until the attachment ends.
    pub(crate) fn node_mut(&mut self, id: NodeId) -> &mut NodeLink {
        let Some(node) = self.nodes.get_mut(&id) else { unreachable!("{id} was never dialled") };
        node
    }

    pub(crate) fn epoch_of(&self, index: ChunkIndex) -> Option<Epoch> {
        self.find_chunk(index)?.config.as_ref().map(|config| config.epoch)
    }

    /// A part is done: removes it from the order of writes, sends the writes that waited for it, and ends its
    /// request if it was the last part.
    pub(crate) fn end_part(&mut self, now: Time, slot: u16, out: &mut ClientOutbox) {
        let part = self.parts.remove(slot);
        if let PartState::InFlight { node, bytes, .. } = part.state {
            self.node_mut(node).end_flight(bytes);
        }
        let was_held = part.state == PartState::Ordered && self.held.leave(slot);
        let mut freed = core::mem::take(&mut self.freed);
        let chunk = self.chunk_mut(part.chunk);
        chunk.parts -= 1;
        if chunk.parts == 0 {
            chunk.lookup = None;
        }
        if part.is_write() && !was_held {
            chunk.order.leave(slot, part.range, &mut freed);
        }
        for slot in freed.drain(..) {
            self.route(now, slot, out);
        }
        self.freed = freed;
        if was_held {
            self.release_held(now, out);
        }
        let op = self.op_mut(part.op);
        op.parts_left -= 1;
        if op.parts_left == 0 && !self.continue_zeroing(now, part.op, out) {
            self.end_op(now, part.op, out);
        }
    }

    fn end_op(&mut self, now: Time, id: OpId, out: &mut ClientOutbox) {
        let Some(op) = self.ops.remove(&id) else { unreachable!("{id:?} has already completed") };
        // A failed zeroing leaves its remainder unchanged on the volume.
        if self.held.end(op.number) {
            self.release_held(now, out);
        }
        if op.reported {
            return;
        }
        if op.writes() {
            self.writes_open.remove(&op.number);
            self.allocations.remove(&id);
        }
        out.push(ClientEffect::Complete { op: id, result: op.outcome() });
        self.end_flushes(out);
    }

    /// Completes the flushes that have no earlier write pending.
    pub(crate) fn end_flushes(&mut self, out: &mut ClientOutbox) {
        let oldest = self.writes_open.first().copied().unwrap_or(u64::MAX);
        while let Some((number, op)) = self.flushes.front().copied() {
            if number > oldest {
                return;
            }
            self.flushes.pop_front();
            out.push(ClientEffect::Complete { op, result: Ok(Content::default()) });
        }
    }

    /// Fails a request now. Its parts in flight hold back overlapping writes until the node has answered.
    pub(crate) fn fail_early(
        &mut self,
        now: Time,
        id: OpId,
        error: OpError,
        out: &mut ClientOutbox,
    ) {
        let op = self.op_mut(id);
        op.reported = true;
        let number = op.number;
        if op.writes() {
            self.writes_open.remove(&number);
            self.allocations.remove(&id);
        }
        out.push(ClientEffect::Complete { op: id, result: Err(error) });
        let had_rest = self.held.end(number);
        let unsent: Vec<u16> = self
            .parts
            .iter()
            .filter(|(_, part)| part.op == id && !matches!(part.state, PartState::InFlight { .. }))
            .map(|(slot, _)| slot)
            .collect();
        for slot in unsent {
            self.end_part(now, slot, out);
        }
        if had_rest {
            self.release_held(now, out);
        }
        self.end_flushes(out);
    }

    /// Access to the volume is revoked: fails all requests, closes all connections, and sends nothing more.
    pub(crate) fn fence(&mut self, fence: Fence, out: &mut ClientOutbox) {
        if self.fenced.is_some() {
            return;
        }
        self.fenced = Some(fence);
        let error = OpError::Fenced(fence);
        for (id, op) in core::mem::take(&mut self.ops) {
            if !op.reported {
                out.push(ClientEffect::Complete { op: id, result: Err(error) });
            }
        }
        for (_, op) in self.flushes.drain(..) {
            out.push(ClientEffect::Complete { op, result: Err(error) });
        }
        self.writes_open.clear();
        self.allocations.clear();
        self.pending_lookups.clear();
        self.parts = Slab::new(PARTS_MAX);
        self.held = HeldWrites::default();
        for chunk in &mut self.chunks {
            chunk.order = WriteOrder::default();
            chunk.parts = 0;
            chunk.lookup = None;
        }
        for (id, node) in core::mem::take(&mut self.nodes) {
            if let Some(session) = node.session() {
                out.push(ClientEffect::Disconnect { node: id, session });
            }
        }
    }
}
