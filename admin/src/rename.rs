//! Renames volumes, and tells the present names of the volumes of backups.

use crate::connect::ensure_token;
use crate::{Admin, Failure, v1};
use ashlar_client::snapshot_name::note_rename;
use std::collections::BTreeMap;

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
