//! The quota of a project on the snapshots of one zone, which holds for both kinds together.
//!
//! The control plane has the number and the local snapshots, and the repository has the others. A worker checks its own
//! snapshots against both. It also tells the leader what the repository has, so that a local snapshot need not ask that.

use crate::access::ZoneAccess;
use crate::repository::{Repository, lock};
use crate::{SnapshotError, SnapshotWorker};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::project::project_of;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Shortest interval between counts of all projects. They find what other workers and commands have changed.
const RECOUNT_EVERY: Duration = Duration::from_secs(60);
/// A count reads a catalog for each volume, so many volumes lengthen that interval.
const RECOUNT_PER_VOLUME: Duration = Duration::from_secs(1);
/// The wait after a count that has failed.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// The snapshots of a project that count, of this installation only.
async fn counted(
    repository: &Repository,
    (zone, installation): (&str, &str),
    project: &str,
) -> Result<Vec<v1::Snapshot>, SnapshotError> {
    let mut all = repository.snapshots_of_project(zone, project).await?;
    all.retain(|one| ["", installation].contains(&one.installation.as_str()));
    Ok(all)
}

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
            groups
                .entry((project, quota, volume.project_local_snapshots))
                .or_default()
                .push(&volume.id);
        }
    }
    for ((project, quota, local), volumes) in groups {
        let all = counted(repository, (&access.zone, &access.installation), project).await?;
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
        if added > 0 && (all.len() + added) as u64 + local > quota {
            let text = format!(
                "project {project} has {} snapshots, counting {local} local ones and deleted ones that are not purged, and a quota of {quota}",
                all.len() as u64 + local
            );
            return Err(SnapshotError::Refused(ErrorReason::QuotaExceeded, text));
        }
    }
    Ok(())
}

/// What a worker has counted in the repository, for the projects with a quota on snapshots.
#[derive(Debug, Default)]
pub(crate) struct ProjectCounts {
    known: Mutex<KnownCounts>,
    is_due: Notify,
}

#[derive(Debug, Default)]
struct KnownCounts {
    installation: String,
    /// The volumes of those projects.
    projects: BTreeMap<VolumeId, String>,
    /// Each with the time at which the count began.
    counts: BTreeMap<String, (u64, Instant)>,
    outdated: BTreeSet<String>,
}

impl ProjectCounts {
    /// Learns from a list of all volumes which projects have a quota.
    pub(crate) fn follow(&self, access: &ZoneAccess) {
        let limited = access.volumes.iter().filter(|volume| volume.snapshot_quota.is_some());
        let projects = limited
            .filter_map(|one| Some((one.id.parse().ok()?, project_of(&one.name)?.to_owned())));
        let projects: BTreeMap<VolumeId, String> = projects.collect();
        let known = &mut *lock(&self.known);
        // A volume may have got a snapshot before it was known here.
        let new = projects.iter().filter(|(id, project)| known.projects.get(id) != Some(project));
        known.outdated.extend(new.map(|(_, project)| project.clone()));
        let names: BTreeSet<&String> = projects.values().collect();
        known.counts.retain(|project, _| names.contains(project));
        known.installation.clone_from(&access.installation);
        known.projects = projects;
        if !known.outdated.is_empty() {
            self.is_due.notify_one();
        }
    }

    /// A volume has got or lost a snapshot.
    pub(crate) fn note_changed(&self, volume: VolumeId) {
        let known = &mut *lock(&self.known);
        if let Some(project) = known.projects.get(&volume) {
            known.outdated.insert(project.clone());
            self.is_due.notify_one();
        }
    }

    /// The counts, for the leader.
    pub(crate) fn report(&self) -> Vec<v1::ProjectSnapshotCount> {
        let shown =
            |(project, (snapshots, began)): (&String, &(u64, Instant))| v1::ProjectSnapshotCount {
                project: project.clone(),
                snapshots: *snapshots,
                age_millis: began.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            };
        lock(&self.known).counts.iter().map(shown).collect()
    }
}

impl SnapshotWorker {
    /// Keeps [`ProjectCounts`] up to date, for as long as the worker runs.
    pub(crate) async fn count_snapshots(&self) {
        let (ProjectCounts { known, is_due }, mut recounted) =
            (&self.project_counts, Instant::now());
        loop {
            timeout(RECOUNT_EVERY, is_due.notified()).await.ok();
            let (installation, projects) = {
                let known = &mut *lock(known);
                let volumes = u32::try_from(known.projects.len()).unwrap_or(u32::MAX);
                if recounted.elapsed() >= RECOUNT_EVERY.max(RECOUNT_PER_VOLUME * volumes) {
                    known.outdated.extend(known.projects.values().cloned());
                    recounted = Instant::now();
                }
                (known.installation.clone(), std::mem::take(&mut known.outdated))
            };
            let mut failed = Vec::new();
            for project in projects {
                let began = Instant::now();
                let count = async {
                    counted(&*self.repository().await?, (&self.zone, &installation), &project).await
                };
                match count.await {
                    Ok(all) => {
                        lock(known).counts.insert(project, (all.len() as u64, began));
                        // The next claim carries the count.
                        self.has_work.notify_one();
                    }
                    Err(error) => {
                        tracing::debug!(%error, project, "cannot count the snapshots of a project");
                        failed.push(project);
                    }
                }
            }
            if !failed.is_empty() {
                sleep(RETRY_AFTER).await;
                lock(known).outdated.extend(failed);
            }
        }
    }
}
