//! Stores a catalog as numbered versions, and changes it by compare-and-set: read N, then create N+1 if it is absent.
//!
//! Old versions are emptied: a writer that paused after reading N must still find N+1 taken. They are removed only
//! below a floor, which is raised first. A writer that finds its version below the floor has not succeeded, and no
//! search begins there. If a rule of the bucket or a copy has removed others, a listing finds the last.

use super::catalog::Catalog;
use super::{Repository, damaged, lock, seal, unseal};
use crate::SnapshotError;
use ashlar_types::VolumeId;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use std::time::Duration;

/// Tries of a change that other writers keep overtaking.
const TRIES_MAX: usize = 50;
const BETWEEN_TRIES: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(5), max: Duration::from_millis(500) };
/// Changes that a catalog remembers.
const CHANGES_KEPT: usize = 64;
/// Versions above a new floor. It is raised when there are twice as many.
const VERSIONS_KEPT: u64 = 32;
/// Most versions that are removed at a time. An earlier release may have left millions.
const PRUNED_MAX: usize = 10_000;

fn path(volume: VolumeId, version: u64) -> Path {
    format!("volumes/{volume}/catalog/{version:012}").into()
}

impl Repository {
    /// The present catalog; an empty one if the volume has none.
    pub(crate) async fn catalog(&self, volume: VolumeId) -> Result<Catalog, SnapshotError> {
        Ok(self.newest(volume).await?.1)
    }

    /// Applies `change` to the present catalog, again if another writer was first. Stores nothing if it changes nothing.
    pub(crate) async fn update<T>(
        &self,
        volume: VolumeId,
        mut change: impl FnMut(&mut Catalog) -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        let (id, mut waits) = (rand::random(), Backoff::new(BETWEEN_TRIES));
        let mut sent = None;
        for _ in 0..TRIES_MAX {
            let (version, before) = self.newest(volume).await?;
            if let Some(result) = sent.take_if(|_| before.changes.contains(&id)) {
                return Ok(result);
            }
            let mut catalog = before.clone();
            let result = change(&mut catalog)?;
            if catalog == before {
                return Ok(result);
            }
            self.probe().await?;
            if !lock(&self.has_no_gap).contains(&volume) {
                self.check_versions(volume).await?;
            }
            catalog.changes.insert(0, id);
            catalog.changes.truncate(CHANGES_KEPT);
            if self.create(&path(volume, version + 1), seal(&catalog)).await?
                && !self.is_pruned(volume, version + 1).await?
            {
                lock(&self.newest).insert(volume, version + 1);
                // Neither the spare nor the saved space is part of the change, so their failure is none.
                if catalog.entries != before.entries {
                    drop(
                        self.set(&format!("volumes/{volume}/spare-catalog").into(), &catalog).await,
                    );
                }
                if version > 0 {
                    drop(self.put(&path(volume, version), PutPayload::new()).await);
                }
                return Ok(result);
            }
            sent = Some(result);
            tokio::time::sleep(waits.next_wait(rand::random())).await;
        }
        Err(self.busy(volume))
    }

    /// The same for a change that no state refuses.
    pub(crate) async fn change(
        &self,
        volume: VolumeId,
        change: impl Fn(&mut Catalog),
    ) -> Result<(), SnapshotError> {
        let accepted = |catalog: &mut Catalog| {
            change(catalog);
            Ok(())
        };
        self.update(volume, accepted).await
    }

    /// Writes a version that changes nothing. That proves the catalog current, and the repository writable.
    pub(crate) async fn touch(&self, volume: VolumeId) -> Result<Catalog, SnapshotError> {
        let touch = |catalog: &mut Catalog| {
            catalog.changes.insert(0, 0);
            Ok(catalog.clone())
        };
        self.update(volume, touch).await
    }

    /// Closes an attempt if it is still open. If that fails, the attempt expires.
    pub(crate) async fn close(&self, volume: VolumeId, attempt: u64) {
        drop(self.change(volume, |catalog| catalog.close(attempt)).await);
    }

    async fn newest(&self, volume: VolumeId) -> Result<(u64, Catalog), SnapshotError> {
        let floor = self.floor(volume).await?;
        let mut version = lock(&self.newest).get(&volume).copied().unwrap_or(0).max(floor);
        let mut emptied = None;
        for _ in 0..TRIES_MAX {
            version = self.last_version(volume, version).await?;
            let path = path(volume, version);
            let bytes = if version == 0 { None } else { self.get_bytes(&path).await? };
            match bytes {
                Some(bytes) if !bytes.is_empty() => {
                    lock(&self.newest).insert(volume, version);
                    return match unseal(&path, &bytes) {
                        Err(SnapshotError::Damaged(_)) => Err(self.unreadable(volume, &path).await),
                        catalog => Ok((version, catalog?)),
                    };
                }
                // Its successor has just been written.
                Some(_) if emptied.replace(version) != Some(version) => continue,
                _ => {}
            }
            match self.last_listed(volume).await? {
                0 if version == 0 => {
                    lock(&self.has_no_gap).insert(volume);
                    return Ok((0, Catalog::default()));
                }
                listed if listed == version => {
                    return Err(self.unreadable(volume, &path).await);
                }
                listed => {
                    // Fewer than before: the repository was put back in time, unless it is no longer mounted.
                    if listed < version {
                        self.id().await?;
                        lock(&self.newest).remove(&volume);
                    }
                    version = listed;
                }
            }
        }
        Err(self.busy(volume))
    }

    /// The last version is damaged. Whoever finds that tells `health`.
    async fn unreadable(&self, volume: VolumeId, path: &Path) -> SnapshotError {
        drop(Box::pin(self.flag_damage(volume)).await);
        damaged(
            path,
            "is the last version of a catalog, and cannot be read: copy the volume's `spare-catalog` over it, or move the volume's folder out of the repository to start anew",
        )
    }

    /// Versions have no gaps, so doubling and halving finds the last without listing them all.
    async fn last_version(&self, volume: VolumeId, mut known: u64) -> Result<u64, SnapshotError> {
        let mut step = 1;
        while self.has_version(volume, known + step).await? {
            (known, step) = (known + step, step * 2);
        }
        while step > 1 {
            step /= 2;
            if self.has_version(volume, known + step).await? {
                known += step;
            }
        }
        Ok(known)
    }

    async fn has_version(&self, volume: VolumeId, version: u64) -> Result<bool, SnapshotError> {
        let path = path(volume, version);
        Ok(self.request("read", &path, self.store.head(&path)).await?.is_some())
    }

    async fn last_listed(&self, volume: VolumeId) -> Result<u64, SnapshotError> {
        Ok(self.numbers(volume, "catalog").await?.pop().unwrap_or(0))
    }

    async fn floor(&self, volume: VolumeId) -> Result<u64, SnapshotError> {
        Ok(self.numbers(volume, "floor").await?.pop().unwrap_or(0))
    }

    /// The numbered objects in a folder of the volume, in order.
    async fn numbers(&self, volume: VolumeId, folder: &str) -> Result<Vec<u64>, SnapshotError> {
        let names = self.children(&format!("volumes/{volume}/{folder}").into()).await?;
        Ok(names
            .iter()
            .filter(|name| name.len() == 12)
            .filter_map(|name| name.parse().ok())
            .collect())
    }

    /// A floor above all versions is left from before the catalog was put back in time.
    async fn is_pruned(&self, volume: VolumeId, version: u64) -> Result<bool, SnapshotError> {
        let floor = self.floor(volume).await?;
        Ok(version < floor && floor <= self.last_listed(volume).await?)
    }

    /// Removes old versions, if there are many. What a failure leaves goes the next time.
    pub(crate) async fn prune_versions(&self, volume: VolumeId) {
        let newest = lock(&self.newest).get(&volume).copied().unwrap_or(0);
        let floor_path = |number: u64| Path::from(format!("volumes/{volume}/floor/{number:012}"));
        let prune = async {
            let mut floors = self.numbers(volume, "floor").await?;
            // The last one stays, so that a listing during this change finds one.
            if floors.pop().unwrap_or(0) + 2 * VERSIONS_KEPT > newest {
                return Ok(());
            }
            let floor = newest - VERSIONS_KEPT;
            self.put_flag(&floor_path(floor)).await?;
            let old = self
                .numbers(volume, "catalog")
                .await?
                .into_iter()
                .take_while(|version| *version < floor);
            let old = old
                .take(PRUNED_MAX)
                .map(|version| path(volume, version))
                .chain(floors.into_iter().map(floor_path));
            self.delete_all(&format!("volumes/{volume}").into(), old.collect()).await
        };
        if let Err(error) = prune.await {
            tracing::warn!(%volume, "cannot remove old versions of the catalog: {error}");
        }
    }

    /// Fails if the search ends at a catalog, although there is a later one behind a gap. A change would then be lost
    /// when the versions meet, and a collector would delete what the other one needs.
    pub(super) async fn check_versions(&self, volume: VolumeId) -> Result<(), SnapshotError> {
        let listed = self.last_listed(volume).await?;
        let found = self.newest(volume).await?.0;
        if found < listed {
            let problem = "is missing, so the volume has two catalogs: move the versions before or after it away";
            return Err(damaged(&path(volume, found + 1), problem));
        }
        lock(&self.has_no_gap).insert(volume);
        Ok(())
    }

    fn busy(&self, volume: VolumeId) -> SnapshotError {
        self.failed("change", &format!("volumes/{volume}/catalog").into(), "too many writers")
    }
}
