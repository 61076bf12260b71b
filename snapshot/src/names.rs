//! What `VOLUME@LABEL` means to a region, when deleted volumes and other installations have had the name too.

use crate::repository::catalog::CatalogEntry;
use crate::repository::find::volume_of;
use crate::repository::{Repository, lock};
use crate::worker::ControlCalls;
use crate::{SnapshotError, SnapshotWorker};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;

/// How near a snapshot is to the region that asks, nearest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Nearness {
    /// Its volume exists and still has the name, or its zone does not answer.
    Living,
    Deleted,
    Foreign,
}

impl ControlCalls {
    /// The installation of a zone of the region, asked for if it is not known yet.
    pub(crate) async fn installation_of(&self, zone: &str) -> Result<String, SnapshotError> {
        let known = lock(&self.installations).get(zone).cloned().flatten();
        match known {
            Some(known) => Ok(known),
            None => self.ask_installation(zone).await,
        }
    }

    async fn ask_installation(&self, zone: &str) -> Result<String, SnapshotError> {
        let (zone, consistency) = (zone.to_owned(), v1::Consistency::Stale.into());
        let request = v1::GetSnapshotAccessRequest {
            zone,
            consistency,
            only_last_replica: true,
            ..Default::default()
        };
        let installation = self.call(&request).await?.installation;
        lock(&self.installations).insert(request.zone, Some(installation.clone()));
        Ok(installation)
    }

    /// Notes the zones of the region.
    pub(crate) fn set_zones(&self, zones: &[v1::Zone]) {
        let mut known = lock(&self.installations);
        *known = zones
            .iter()
            .map(|zone| (zone.name.clone(), known.get(&zone.name).cloned().flatten()))
            .collect();
    }

    /// Asks the cells of the region for their installations: all, or those that have not answered yet.
    pub(crate) async fn learn_installations(&self, asks_all: bool) {
        let Ok(region) = self.call(&v1::ListZonesRequest {}).await else { return };
        let mut cells = region.with_cells().zones;
        self.set_zones(&cells);
        cells.retain(|cell| asks_all || lock(&self.installations).get(&cell.name) == Some(&None));
        futures::future::join_all(cells.iter().map(|cell| self.ask_installation(&cell.name))).await;
    }

    /// Whether this installation of a zone is not the region's; `None` if that is not known.
    pub(crate) fn is_foreign(&self, zone: &str, installation: &str) -> Option<bool> {
        match lock(&self.installations).get(zone) {
            None => Some(true),
            Some(own) => Some(own.as_ref().filter(|_| !installation.is_empty())? != installation),
        }
    }

    /// Whether the region has a volume with this id or name; `None` if it does not answer.
    pub(crate) async fn has_volume(&self, volume: &str) -> Option<bool> {
        self.has_volume_that(volume, |_| true).await
    }

    async fn has_volume_that(
        &self,
        volume: &str,
        fits: impl Fn(&v1::Volume) -> bool,
    ) -> Option<bool> {
        let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
        match self.impatient(true).call(&request).await.map_err(|error| error.reason()) {
            Ok(found) => Some(found.volume.as_ref().is_some_and(fits)),
            Err(ErrorReason::VolumeNameAmbiguous) => Some(true),
            Err(ErrorReason::VolumeNotFound) => Some(false),
            Err(_) => None,
        }
    }
}

impl SnapshotWorker {
    fn is_foreign(&self, snapshot: &v1::Snapshot) -> Option<bool> {
        let zone = volume_of(&snapshot.id)?.zone.to_string();
        self.control.as_ref()?.is_foreign(&zone, &snapshot.installation)
    }

    pub(crate) fn mark_foreign(&self, snapshot: &mut v1::Snapshot) {
        snapshot.foreign = self.is_foreign(snapshot) == Some(true);
    }

    /// The snapshot that a user means.
    pub(crate) async fn find(
        &self,
        reference: &str,
    ) -> Result<(VolumeId, CatalogEntry), SnapshotError> {
        let repository = self.repository().await?;
        let mut found = repository.candidates(reference).await?;
        found.iter_mut().for_each(|(_, entry)| self.mark_foreign(&mut entry.snapshot));
        let name = named_volume(reference);
        let Some((control, name)) = self.control.as_ref().zip(name) else {
            return repository.one_of(reference, found).await;
        };
        let is_only = found.len() == 1;
        let mut ranks = Vec::new();
        for (volume, CatalogEntry { snapshot, .. }) in &found {
            let (id, is_named) =
                (volume.to_string(), |now: &v1::Volume| now.name == snapshot.volume_name);
            ranks.push(match snapshot.foreign {
                true => Nearness::Foreign,
                false
                    if !is_only && control.has_volume_that(&id, is_named).await == Some(false) =>
                {
                    Nearness::Deleted
                }
                false => Nearness::Living,
            });
        }
        let nearest = ranks.iter().min().copied();
        if nearest == Some(Nearness::Foreign) && control.has_volume(name).await == Some(true) {
            let ids: Vec<&str> =
                found.iter().map(|(_, entry)| entry.snapshot.id.as_str()).collect();
            let why = format!(
                "{name} has no snapshot {reference}; another installation has, which only its id names: {}",
                ids.join(", ")
            );
            return Err(SnapshotError::Refused(ErrorReason::SnapshotNotFound, why));
        }
        let mut ranks = ranks.into_iter();
        found.retain(|_| ranks.next() == nearest);
        repository.one_of(reference, found).await
    }

    /// The same for a deletion. A name never reaches what may be another zone's or installation's.
    pub(crate) async fn find_own(
        &self,
        reference: &str,
    ) -> Result<(VolumeId, CatalogEntry), SnapshotError> {
        let (volume, entry) = self.find(reference).await?;
        if let Some((control, name)) = self.control.as_ref().zip(named_volume(reference)) {
            let request = v1::GetVolumeRequest { volume: name.to_owned(), ..Default::default() };
            match control.impatient(true).call(&request).await {
                Err(error) if error.reason() == ErrorReason::VolumeNameAmbiguous => {
                    return Err(error);
                }
                _ => {}
            }
        }
        let is_own = match (self.is_foreign(&entry.snapshot), &self.control) {
            _ if named_volume(reference).is_none() => true,
            (Some(is_foreign), _) => !is_foreign,
            (None, _) if !is_shared(&*self.repository().await?, volume).await? => true,
            (None, Some(control)) => control.has_volume(&volume.to_string()).await == Some(true),
            (None, None) => false,
        };
        if !is_own {
            let why = format!(
                "{reference} may be another installation's; if you mean it, give its id: {}",
                entry.snapshot.id
            );
            return Err(SnapshotError::Refused(ErrorReason::IncorrectState, why));
        }
        Ok((volume, entry))
    }
}

/// The volume's name in a reference; `None` if it has an id instead.
fn named_volume(reference: &str) -> Option<&str> {
    reference
        .split_once('@')
        .map(|(volume, _)| volume)
        .filter(|volume| volume.parse::<VolumeId>().is_err())
}

/// Whether several installations have used the repository for zones with the name of this volume's.
async fn is_shared(repository: &Repository, volume: VolumeId) -> Result<bool, SnapshotError> {
    let (records, zone) = (repository.children(&"zones".into()).await?, volume.zone.to_string());
    let names = records.iter().filter_map(|record| Some(record.rsplit_once('-')?.0));
    Ok(names.filter(|name| *name == zone).count() > 1)
}
