//! Finds out which backups belong to volumes that have got another name since.
//!
//! A backup keeps the name that its volume had when it was taken, and only the zone knows the present one. Within
//! its project, a backup follows its volume to the new name.

use crate::worker::ControlCalls;
use crate::{SnapshotError, SnapshotWorker, access};
use ashlar_client::snapshot_name::note_rename;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use futures::future::join_all;
use std::collections::BTreeSet;

impl ControlCalls {
    /// The volume with this id or name, if the region has one. The caller can do without it, and waits only briefly.
    pub(crate) async fn living_volume(
        &self,
        volume: &str,
    ) -> Result<Option<v1::Volume>, SnapshotError> {
        let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
        match self.impatient(true).call(&request).await {
            Err(error) if error.reason() == ErrorReason::VolumeNotFound => Ok(None),
            answer => Ok(answer?.volume),
        }
    }

    /// Sets `volume_renamed_to` in the backups that one name has led to. `named` is the volume with that name now.
    pub(crate) async fn note_renames(
        &self,
        backups: &mut [v1::Snapshot],
        named: Option<&v1::Volume>,
    ) {
        let is_of_other = |backup: &&v1::Snapshot| {
            !backup.foreign && named.is_none_or(|named| named.id != backup.volume_id)
        };
        let others: BTreeSet<String> =
            backups.iter().filter(is_of_other).map(|backup| backup.volume_id.clone()).collect();
        let asked: Vec<_> = others.iter().map(|id| self.living_volume(id)).collect();
        let others: Vec<v1::Volume> =
            join_all(asked).await.into_iter().filter_map(Result::ok).flatten().collect();
        for backup in backups {
            if let Some(volume) = others.iter().chain(named).find(|it| it.id == backup.volume_id) {
                note_rename(backup, &volume.name);
            }
        }
    }
}

impl SnapshotWorker {
    /// The id and the name of a volume whose zone does not answer, as that zone's workers have last saved them.
    pub(crate) async fn saved_volume(&self, volume: &str) -> Option<v1::Volume> {
        let repository = self.repository().await.ok()?;
        let saved = access::saved(&repository, self.control.as_ref(), &[volume.to_owned()]).await;
        let v1::SnapshotVolume { id, name, .. } = saved.ok()?.volumes.pop()?;
        Some(v1::Volume { id, name, ..Default::default() })
    }

    /// A page of backups. The list for a name also has the backups that its volume got under earlier names.
    pub(crate) async fn list_backups(
        &self,
        request: &v1::ListSnapshotsRequest,
    ) -> Result<v1::ListSnapshotsResponse, SnapshotError> {
        let repository = self.repository().await?;
        let is_name = !request.volume.is_empty() && request.volume.parse::<VolumeId>().is_err();
        // While the zone does not answer, the repository's own names still serve.
        let answered = match self.control.as_ref().filter(|_| is_name) {
            Some(control) => control.living_volume(&request.volume).await.ok().zip(Some(control)),
            None => None,
        };
        let named = answered.as_ref().and_then(|(named, _)| named.as_ref());
        let mut page = repository.list(request, named).await?;
        page.snapshots.iter_mut().for_each(|snapshot| self.mark_foreign(snapshot));
        if let Some((_, control)) = &answered {
            control.note_renames(&mut page.snapshots, named).await;
        }
        Ok(page)
    }
}
