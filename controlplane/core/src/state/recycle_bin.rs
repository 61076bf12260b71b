//! The recycle bin of deleted volumes, which an operator may turn on.
//!
//! A volume in it loses its name and its attachment, and users no longer find it. To placement and rebuilding it is a
//! volume like any other.

use crate::state::apply::{CommandRefusal, CommandResult, refuse_attached};
use crate::state::{Key, VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use ashlar_types::project::project_of;
use ashlar_types::{VolumeId, codec};

/// The setting. Its id is empty.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RecycleBinRecord {
    /// How long deleted volumes are kept; 0: not at all.
    #[prost(uint64, tag = "1")]
    pub keep_millis: u64,
}

/// A volume in the bin. Its id is the volume's.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RecycledRecord {
    /// The name that it had.
    #[prost(string, tag = "1")]
    pub name: String,
    /// When it is deleted for good, milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub purge_millis: u64,
}

impl ZoneState {
    /// How long deleted volumes are kept, in milliseconds; 0: the bin is off.
    #[must_use]
    pub fn recycle_millis(&self) -> u64 {
        self.records.recycle_bin.values().next().map_or(0, |bin| bin.keep_millis)
    }

    /// A volume's place in the bin, if it is there.
    #[must_use]
    pub fn recycled(&self, volume: VolumeId) -> Option<&RecycledRecord> {
        Some(&self.records.recycled).filter(|all| !all.is_empty())?.get(&codec::encode(&volume))
    }

    /// All volumes in the bin.
    pub fn recycled_volumes(&self) -> impl Iterator<Item = (&VolumeRecord, &RecycledRecord)> {
        let all = self.records.recycled.iter();
        all.filter_map(|(id, record)| Some((self.volume(codec::decode(id).ok()?)?, record)))
    }

    /// A volume, unless it is in the bin.
    #[must_use]
    pub fn listed_volume(&self, id: VolumeId) -> Option<&VolumeRecord> {
        self.volume(id).filter(|_| self.recycled(id).is_none())
    }

    /// The volumes that are not in the bin, in order of id.
    pub fn listed_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.volumes().filter(|volume| self.recycled(volume.id).is_none())
    }

    /// The volume as it would be out of the bin, under this name.
    ///
    /// # Errors
    /// It is not in the bin, or the name is taken.
    pub fn undeleted(&self, id: VolumeId, name: &str) -> Result<VolumeRecord, CommandRefusal> {
        let volume =
            self.recycled(id).and(self.volume(id)).ok_or(CommandRefusal::VolumeNotFound(id))?;
        match self.names.get(name) {
            Some(by) => Err(CommandRefusal::NameTaken { by: *by }),
            None => Ok(VolumeRecord { name: name.into(), ..volume.clone() }),
        }
    }

    pub(super) fn recycle(
        &mut self,
        id: VolumeId,
        force: bool,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let volume = self.volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        refuse_attached(volume, force)?;
        if volume.attachment.is_some() {
            self.raise_generation(id, None, changed)?;
        }
        let name = self
            .volumes
            .get_mut(&id)
            .map(|volume| core::mem::take(&mut volume.name))
            .unwrap_or_default();
        self.names.remove(&name);
        self.forget_publication(id, changed);
        let purge_millis = self.clock_millis + self.recycle_millis();
        self.put_record(&codec::encode(&id), RecycledRecord { name, purge_millis }, changed);
        changed.insert(Key::Volume(id));
        Ok(CommandResult::Deleted { volume: id })
    }

    pub(super) fn undelete(
        &mut self,
        id: VolumeId,
        name: &str,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let volume = self.undeleted(id, name)?;
        if self.recycled(id).is_some_and(|old| project_of(&old.name) != project_of(&volume.name)) {
            self.forget_schedules_of(id, changed);
            self.leave_group(id, changed);
        }
        let has_ceiling = |name| self.below_ceiling(name, Default::default()) != Default::default();
        if has_ceiling(name) || self.recycled(id).is_some_and(|old| has_ceiling(&old.name)) {
            // Its nodes are then told the limits that hold under this name.
            self.limit_volume(id, Default::default(), changed)?;
        }
        if self.check_settled(id).is_err() {
            // Nodes that have yet to report have it in the bin.
            self.ignore_descriptors(id, u64::MAX, changed);
        }
        self.remove_record::<RecycledRecord>(&codec::encode(&id), changed);
        self.put_volume(volume.clone());
        changed.insert(Key::Volume(id));
        Ok(CommandResult::Volume { volume })
    }

    pub(super) fn purge(
        &mut self,
        id: VolumeId,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        // It may have been taken out since this was proposed.
        self.recycled(id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        self.check_settled(id)?;
        self.delete(id, true, changed)
    }
}
