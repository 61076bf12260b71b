//! Deletes what no snapshot reaches. It takes no lock: collectors in any zone may race, crash or pause.
//!
//! Objects are listed before the catalog is read. A listed object belongs to an attempt that this catalog knows, as
//! open or published, or that is closed for good.

use super::Repository;
use super::catalog::Catalog;
use crate::SnapshotError;
use ashlar_types::VolumeId;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet};

impl Repository {
    /// Purges what is due at `now`, and deletes the volume's garbage. Any unreadable record ends it.
    pub(crate) async fn collect(&self, volume: VolumeId, now: u64) -> Result<(), SnapshotError> {
        let data: Path = format!("volumes/{volume}/data").into();
        let listed = self.objects(volume).await?;
        let attempts = if self.folder.is_some() { self.children(&data).await? } else { Vec::new() };
        let expire = |catalog: &mut Catalog| {
            catalog.expire(now);
            Ok(catalog.clone())
        };
        let seen = self.update(volume, expire).await?;
        if seen.damaged().next().is_some() {
            self.flag_damage(volume).await?;
        }
        let mut needed = self.needed(volume, &seen).await?;
        if listed.keys().all(|path| needed.has(path))
            && attempts.iter().all(|name| needed.attempts.contains(name))
        {
            return Ok(());
        }
        if seen == Catalog::default() {
            return Err(super::damaged(&data, "has objects, but no catalog"));
        }
        // A read may come from a cache, as on NFS. Only a successful write proves that the catalog is the present one.
        let proven = self.touch(volume).await?;
        if (&proven.entries, &proven.attempts) != (&seen.entries, &seen.attempts) {
            needed = self.needed(volume, &proven).await?;
        }
        let garbage: Vec<Path> = listed.into_keys().filter(|path| !needed.has(path)).collect();
        self.delete_all(&data, garbage).await?;
        // A folder also keeps what a killed writer had half written, which is never listed.
        for attempt in &attempts {
            if let Some(folder) =
                self.folder.as_ref().filter(|_| !needed.attempts.contains(attempt))
            {
                drop(tokio::fs::remove_dir_all(folder.join(data.as_ref()).join(attempt)).await);
            }
        }
        Ok(())
    }

    pub(super) async fn delete_all(
        &self,
        folder: &Path,
        garbage: Vec<Path>,
    ) -> Result<(), SnapshotError> {
        let mut deleted = self.store.delete_stream(stream::iter(garbage).map(Ok).boxed());
        // `None`: another collector was first.
        while self
            .request("delete in", folder, deleted.try_next())
            .await?
            .is_none_or(|path| path.is_some())
        {}
        Ok(())
    }

    /// The packs and manifests of a volume, with their sizes.
    pub(super) async fn objects(
        &self,
        volume: VolumeId,
    ) -> Result<BTreeMap<Path, u64>, SnapshotError> {
        let data: Path = format!("volumes/{volume}/data").into();
        let listed = self.store.list(Some(&data)).map_ok(|one| (one.location, one.size));
        Ok(self.request("list", &data, listed.try_collect()).await?.unwrap_or_default())
    }

    async fn needed(
        &self,
        volume: VolumeId,
        catalog: &Catalog,
    ) -> Result<NeededObjects, SnapshotError> {
        let mut names = BTreeSet::new();
        for entry in &catalog.entries {
            names.insert(entry.manifest());
            names.extend(self.manifest(volume, entry).await?.packs.iter().map(|pack| pack.name));
        }
        let folder = |attempt: u64| format!("{attempt:016x}");
        let open: BTreeSet<String> = catalog.attempts.iter().map(|open| folder(open.id)).collect();
        let attempts = names.iter().map(|name| folder(name.attempt)).chain(open.clone()).collect();
        Ok(NeededObjects {
            paths: names.iter().map(|name| name.path(volume)).collect(),
            open,
            attempts,
        })
    }
}

struct NeededObjects {
    paths: BTreeSet<Path>,
    /// Folders of open attempts.
    open: BTreeSet<String>,
    /// Folders that hold anything needed.
    attempts: BTreeSet<String>,
}

impl NeededObjects {
    fn has(&self, path: &Path) -> bool {
        let attempt = path.as_ref().rsplit('/').nth(1).unwrap_or_default();
        self.paths.contains(path) || self.open.contains(attempt)
    }
}
