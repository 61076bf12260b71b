//! The sizes that nodes report: what replicas have written, and what deleting each local snapshot would free.
//!
//! The sizes of snapshots come from the primaries of their chunks, and serve only lists.

use crate::zone::Zone;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::command::StoreLocation;
use ashlar_controlplane_core::state::layers::LocalSnapshot;
use ashlar_proto::v1;
use ashlar_types::layers::LAYERS_MAX;
use ashlar_types::{ChunkId, ChunkIndex, NodeId, VolumeId};
use std::collections::BTreeMap;

/// For each chunk, the number of each of its snapshots with the bytes that deleting it frees.
#[derive(Debug, Default)]
pub(crate) struct LayerSizes(BTreeMap<VolumeId, BTreeMap<ChunkIndex, Vec<(u64, u64)>>>);

impl LayerSizes {
    pub(crate) fn on_report(&mut self, state: &ZoneState, node: NodeId, told: &v1::LayerSizes) {
        let Ok(volume) = told.volume.parse() else { return };
        let chunk = ChunkId { volume, index: ChunkIndex(told.chunk) };
        if state.config(chunk).is_none_or(|config| config.primary.node != node) {
            return;
        }
        // Only a new volume makes the map grow, so that is the time to forget the deleted ones.
        if !self.0.contains_key(&volume) && self.0.len().is_multiple_of(64) {
            self.0.retain(|id, _| state.volume(*id).is_some());
        }
        let sizes = told.snapshots.iter().copied().zip(told.frees_bytes.iter().copied());
        let sizes = sizes.take(LAYERS_MAX.into()).collect();
        self.0.entry(volume).or_default().insert(chunk.index, sizes);
    }

    /// The bytes of each replica that deleting a snapshot frees. `None` until all its chunks have reported.
    pub(super) fn freed_by(
        &self,
        zone: &Zone,
        volume: VolumeId,
        snapshot: &LocalSnapshot,
    ) -> Option<u64> {
        let chunks = self.0.get(&volume)?;
        (0..zone.state.chunks_within(volume, snapshot.size_bytes)).try_fold(0_u64, |sum, index| {
            let mut sizes = chunks.get(&ChunkIndex(index))?.iter();
            Some(sum.saturating_add(sizes.find(|(number, _)| *number == snapshot.number)?.1))
        })
    }

    /// Also on a stream whose registration is not committed yet, as the node will not repeat them.
    pub(crate) fn on_sizes(&mut self, zone: &mut Zone, node: NodeId, stores: &[v1::StoreSizes]) {
        let Some(lead) = &mut zone.lead else { return };

        for sizes in stores {
            let Ok(store) = sizes.store.parse() else { continue };
            sizes.layers.iter().for_each(|told| self.on_report(&zone.state, node, told));
            for size in &sizes.replicas {
                let Ok(volume) = size.volume.parse() else { continue };
                let chunk = ChunkId { volume, index: ChunkIndex(size.chunk) };
                lead.seen.written.on_size(
                    &zone.state,
                    StoreLocation { node, store },
                    chunk,
                    size.bytes,
                );
            }
        }
        if stores.iter().all(|sizes| sizes.is_complete) {
            lead.seen.written.on_complete(node);
        }
    }
}
