//! Linked clones. Only the clone records the link, so a parent learns of one that is adopted after a rescue.

use super::{LayerRecord, LayerRefusal, refuse};
use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::recycle_bin::RecycledRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::layers::{BaseLink, local_snapshot_id};
use ashlar_types::level::Feature;
use ashlar_types::project::project_of;
use ashlar_types::{VolumeId, codec};

/// The snapshot whose data a clone shares. It stays in the parent's tables, whether or not it is still listed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CloneBase {
    /// The parent's id, encoded.
    #[prost(bytes = "vec", tag = "1")]
    parent: Vec<u8>,
    /// The snapshot.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// How many chunks that has.
    #[prost(uint32, tag = "3")]
    pub chunks: u32,
}

impl CloneBase {
    /// That of a new clone.
    #[must_use]
    pub fn new(parent: VolumeId, number: u64, chunks: u32) -> Self {
        Self { parent: codec::encode(&parent), number, chunks }
    }

    /// That of an adopted clone, until its chunks have named their parent.
    pub(super) fn unknown(chunks: u32) -> Self {
        Self { chunks, ..Self::default() }
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.parent.is_empty()
    }

    /// As the tables of the clone's chunks record it.
    pub(crate) fn link(&self) -> Option<BaseLink> {
        Some(BaseLink { parent: self.parent()?, snapshot: self.number, chunks: self.chunks })
    }

    /// `None` if the clone was adopted without a descriptor, and its chunks have not named their parent.
    #[must_use]
    pub fn parent(&self) -> Option<VolumeId> {
        codec::decode(&self.parent).ok()
    }

    /// The id of the snapshot, or `unknown`. It is never empty, which callers would take for a volume without a base.
    #[must_use]
    pub fn id(&self) -> String {
        self.parent().map_or("unknown".into(), |parent| local_snapshot_id(parent, self.number))
    }
}

impl ZoneState {
    /// The base of a linked clone.
    #[must_use]
    pub fn base_of(&self, clone: VolumeId) -> Option<&CloneBase> {
        self.layers(clone)?.base.as_ref()
    }

    /// All linked clones by parent, with those in the recycle bin.
    #[must_use]
    pub fn clones(&self) -> BTreeMap<VolumeId, Vec<(VolumeId, &CloneBase)>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (clone, layers) in self.layered_volumes() {
            if let Some(base) = &layers.base
                && let Some(parent) = base.parent()
            {
                all.entry(parent).or_default().push((clone, base));
            }
        }
        all
    }

    /// Those of one volume.
    pub fn clones_of(&self, parent: VolumeId) -> impl Iterator<Item = VolumeId> {
        let is_parent =
            self.layers(parent).is_some_and(|layers| layers.last > 0 && layers.base.is_none());
        let all = self.layered_volumes().take_while(move |_| is_parent);
        all.filter(move |(_, it)| it.base.as_ref().and_then(CloneBase::parent) == Some(parent))
            .map(|(id, _)| id)
    }

    /// Checks the base of a new clone with this name.
    ///
    /// # Errors
    /// The snapshot is gone, is of a clone itself, or belongs to another project.
    pub fn check_base(&self, base: &CloneBase, name: &str) -> Result<(), CommandRefusal> {
        let parent = base.parent().and_then(|id| self.listed_volume(id).zip(self.layers(id)));
        let (parent, layers) = parent.ok_or(LayerRefusal::NotFound)?;
        self.check_settled(parent.id)?;
        if layers.numbered(base.number)?.is_at_risk && self.at_risk(parent.id).next().is_some() {
            return refuse(
                "the parent may have lost writes in a salvage: check it, and run `ashlar volume salvage --acknowledge`",
            );
        }
        if layers.base.is_some() {
            return refuse(format!(
                "the parent is a linked clone itself; run `ashlar volume flatten {}` first",
                parent.id
            ));
        }
        if project_of(name) != project_of(&parent.name) {
            return refuse(
                "a linked clone can read its parent, so their names must begin with the same project",
            );
        }
        Ok(())
    }

    /// Part of the clone's creation: no node knows its chunks yet.
    pub(in crate::state) fn link(
        &mut self,
        id: VolumeId,
        base: &CloneBase,
        changed: &mut BTreeSet<Key>,
    ) {
        let linked = self.volume_configs(id).take(base.chunks as usize);
        for mut chunk in
            linked.filter_map(|config| self.chunks.get(&config.chunk).cloned()).collect::<Vec<_>>()
        {
            chunk.config.blocks = chunk.config.layout().linked().encode();
            self.put_chunk(chunk);
        }
        self.put_record(
            &codec::encode(&id),
            LayerRecord { base: Some(base.clone()), ..Default::default() },
            changed,
        );
    }

    /// Records the time of a salvage, if the volume is a linked clone.
    pub(in crate::state) fn note_salvage_of_clone(
        &mut self,
        id: VolumeId,
        changed: &mut BTreeSet<Key>,
    ) {
        let is_recorded = self.level().allows(Feature::RedundantLayers);
        if let Some(layers) = self.layers(id).filter(|layers| is_recorded && layers.base.is_some())
        {
            let salvaged = LayerRecord { salvaged_millis: self.clock_millis, ..layers.clone() };
            self.put_record(&codec::encode(&id), salvaged, changed);
        }
    }

    /// Checks a new number of replicas.
    ///
    /// # Errors
    /// A clone would have more than its parent, which holds some of its data.
    pub fn check_linked_copies(&self, id: VolumeId, copies: u32) -> Result<(), CommandRefusal> {
        let of = |id| {
            self.copies_target(id).or(self.volume(id).map(|volume| volume.copies_wanted.into()))
        };
        let parent = self.base_of(id).and_then(CloneBase::parent).and_then(of);
        if parent.is_some_and(|parent| parent < copies)
            || self.clones_of(id).any(|clone| of(clone) > Some(copies))
        {
            return refuse(
                "a linked clone cannot have more replicas than its parent; change both, or flatten the clone",
            );
        }
        Ok(())
    }

    /// In place of the deletion of a volume that has clones: it is purged after the last of them.
    pub(in crate::state) fn hide_parent(
        &mut self,
        id: VolumeId,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        if self.recycled(id).is_none() {
            self.recycle(id, true, changed)?;
        }
        let kept = RecycledRecord {
            purge_millis: self.clock_millis,
            ..self.recycled(id).cloned().unwrap_or_default()
        };
        self.put_record(&codec::encode(&id), kept, changed);
        changed.insert(Key::Volume(id));
        Ok(CommandResult::Deleted { volume: id })
    }
}
