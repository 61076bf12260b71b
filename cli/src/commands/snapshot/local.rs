//! Local snapshots in the commands for all snapshots.

use super::calls::SnapshotCalls;
use super::view::SnapshotList;
use ashlar_admin::{Admin, Failure, FailureKind, internal, v1};
use std::time::Duration;

/// A repository is needed most when its zone is down, so that is not waited for longer.
const GLANCE_WITHIN: Duration = Duration::from_secs(2);

impl SnapshotCalls {
    pub(super) fn admin(&self) -> Result<Admin, Failure> {
        match self {
            Self::Zone(zone) => Ok(zone.admin()),
            Self::Direct(_) => Err(Failure::new(FailureKind::Usage, "use --repository")
                .because("local snapshots belong to zones")),
        }
    }

    /// The local snapshots that go with a list of the repository.
    pub(super) async fn glance(&self, volume: &str) -> Vec<v1::Snapshot> {
        let Ok(admin) = self.admin() else { return Vec::new() };
        admin.timeout(GLANCE_WITHIN).local_snapshots(volume).await.unwrap_or_else(|failure| {
            // A deleted volume has backups only.
            if failure.kind() != FailureKind::NotFound {
                internal::warn(&format!("local snapshots are left out: {}", failure.summary()));
            }
            Vec::new()
        })
    }

    /// Gives the backups of all volumes the names by which commands find them now.
    pub(super) async fn note_renames(&self, backups: &mut [v1::Snapshot]) {
        if let Ok(admin) = self.admin()
            && !backups.is_empty()
            && let Err(failure) = admin.timeout(GLANCE_WITHIN).note_renames(backups).await
        {
            let cause = failure.summary();
            internal::warn(&format!("backups have the names that their volumes had then: {cause}"));
        }
    }
}

/// Takes a snapshot into the repository, or a local one if that is asked for or the members have no repository.
pub(crate) async fn either<F: Future<Output = Result<Vec<v1::Snapshot>, Failure>>>(
    is_local: bool,
    backup: impl Future<Output = Result<SnapshotList, Failure>>,
    local: impl FnOnce() -> F,
) -> Result<SnapshotList, Failure> {
    if !is_local {
        match backup.await {
            Err(failure) if failure.is_without_repository() => {
                internal::warn(
                    "the members have no `snapshots.repository`, so the snapshot is a local one, and no backup",
                );
            }
            taken => return taken,
        }
    }
    Ok(local().await?.into_iter().collect())
}
