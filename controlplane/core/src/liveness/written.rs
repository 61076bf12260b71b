//! What chunks have written, as nodes report it, and the sums for each store.
//!
//! Every replica that a configuration names is charged the most that a replica in sync has reported. So a learner has
//! its room from the moment it is placed, also under a new leader, and a stale replica has room for its resync.

use crate::liveness::observe::{HEARTBEAT_TIMEOUT, Observations};
use crate::state::command::StoreLocation;
use crate::state::index::chunks_of;
use crate::state::layers::LayerRecord;
use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::{BLOCK_SIZE, ChunkId, NodeId, Time, VolumeId, codec};

/// Bytes of a replica, or of all on a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceCharge {
    pub(crate) written: u64,
    /// What is written beyond the chunk's size, in layers.
    pub(crate) excess: u64,
    /// At most so much is held by local snapshots, and may be written once more.
    pub(crate) frozen: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WrittenChunk {
    charge: SpaceCharge,
    copies: u8,
    /// Of each replica in its configuration.
    reports: Vec<(StoreLocation, u64)>,
}

/// The chunks that have data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenChunks {
    chunks: BTreeMap<ChunkId, WrittenChunk>,
    stores: BTreeMap<StoreLocation, SpaceCharge>,
    /// Those that lack a place for a replica, smallest first.
    unplaced: BTreeSet<(u64, ChunkId)>,
    total: u64,
    /// How many deleted snapshots each parent keeps for its clones, unless `has_new_links`.
    unlisted: BTreeMap<VolumeId, usize>,
    has_new_links: bool,
    /// Nodes that have named all their replicas.
    complete: BTreeSet<NodeId>,
    pub(crate) is_known: bool,
}

impl WrittenChunks {
    pub(super) const NONE: Self = Self {
        chunks: BTreeMap::new(),
        stores: BTreeMap::new(),
        unplaced: BTreeSet::new(),
        total: 0,
        unlisted: BTreeMap::new(),
        has_new_links: true,
        complete: BTreeSet::new(),
        is_known: false,
    };

    /// A node reports the size of a replica.
    pub fn on_size(&mut self, state: &ZoneState, place: StoreLocation, chunk: ChunkId, bytes: u64) {
        let mut reports = self.take(chunk);
        reports.push((place, bytes.min(u64::from(u32::MAX) * BLOCK_SIZE as u64)));
        self.put(state, chunk, &reports);
    }

    /// A node has named all its replicas that have data.
    pub fn on_complete(&mut self, node: NodeId) {
        self.complete.insert(node);
    }

    /// Follows the sizes and the local snapshots of volumes.
    pub fn on_changed(&mut self, state: &ZoneState, key: &Key) {
        let volume = match key {
            Key::Growth(volume) => *volume,
            Key::Record(LayerRecord::KIND, id) if let Ok(volume) = codec::decode(id) => volume,
            _ => return,
        };
        self.has_new_links = true;
        self.charge_anew(state, volume);
    }

    fn follow_links(&mut self, state: &ZoneState) {
        let unlisted = state.clones().into_iter().filter_map(|(parent, clones)| {
            Some((parent, state.layers(parent)?.unlisted(clones.into_iter().map(|(_, base)| base))))
        });
        let before = core::mem::replace(&mut self.unlisted, unlisted.collect());
        let parents = before.keys().chain(self.unlisted.keys()).copied();
        let changed: BTreeSet<_> =
            parents.filter(|it| before.get(it) != self.unlisted.get(it)).collect();
        changed.into_iter().for_each(|parent| self.charge_anew(state, parent));
    }

    /// Of a chunk, if its volume had `more` local snapshots.
    pub(crate) fn charge(
        &self,
        chunk: ChunkId,
        written: u64,
        more: usize,
        state: &ZoneState,
    ) -> SpaceCharge {
        let (layers, size) = (state.layers(chunk.volume), state.bytes_of(chunk));
        let snapshots = layers.map_or(0, |it| it.snapshots.len())
            + self.unlisted.get(&chunk.volume).unwrap_or(&0)
            + more;
        let excess = layers.map_or(0, |_| written.saturating_sub(size));
        SpaceCharge { written, excess, frozen: written.min(size * snapshots as u64).max(excess) }
    }

    fn charge_anew(&mut self, state: &ZoneState, volume: VolumeId) {
        let chunks: Vec<_> = self.in_volume(volume).map(|(id, _)| id).collect();
        chunks.into_iter().for_each(|chunk| self.on_chunk_changed(state, chunk));
    }

    pub(super) fn on_chunk_changed(&mut self, state: &ZoneState, chunk: ChunkId) {
        let reports = self.take(chunk);
        self.put(state, chunk, &reports);
    }

    /// Of all wanted replicas, so that losses and rebuilds do not change it.
    #[must_use]
    pub fn total(&self) -> Option<u64> {
        self.is_known.then_some(self.total)
    }

    /// Of one replica of each chunk.
    #[must_use]
    pub fn of_volume(&self, volume: VolumeId) -> u64 {
        self.in_volume(volume).map(|(_, charge)| charge.written).sum()
    }

    pub(crate) fn in_volume(
        &self,
        volume: VolumeId,
    ) -> impl Iterator<Item = (ChunkId, SpaceCharge)> {
        self.chunks.range(chunks_of(volume)).map(|(id, chunk)| (*id, chunk.charge))
    }

    pub(crate) fn of(&self, chunk: ChunkId) -> SpaceCharge {
        self.chunks.get(&chunk).map(|known| known.charge).unwrap_or_default()
    }

    pub(crate) fn on(&self, place: StoreLocation) -> SpaceCharge {
        self.stores.get(&place).copied().unwrap_or_default()
    }

    /// The least that any chunk has written which lacks a place.
    pub(crate) fn least_unplaced(&self, state: &ZoneState) -> u64 {
        let none_is_empty = self.unplaced.len() >= state.lacking().chunks();
        self.unplaced.first().filter(|_| none_is_empty).map_or(0, |(bytes, _)| *bytes)
    }

    fn take(&mut self, id: ChunkId) -> Vec<(StoreLocation, u64)> {
        let Some(chunk) = self.chunks.remove(&id) else { return Vec::new() };
        self.unplaced.remove(&(chunk.charge.written, id));
        self.count(&chunk, u64::saturating_sub);
        chunk.reports
    }

    /// The last report of each place counts.
    fn put(&mut self, state: &ZoneState, id: ChunkId, reports: &[(StoreLocation, u64)]) {
        let has_data = reports.iter().any(|(_, bytes)| *bytes > 0);
        let Some(config) = has_data.then(|| state.config(id)).flatten() else { return };
        let report = |place| *reports.iter().rfind(|(of, _)| *of == place).unwrap_or(&(place, 0));
        let reports: Vec<_> = config.replicas().map(StoreLocation::of).map(report).collect();
        let in_sync = reports.iter().take(config.in_sync.len());
        let charge = self.charge(id, in_sync.map(|(_, bytes)| *bytes).max().unwrap_or(0), 0, state);
        if config.in_sync.len() + config.learners.len() < config.copies_wanted.into() {
            self.unplaced.insert((charge.written, id));
        }
        let chunk = WrittenChunk { charge, copies: config.copies_wanted, reports };
        self.count(&chunk, u64::saturating_add);
        self.chunks.insert(id, chunk);
    }

    fn count(&mut self, chunk: &WrittenChunk, step: fn(u64, u64) -> u64) {
        self.total = step(self.total, chunk.charge.written * u64::from(chunk.copies));
        for (place, _) in &chunk.reports {
            let sum = self.stores.entry(*place).or_default();
            sum.written = step(sum.written, chunk.charge.written);
            sum.excess = step(sum.excess, chunk.charge.excess);
            sum.frozen = step(sum.frozen, chunk.charge.frozen);
        }
    }
}

impl Observations {
    /// Decides whether a chunk without a report is empty: only if no node that speaks has more to name.
    pub fn note_sizes(&mut self, now: Time, state: &ZoneState) {
        if core::mem::take(&mut self.written.has_new_links) {
            self.written.follow_links(state);
        }
        let has_more = |node: NodeId| {
            let heard = self.node(node).and_then(|view| view.last_contact);
            !self.written.complete.contains(&node)
                && now.since(heard.unwrap_or(self.leads_since())) < HEARTBEAT_TIMEOUT
                && state.replicas_on(node) > 0
        };
        self.written.is_known = !state.nodes().any(|record| has_more(record.node));
    }
}
