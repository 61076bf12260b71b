//! Which chunks have durably adopted the present generation of their volume. An attachment waits for all of them
//! (design.md 4.8), and calls for the volume say so meanwhile.
//!
//! Noted when nodes report, as nobody could go through all chunks after each report. A chunk has adopted a generation
//! once one replica in sync has: every write needs all of them. A node does not forget it, so that it need not say it
//! again on its next stream.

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

    /// What is noted of a chunk, under the newest generation of its volume. Each begins anew.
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

    /// A replica in sync says which generation it has adopted.
    pub(crate) fn on_report(&mut self, config: &ChunkConfig, said: Generation) {
        if let Some((generation, has_adopted)) = self.note(config) {
            *has_adopted |= said >= generation;
        }
    }

    /// A chunk has another configuration. `has_any` tells whether a replica in sync has said that it adopted a
    /// generation: a replica that did so before may have left.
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

    /// Those of a volume's chunks, of which there are so many, that have not adopted a generation.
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
