//! What deleting each local snapshot would free of a chunk, for the lists of the control plane.
//!
//! The store knows which parts of the chunk have a slot, and the table which lanes a deletion would merge. Both are in
//! memory, so this reads nothing. Masks are not, so what a later layer has trimmed is left out: the result is a lower bound.

use ashlar_node_core::DataCore;
use ashlar_proto::v1;
use ashlar_types::layers::{Lanes, LayerTable};
use ashlar_types::limit::PART_BLOCKS;
use ashlar_types::{ChunkId, StoreId};
use std::collections::BTreeMap;

use crate::store::ChunkParts;
use crate::store::format::SLOT_BYTES;

/// Most chunks that one heartbeat reports on. The thread that does this also serves I/O.
const CHUNKS_MAX: usize = 32;
/// The same for the words of their bitmaps, each counted once for every snapshot.
const WORDS_MAX: usize = 1 << 16;

/// By lane, which of its parts have a slot: a bit for each.
type LaneParts = BTreeMap<u32, Vec<u64>>;

/// The chunks whose layers or data have changed since their last report. Each has its table, which the core soon forgets.
#[derive(Debug, Default)]
pub(super) struct DueLayers {
    chunks: BTreeMap<ChunkId, (StoreId, Lanes, LayerTable)>,
    /// Reports go round, so that busy chunks keep no other waiting.
    last: Option<ChunkId>,
}

impl DueLayers {
    pub(super) fn note(&mut self, core: &DataCore, chunk: ChunkId) {
        // Smaller lanes, which only test zones have, share their parts.
        if let Some((store, lanes, table)) = core.layers_of(chunk)
            && lanes.visible >= PART_BLOCKS
        {
            self.chunks.insert(chunk, (store, lanes, table.clone()));
        }
    }

    /// The next reports, each with its store.
    pub(super) fn take(
        &mut self,
        parts_of: impl Fn(StoreId, ChunkId) -> ChunkParts,
    ) -> Vec<(StoreId, v1::LayerSizes)> {
        let (mut reports, mut words) = (Vec::new(), 0);
        while reports.len() < CHUNKS_MAX && words < WORDS_MAX {
            let later =
                self.last.and_then(|last| self.chunks.range(last..).find(|(id, _)| **id > last));
            self.last = later.or(self.chunks.first_key_value()).map(|(chunk, _)| *chunk);
            let Some((chunk, (store, lanes, table))) =
                self.last.and_then(|id| self.chunks.remove_entry(&id))
            else {
                break;
            };
            let mut parts = by_lane(lanes, &parts_of(store, chunk));
            // Merges that are under way free their space whatever is deleted.
            let (table, _) = merge_all(table, &mut parts);
            let snapshots: Vec<u64> = table.names().collect();
            words += snapshots.len() * parts.values().map(Vec::len).sum::<usize>();
            let frees =
                |name: &u64| merge_all(table.keeping(|other| other != *name), &mut parts.clone()).1;
            let sizes = v1::LayerSizes {
                volume: chunk.volume.to_string(),
                chunk: chunk.index.0,
                frees_bytes: snapshots.iter().map(|name| frees(name) * SLOT_BYTES).collect(),
                snapshots,
            };
            reports.push((store, sizes));
        }
        reports
    }
}

/// A lane has a power of two of parts, so it is either whole words of the chunk's bitmap, or a piece of one.
fn by_lane(lanes: Lanes, parts: &ChunkParts) -> LaneParts {
    let (per_lane, mut all) = (lanes.visible / PART_BLOCKS, LaneParts::new());
    let width = per_lane.min(u64::BITS);
    for (group, bits) in parts {
        for shift in (0..u64::BITS).step_by(width as usize) {
            let (first, piece) =
                (group * u64::BITS + shift, bits >> shift & u64::MAX >> (u64::BITS - width));
            if piece != 0 {
                let words = all
                    .entry(first / per_lane)
                    .or_insert_with(|| vec![0; (per_lane / width) as usize]);
                if let Some(word) = words.get_mut((first % per_lane / width) as usize) {
                    *word = piece;
                }
            }
        }
    }
    all
}

/// Does on the bitmaps what the merges of a table do on the store. Returns the table after them, and the parts that they free.
fn merge_all(mut table: LayerTable, parts: &mut LaneParts) -> (LayerTable, u64) {
    let mut freed = 0;
    while let Some(merge) = table.next_merge() {
        let moved = parts.remove(&merge.from.into()).unwrap_or_default();
        match merge.into.map(|lane| parts.entry(lane.into()).or_default()) {
            None => freed += moved.iter().map(|word| u64::from(word.count_ones())).sum::<u64>(),
            Some(parent) => {
                parent.resize(parent.len().max(moved.len()), 0);
                for (kept, word) in parent.iter_mut().zip(moved) {
                    freed += u64::from((*kept & word).count_ones());
                    *kept |= word;
                }
            }
        }
        table = table.merged(merge);
    }
    (table, freed)
}
