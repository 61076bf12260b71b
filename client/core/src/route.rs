//! Routing: adopts chunk configurations, queues and sends parts to each chunk's primary, and looks up the primary when
//! it does not respond.
//!
//! For each chunk the newest epoch wins, whether it came from a rejection, a reply or the map. A part in flight to a
//! node that is no longer primary is resent to the new primary under a new request id, so a late reply to the old id is
//! ignored. If the primary is unchanged, the part is not resent: the primary completes or rejects it in the new epoch.

use crate::input::{ClientEffect, ClientOutbox, Fence};
use crate::link::{LinkState, NodeLink};
use crate::op::{PartContent, PartState};
use crate::order::WriteOrder;
use crate::volume::VolumeCore;
use crate::window::WRITES_MAX;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::limit::REQUESTS_PER_CONNECTION_MAX;
use ashlar_types::message::data::{DataMessage, RequestFence};
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, NodeId, RequestId, SessionId, Time};
use core::time::Duration;

/// Maximum number of parts in flight per connection. The rest of the node's limit is for configuration queries.
const PARTS_PER_CONNECTION_MAX: usize = REQUESTS_PER_CONNECTION_MAX - 64;
const _: () = assert!(WRITES_MAX < PARTS_PER_CONNECTION_MAX);
/// Slot number in the request id of a configuration query; never used for a part.
const CONFIG_QUERY_SLOT: u64 = u16::MAX as u64;
/// Backoff between queries for a chunk whose primary is unreachable: short, because queries are cheap and an election
/// takes about a second.
const UNREACHABLE_QUERY_BACKOFF: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_millis(250) };
/// Backoff between queries for a chunk whose primary is connected but silent: longer, because the delay may be
/// legitimate.
const SILENT_QUERY_BACKOFF: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(500), max: Duration::from_secs(4) };
/// A silent primary is replaced within a few seconds. During this time, queries are frequent enough that the client
/// never waits for the next one.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// Maximum interval between queries during [`ELECTION_MAX`].
const ELECTION_QUERY_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// Backoff between map requests to the control plane.
const MAP_REQUEST_BACKOFF: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(100), max: Duration::from_secs(2) };

/// The client's state for one chunk.
#[derive(Debug, Default)]
pub(crate) struct ChunkRoute {
    pub(crate) config: Option<Box<ChunkConfig>>,
    pub(crate) order: WriteOrder,
    /// Parts in progress.
    pub(crate) parts: u32,
    pub(crate) lookup: Option<PrimaryLookup>,
}

/// A lookup of a chunk's primary, started because the known one does not respond.
#[derive(Debug)]
pub(crate) struct PrimaryLookup {
    pub(crate) since: Time,
    pub(crate) next: Time,
    pub(crate) lost: bool,
    pub(crate) backoff: Backoff,
}

/// Whether a map refresh is needed, and its earliest time.
#[derive(Debug)]
pub(crate) struct MapRefresh {
    pub(crate) wanted: bool,
    pending: bool,
    not_before: Time,
    backoff: Backoff,
}

impl Default for MapRefresh {
    fn default() -> Self {
        let backoff = Backoff::new(MAP_REQUEST_BACKOFF);
        Self { wanted: false, pending: false, not_before: Time::ZERO, backoff }
    }
}

impl VolumeCore {
    pub(crate) fn on_map(&mut self, now: Time, configs: Vec<ChunkConfig>, out: &mut ClientOutbox) {
        self.map.pending = false;
        let rng = (self.rng)();
        if self.adopt_all(now, configs, out) {
            self.map.backoff.reset();
        }
        self.map.not_before = now + self.map.backoff.next_wait(rng);
    }

    pub(crate) fn on_map_failed(&mut self, now: Time) {
        self.map.pending = false;
        self.map.wanted = true;
        self.map.not_before = now + self.map.backoff.next_wait((self.rng)());
    }

    /// The zone has no such volume. This fences a reader. An attached client waits: the zone may have been restored
    /// from a backup, and adopt the volume later.
    pub(crate) fn on_no_volume(&mut self, now: Time, out: &mut ClientOutbox) {
        if self.is_reader() {
            self.fence(Fence::Deleted, out);
        } else {
            self.on_map_failed(now);
        }
    }

    pub(crate) fn request_map(&mut self, now: Time, out: &mut ClientOutbox) {
        self.map.wanted = true;
        self.request_map_if_due(now, out);
    }

    pub(crate) fn request_map_if_due(&mut self, now: Time, out: &mut ClientOutbox) {
        let map = &mut self.map;
        if map.wanted && !map.pending && map.not_before <= now && self.fenced.is_none() {
            map.wanted = false;
            map.pending = true;
            out.push(ClientEffect::RefreshMap);
        }
    }

    /// Adopts the configurations that are newer, and sends parts to the new primaries. Returns whether any was
    /// newer.
    pub(crate) fn adopt_all(
        &mut self,
        now: Time,
        configs: Vec<ChunkConfig>,
        out: &mut ClientOutbox,
    ) -> bool {
        let mut newer = false;
        let mut moved = false;
        for config in configs {
            if config.generation > self.settings.generation && !self.is_reader() {
                let (current, ours) = (config.generation, self.settings.generation);
                if config.chunk.volume == self.settings.volume {
                    self.fence(Fence::Generation { current, ours }, out);
                    return true;
                }
            }
            if let Some(has_parts) = self.adopt(config) {
                newer = true;
                moved |= has_parts;
            }
        }
        if moved {
            self.reroute(now, out);
        }
        newer
    }

    /// Adopts a configuration if it is newer. If so, returns whether the chunk has parts in progress; otherwise `None`.
    fn adopt(&mut self, config: ChunkConfig) -> Option<bool> {
        let ours = config.chunk.volume == self.settings.volume
            && config.layout().visible_blocks() == self.settings.geometry.chunk_blocks()
            && config.check().is_ok();
        if !ours || self.epoch_of(config.chunk.index) >= Some(config.epoch) {
            return None;
        }
        // The map may list new chunks before the client learns the new size.
        self.find_chunk(config.chunk.index)?;
        self.map_version += 1;
        let chunk = self.chunk_mut(config.chunk.index);
        chunk.config = Some(Box::new(config));
        chunk.lookup = None;
        Some(chunk.parts > 0)
    }

    /// After a configuration change, reroutes every part that is queued for or in flight to a node that is not its
    /// chunk's primary.
    fn reroute(&mut self, now: Time, out: &mut ClientOutbox) {
        let mut moving: Vec<u16> = Vec::new();
        for (slot, part) in self.parts.iter() {
            let primary = self.primary_of(part.chunk);
            let moves = match part.state {
                PartState::Ordered => false,
                PartState::Unrouted | PartState::Waiting { .. } => true,
                PartState::Ready { node, .. } | PartState::InFlight { node, .. } => {
                    Some(node) != primary
                }
            };
            if moves {
                moving.push(slot);
            }
        }
        for slot in moving {
            self.resend_part(now, slot, out);
        }
        // Otherwise stale entries would pile up in the queue of a dead node.
        for node in self.nodes.values_mut() {
            node.drop_stale_entries(&self.parts);
        }
    }

    /// Resends a part to the primary, whatever its state. If its request has already timed out, ends the part instead.
    pub(crate) fn resend_part(&mut self, now: Time, slot: u16, out: &mut ClientOutbox) {
        self.withdraw(slot);
        if self.is_reported(self.parts.get(slot).op) {
            self.end_part(now, slot, out);
        } else {
            self.route(now, slot, out);
        }
    }

    pub(crate) fn primary_of(&self, index: ChunkIndex) -> Option<NodeId> {
        self.find_chunk(index)?.config.as_ref().map(|config| config.primary.node)
    }

    /// Queues a part for the primary of its chunk and sends what can be sent.
    pub(crate) fn route(&mut self, now: Time, slot: u16, out: &mut ClientOutbox) {
        let index = self.parts.get(slot).chunk;
        let primary = self.primary_of(index);
        let ticket = self.ticket_next;
        self.ticket_next += 1;
        let part = self.parts.get_mut(slot);
        let Some(primary) = primary else {
            part.state = PartState::Unrouted;
            self.lookup(now, index, true, out);
            return;
        };
        part.state = PartState::Ready { node: primary, ticket };
        let node = self.nodes.entry(primary).or_insert_with(NodeLink::new);
        node.ready.push_back((slot, ticket));
        if part.is_write() {
            self.probe_sessions(now, primary, out);
        }
        self.send_or_dial(now, primary, out);
        if matches!(self.node_mut(primary).link, LinkState::Down { .. }) {
            self.lookup(now, index, true, out);
        }
    }

    /// Sends what is queued for a node, or dials the node.
    pub(crate) fn send_or_dial(&mut self, now: Time, id: NodeId, out: &mut ClientOutbox) {
        let node = self.node_mut(id);
        if !node.wants_link() && node.probe.is_none() {
            return;
        }
        match node.link {
            LinkState::Dialling(..) => {}
            LinkState::Down { retry_at } => {
                if retry_at <= now {
                    let session = self.session_next;
                    self.session_next = session.next();
                    self.node_mut(id).link = LinkState::Dialling(session, now);
                    out.push(ClientEffect::Connect { node: id, session });
                }
            }
            LinkState::Up(session) => self.send_queued(now, id, session, out),
        }
    }

    fn send_queued(&mut self, now: Time, id: NodeId, session: SessionId, out: &mut ClientOutbox) {
        let Some(node) = self.nodes.get_mut(&id) else { unreachable!("{id} was never dialled") };
        let volume = self.settings.volume;
        while let Some(index) = node.questions.pop_first().or_else(|| node.probe.take()) {
            let question = RequestId((self.request_next << 16) | CONFIG_QUERY_SLOT);
            self.request_next += 1;
            let chunk = ChunkId { volume, index };
            let message = DataMessage::FindConfig { id: question, chunk };
            out.push(ClientEffect::Send { node: id, session, message });
        }
        while node.in_flight < PARTS_PER_CONNECTION_MAX {
            let Some(slot) = node.take_next(&self.parts) else { return };
            let part = self.parts.get_mut(slot);
            let chunk = self.chunks.get(part.chunk.0 as usize);
            let Some(config) = chunk.and_then(|chunk| chunk.config.as_ref()) else {
                unreachable!("a part is queued at the primary of a chunk without a configuration")
            };
            let stamp = RequestFence {
                chunk: ChunkId { volume, index: part.chunk },
                epoch: config.epoch,
                generation: self.settings.generation,
                session,
            };
            let request = RequestId((self.request_next << 16) | u64::from(slot));
            self.request_next += 1;
            let message = match &part.content {
                PartContent::Read => DataMessage::Read { id: request, stamp, range: part.range },
                PartContent::BlockStatus => {
                    DataMessage::BlockStatus { id: request, stamp, range: part.range }
                }
                PartContent::Write(data) => {
                    DataMessage::Write { id: request, stamp, data: data.clone() }
                }
                PartContent::Unaligned(write) => {
                    let Some(range) = write.unread() else {
                        unreachable!("an unaligned write with nothing left to read was not merged")
                    };
                    DataMessage::Read { id: request, stamp, range }
                }
            };
            let bytes = part.content_bytes();
            part.state = PartState::InFlight {
                node: id,
                session,
                id: request,
                epoch: stamp.epoch,
                sent: now,
                bytes,
            };
            node.in_flight += 1;
            node.window.enter(bytes);
            out.push(ClientEffect::Send { node: id, session, message });
        }
    }

    /// Looks up the primary of a chunk with parts in progress, because the known one is unreachable (`lost`) or silent.
    /// Queries the in-sync replicas and the control plane, immediately and then with backoff.
    pub(crate) fn lookup(
        &mut self,
        now: Time,
        index: ChunkIndex,
        lost: bool,
        out: &mut ClientOutbox,
    ) {
        let chunk = self.chunk_mut(index);
        // All its requests have ended (timed out): the next one starts a lookup if needed.
        if chunk.parts == 0 {
            return;
        }
        let since = match &chunk.lookup {
            Some(lookup) if lookup.lost || !lost => return,
            Some(lookup) => lookup.since,
            None => now,
        };
        let backoff =
            Backoff::new(if lost { UNREACHABLE_QUERY_BACKOFF } else { SILENT_QUERY_BACKOFF });
        chunk.lookup = Some(PrimaryLookup { since, next: now, lost, backoff });
        self.pending_lookups.insert(index);
        self.ask(now, index, out);
    }

    /// Queries a chunk's configuration and schedules the next query.
    pub(crate) fn ask(&mut self, now: Time, index: ChunkIndex, out: &mut ClientOutbox) {
        let rng = (self.rng)();
        let chunk = self.chunk_mut(index);
        if let Some(lookup) = &mut chunk.lookup {
            let wait = lookup.backoff.next_wait(rng);
            let early = now.since(lookup.since) < ELECTION_MAX;
            lookup.next = now + if early { wait.min(ELECTION_QUERY_INTERVAL_MAX) } else { wait };
        }
        let holders: Vec<NodeId> = chunk
            .config
            .iter()
            .flat_map(|config| config.in_sync.iter().map(|replica| replica.node))
            .collect();
        for holder in holders {
            self.nodes.entry(holder).or_insert_with(NodeLink::new).questions.insert(index);
            self.send_or_dial(now, holder, out);
        }
        self.request_map(now, out);
    }
}
