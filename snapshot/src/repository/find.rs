//! Finds volumes and snapshots by what users call them. The volumes, and their zones, may be long gone.

use super::Repository;
use super::catalog::{CatalogEntry, not_found};
use crate::SnapshotError;
use ashlar_client::snapshot_name::{SnapshotName, follows_to};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use futures::{StreamExt, stream};
use object_store::path::Path;

/// The label of a volume's newest consistent snapshot.
pub(crate) const LATEST: &str = "latest";
/// Volumes in a page of snapshots, all read at once.
const PAGE_VOLUMES: usize = 64;
/// A page ends early at this many snapshots.
const PAGE_SNAPSHOTS: usize = 1_000;

/// The id of a volume's snapshot. It names the volume, so it leads to the catalog.
pub(crate) fn snapshot_id(volume: VolumeId, tag: u32) -> String {
    format!("snap-{}-{:032x}-{tag:08x}", volume.zone, volume.uuid)
}

/// The volume in a snapshot's id; `None` if it is no id.
pub(crate) fn volume_of(id: &str) -> Option<VolumeId> {
    let (volume, _) = id.strip_prefix("snap-").filter(|_| !id.contains('@'))?.rsplit_once('-')?;
    format!("vol-{volume}").parse().ok()
}

fn name_folder(name: &str) -> Path {
    Path::from_iter(["names", name])
}

impl Repository {
    /// Lets the name lead to the volume.
    pub(crate) async fn put_name(&self, name: &str, volume: VolumeId) -> Result<(), SnapshotError> {
        match name {
            "" => Ok(()),
            name => self.put_flag(&name_folder(name).join(volume.to_string())).await,
        }
    }

    /// The volumes that an id, a name or `zone/name` may mean; all if it is empty.
    pub(crate) async fn volumes(&self, reference: &str) -> Result<Vec<VolumeId>, SnapshotError> {
        if let Ok(id) = reference.parse() {
            return Ok(vec![id]);
        }
        let (zone, name) = reference.split_once('/').unwrap_or(("", reference));
        let is_plain = |text: &str| {
            text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        if !is_plain(zone) || !is_plain(name) {
            return Err(SnapshotError::invalid(format!(
                "{reference:?} is no name or id of a volume"
            )));
        }
        let folder = if name.is_empty() { "volumes".into() } else { name_folder(name) };
        let names = self.children(&folder).await?;
        let ids = names.iter().filter_map(|id| id.parse::<VolumeId>().ok());
        let (mut found, others): (Vec<_>, Vec<_>) =
            ids.partition(|id| zone.is_empty() || id.zone.to_string() == zone);
        if !others.is_empty() {
            let cells = self.children(&["cells", zone].into_iter().collect()).await?;
            found.extend(others.into_iter().filter(|id| cells.contains(&id.zone.to_string())));
            found.sort();
        }
        Ok(found)
    }

    /// The snapshots of a project's volumes in one zone, with those that can still be undeleted.
    pub(crate) async fn snapshots_of_project(
        &self,
        zone: &str,
        project: &str,
    ) -> Result<Vec<v1::Snapshot>, SnapshotError> {
        let (prefix, mut all, now) = (format!("{project}."), Vec::new(), crate::unix_millis());
        for name in
            self.children(&"names".into()).await?.iter().filter(|name| name.starts_with(&prefix))
        {
            for volume in self.volumes(&format!("{zone}/{name}")).await? {
                let entries = self.catalog(volume).await?.into_snapshots();
                all.extend(
                    entries
                        .filter(|entry| {
                            (entry.is_live() || entry.snapshot.purge_unix_millis > now)
                                && was_named(entry, name)
                        })
                        .map(|entry| entry.snapshot),
                );
            }
        }
        Ok(all)
    }

    /// The snapshot with this id, or the one that `<volume>@<label>` means, whoever owns it.
    pub(crate) async fn find(
        &self,
        reference: &str,
    ) -> Result<(VolumeId, CatalogEntry), SnapshotError> {
        self.one_of(reference, self.candidates(reference).await?).await
    }

    /// What a reference may mean: at most one snapshot of each volume.
    pub(crate) async fn candidates(
        &self,
        reference: &str,
    ) -> Result<Vec<(VolumeId, CatalogEntry)>, SnapshotError> {
        let name = SnapshotName::parse(reference).map_err(SnapshotError::invalid)?;
        name.check_not_future(crate::unix_millis()).map_err(SnapshotError::invalid)?;
        let volumes = match (name.volume, volume_of(reference)) {
            (Some(volume), _) => self.volumes(volume).await?,
            (None, Some(volume)) => vec![volume],
            (None, None) => {
                return Err(SnapshotError::invalid(format!(
                    "{reference:?} is no id of a snapshot; see `ashlar snapshot list`"
                )));
            }
        };
        let mut found = Vec::new();
        for volume in volumes {
            let mut catalog = self.catalog(volume).await?;
            catalog.entries.retain(|entry| was_named(entry, name.volume.unwrap_or_default()));
            let fitting = catalog.into_snapshots().filter(|entry| name.fits(&entry.snapshot));
            // Of equals, this is the last in the catalog's order, which no clock decides.
            found.extend(fitting.max_by_key(CatalogEntry::is_live).map(|entry| (volume, entry)));
        }
        Ok(found)
    }

    /// The only one of these. Live ones come before deleted ones.
    pub(crate) async fn one_of(
        &self,
        reference: &str,
        mut found: Vec<(VolumeId, CatalogEntry)>,
    ) -> Result<(VolumeId, CatalogEntry), SnapshotError> {
        if found.iter().any(|(_, entry)| entry.is_live()) {
            found.retain(|(_, entry)| entry.is_live());
        }
        if found.len() > 1 {
            let ids: Vec<&str> =
                found.iter().map(|(_, entry)| entry.snapshot.id.as_str()).collect();
            let why = format!("{reference} fits snapshots of several volumes: {}", ids.join(", "));
            return Err(SnapshotError::Refused(ErrorReason::VolumeNameAmbiguous, why));
        }
        match found.pop() {
            Some(found) => Ok(found),
            None => Err(self.id().await.err().unwrap_or_else(|| not_found(reference))),
        }
    }

    /// A page of snapshots. `named` is the volume that has the request's name now, if that is known.
    pub(crate) async fn list(
        &self,
        request: &v1::ListSnapshotsRequest,
        named: Option<&v1::Volume>,
    ) -> Result<v1::ListSnapshotsResponse, SnapshotError> {
        if !request.page_token.is_empty() && request.page_token.parse::<VolumeId>().is_err() {
            return Err(SnapshotError::invalid("page_token is not from an earlier answer"));
        }
        self.id().await?;
        let mut volumes = self.volumes(&request.volume).await?;
        if let Some(id) = named.and_then(|named| named.id.parse().ok())
            && !volumes.contains(&id)
        {
            volumes.push(id);
            volumes.sort_by_cached_key(VolumeId::to_string);
        }
        volumes.retain(|volume| volume.to_string() > request.page_token);
        let mut left = volumes.len();
        let read = |volume| async move { (volume, self.catalog(volume).await) };
        let mut catalogs =
            stream::iter(volumes).take(PAGE_VOLUMES).map(read).buffered(PAGE_VOLUMES).boxed();
        let mut page = v1::ListSnapshotsResponse::default();
        while page.snapshots.len() < PAGE_SNAPSHOTS
            && let Some((volume, catalog)) = catalogs.next().await
        {
            match catalog {
                Ok(catalog) => {
                    let entries = catalog.into_snapshots().filter(|entry| {
                        let is_of_named = named.is_some_and(|named| {
                            named.id == entry.snapshot.volume_id
                                && follows_to(&entry.snapshot, &named.name)
                        });
                        entry.is_live() != request.deleted
                            && (is_of_named || was_named(entry, &request.volume))
                    });
                    page.snapshots.extend(entries.map(|entry| entry.snapshot));
                }
                Err(SnapshotError::Damaged(why)) => page.damaged.push(why.to_string()),
                Err(error) => return Err(error),
            }
            left -= 1;
            page.next_page_token = if left > 0 { volume.to_string() } else { String::new() };
        }
        Ok(page)
    }
}

/// A volume that was renamed, or undeleted under another name, has snapshots of both names.
fn was_named(entry: &CatalogEntry, reference: &str) -> bool {
    let name = reference.split_once('/').map_or(reference, |(_zone, name)| name);
    name.is_empty() || name.parse::<VolumeId>().is_ok() || entry.snapshot.volume_name == name
}
