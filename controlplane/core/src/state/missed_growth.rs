//! Growths that only the members lost in a rescue knew of (decisions/0011).
//!
//! Their chunks exist on nodes, and clients may have written to them. Growing the volume again would create empty
//! chunks under the same ids. So the reported ones return to their volume, and are then settled like all others
//! (`inquiry.rs`). The size is rounded up to whole chunks, until a descriptor corrects it (`rescue/descriptor.rs`).

use crate::state::grow::GrowthRecord;
use crate::state::{Chunk, Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::cluster::{ReplicaReport, ReplicaState};
use ashlar_types::{ChunkConfig, ChunkId, Geometry, NodeId, VolumeId};
use thiserror::Error;

/// Why a volume of a rescued zone cannot grow now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum GrowthObstacle {
    /// Nodes that have not reported could hold all replicas of a further chunk.
    #[error(
        "{0} may hold chunks of a growth that was lost in the control plane rescue; start it, or \
         drain and remove it"
    )]
    Silent(NodeId),
    /// One of the new chunks exists.
    #[error(
        "nodes hold chunk {0} from a growth that was lost in the control plane rescue; it returns \
         once the volume has all chunks before it and `ashlar upgrade finalize` has been run"
    )]
    Exists(u32),
}

/// A chunk beyond the end of its volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MissedChunk {
    holders: BTreeSet<NodeId>,
    /// Any of its configurations, until it is proposed. Settling finds the newest.
    config: Option<ChunkConfig>,
}

/// The chunks that nodes have reported to this leader, by volume and index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MissedChunks(BTreeMap<VolumeId, BTreeMap<u32, MissedChunk>>);

impl MissedChunks {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The index of a volume's first one.
    pub(crate) fn first(&self, volume: VolumeId) -> Option<u32> {
        self.0.get(&volume)?.keys().next().copied()
    }

    /// Records the report of a chunk that the zone does not know. True if it is from a missed growth.
    pub(crate) fn on_report(
        &mut self,
        state: &ZoneState,
        node: NodeId,
        report: &ReplicaReport,
    ) -> bool {
        let ChunkId { volume, index } = report.chunk;
        let is_missed = report.state != ReplicaState::Gone
            && report.adopted < state.floor()
            && state.geometry_ending_with(report.chunk).is_some();
        if is_missed {
            self.0.entry(volume).or_default().entry(index.0).or_default().holders.insert(node);
        }
        is_missed
    }

    /// Adds a chunk that was reported before its volume was known.
    pub(crate) fn insert(
        &mut self,
        volume: VolumeId,
        index: u32,
        holders: BTreeSet<NodeId>,
        config: Option<ChunkConfig>,
    ) {
        self.0.entry(volume).or_default().insert(index, MissedChunk { holders, config });
    }

    /// Records a node's configuration of such a chunk, and ignores all others.
    pub(crate) fn on_config(&mut self, config: &ChunkConfig) {
        let ChunkId { volume, index } = config.chunk;
        if let Some(missed) = self.0.get_mut(&volume).and_then(|all| all.get_mut(&index.0)) {
            missed.config = Some(config.clone());
        }
    }

    /// Takes the configurations that continue their volume without a gap.
    pub(crate) fn take_adoptable(&mut self, state: &ZoneState) -> Vec<ChunkConfig> {
        self.0.retain(|volume, all| !all.is_empty() && state.volume(*volume).is_some());
        let mut configs = Vec::new();
        if state.level().allows(Feature::RescueAdoption) {
            for (volume, all) in &mut self.0 {
                let indexes = state.chunk_count(*volume)..;
                configs.extend(indexes.map_while(|index| all.get_mut(&index)?.config.take()));
            }
        }
        configs
    }

    /// Forgets a chunk that the zone now has; returns the nodes that reported it.
    pub(crate) fn remove(&mut self, chunk: ChunkId) -> Option<BTreeSet<NodeId>> {
        Some(self.0.get_mut(&chunk.volume)?.remove(&chunk.index.0)?.holders)
    }
}

impl ZoneState {
    /// The geometry that a volume would have with this as its last chunk.
    fn geometry_ending_with(&self, chunk: ChunkId) -> Option<Geometry> {
        let chunk_bytes = self.volume(chunk.volume)?.geometry.chunk_bytes();
        Geometry::new(chunk_bytes.checked_mul(u64::from(chunk.index.0) + 1)?, chunk_bytes).ok()
    }

    /// Appends those of the found chunks that continue their volume, as a growth whose chunks are unsettled.
    pub(crate) fn adopt_missed_chunks(
        &mut self,
        found: &[ChunkConfig],
        changed: &mut BTreeSet<Key>,
    ) {
        if !self.level().allows(Feature::RescueAdoption) {
            return;
        }
        let mut grown: BTreeMap<VolumeId, Geometry> = BTreeMap::new();
        let mut added = Vec::new();
        for config in found {
            let ChunkId { volume, index } = config.chunk;
            let next = grown.get(&volume).map_or(self.chunk_count(volume), |to| to.chunk_count());
            if index.0 == next
                && !self.is_settled(config)
                && config.check().is_ok()
                && let Some(to) = self.geometry_ending_with(config.chunk)
                && to.chunk_blocks() == config.layout().visible_blocks()
            {
                grown.insert(volume, to);
                added.push(config.clone());
            }
        }
        for (volume, to) in grown {
            let (size_bytes, since_millis) = (to.size_bytes(), self.clock_millis);
            self.put_growth(GrowthRecord { volume, size_bytes, since_millis });
            changed.insert(Key::Growth(volume));
        }
        for config in added {
            changed.insert(Key::Chunk(config.chunk));
            self.put_chunk(Chunk { config, readopting: Vec::new() });
        }
    }
}
