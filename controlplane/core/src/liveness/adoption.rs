//! Tracks which chunks have durably adopted the current generation of their volume. An attachment waits for all of them
//! (design.md 4.8), and calls for the volume report that meanwhile.
//!
//! Updated as nodes report, because scanning all chunks after each report would cost too much. A chunk has adopted a
//! generation once one in-sync replica has, since every write needs all of them. Adoption is durable, so a node need
//! not repeat it on its next stream.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, Generation, VolumeId};

/// By volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Adoption(BTreeMap<VolumeId, VolumeAdoption>);

/// What the chunks of a volume have adopted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct VolumeAdoption {
    generation: Generation,
    /// Whether each of them has, by index.
    chunks: Vec<bool>,
}

impl Adoption {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// The adoption flag of a chunk for the newest generation of its volume. A new generation resets all flags.
    fn note(&mut self, config: &ChunkConfig) -> Option<(Generation, &mut bool)> {
        let adopted = self.0.entry(config.chunk.volume).or_default();
        if adopted.generation < config.generation {
            *adopted = VolumeAdoption { generation: config.generation, chunks: Vec::new() };
        }
        let index = config.chunk.index.0 as usize;
        if adopted.chunks.len() <= index {
            adopted.chunks.resize(index + 1, false);
        }
        Some((adopted.generation, adopted.chunks.get_mut(index)?))
    }

    /// Records the generation that an in-sync replica has adopted.
    pub(crate) fn on_report(&mut self, config: &ChunkConfig, said: Generation) {
        if let Some((generation, has_adopted)) = self.note(config) {
            *has_adopted |= said >= generation;
        }
    }

    /// Handles a configuration change. `has_any` checks whether an in-sync replica has reported adopting a generation:
    /// the one that reported it earlier may have left.
    pub(crate) fn on_config(
        &mut self,
        config: &ChunkConfig,
        has_any: impl FnOnce(Generation) -> bool,
    ) {
        if let Some((generation, has_adopted)) = self.note(config) {
            *has_adopted = *has_adopted && has_any(generation);
        }
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.0.keys().copied()
    }

    pub(crate) fn forget(&mut self, volume: VolumeId) {
        self.0.remove(&volume);
    }

    /// The chunks of a volume that have not adopted a generation, given its chunk count.
    pub(crate) fn missing(
        &self,
        volume: VolumeId,
        generation: Generation,
        count: u32,
    ) -> impl Iterator<Item = ChunkId> {
        let adopted = self.0.get(&volume).filter(|adopted| adopted.generation == generation);
        let chunks = adopted.map(|adopted| adopted.chunks.as_slice()).unwrap_or_default();
        let is_missing = move |index: &u32| chunks.get(*index as usize) != Some(&true);
        let missing = (0..count).filter(is_missing);
        missing.map(move |index| ChunkId { volume, index: ChunkIndex(index) })
    }
}
