//! What `VOLUME@LABEL` means to a region, when deleted volumes and other installations have had the name too.
//!
//! This finds the backup. `client/src/snapshot_name.rs` decides whether the name means a local snapshot instead.

use crate::repository::catalog::CatalogEntry;
use crate::repository::find::volume_of;
use crate::repository::{Repository, lock};
use crate::worker::{ControlCalls, cells};
use crate::{SnapshotError, SnapshotWorker};
use ashlar_client::snapshot_name::{
    LookupFault, SnapshotName, SnapshotSources, SnapshotUse, by_former_name, follows_to,
    note_rename, resolve,
};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use futures::future::join_all;
use std::slice;

/// A backup in the catalog of its volume.
type FoundBackup = (VolumeId, CatalogEntry);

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
        join_all(cells.iter().map(|cell| self.ask_installation(&cell.name))).await;
    }

    /// Whether this installation of a zone is not the region's; `None` if that is not known.
    pub(crate) fn is_foreign(&self, zone: &str, installation: &str) -> Option<bool> {
        if lock(&self.recorded_cells).contains(&cells::identity(zone, installation)) {
            return Some(false);
        }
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
            Err(ErrorReason::VolumeNotFound | ErrorReason::UnknownZone) => Some(false),
            Err(_) => None,
        }
    }
}

/// A backup that has been found, and the way to the local snapshots that its name may mean instead.
struct BackupAndZone<'a> {
    backup: &'a v1::Snapshot,
    control: &'a ControlCalls,
}

impl SnapshotSources for BackupAndZone<'_> {
    type Error = SnapshotError;

    async fn backup(&self, _: &SnapshotName<'_>) -> Result<v1::Snapshot, SnapshotError> {
        Ok(self.backup.clone())
    }

    async fn local(
        &self,
        volume: &str,
        is_optional: bool,
    ) -> Result<Vec<v1::Snapshot>, SnapshotError> {
        let request =
            v1::ListLocalSnapshotsRequest { volume: volume.to_owned(), ..Default::default() };
        Ok(self.control.impatient(is_optional).call(&request).await?.snapshots)
    }

    fn fault(&self, error: &SnapshotError) -> LookupFault {
        match error.reason() {
            ErrorReason::VolumeNotFound | ErrorReason::UnknownZone => LookupFault::Absent,
            reason => LookupFault::Unanswered(reason, error.to_string()),
        }
    }

    fn refusal(&self, reason: ErrorReason, why: String) -> SnapshotError {
        SnapshotError::Refused(reason, why)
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

    /// The backup that a volume is to be overwritten with. Fails unless the name can mean no local snapshot.
    pub(crate) async fn find(&self, reference: &str) -> Result<FoundBackup, SnapshotError> {
        self.find_for(reference, SnapshotUse::Revert).await
    }

    /// The backup that a name means for this purpose, with its warnings. Fails if the name means a local snapshot.
    pub(crate) async fn find_for(
        &self,
        reference: &str,
        purpose: SnapshotUse,
    ) -> Result<FoundBackup, SnapshotError> {
        let name = SnapshotName::parse(reference).map_err(SnapshotError::invalid)?;
        let Some(control) = self.control.as_ref().filter(|_| name.volume.is_some()) else {
            let (volume, mut entry) = self.find_backup(reference, None).await?;
            let unseen = "with --repository, local snapshots are left out, and may be newer";
            entry.snapshot.warnings.extend(name.is_relative().then(|| unseen.to_owned()));
            return Ok((volume, entry));
        };
        let living = match named_volume(reference) {
            Some(name) => control.living_volume(name).await,
            None => Ok(None),
        };
        let named = match (&living, named_volume(reference)) {
            (Ok(living), _) => living.clone(),
            (Err(silent), Some(name)) if silent.is_transient() => self.saved_volume(name).await,
            (Err(_), _) => None,
        };
        let found = self.find_backup(reference, named.as_ref());
        let (volume, entry) = match (found.await, living) {
            (Err(error), Err(silent))
                if error.reason() == ErrorReason::SnapshotNotFound && silent.is_transient() =>
            {
                let why = format!(
                    "the repository lists no {reference}, but its volume may have had another name, and its zone does not say: {silent}"
                );
                return Err(SnapshotError::Refused(ErrorReason::ZoneUnreachable, why));
            }
            (Err(error), _) => return Err(error),
            // The zone has just failed to answer, and is not waited for twice.
            (Ok((volume, mut entry)), Err(silent))
                if silent.is_transient()
                    && matches!(purpose, SnapshotUse::Read | SnapshotUse::BackupOnly) =>
            {
                let unseen =
                    format!("local snapshots could not be searched for {reference} ({silent})");
                entry.snapshot.warnings.push(unseen);
                if let Some(saved) = self.saved_volume(&entry.snapshot.volume_id).await {
                    note_rename(&mut entry.snapshot, &saved.name);
                }
                return Ok((volume, entry));
            }
            (Ok((volume, mut entry)), Ok(living)) if named_volume(reference).is_some() => {
                control.note_renames(slice::from_mut(&mut entry.snapshot), living.as_ref()).await;
                (volume, entry)
            }
            (Ok(found), _) => found,
        };
        let sources = BackupAndZone { backup: &entry.snapshot, control };
        let meant = Box::pin(resolve(&sources, &name, purpose)).await?;
        if meant.local {
            let why = format!(
                "{reference} means the local snapshot {}, which this call cannot use; for the backup, give its id: {}",
                meant.id, entry.snapshot.id
            );
            return Err(SnapshotError::Refused(ErrorReason::IncorrectState, why));
        }
        let mut entry = entry;
        entry.snapshot.warnings = meant.warnings;
        Ok((volume, entry))
    }

    /// The backup of the nearest volume that has had the name. `living` is the volume that has it now.
    async fn find_backup(
        &self,
        reference: &str,
        living: Option<&v1::Volume>,
    ) -> Result<FoundBackup, SnapshotError> {
        let repository = self.repository().await?;
        let mut found = repository.candidates(reference).await?;
        // A volume keeps the backups of its earlier names.
        if let Some((living, (_, label))) = living.zip(reference.split_once('@')) {
            let mut own = repository.candidates(&format!("{}@{label}", living.id)).await?;
            own.retain(|(_, entry)| follows_to(&entry.snapshot, &living.name));
            found.retain(|(volume, _)| own.iter().all(|(own, _)| own != volume));
            found.extend(own);
        }
        found.iter_mut().for_each(|(_, entry)| self.mark_foreign(&mut entry.snapshot));
        let name = named_volume(reference);
        let Some((control, name)) = self.control.as_ref().zip(name) else {
            return repository.one_of(reference, found).await;
        };
        let is_only = found.len() == 1;
        let nearness = |(volume, entry): &FoundBackup| {
            let (id, snapshot) = (volume.to_string(), &entry.snapshot);
            let (is_foreign, then) = (snapshot.foreign, snapshot.volume_name.clone());
            let is_certain = is_only || living.is_some_and(|living| living.id == id);
            async move {
                if is_foreign {
                    Nearness::Foreign
                } else if is_certain
                    || control.has_volume_that(&id, |now| now.name == then).await != Some(false)
                {
                    Nearness::Living
                } else {
                    Nearness::Deleted
                }
            }
        };
        let ranks = join_all(found.iter().map(nearness).collect::<Vec<_>>()).await;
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

    /// The backup to delete or change. A name never reaches what may be another zone's or installation's.
    pub(crate) async fn find_own(&self, reference: &str) -> Result<FoundBackup, SnapshotError> {
        let (volume, entry) = self.find_for(reference, SnapshotUse::BackupOnly).await?;
        if let Some(why) = by_former_name(reference, &entry.snapshot) {
            return Err(SnapshotError::Refused(ErrorReason::IncorrectState, why));
        }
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
