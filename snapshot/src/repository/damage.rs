//! Finds objects that are missing, and marks every snapshot that shares a damaged one.
//!
//! A volume with damaged snapshots also has a flag in `damaged/`, so that workers need not read every catalog.

use super::catalog::{Catalog, CatalogEntry};
use super::manifest::Manifest;
use super::pack::PackRef;
use super::reader::SnapshotReader;
use super::{Repository, damaged};
use crate::progress::WorkProgress;
use crate::{DamagedObject, SnapshotError};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

fn flag(volume: VolumeId) -> Path {
    format!("damaged/{volume}").into()
}

/// The flag of a repository that was accepted, and whose objects nobody has looked for since.
const UNCHECKED: &str = "damaged/unchecked";

/// What the folder `damaged/` says.
pub(crate) struct DamageFlags {
    /// The volumes that may have damaged snapshots.
    pub(crate) volumes: Vec<VolumeId>,
    /// Any snapshot may lack objects.
    pub(crate) is_unchecked: bool,
}

impl Repository {
    /// Fails unless every pack of a manifest is among the volume's objects, whole.
    pub(super) async fn check_packs(
        &self,
        (volume, objects): (VolumeId, &BTreeMap<Path, u64>),
        manifest: &Manifest,
    ) -> Result<(), SnapshotError> {
        for pack in &manifest.packs {
            let path = pack.name.path(volume);
            let size = u64::from(pack.frame_bytes) + u64::from(pack.index_bytes);
            // A listing may lag, as on NFS.
            if objects.get(&path).is_none_or(|listed| *listed < size) {
                match self.request("read", &path, self.store.head(&path)).await? {
                    None => return Err(damaged(&path, "is missing")),
                    Some(found) if found.size < size => return Err(damaged(&path, "is truncated")),
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Reads all of a snapshot. If nothing is wrong, it loses its mark.
    pub(crate) async fn verify(
        self: &Arc<Self>,
        volume: VolumeId,
        entry: &CatalogEntry,
        progress: &WorkProgress,
    ) -> Result<(), SnapshotError> {
        SnapshotReader::open(self, volume, entry).await?.verify(progress).await?;
        // The verdict holds even if it cannot be recorded.
        drop(self.change(volume, |catalog| catalog.set_damage(entry, "")).await);
        Ok(())
    }

    /// Marks the snapshots that cannot be read because of this object, or lack another; also those that are published
    /// meanwhile. The object is read again, because it may be whole here and damaged in a copy of this repository.
    pub(crate) async fn mark_damage(
        self: &Arc<Self>,
        volume: VolumeId,
        found: &DamagedObject,
    ) -> Result<(), SnapshotError> {
        self.mark(volume, Some(found)).await
    }

    /// Marks the snapshots of all volumes that lack an object, as after a bucket's expiry rule. It reads no pack.
    pub(crate) async fn mark_incomplete(self: &Arc<Self>) -> Result<(), SnapshotError> {
        for volume in self.volumes("").await? {
            match self.mark(volume, None).await {
                // The next look at the flags names the catalog.
                Err(SnapshotError::Damaged(_)) => self.flag_damage(volume).await?,
                marked => marked?,
            }
        }
        Ok(())
    }

    /// Has a worker run [`Self::mark_incomplete`], also if this one dies first.
    pub(crate) async fn flag_unchecked(&self) -> Result<(), SnapshotError> {
        self.put_flag(&UNCHECKED.into()).await
    }

    pub(crate) async fn clear_unchecked(&self) -> Result<(), SnapshotError> {
        let path = UNCHECKED.into();
        self.request("delete", &path, self.store.delete(&path)).await.map(drop)
    }

    async fn mark(
        self: &Arc<Self>,
        volume: VolumeId,
        found: Option<&DamagedObject>,
    ) -> Result<(), SnapshotError> {
        let (mut checked, mut whole) = (BTreeSet::new(), Vec::new());
        loop {
            let mut catalog = self.catalog(volume).await?;
            let has_damage = catalog.damaged().next().is_some();
            catalog
                .entries
                .retain(|one| one.snapshot.damage.is_empty() && checked.insert(one.manifest()));
            if catalog.entries.is_empty() {
                return if has_damage { self.flag_damage(volume).await } else { Ok(()) };
            }
            let (objects, mut marks) = (self.objects(volume).await?, Vec::new());
            for entry in &catalog.entries {
                match self.check_entry((volume, &objects), entry, found, &mut whole).await {
                    Err(SnapshotError::Damaged(damage)) => marks.push((entry, damage.to_string())),
                    other => other?,
                }
            }
            let mark = |catalog: &mut Catalog| {
                marks.iter().for_each(|(entry, damage)| catalog.set_damage(entry, damage));
            };
            self.change(volume, mark).await?;
        }
    }

    /// `whole` has the packs of the segment that was last read without fault, which neighbours often share.
    async fn check_entry(
        self: &Arc<Self>,
        (volume, objects): (VolumeId, &BTreeMap<Path, u64>),
        entry: &CatalogEntry,
        found: Option<&DamagedObject>,
        whole: &mut Vec<PackRef>,
    ) -> Result<(), SnapshotError> {
        let reader = SnapshotReader::open(self, volume, entry).await?;
        self.check_packs((volume, objects), &reader.manifest).await?;
        let is_found =
            |pack: &&PackRef| found.is_some_and(|found| pack.name.path(volume) == found.path);
        let suspect = reader.manifest.packs.iter().find(is_found);
        let Some(segment) = suspect.map(|pack| u64::from(pack.segment)) else { return Ok(()) };
        if reader.manifest.packs_of(segment) != whole.as_slice() {
            reader.verify_segments(&[segment], &WorkProgress::default()).await?;
            *whole = reader.manifest.packs_of(segment).to_vec();
        }
        Ok(())
    }

    pub(crate) async fn flag_damage(&self, volume: VolumeId) -> Result<(), SnapshotError> {
        // Every look at a damaged catalog comes here, and a versioned bucket keeps every write.
        if self.get_bytes(&flag(volume)).await?.is_none() {
            self.put_flag(&flag(volume)).await?;
        }
        self.has_flagged.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether this process has flagged a volume since it last asked.
    pub(crate) fn has_flagged_damage(&self) -> bool {
        self.has_flagged.swap(false, Ordering::Relaxed)
    }

    pub(crate) async fn damage_flags(&self) -> Result<DamageFlags, SnapshotError> {
        let names = self.children(&"damaged".into()).await?;
        Ok(DamageFlags {
            volumes: names.iter().filter_map(|name| name.parse().ok()).collect(),
            is_unchecked: names.iter().any(|name| Path::from(UNCHECKED).filename() == Some(name)),
        })
    }

    /// The damaged snapshots of a flagged volume. If it has none left, its flag is removed.
    pub(crate) async fn damaged_snapshots(
        &self,
        volume: VolumeId,
    ) -> Result<Vec<v1::Snapshot>, SnapshotError> {
        let read = async || {
            Ok::<_, SnapshotError>(self.catalog(volume).await?.damaged().cloned().collect())
        };
        let (mut damaged, path): (Vec<_>, _) = (read().await?, flag(volume));
        if damaged.is_empty()
            && self.request("delete", &path, self.store.delete(&path)).await.is_ok()
        {
            // Another worker may have marked one just now.
            damaged = read().await?;
            if !damaged.is_empty() {
                self.flag_damage(volume).await?;
            }
        }
        Ok(damaged)
    }
}
