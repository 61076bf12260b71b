//! Local snapshots, reverts and linked clones (docs/internals/layers.md).
//!
//! These records say which snapshots are wanted. What they contain is in the tables of the chunks, which
//! `plan/layers.rs` makes follow. A snapshot is recorded only after every chunk has it, and a revert before any has.

mod clones;
mod relink;
pub mod reverts;
pub mod undos;

pub use clones::CloneBase;
use reverts::{RepositoryRevert, RevertStart};
use undos::UNDOS_KEPT;

use crate::state::apply::{CommandRefusal, CommandResult, refuse_attached};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::layers::{ChunkLayout, LAYERED_CHUNK_BYTES_MAX, LAYERS_MAX, LOCAL_LABEL};
use ashlar_types::{ByteSize, VolumeId, codec};
use thiserror::Error;

/// Most local snapshots of a volume.
pub const LOCAL_SNAPSHOTS_MAX: usize = 32;
/// Reverts may add this many more, so that a full list does not stand in their way. Only the undos that were saved
/// below feature level 5 can become that many.
const UNDOS_MAX: usize = 8;
/// With those that only clones keep. The other lanes are for undos, the head and a merge.
const FROZEN_MAX: usize = LAYERS_MAX as usize - UNDOS_MAX - 2;

/// The layers of a volume, whose id it has.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LayerRecord {
    /// Oldest first.
    #[prost(message, repeated, tag = "1")]
    pub snapshots: Vec<LocalSnapshot>,
    /// The number of the last attempt at one.
    #[prost(uint64, tag = "2")]
    pub last: u64,
    /// Of a linked clone.
    #[prost(message, optional, tag = "3")]
    pub base: Option<CloneBase>,
    /// The snapshot that a revert has yet to bring to all chunks. `last` undoes it.
    #[prost(uint64, optional, tag = "4")]
    pub reverting_to: Option<u64>,
    /// Reverts that have ended.
    #[prost(uint64, tag = "5")]
    pub reverts: u64,
    /// The revert from the repository that has begun and not ended.
    #[prost(message, optional, tag = "40")]
    pub repository_revert: Option<RepositoryRevert>,
    /// The operation that last finished such a revert. Its worker may die before it has reported that.
    #[prost(uint64, tag = "41")]
    pub finished_revert: u64,
    /// When a chunk of this linked clone was last salvaged, milliseconds since 1970. A flattening from before then may
    /// have lost part of its copy.
    #[prost(uint64, tag = "45")]
    pub salvaged_millis: u64,
}

/// A snapshot that every chunk has had.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LocalSnapshot {
    /// Its name in the tables. The time in milliseconds since 1970, so that a rescued zone repeats none.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// May be empty.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Of the volume at that time.
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    /// A salvage was not acknowledged then.
    #[prost(bool, tag = "4")]
    pub is_at_risk: bool,
    /// A revert has saved it, and a later revert may delete it (`layers/undos.rs`).
    #[prost(bool, tag = "40")]
    pub is_undo: bool,
    /// The schedule that has taken it, and whose retention applies; may be empty. From feature level 5.
    #[prost(string, tag = "50")]
    pub schedule: String,
}

/// What a [`LayerChange`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum LayerEvent {
    /// Begins an attempt at a snapshot or a revert, and widens the chunks.
    Begin = 0,
    /// Records its snapshot, and begins its revert.
    Commit = 1,
    /// Every chunk has reverted, under the generation `number`.
    Reverted = 2,
    /// Deletes a snapshot.
    Delete = 3,
    /// A clone has all the data of its base.
    Flatten = 4,
}

/// A change of the layers of some volumes: of all, or of none.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LayerChange {
    /// What happens.
    #[prost(enumeration = "LayerEvent", tag = "1")]
    pub event: i32,
    /// The snapshot.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The name of a new one.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The snapshot to go back to.
    #[prost(uint64, optional, tag = "4")]
    pub revert_to: Option<u64>,
    /// The sizes of all volumes together when the attempt began. They only grow.
    #[prost(uint64, tag = "5")]
    pub total_bytes: u64,
    /// The new snapshot is an undo, which may replace older undos. From feature level 5.
    #[prost(bool, tag = "40")]
    pub is_undo: bool,
    /// The revert from the repository that begins when the new snapshot is recorded.
    #[prost(message, optional, tag = "41")]
    pub starts_revert: Option<RevertStart>,
    /// With `revert_to`: the operation whose unfinished revert from the repository this one replaces.
    #[prost(uint64, optional, tag = "42")]
    pub ends_revert: Option<u64>,
    /// Whether the snapshot of a revert is listed. `None`: as the volume's record implies.
    #[prost(bool, optional, tag = "43")]
    pub is_listed: Option<bool>,
    /// The schedule that takes the new snapshot; may be empty. From feature level 5.
    #[prost(string, tag = "50")]
    pub schedule: String,
}

/// Why layers do not allow a call.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LayerRefusal {
    /// It passes by itself.
    #[error("{0}")]
    Busy(String),
    /// Somebody has to act first.
    #[error("{0}")]
    State(String),
    /// No such snapshot.
    #[error("the volume has no such local snapshot; see `ashlar snapshot list`")]
    NotFound,
    /// The name is taken.
    #[error("the volume has a local snapshot named {0} already")]
    Exists(String),
}

fn refuse<T>(why: impl Into<String>) -> Result<T, CommandRefusal> {
    Err(LayerRefusal::State(why.into()).into())
}

impl LayerChange {
    /// One that needs no other field.
    #[must_use]
    pub fn of(event: LayerEvent, number: u64) -> Self {
        Self { event: event.into(), number, ..Self::default() }
    }

    /// Whether the new snapshot is saved for a revert of either kind.
    #[must_use]
    pub const fn is_for_revert(&self) -> bool {
        self.revert_to.is_some() || self.starts_revert.is_some()
    }
}

impl LayerRecord {
    /// The snapshot with this number.
    ///
    /// # Errors
    /// There is none.
    pub fn numbered(&self, number: u64) -> Result<&LocalSnapshot, LayerRefusal> {
        self.snapshots.iter().find(|one| one.number == number).ok_or(LayerRefusal::NotFound)
    }

    /// How many deleted snapshots these clones keep.
    pub(crate) fn unlisted<'a>(&self, bases: impl Iterator<Item = &'a CloneBase>) -> usize {
        let numbers: BTreeSet<_> = bases.map(|base| base.number).collect();
        numbers.into_iter().filter(|number| self.numbered(*number).is_err()).count()
    }

    /// The snapshot with this name, or this end of its id.
    #[must_use]
    pub fn labelled(&self, label: &str) -> Option<&LocalSnapshot> {
        match label.strip_prefix(LOCAL_LABEL) {
            Some(number) => self.numbered(u64::from_str_radix(number, 16).ok()?).ok(),
            None => self.snapshots.iter().find(|one| one.name == label && !label.is_empty()),
        }
    }
}

impl ZoneState {
    /// The layers of a volume, if it ever had any.
    #[must_use]
    pub fn layers(&self, volume: VolumeId) -> Option<&LayerRecord> {
        Some(&self.records.layers).filter(|all| !all.is_empty())?.get(&codec::encode(&volume))
    }

    /// The same for all volumes, with those in the recycle bin.
    pub fn layered_volumes(&self) -> impl Iterator<Item = (VolumeId, &LayerRecord)> {
        self.records
            .layers
            .iter()
            .filter_map(|(id, record)| Some((codec::decode(id).ok()?, record)))
    }

    /// How many chunks hold the first bytes of a volume.
    #[must_use]
    pub fn chunks_within(&self, volume: VolumeId, bytes: u64) -> u32 {
        let count = self.volume(volume).map(|volume| bytes.div_ceil(volume.geometry.chunk_bytes()));
        count.and_then(|count| count.try_into().ok()).unwrap_or(0)
    }

    /// The size of some volumes together, as users see them.
    #[must_use]
    pub fn visible_bytes(&self, volumes: &[VolumeId]) -> u64 {
        volumes
            .iter()
            .filter_map(|id| Some(self.visible_geometry(self.volume(*id)?).size_bytes()))
            .sum()
    }

    /// Checks that a volume's chunks are all of one time.
    ///
    /// # Errors
    /// A revert has not reached all of them.
    pub fn check_not_reverting(&self, volume: VolumeId) -> Result<(), CommandRefusal> {
        match self.layers(volume).and_then(|layers| layers.reverting_to) {
            Some(_) => {
                Err(LayerRefusal::Busy("the volume is being reverted; see `ashlar health`".into())
                    .into())
            }
            None => Ok(()),
        }
    }

    /// Whether a revert of either kind is unfinished.
    #[must_use]
    pub fn is_half_reverted(&self, volume: VolumeId) -> bool {
        self.check_not_reverting(volume).is_err()
            || self.repository_revert(volume).is_some()
            || self.is_reverted_by_command(volume)
    }

    /// The records after a change.
    ///
    /// # Errors
    /// A volume does not allow it.
    pub fn check_layers(
        &self,
        volumes: &[VolumeId],
        change: &LayerChange,
    ) -> Result<Vec<LayerRecord>, CommandRefusal> {
        let next = |&id: &VolumeId| {
            let mut next = self.layers(id).cloned().unwrap_or_default();
            let volume = self.volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?;
            self.check_settled(id)?;
            let is_current = change.total_bytes == self.visible_bytes(volumes);
            match change.event() {
                LayerEvent::Begin if change.number > next.last => {
                    next.last = self.new_snapshot(id, &next, change)?.number
                }
                LayerEvent::Commit if change.number == next.last && is_current => {
                    let taken = self.new_snapshot(id, &next, change)?;
                    next.record(taken, change);
                    self.retain_local(id, &change.schedule, &mut next);
                    next.reverting_to = change.revert_to;
                }
                LayerEvent::Reverted if change.number == volume.generation.0 => {
                    next.reverts += u64::from(next.reverting_to.take().is_some());
                }
                LayerEvent::Begin | LayerEvent::Commit | LayerEvent::Reverted => {
                    return Err(LayerRefusal::Busy(
                        "another call has changed the volume meanwhile".into(),
                    )
                    .into());
                }
                LayerEvent::Delete => {
                    self.check_not_reverting(id)?;
                    self.check_not_undo_in_use(id, change.number)?;
                    next.numbered(change.number)?;
                    next.snapshots.retain(|one| one.number != change.number);
                }
                LayerEvent::Flatten if self.at_risk(id).next().is_some() => {
                    return refuse(
                        "a salvage may have lost what was copied: run `ashlar volume salvage --acknowledge`, then flatten again",
                    );
                }
                LayerEvent::Flatten => next.base = None,
            }
            Ok(next)
        };
        volumes.iter().map(next).collect()
    }

    fn new_snapshot(
        &self,
        id: VolumeId,
        layers: &LayerRecord,
        change: &LayerChange,
    ) -> Result<LocalSnapshot, CommandRefusal> {
        let volume = self.listed_volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        self.check_not_reverting(id)?;
        if let Some(to) = change.revert_to {
            layers.numbered(to)?;
            refuse_attached(volume, change.is_undo && self.is_reverted_by_command(id))?;
        }
        if let Some(start) = &change.starts_revert {
            self.check_revert_start(id, start)?;
        }
        if layers.labelled(&change.name).is_some() {
            return Err(LayerRefusal::Exists(change.name.clone()).into());
        }
        if self.restoring(id).is_some() {
            return refuse(format!(
                "{id} is being restored; it can have local snapshots once that has finished"
            ));
        }
        if volume.geometry.chunk_bytes() > LAYERED_CHUNK_BYTES_MAX {
            return refuse(format!(
                "local snapshots need chunks of at most {}",
                ByteSize(LAYERED_CHUNK_BYTES_MAX)
            ));
        }
        layers.check_count(id, change)?;
        self.check_snapshot_beside_revert(id, change)?;
        let unlisted = layers.unlisted(self.clones_of(id).filter_map(|clone| self.base_of(clone)));
        let frozen = layers.snapshots.len() + unlisted;
        // A revert from the repository leaves a lane for its roll-back.
        let most = FROZEN_MAX + if change.starts_revert.is_some() { UNDOS_KEPT + 1 } else { 0 };
        if change.revert_to.is_none() && frozen >= most {
            return refuse(format!(
                "{id} has {frozen} snapshots with those that its clones keep; clone one snapshot many times, or flatten clones"
            ));
        }
        Ok(LocalSnapshot {
            number: change.number,
            name: change.name.clone(),
            size_bytes: self.visible_bytes(&[id]),
            is_at_risk: self.at_risk(id).next().is_some(),
            is_undo: change.is_undo,
            schedule: change.schedule.clone(),
        })
    }

    pub(super) fn change_layers(
        &mut self,
        volumes: &[VolumeId],
        change: &LayerChange,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        for (&id, next) in volumes.iter().zip(self.check_layers(volumes, change)?) {
            match change.event() {
                LayerEvent::Begin => self.widen(id, ChunkLayout::is_plain, changed),
                LayerEvent::Flatten => self.widen(id, ChunkLayout::has_base, changed),
                // A primary that has adopted it takes no write of any client.
                LayerEvent::Commit if next.reverting_to.is_some() => {
                    drop(self.raise_generation(id, None, changed)?)
                }
                LayerEvent::Commit | LayerEvent::Reverted | LayerEvent::Delete => {}
            }
            self.put_record(&codec::encode(&id), next, changed);
            changed.insert(Key::Volume(id));
            if change.event() == LayerEvent::Commit {
                change.ends_revert.into_iter().for_each(|old| self.dismiss_revert(old, changed));
                if let Some(start) = &change.starts_revert {
                    return self.begin_revert(id, start, Some(change.number), changed);
                }
            }
        }
        Ok(CommandResult::Operation { number: change.number })
    }

    fn widen(
        &mut self,
        id: VolumeId,
        is_meant: fn(ChunkLayout) -> bool,
        changed: &mut BTreeSet<Key>,
    ) {
        let meant = self.volume_configs(id).filter(|config| is_meant(config.layout()));
        for mut chunk in
            meant.filter_map(|config| self.chunks.get(&config.chunk).cloned()).collect::<Vec<_>>()
        {
            chunk.config.blocks = chunk.config.layout().layered().encode();
            chunk.config.epoch = chunk.config.epoch.next();
            changed.insert(Key::Chunk(chunk.config.chunk));
            self.put_chunk(chunk);
        }
    }
}
