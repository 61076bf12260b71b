//! A volume's catalog: its snapshots, the uploads under way, and who needs what. Every rule about their life is here,
//! without I/O; `versions.rs` stores it.

use super::ObjectName;
use crate::SnapshotError;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use prost::Message;

/// Most snapshots of a volume, with its recycle bin. Keeps the catalog small enough for a conditional write.
const SNAPSHOTS_MAX: usize = 1_000;
/// Most restores of one snapshot at a time.
const PINS_MAX: usize = 1_000;
/// An upload this old counts as abandoned. Aborting one that still runs fails it, and harms nothing.
const ATTEMPT_MILLIS_MAX: u64 = 7 * 24 * 3_600_000;
/// A time of purge that has passed by every clock.
pub(crate) const AT_ONCE: u64 = 1;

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
        self.snapshot.damage.is_empty() && self.snapshot.grade() == v1::SnapshotGrade::Consistent
    }
}

impl Catalog {
    /// Opens an attempt, and closes earlier ones of its owner. Returns the snapshot to build on.
    pub(crate) fn begin(
        &mut self,
        id: u64,
        owner: &str,
        now: u64,
    ) -> Result<Option<CatalogEntry>, SnapshotError> {
        self.abort(owner);
        if self.entries.len() + self.attempts.len() >= SNAPSHOTS_MAX {
            let why = format!("the volume has {SNAPSHOTS_MAX} snapshots: delete some with --purge");
            return Err(SnapshotError::Refused(ErrorReason::IncorrectState, why));
        }
        // One in the recycle bin serves as well, unless its space is to be freed.
        let is_kept = |entry: &&CatalogEntry| entry.snapshot.purge_unix_millis != AT_ONCE;
        let parent = self.entries.iter().rfind(is_kept).filter(|_| !self.needs_full).cloned();
        self.attempts.push(OpenAttempt {
            id,
            owner: owner.to_owned(),
            parent: parent.as_ref().map(|entry| entry.snapshot.id.clone()).unwrap_or_default(),
            began_unix_millis: now,
        });
        Ok(parent)
    }

    /// Replaces an attempt with its snapshot. The objects of a closed attempt may be gone, so that fails.
    pub(crate) fn publish(
        &mut self,
        snapshot: &v1::Snapshot,
        manifest: ObjectName,
    ) -> Result<(), SnapshotError> {
        let open = self.attempts.iter().position(|attempt| attempt.id == manifest.attempt);
        let open = open.ok_or_else(|| SnapshotError::Cut("the upload was aborted".to_owned()))?;
        self.check_name(&snapshot.name)?;
        if self.entry(&snapshot.id).is_ok() {
            let why = format!("snapshot {} exists", snapshot.id);
            return Err(SnapshotError::Refused(ErrorReason::SnapshotExists, why));
        }
        let attempt = self.attempts.remove(open);
        self.needs_full &= !attempt.parent.is_empty();
        let entry = CatalogEntry {
            snapshot: v1::Snapshot { doubts: Vec::new(), used_by: Vec::new(), ..snapshot.clone() },
            attempt: manifest.attempt,
            manifest: manifest.digest.to_vec(),
            owner: attempt.owner,
        };
        let taken = snapshot.taken_unix_millis;
        let place = self.entries.partition_point(|e| e.snapshot.taken_unix_millis <= taken);
        self.entries.insert(place, entry);
        Ok(())
    }

    /// Records what a verification has found; empty: nothing wrong.
    pub(crate) fn set_damage(&mut self, id: &str, damage: &str) {
        if let Ok(entry) = self.entry(id) {
            damage.clone_into(&mut entry.snapshot.damage);
            self.needs_full |= !damage.is_empty();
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
                let why = format!("snapshot {} is named {name}", entry.snapshot.id);
                Err(SnapshotError::Refused(ErrorReason::SnapshotExists, why))
            }
            None => Ok(()),
        }
    }

    /// Closes the attempts of an owner.
    pub(crate) fn abort(&mut self, owner: &str) {
        self.attempts.retain(|attempt| attempt.owner != owner);
    }

    /// Closes one attempt, and leaves a later one of its owner alone.
    pub(crate) fn close(&mut self, attempt: u64) {
        self.attempts.retain(|open| open.id != attempt);
    }

    /// The snapshot that an owner has published and nobody has deleted.
    pub(crate) fn made_by(&self, owner: &str) -> Option<&CatalogEntry> {
        self.entries.iter().find(|entry| entry.owner == owner && entry.is_live())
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

    pub(crate) fn undelete(&mut self, id: &str) -> Result<v1::Snapshot, SnapshotError> {
        let entry = self.entry(id)?.clone();
        if !entry.is_live() {
            self.check_name(&entry.snapshot.name)?;
        }
        let snapshot = &mut self.entry(id)?.snapshot;
        snapshot.purge_unix_millis = 0;
        Ok(snapshot.clone())
    }

    /// Purges all but the newest `keep` snapshots of a schedule. Doubtful ones are counted apart, so that they never
    /// displace a consistent one.
    pub(crate) fn retain(&mut self, schedule: &str, keep: u32) {
        let (mut consistent, mut doubtful) = (0, 0);
        for entry in self.entries.iter_mut().rev() {
            if entry.is_live() && entry.snapshot.schedule == schedule {
                let seen = if entry.is_consistent() { &mut consistent } else { &mut doubtful };
                *seen += 1;
                if *seen > keep {
                    entry.snapshot.purge_unix_millis = AT_ONCE;
                }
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

    pub(crate) fn entry(&mut self, id: &str) -> Result<&mut CatalogEntry, SnapshotError> {
        let entry = self.entries.iter_mut().find(|entry| entry.snapshot.id == id);
        entry.ok_or_else(|| not_found(id))
    }
}

pub(super) fn not_found(reference: &str) -> SnapshotError {
    let why = format!("no snapshot {reference}; see `ashlar snapshot list`");
    SnapshotError::Refused(ErrorReason::SnapshotNotFound, why)
}
