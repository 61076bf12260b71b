//! The descriptor of a volume: what the zone knows of it beyond its chunks.
//!
//! Every node with a replica keeps a copy, and returns it to a rescued control plane, whose own records then follow it.
//! A volume's size and its restore only advance, so they follow at any time. All else follows only a descriptor that is
//! newer than the record, and only until the volume has settled, so that it does not revert what an operator has changed.

use super::FOLLOWS_NODES;
use crate::state::grow::GrowthRecord;
use crate::state::projects::project_of;
use crate::state::recycle_bin::RecycledRecord;
use crate::state::restore::RestoreRecord;
use crate::state::volume_limits::VolumeLimitRecord;
use crate::state::{Key, VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use ashlar_types::limit::{VOLUME_NAME_BYTES_MAX, is_rack_label};
use ashlar_types::{Generation, Geometry, VolumeId, codec};

/// A volume without its chunks.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct VolumeDescriptor {
    /// Its name; in the recycle bin, the one that it had.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its size, with the bitmap of a restore.
    #[prost(uint64, tag = "2")]
    pub size_bytes: u64,
    /// The size that it grows to; 0: it does not.
    #[prost(uint64, tag = "3")]
    pub growing_to_bytes: u64,
    /// The size of its chunks.
    #[prost(uint64, tag = "4")]
    pub chunk_bytes: u64,
    /// Its generation.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// The client of that generation, if it is attached.
    #[prost(string, optional, tag = "6")]
    pub client_name: Option<String>,
    /// Its wrapped key; empty if it is not encrypted.
    #[prost(string, tag = "7")]
    pub key: String,
    /// Its restore, finished or not, until it first grows.
    #[prost(message, optional, tag = "8")]
    pub restore: Option<RestoreRecord>,
    /// In the recycle bin: when it is purged, milliseconds since 1970.
    #[prost(uint64, optional, tag = "9")]
    pub purge_millis: Option<u64>,
    /// Its limits, if it ever had any.
    #[prost(message, optional, tag = "10")]
    pub limits: Option<VolumeLimitRecord>,
    /// Its request timeout; 0: none.
    #[prost(uint64, tag = "11")]
    pub error_after_millis: u64,
    /// When it was created, milliseconds since 1970.
    #[prost(uint64, tag = "12")]
    pub created_millis: u64,
    /// Once a node has returned it: the zone's revision when it was sent.
    #[prost(uint64, tag = "13")]
    pub revision: u64,
    /// The fingerprint of the master key that wraps `key`; empty if it is not known.
    #[prost(string, tag = "14")]
    pub master_key: String,
    /// The class of its drives; empty: any.
    #[prost(string, tag = "15")]
    pub class: String,
    /// Its layers, if it ever had any.
    #[prost(message, optional, tag = "20")]
    pub layers: Option<crate::state::layers::LayerRecord>,
}

/// Descriptors up to this revision are no newer than a volume's record. Its id is the volume's.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct FollowedRecord {
    #[prost(uint64, tag = "1")]
    revision: u64,
}

impl VolumeDescriptor {
    /// Reads what a node has kept; `None` if that describes no volume.
    #[must_use]
    pub fn read(revision: u64, content: &[u8]) -> Option<Self> {
        let found = Self { revision, ..prost::Message::decode(content).ok()? };
        let is_sound = found.name.len() <= VOLUME_NAME_BYTES_MAX
            && found.name.is_ascii()
            && is_rack_label(&found.class)
            && found.master_key.bytes().all(|byte| byte.is_ascii_hexdigit())
            && found.generation < u64::MAX / 2
            && found.geometry(found.size_bytes).is_some();
        is_sound.then_some(found)
    }

    pub(crate) fn geometry(&self, size_bytes: u64) -> Option<Geometry> {
        Geometry::new(size_bytes, self.chunk_bytes).ok().filter(|it| it.size_bytes() == size_bytes)
    }

    /// The largest of its sizes that has this many chunks.
    pub(crate) fn geometry_with(&self, chunks: u32) -> Option<Geometry> {
        let sizes = [self.growing_to_bytes, self.size_bytes].into_iter();
        sizes.filter_map(|size| self.geometry(size)).find(|it| it.chunk_count() == chunks)
    }
}

impl ZoneState {
    /// A volume's descriptor by this state.
    #[must_use]
    pub fn descriptor(&self, id: VolumeId) -> Option<VolumeDescriptor> {
        let (volume, kept, record) = (self.volume(id)?, self.recycled(id), codec::encode(&id));
        Some(VolumeDescriptor {
            name: kept.map_or(&volume.name, |kept| &kept.name).clone(),
            size_bytes: volume.geometry.size_bytes(),
            growing_to_bytes: self.grows_to(id).unwrap_or(0),
            chunk_bytes: volume.geometry.chunk_bytes(),
            generation: volume.generation.0,
            client_name: volume.attachment.as_ref().map(|one| one.client_name.clone()),
            key: self.volume_key(id).into(),
            master_key: self.master_key(id).into(),
            class: self.class_of(id).into(),
            restore: self.records.restores.get(&record).cloned(),
            purge_millis: kept.map(|kept| kept.purge_millis),
            limits: self.records.volume_limits.get(&record).copied(),
            error_after_millis: self.error_after_millis(id),
            created_millis: volume.created_millis,
            layers: self.layers(id).cloned(),
            revision: 0,
        })
    }

    /// This name, or if another volume has it, the name with a part of the volume's id.
    #[must_use]
    pub fn free_name(&self, id: VolumeId, name: &str) -> String {
        let is_free = |name: &str| self.names.get(name).is_none_or(|by| *by == id);
        let names = [name.into(), with_suffix(id, name)];
        names.into_iter().find(|name: &String| is_free(name)).unwrap_or_default()
    }

    /// Lets only descriptors after this revision change a volume's name, client, limits and place in the recycle bin.
    pub(in crate::state) fn ignore_descriptors(
        &mut self,
        id: VolumeId,
        revision: u64,
        changed: &mut BTreeSet<Key>,
    ) {
        if self.level() >= FOLLOWS_NODES {
            self.put_record(&codec::encode(&id), FollowedRecord { revision }, changed);
        }
    }

    fn followed_revision(&self, id: VolumeId) -> u64 {
        self.records.followed.get(&codec::encode(&id)).map_or(0, |last| last.revision)
    }

    /// The volume whose record has a name that, by a newer descriptor, another has had since.
    fn outdated_holder(&self, found: &VolumeDescriptor) -> Option<VolumeId> {
        let holder = self.volume(*self.names.get(&found.name)?)?;
        let is_old = holder.created_millis <= self.rescued()?.at_millis;
        let is_outdated = is_old && self.followed_revision(holder.id) < found.revision;
        (is_outdated && found.purge_millis.is_none()).then_some(holder.id)
    }

    /// The name that an adopted volume gets.
    #[must_use]
    pub fn adopted_name(&self, id: VolumeId, found: &VolumeDescriptor) -> String {
        let is_own = found.purge_millis.is_some() || self.outdated_holder(found).is_some();
        if is_own { found.name.clone() } else { self.free_name(id, &found.name) }
    }

    /// Frees the name of a volume that is being adopted, if its holder has lost it in the meantime.
    pub(super) fn take_name(&mut self, found: &VolumeDescriptor, changed: &mut BTreeSet<Key>) {
        let Some(holder) = self.outdated_holder(found) else { return };
        let name = self.free_name(holder, &with_suffix(holder, &found.name));
        if let Some(known) = self.descriptor(holder) {
            self.put_described(holder, &VolumeDescriptor { name, ..known }, changed);
        }
    }

    /// A volume's descriptor once it has followed the one of its nodes; `None` if that changes nothing.
    pub(crate) fn followed(
        &self,
        id: VolumeId,
        found: &VolumeDescriptor,
    ) -> Option<VolumeDescriptor> {
        let known = self.descriptor(id).filter(|known| known.chunk_bytes == found.chunk_bytes)?;
        let (mut next, is_unsettled) = (known.clone(), self.check_settled(id).is_err());
        let size = found.geometry_with(self.chunk_count(id)).map(Geometry::size_bytes);
        match size.filter(|size| *size > known.size_bytes) {
            Some(size) if known.growing_to_bytes == 0 => next.size_bytes = size,
            // Chunks that have returned were taken at their full size.
            Some(size) if is_unsettled => next.growing_to_bytes = size,
            Some(_) | None => {}
        }
        let last = self.followed_revision(id);
        if is_unsettled && found.revision > last && found.generation >= known.generation {
            next.revision = found.revision;
            (next.generation, next.client_name) = (found.generation, found.client_name.clone());
            // It may arrive after the hold, and then leaves the operator the bin's time.
            let kept_until =
                known.purge_millis.unwrap_or(self.clock_millis + self.recycle_millis());
            next.purge_millis = found.purge_millis.map(|millis| millis.max(kept_until));
            next.limits = found.limits.or(known.limits);
            next.class.clone_from(&found.class);
            if found.layers.as_ref().map(|it| it.last) >= known.layers.as_ref().map(|it| it.last) {
                next.layers.clone_from(&found.layers);
            }
            // The earlier master key may be gone. But no node turns encryption on or off.
            if !known.key.is_empty() && !found.key.is_empty() {
                (next.key, next.master_key) = (found.key.clone(), found.master_key.clone());
            }
            next.name = match found.purge_millis {
                Some(_) => found.name.clone(),
                None => self.free_name(id, &found.name),
            };
        } else if is_unsettled && known.name == with_suffix(id, &found.name) {
            // The volume that had the name may have followed its own nodes since.
            next.name = self.free_name(id, &found.name);
        }
        (next != known).then_some(next)
    }

    pub(in crate::state) fn follow(
        &mut self,
        id: VolumeId,
        found: &VolumeDescriptor,
        changed: &mut BTreeSet<Key>,
    ) {
        let Some(next) = self.followed(id, found) else { return };
        let Some(volume) = self.volume(id).cloned() else { unreachable!("{id} has a descriptor") };
        if let Some(growth) = self.growing.get(&id).cloned() {
            self.put_growth(GrowthRecord { size_bytes: next.growing_to_bytes, ..growth });
            changed.insert(Key::Growth(id));
        } else if let Some(to) = next.geometry(next.size_bytes).filter(|to| *to != volume.geometry)
        {
            self.resize(volume, to, changed);
        }
        if !next.key.is_empty() {
            self.put_key(id, &next.key, &next.master_key, changed);
        }
        self.put_described(id, &next, changed);
    }

    /// Gives a volume the name, client, limits, class and the place in the recycle bin that a descriptor has.
    pub(super) fn put_described(
        &mut self,
        id: VolumeId,
        next: &VolumeDescriptor,
        changed: &mut BTreeSet<Key>,
    ) {
        let Some(volume) = self.volume(id).cloned() else { unreachable!("{id} is described") };
        let (record, mut name) = (codec::encode(&id), next.name.clone());
        if next.revision > 0 {
            self.put_record(&record, FollowedRecord { revision: next.revision }, changed);
        }
        if self.descriptor(id).is_some_and(|known| project_of(&known.name) != project_of(&name)) {
            self.forget_schedules_of(id, changed);
            self.leave_group(id, changed);
        }
        match next.purge_millis {
            Some(purge_millis) => {
                let name = core::mem::take(&mut name);
                self.put_record(&record, RecycledRecord { name, purge_millis }, changed);
            }
            None => self.remove_record::<RecycledRecord>(&record, changed),
        }
        next.limits.into_iter().for_each(|limits| self.put_record(&record, limits, changed));
        self.set_class(id, &next.class, changed);
        next.layers.iter().for_each(|layers| self.put_record(&record, layers.clone(), changed));
        self.names.remove(&volume.name);
        let (generation, client) = (Generation(next.generation), next.client_name.as_deref());
        let known_client = volume.attachment.as_ref().map(|one| one.client_name.as_str());
        if (generation, client) == (volume.generation, known_client) {
            self.put_volume(VolumeRecord { name, ..volume });
            changed.insert(Key::Volume(id));
        } else {
            self.adopt_generation(VolumeRecord { name, ..volume }, generation, client, changed);
        }
    }
}

fn with_suffix(id: VolumeId, name: &str) -> String {
    let start = name.get(..VOLUME_NAME_BYTES_MAX - 9).unwrap_or(name);
    format!("{start}-{:08x}", id.uuid & 0xffff_ffff)
}
