//! A volume's catalog: its snapshots, the uploads under way, and who needs what. Every rule about their life is here,
//! without I/O; `versions.rs` stores it.

use super::ObjectName;
use super::find::volume_of;
use crate::{DamagedObject, SnapshotError};
use ashlar_client::control::ControlError;
use ashlar_client_core::cut::retention::{self, SnapshotWorth};
use ashlar_proto::master_key::check_rewrap;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use prost::Message;
use std::collections::BTreeMap;

/// Most snapshots of a volume, with its recycle bin. Keeps the catalog small enough for a conditional write.
const SNAPSHOTS_MAX: usize = 1_000;
/// Most restores of one snapshot at a time.
const PINS_MAX: usize = 1_000;
/// An upload this old counts as abandoned. Aborting one that still runs fails it, and harms nothing.
const ATTEMPT_MILLIS_MAX: u64 = 7 * 24 * 3_600_000;
/// A time of purge that has passed by every clock.
pub(crate) const AT_ONCE: u64 = 1;
/// Begins the owner of the copies that a schedule makes. Its retention applies to them.
pub(crate) const SCHEDULED_COPY: &str = "copy-of-schedule/";

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Catalog {
    /// Oldest first.
    #[prost(message, repeated, tag = "1")]
    pub(crate) entries: Vec<CatalogEntry>,
    #[prost(message, repeated, tag = "2")]
    pub(super) attempts: Vec<OpenAttempt>,
    /// Random ids of the last changes, by which a writer whose reply was lost finds its own.
    #[prost(fixed64, repeated, tag = "3")]
    pub(super) changes: Vec<u64>,
    /// Damage was found, which any snapshot may share, so the next one builds on none.
    #[prost(bool, tag = "4")]
    needs_full: bool,
    /// The highest sequence number that was given out.
    #[prost(uint64, tag = "5")]
    sequence: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CatalogEntry {
    /// Without its doubts, which are in the manifest. `used_by` holds the pins.
    #[prost(message, required, tag = "1")]
    pub(crate) snapshot: v1::Snapshot,
    #[prost(fixed64, tag = "2")]
    pub(super) attempt: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) manifest: Vec<u8>,
    /// The operation that made it.
    #[prost(string, tag = "4")]
    pub(crate) owner: String,
    /// Orders the volume's snapshots; 0: a writer of an earlier release has left it out.
    #[prost(uint64, tag = "5")]
    sequence: u64,
    /// It was copied here on purpose, so no retention applies.
    #[prost(bool, tag = "6")]
    is_copy: bool,
    /// It is no snapshot, but what an upload has stored so far. Earlier releases take it for a partial snapshot in the
    /// recycle bin, so their collectors keep its packs.
    #[prost(bool, tag = "7")]
    pub(crate) is_checkpoint: bool,
}

/// An upload. Its objects are kept while it is open, and so is the snapshot that it builds on.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OpenAttempt {
    #[prost(fixed64, tag = "1")]
    pub(super) id: u64,
    #[prost(string, tag = "2")]
    owner: String,
    #[prost(string, tag = "3")]
    parent: String,
    #[prost(uint64, tag = "4")]
    began_unix_millis: u64,
    #[prost(uint64, tag = "5")]
    sequence: u64,
}

impl CatalogEntry {
    pub(super) fn manifest(&self) -> ObjectName {
        // One of another length names no object, which reads as damage.
        let digest = self.manifest.as_slice().try_into().unwrap_or_default();
        ObjectName { attempt: self.attempt, digest }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.snapshot.purge_unix_millis == 0
    }

    /// Whether it is proven consistent, and not known to be damaged.
    pub(crate) fn is_consistent(&self) -> bool {
        self.worth() == SnapshotWorth::Good
    }

    fn worth(&self) -> SnapshotWorth {
        match self.snapshot.grade() {
            _ if !self.snapshot.damage.is_empty() => SnapshotWorth::Damaged,
            v1::SnapshotGrade::Consistent => SnapshotWorth::Good,
            _ => SnapshotWorth::Doubtful,
        }
    }

    fn sequence(&self) -> u64 {
        if self.sequence == 0 { self.snapshot.taken_unix_millis } else { self.sequence }
    }

    /// One in the recycle bin serves as well, unless its space is to be freed.
    fn is_base(&self) -> bool {
        self.snapshot.purge_unix_millis != AT_ONCE && self.snapshot.damage.is_empty()
    }
}

impl Catalog {
    /// The snapshots, deleted or not, oldest first.
    pub(crate) fn into_snapshots(self) -> impl DoubleEndedIterator<Item = CatalogEntry> {
        self.entries.into_iter().filter(|entry| !entry.is_checkpoint)
    }

    /// The listed snapshots that are known to be damaged.
    pub(crate) fn damaged(&self) -> impl Iterator<Item = &v1::Snapshot> {
        let live = self.entries.iter().filter(|entry| entry.is_live());
        live.map(|entry| &entry.snapshot).filter(|snapshot| !snapshot.damage.is_empty())
    }

    /// The newest snapshot that can stand in for lost chunks.
    pub(crate) fn last_readable(&self) -> Option<&CatalogEntry> {
        self.entries.iter().rfind(|entry| entry.is_base() && !entry.is_checkpoint)
    }

    /// Opens an attempt, and closes earlier ones of its owner. Returns what to build on.
    pub(crate) fn begin(
        &mut self,
        id: u64,
        owner: &str,
        (is_full, now): (bool, u64),
    ) -> Result<Option<CatalogEntry>, SnapshotError> {
        self.attempts.retain(|attempt| attempt.owner != owner);
        if self.entries.len() + self.attempts.len() >= SNAPSHOTS_MAX {
            let why = format!("the volume has {SNAPSHOTS_MAX} snapshots: delete some with --purge");
            return Err(SnapshotError::Refused(ErrorReason::IncorrectState, why));
        }
        let owner = owner.to_owned();
        self.attempts.push(OpenAttempt { id, owner, began_unix_millis: now, ..Default::default() });
        self.rebase(id, (is_full, now))
    }

    /// Prepares an open attempt for a new cut: it follows all that have begun, and builds on the best there is now.
    pub(crate) fn rebase(
        &mut self,
        id: u64,
        (is_full, now): (bool, u64),
    ) -> Result<Option<CatalogEntry>, SnapshotError> {
        let owner = self.attempt(id)?.owner.clone();
        let checkpoints = || self.entries.iter().filter(|one| one.is_checkpoint && one.is_base());
        let own = checkpoints().rfind(|checkpoint| checkpoint.owner == owner);
        let last = self.last_readable().filter(|_| !self.needs_full);
        let other = last.or_else(|| checkpoints().next_back()).filter(|_| !is_full);
        let parent = own.or(other).cloned();
        let highest = self.entries.iter().map(CatalogEntry::sequence).fold(self.sequence, u64::max);
        let sequence = retention::next_sequence(highest, now);
        self.sequence = sequence;
        let attempt = self.attempt(id)?;
        attempt.parent = parent.as_ref().map(|entry| entry.snapshot.id.clone()).unwrap_or_default();
        attempt.sequence = sequence;
        Ok(parent)
    }

    /// The objects of a closed attempt may be gone, so that fails.
    fn attempt(&mut self, id: u64) -> Result<&mut OpenAttempt, SnapshotError> {
        let open = self.attempts.iter_mut().find(|attempt| attempt.id == id);
        open.ok_or_else(|| SnapshotError::Cut("the upload was aborted".to_owned()))
    }

    /// An entry for what an open attempt has uploaded. It replaces the checkpoints of its owner.
    fn new_entry(
        &mut self,
        snapshot: v1::Snapshot,
        manifest: ObjectName,
    ) -> Result<CatalogEntry, SnapshotError> {
        let OpenAttempt { owner, parent, sequence, .. } = self.attempt(manifest.attempt)?.clone();
        if let Some(parent) = self.entry(&parent).ok().filter(|one| !one.snapshot.damage.is_empty())
        {
            let path = parent.snapshot.id.as_str().into();
            let problem = "was found damaged during an upload that builds on it";
            return Err(SnapshotError::Damaged(DamagedObject { path, problem }));
        }
        self.purge_checkpoints(&owner);
        // An earlier release has rewritten the catalog meanwhile.
        let after_all = || self.entries.iter().map(CatalogEntry::sequence).fold(1, u64::max);
        let sequence = if sequence == 0 { after_all() } else { sequence };
        let (attempt, manifest) = (manifest.attempt, manifest.digest.to_vec());
        Ok(CatalogEntry { snapshot, attempt, manifest, owner, sequence, ..Default::default() })
    }

    fn insert(&mut self, entry: CatalogEntry) {
        let others = self.entries.iter().map(CatalogEntry::sequence);
        self.entries.insert(retention::place_of(entry.sequence(), others), entry);
    }

    fn purge_checkpoints(&mut self, owner: &str) {
        for entry in self.entries.iter_mut().filter(|one| one.is_checkpoint && one.owner == owner) {
            entry.snapshot.purge_unix_millis = AT_ONCE;
        }
    }

    /// Keeps what an open attempt has stored, for the next one to build on.
    pub(crate) fn checkpoint(
        &mut self,
        id: &str,
        manifest: ObjectName,
        now: u64,
    ) -> Result<(), SnapshotError> {
        let snapshot = v1::Snapshot {
            id: id.to_owned(),
            grade: v1::SnapshotGrade::Partial.into(),
            taken_unix_millis: now,
            purge_unix_millis: now + ATTEMPT_MILLIS_MAX,
            ..Default::default()
        };
        let entry = CatalogEntry { is_checkpoint: true, ..self.new_entry(snapshot, manifest)? };
        let attempts = &self.attempts;
        self.entries.retain(|old| {
            !(old.is_checkpoint && old.owner == entry.owner)
                || attempts.iter().any(|attempt| attempt.parent == old.snapshot.id)
        });
        self.insert(entry);
        Ok(())
    }

    /// Replaces an attempt with its snapshot. A copy keeps the place of its `original`, and replaces a damaged one.
    pub(crate) fn publish(
        &mut self,
        snapshot: &v1::Snapshot,
        manifest: ObjectName,
        original: Option<&CatalogEntry>,
    ) -> Result<(), SnapshotError> {
        let plain = v1::Snapshot { doubts: Vec::new(), used_by: Vec::new(), ..snapshot.clone() };
        let mut entry = self.new_entry(plain, manifest)?;
        let parent = self.attempt(manifest.attempt)?.parent.clone();
        let is_full = !self.entry(&parent).is_ok_and(|parent| !parent.is_checkpoint);
        self.close(manifest.attempt);
        if let Some(original) = original {
            (entry.sequence, entry.is_copy) =
                (original.sequence, !entry.owner.starts_with(SCHEDULED_COPY));
        }
        if let Some(at) = self.entries.iter().position(|old| old.snapshot.id == snapshot.id) {
            let old = self.entries.remove(at);
            if original.is_none() || old.snapshot.damage.is_empty() {
                let why = format!("snapshot {} exists", snapshot.id);
                return Err(SnapshotError::Refused(ErrorReason::SnapshotExists, why));
            }
            // The objects of the damaged one are garbage now.
            self.attempts.retain(|attempt| attempt.parent != snapshot.id);
            (entry.snapshot.used_by, entry.is_copy) = (old.snapshot.used_by, old.is_copy);
            // A repair must not undo a rotation.
            entry.snapshot.encryption_key = old.snapshot.encryption_key;
            entry.snapshot.master_key = old.snapshot.master_key;
        }
        self.check_name(&snapshot.name)?;
        // Earlier releases did not record it, and a volume has only one.
        for old in self.entries.iter_mut().filter(|old| old.snapshot.installation.is_empty()) {
            old.snapshot.installation.clone_from(&snapshot.installation);
        }
        self.insert(entry);
        let is_next_parent =
            self.last_readable().is_some_and(|last| last.snapshot.id == snapshot.id);
        self.needs_full &= !(is_full && is_next_parent);
        Ok(())
    }

    /// Records what is wrong with a snapshot, unless it was replaced since it was read; empty: nothing.
    pub(crate) fn set_damage(&mut self, read: &CatalogEntry, damage: &str) {
        if let Some(entry) = self.entries.iter_mut().find(|one| one.manifest() == read.manifest()) {
            self.needs_full |= entry.snapshot.damage.is_empty() && !damage.is_empty();
            damage.clone_into(&mut entry.snapshot.damage);
        }
    }

    /// Lets nothing keep a snapshot: neither restores nor uploads.
    pub(crate) fn release(&mut self, id: &str) {
        self.attempts.retain(|attempt| attempt.parent != id);
        self.entry(id).iter_mut().for_each(|entry| entry.snapshot.used_by.clear());
    }

    pub(crate) fn check_name(&self, name: &str) -> Result<(), SnapshotError> {
        let has_it = |entry: &&CatalogEntry| entry.is_live() && entry.snapshot.name == name;
        match self.entries.iter().find(has_it).filter(|_| !name.is_empty()) {
            Some(entry) => {
                let id = &entry.snapshot.id;
                let why = format!("snapshot {id} is named {name}; deleting it frees the name");
                Err(SnapshotError::Refused(ErrorReason::SnapshotExists, why))
            }
            None => Ok(()),
        }
    }

    /// Closes the attempts of an owner, and gives up what they have stored.
    pub(crate) fn abort(&mut self, owner: &str) {
        self.attempts.retain(|attempt| attempt.owner != owner);
        self.purge_checkpoints(owner);
    }

    /// Closes one attempt, and leaves a later one of its owner alone.
    pub(crate) fn close(&mut self, attempt: u64) {
        self.attempts.retain(|open| open.id != attempt);
    }

    /// The snapshot that an owner has published and nobody has purged.
    pub(crate) fn made_by(&self, owner: &str) -> Option<&CatalogEntry> {
        let mut own =
            self.entries.iter().filter(|entry| entry.owner == owner && !entry.is_checkpoint);
        own.find(|entry| entry.snapshot.purge_unix_millis != AT_ONCE)
    }

    /// Keeps a snapshot until [`Self::unpin`], even if it is deleted meanwhile.
    pub(crate) fn pin(&mut self, id: &str, holder: &str) -> Result<(), SnapshotError> {
        let pins = &mut self.entry(id)?.snapshot.used_by;
        if pins.len() >= PINS_MAX {
            let why = format!("{PINS_MAX} volumes are being restored from {id}");
            return Err(SnapshotError::Refused(ErrorReason::Throttled, why));
        }
        pins.extend(pins.iter().all(|pin| pin != holder).then(|| holder.to_owned()));
        Ok(())
    }

    pub(crate) fn unpin(&mut self, holder: &str) {
        for entry in &mut self.entries {
            entry.snapshot.used_by.retain(|pin| pin != holder);
        }
    }

    /// Marks a snapshot to be purged at `when`, or earlier if it already is.
    pub(crate) fn delete(
        &mut self,
        id: &str,
        when: u64,
    ) -> Result<&mut v1::Snapshot, SnapshotError> {
        let entry = self.entry(id)?;
        if entry.is_live() || when < entry.snapshot.purge_unix_millis {
            entry.snapshot.purge_unix_millis = when;
        }
        Ok(&mut entry.snapshot)
    }

    /// The last snapshot of this name in the recycle bin.
    pub(crate) fn deleted_as(&self, name: &str) -> Option<&str> {
        let deleted = self.entries.iter().filter(|one| one.snapshot.purge_unix_millis > AT_ONCE);
        deleted.rev().find(|one| one.snapshot.name == name).map(|one| one.snapshot.id.as_str())
    }

    pub(crate) fn undelete(&mut self, id: &str) -> Result<v1::Snapshot, SnapshotError> {
        let entry = self.entry(id)?.clone();
        if !entry.is_live() {
            self.check_name(&entry.snapshot.name).map_err(|taken| {
                let why = format!(
                    "{taken}. To keep it, read the deleted one with `ashlar snapshot export {id} FILE`"
                );
                SnapshotError::Refused(ErrorReason::SnapshotExists, why)
            })?;
        }
        let snapshot = &mut self.entry(id)?.snapshot;
        snapshot.purge_unix_millis = 0;
        Ok(snapshot.clone())
    }

    /// Replaces the wrapped key of a snapshot, and of the others for which the same check holds. The volume's name is
    /// part of that, because it gives the project.
    pub(crate) fn rewrap(
        &mut self,
        id: &str,
        change: &v1::KeyRewrap,
        master_key: &str,
    ) -> Result<v1::Snapshot, SnapshotError> {
        let named = self.entry(id)?.snapshot.clone();
        check_rewrap(change, master_key, (&named.encryption_key, &named.master_key))
            .map_err(|refusal| ControlError::Refused(Box::new(refusal)))?;
        for CatalogEntry { snapshot, .. } in &mut self.entries {
            if snapshot.encryption_key == named.encryption_key
                && snapshot.master_key == named.master_key
                && snapshot.volume_name == named.volume_name
            {
                (snapshot.encryption_key, snapshot.master_key) =
                    (change.to.clone(), master_key.into());
            }
        }
        Ok(self.entry(id)?.snapshot.clone())
    }

    /// For each volume that has left a schedule's group, its snapshot in the last good one that they shared.
    pub(crate) fn last_partners(
        &self,
        schedule: &str,
        group: &[VolumeId],
    ) -> BTreeMap<VolumeId, String> {
        let good = self.entries.iter().filter(|one| one.is_live() && one.is_consistent());
        let own = good.map(|one| &one.snapshot).filter(|one| one.schedule == schedule);
        let partners =
            own.flat_map(|one| &one.group).filter_map(|id| Some((volume_of(id)?, id.clone())));
        partners.filter(|(volume, _)| !group.contains(volume)).collect()
    }

    /// Applies the retention of a schedule. It spares the groups of these snapshots.
    pub(crate) fn retain(&mut self, schedule: &v1::SnapshotSchedule, partners: &[String]) {
        let is_own = |one: &&mut CatalogEntry| {
            let is_spared = partners.iter().any(|id| one.snapshot.group.contains(id));
            one.is_live() && !one.is_copy && one.snapshot.schedule == schedule.name && !is_spared
        };
        let own: Vec<&mut CatalogEntry> = self.entries.iter_mut().filter(is_own).collect();
        let worth: Vec<SnapshotWorth> = own.iter().map(|entry| entry.worth()).collect();
        let group =
            |one: &v1::Snapshot| Vec::from_iter(one.group.iter().filter_map(|id| volume_of(id)));
        let timed: Vec<_> = own
            .iter()
            .map(|one| (one.worth(), one.snapshot.taken_unix_millis, group(&one.snapshot)))
            .collect();
        let mut purged = retention::purged(&worth, schedule.keep);
        for tier in &schedule.thin {
            let kept = retention::first_of_periods(&timed, tier.period_millis, tier.keep);
            purged.iter_mut().zip(kept).for_each(|(is_purged, is_kept)| *is_purged &= !is_kept);
        }
        for (entry, is_purged) in own.into_iter().zip(purged) {
            if is_purged {
                entry.snapshot.purge_unix_millis = AT_ONCE;
            }
        }
    }

    /// Forgets abandoned attempts, and deleted snapshots whose time has come and that nobody needs.
    pub(crate) fn expire(&mut self, now: u64) {
        self.attempts
            .retain(|open| now.saturating_sub(open.began_unix_millis) < ATTEMPT_MILLIS_MAX);
        let attempts = &self.attempts;
        self.entries.retain(|entry| {
            let snapshot = &entry.snapshot;
            entry.is_live()
                || snapshot.purge_unix_millis > now
                || !snapshot.used_by.is_empty()
                || attempts.iter().any(|attempt| attempt.parent == snapshot.id)
        });
    }

    /// Whether a collector would find snapshots or checkpoints to free.
    pub(crate) fn has_expired(mut self, now: u64) -> bool {
        let before = self.entries.len();
        self.expire(now);
        self.entries.len() < before
    }

    pub(crate) fn entry(&mut self, id: &str) -> Result<&mut CatalogEntry, SnapshotError> {
        let entry = self.entries.iter_mut().find(|entry| entry.snapshot.id == id);
        entry.ok_or_else(|| not_found(id))
    }
}

pub(crate) fn not_found(reference: &str) -> SnapshotError {
    let hint = if reference.contains(':') { ", or none that old" } else { "" };
    let why = format!("no snapshot {reference}{hint}; see `ashlar snapshot list`");
    SnapshotError::Refused(ErrorReason::SnapshotNotFound, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewrap_reaches_only_snapshots_of_the_same_project_and_key() {
        let new = "0".repeat(20);
        let rows = [
            ("p.v", "a", ""),
            ("p.v", "a", ""),
            ("q.v", "a", ""),
            ("p.v", "c", ""),
            ("p.v", "a", "f"),
        ];
        let mut catalog = Catalog::default();
        for (id, (name, key, master_key)) in rows.into_iter().enumerate() {
            let snapshot = v1::Snapshot {
                id: id.to_string(),
                volume_name: name.into(),
                encryption_key: key.into(),
                master_key: master_key.into(),
                ..Default::default()
            };
            catalog.entries.push(CatalogEntry { snapshot, ..Default::default() });
        }
        let change = v1::KeyRewrap { from: "a".into(), to: "b".into(), proof: Vec::new() };
        assert!(catalog.rewrap("4", &change, &new).is_err(), "it needs a proof");
        catalog.rewrap("0", &change, &new).unwrap();
        let keys: String = catalog.into_snapshots().map(|it| it.snapshot.encryption_key).collect();
        assert_eq!(keys, "bbaca");
    }
}
