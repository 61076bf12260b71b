//! The replicas that nodes have reported of volumes of which a rescued zone has no record.

use crate::state::ZoneState;
use alloc::collections::{BTreeMap, BTreeSet};
use ashlar_types::limit::CHUNKS_MAX;
use ashlar_types::message::cluster::{ReplicaReport, ReplicaState};
use ashlar_types::{ChunkConfig, ChunkId, ReplicaId, VolumeId};

/// A chunk of such a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnknownChunk {
    pub(crate) replicas: BTreeSet<ReplicaId>,
    /// The newest that a node has told. A suspect replica tells none.
    pub(crate) config: Option<ChunkConfig>,
}

/// By volume and index. No volume is without a chunk, and no chunk without a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnknownChunks(pub(crate) BTreeMap<VolumeId, BTreeMap<u32, UnknownChunk>>);

impl UnknownChunks {
    /// Records the report of a chunk that the zone does not know. True if its volume is unknown too.
    pub(crate) fn on_report(&mut self, state: &ZoneState, report: &ReplicaReport) -> bool {
        let (ChunkId { volume, index }, replica) = (report.chunk, report.replica);
        if report.state == ReplicaState::Gone {
            let chunk = self.0.get_mut(&volume).and_then(|all| all.get_mut(&index.0));
            if chunk.is_some_and(|it| it.replicas.remove(&replica) && it.replicas.is_empty()) {
                self.remove(report.chunk);
            }
            return false;
        }
        // What is to be erased, or has settled here, is of a volume that this zone has deleted.
        let is_unknown = state.volume(volume).is_none()
            && volume.zone == state.zone()
            && u64::from(index.0) < CHUNKS_MAX
            && report.adopted < state.floor()
            && !state.has_erase_order(report.chunk, replica);
        if is_unknown {
            self.0.entry(volume).or_default().entry(index.0).or_default().replicas.insert(replica);
        }
        is_unknown
    }

    /// Records a node's configuration of such a chunk, and ignores all others.
    pub(crate) fn on_config(&mut self, state: &ZoneState, config: &ChunkConfig) {
        let ChunkId { volume, index } = config.chunk;
        if let Some(chunk) = self.0.get_mut(&volume).and_then(|all| all.get_mut(&index.0))
            && chunk.config.as_ref().is_none_or(|known| known.epoch < config.epoch)
            && !state.is_settled(config)
            && config.check().is_ok()
        {
            chunk.config = Some(config.clone());
        }
    }

    pub(crate) fn remove(&mut self, chunk: ChunkId) -> Option<UnknownChunk> {
        let all = self.0.get_mut(&chunk.volume)?;
        let removed = all.remove(&chunk.index.0);
        if all.is_empty() {
            self.0.remove(&chunk.volume);
        }
        removed
    }
}
