//! The quota of a project on the snapshots of one zone. The control plane has the number, and the repository the count.

use crate::SnapshotError;
use crate::access::ZoneAccess;
use crate::repository::Repository;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::project::project_of;
use std::collections::BTreeMap;

/// Refuses a snapshot that would exceed a quota. One that replaces the oldest of its schedule adds none.
pub(crate) async fn check(
    repository: &Repository,
    access: &ZoneAccess,
    request: &v1::CreateSnapshotRequest,
) -> Result<(), SnapshotError> {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    // The last replica of a volume is saved whatever the quota.
    for volume in access.volumes.iter().filter(|volume| !volume.last_replica || volume.copies == 1)
    {
        if let (Some(quota), Some(project)) = (volume.snapshot_quota, project_of(&volume.name)) {
            groups.entry((project, quota)).or_default().push(&volume.id);
        }
    }
    for ((project, quota), volumes) in groups {
        let mut all = repository.snapshots_of_project(&access.zone, project).await?;
        all.retain(|one| ["", &access.installation].contains(&one.installation.as_str()));
        let scheduled = |volume: &str| {
            all.iter()
                .filter(|one| {
                    one.volume_id == volume
                        && one.purge_unix_millis == 0
                        && one.schedule == request.schedule
                })
                .count()
        };
        let added = volumes
            .into_iter()
            .filter(|volume| request.keep == 0 || scheduled(volume) < request.keep as usize)
            .count();
        if added > 0 && (all.len() + added) as u64 > quota {
            let text = format!(
                "project {project} has {} snapshots, counting deleted ones that are not purged, and a quota of {quota}",
                all.len()
            );
            return Err(SnapshotError::Refused(ErrorReason::QuotaExceeded, text));
        }
    }
    Ok(())
}
