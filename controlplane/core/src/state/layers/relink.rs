//! Links that were lost with the records of a rescued zone and the descriptors of its nodes. The tables of a clone's
//! chunks still name its parent, and `plan/layers/upkeep.rs` asks them.

use super::{CloneBase, LayerRecord};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use ashlar_types::layers::BASE_NAME;
use ashlar_types::{ChunkConfig, VolumeId, codec};

impl LayerRecord {
    /// All that the widths of its chunks tell of a volume without a descriptor. `None` if it has no layers.
    pub(crate) fn from_widths<'a>(configs: impl Iterator<Item = &'a ChunkConfig>) -> Option<Self> {
        let layered = configs.filter(|config| config.layout().lanes().is_some());
        let linked_chunks = |config: &ChunkConfig| {
            if config.layout().has_base() { config.chunk.index.0 + 1 } else { 0 }
        };
        Some(match layered.map(linked_chunks).max()? {
            0 => Self::of_possible_parent(),
            chunks => Self { base: Some(CloneBase::unknown(chunks)), ..Self::default() },
        })
    }

    /// The record of a volume whose snapshots are not known. All their names are later than `last`, so none is dropped.
    fn of_possible_parent() -> Self {
        Self { last: BASE_NAME, ..Self::default() }
    }
}

impl ZoneState {
    /// A linked clone whose parent the zone has yet to learn.
    pub(crate) fn clone_without_parent(&self) -> Option<VolumeId> {
        self.rescued()?;
        let mut all = self.records.layers.iter();
        let (id, _) =
            all.find(|(_, layers)| layers.base.as_ref().is_some_and(CloneBase::is_unknown))?;
        codec::decode(id).ok()
    }

    /// Whether the record of a parent is from before its first snapshot, or before it was flattened. Such a record would
    /// not keep it for its clones.
    pub(crate) fn is_unaware_of_clones(&self, parent: VolumeId) -> bool {
        let is_older = |layers: &LayerRecord| layers.last == 0 || self.has_outdated_base(parent);
        self.volume(parent).is_some() && self.layers(parent).is_none_or(is_older)
    }

    /// Whether the record of a volume has a base, although its chunks were flattened.
    fn has_outdated_base(&self, volume: VolumeId) -> bool {
        self.base_of(volume).is_some()
            && !self.volume_configs(volume).any(|config| config.layout().has_base())
    }

    /// Gives a clone the base that its chunks name, unless it has one, and makes the parent known as a layered volume.
    pub(in crate::state) fn relink(
        &mut self,
        clone: VolumeId,
        base: &CloneBase,
        changed: &mut BTreeSet<Key>,
    ) {
        let Some(parent) = base.parent().filter(|parent| *parent != clone) else { return };
        let is_unknown =
            |layers: &&LayerRecord| layers.base.as_ref().is_some_and(CloneBase::is_unknown);
        if let Some(layers) = self.layers(clone).filter(is_unknown) {
            let linked = LayerRecord { base: Some(base.clone()), ..layers.clone() };
            self.put_record(&codec::encode(&clone), linked, changed);
            changed.insert(Key::Volume(clone));
        }
        if self.is_unaware_of_clones(parent) {
            let mut layers = self.layers(parent).cloned().unwrap_or_default();
            layers.last = layers.last.max(LayerRecord::of_possible_parent().last);
            layers.base = layers.base.filter(|_| !self.has_outdated_base(parent));
            self.put_record(&codec::encode(&parent), layers, changed);
            changed.insert(Key::Volume(parent));
        }
    }
}
