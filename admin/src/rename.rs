//! Renames volumes, and tells the present names of the volumes of backups.

use crate::connect::ensure_token;
use crate::{Admin, Failure, FailureKind, failure, v1, wait};
use ashlar_client::snapshot_name::note_rename;
use std::collections::BTreeMap;
use std::time::Duration;

/// Backups are needed most when their zone is down, so its answer is not waited for longer.
const NAME_WITHIN: Duration = Duration::from_secs(3);

impl Admin {
    /// Gives a detached volume another name in its project. Its id, snapshots, clones, schedules and group stay.
    ///
    /// # Errors
    /// If the name is taken or belongs to another project, or the volume is attached, restored or reverted just now.
    pub async fn rename(
        &self,
        mut request: v1::RenameVolumeRequest,
    ) -> Result<v1::Volume, Failure> {
        ensure_token(&mut request.client_token);
        let what = format!("rename volume {} to {}", request.volume, request.name);
        Ok(self.control.request(&what, &request).await?.volume.unwrap_or_default())
    }

    /// Sets `volume_renamed_to` in a backup that was found by its id. Another volume may have its former name now.
    pub(crate) async fn note_rename(&self, backup: &mut v1::Snapshot) {
        if backup.local || backup.foreign {
            return;
        }
        match wait::get(&self.control.clone().with_timeout(NAME_WITHIN), &backup.volume_id).await {
            Ok(found) => note_rename(backup, &found.volume.unwrap_or_default().name),
            Err(failure) if failure.kind() == FailureKind::NotFound => {}
            Err(_) => failure::warn(&format!(
                "the zone of {} does not say whether that volume has been renamed since the backup",
                backup.volume_name
            )),
        }
    }

    /// Sets `volume_renamed_to` in a list of the backups of many volumes, for which the zone does not do that.
    ///
    /// # Errors
    /// If the volumes cannot be listed.
    #[doc(hidden)]
    pub async fn note_renames(&self, backups: &mut [v1::Snapshot]) -> Result<(), Failure> {
        let volumes = self.volumes(v1::ListVolumesRequest::default()).await?.volumes;
        let names: BTreeMap<_, _> = volumes.into_iter().map(|it| (it.id, it.name)).collect();
        for backup in backups {
            if let Some(name) = names.get(&backup.volume_id) {
                note_rename(backup, name);
            }
        }
        Ok(())
    }
}
