//! Takes the snapshots of a group: opens an attempt for each volume, cuts, uploads, publishes.
//!
//! `ashlar_client_core::cut` decides the grade, and whether to cut again.

mod volume;

use crate::access::{self, ZoneAccess};
use crate::cut::{self, CutRequest, GroupCut};
use crate::progress::WorkProgress;
use crate::repository::attempt::UploadAttempt;
use crate::repository::catalog::{AT_ONCE, Catalog};
use crate::repository::find::{LATEST, snapshot_id};
use crate::repository::{ObjectName, Repository};
use crate::worker::ControlCalls;
use crate::{SnapshotError, schedules};
use ashlar_client::control::ControlPlane;
use ashlar_client_core::cut::{CutFailure, CutGrade, RecutBudget};
use ashlar_proto::operation_error::REDRIVE_IS_USELESS;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::level::{Feature, FeatureLevel};
use futures::future::{BoxFuture, join_all, try_join_all};
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use volume::GroupMember;

const NAME_BYTES_MAX: usize = 64;
/// As long as a call can be repeated with its token.
const TEMPORARY_MILLIS: u64 = 24 * 3_600_000;

/// Cuts volumes. Tests have their own.
pub(crate) trait VolumeCutter: Sync {
    fn cut<'a>(
        &'a self,
        access: &'a ZoneAccess,
        control: Option<&'a ControlPlane>,
        volumes: &'a [CutRequest],
    ) -> BoxFuture<'a, Result<GroupCut, SnapshotError>> {
        Box::pin(cut::take(access, control, volumes))
    }
}

/// The nodes of the zone.
pub(crate) struct NodeCutter;

impl VolumeCutter for NodeCutter {}

/// One run of a request. `owner` is the same for all runs of an operation.
pub(crate) struct SnapshotRun<'a> {
    pub(crate) repository: &'a Arc<Repository>,
    pub(crate) control: Option<&'a ControlCalls>,
    pub(crate) cutter: &'a dyn VolumeCutter,
    pub(crate) request: &'a v1::CreateSnapshotRequest,
    pub(crate) owner: &'a str,
    /// An earlier run may have made a cut.
    pub(crate) is_repeated: bool,
    /// A schedule of the zone has started it.
    pub(crate) is_scheduled: bool,
    pub(crate) progress: &'a WorkProgress,
}

pub(crate) fn volume_id(text: &str) -> Result<VolumeId, SnapshotError> {
    text.parse().map_err(|_| SnapshotError::invalid(format!("{text:?} is no volume's id")))
}

/// Checks what needs neither zone nor repository.
pub(crate) fn check(request: &v1::CreateSnapshotRequest) -> Result<(), SnapshotError> {
    let is_name = |name: &str| {
        name.len() <= NAME_BYTES_MAX
            && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c))
    };
    if !is_name(&request.name) || !is_name(&request.schedule) || request.name == LATEST {
        return Err(SnapshotError::invalid(format!(
            "a name has at most {NAME_BYTES_MAX} letters, digits, '.', '_' and '-', and is not {LATEST}"
        )));
    }
    match request.keep > 0 && request.schedule.is_empty() {
        true => Err(SnapshotError::invalid("`keep` needs a `schedule`")),
        false => Ok(()),
    }
}

/// Removes what the runs of an owner have left, a group that is published in part included.
pub(crate) async fn abort(
    repository: &Repository,
    volumes: &[VolumeId],
    owner: &str,
) -> Result<(), SnapshotError> {
    for &volume in volumes {
        repository.change(volume, |catalog| catalog.abort(owner)).await?;
    }
    published(repository, volumes, owner).await.map(drop)
}

/// The owner's snapshots if they are a whole group. Otherwise purges them.
async fn published(
    repository: &Repository,
    volumes: &[VolumeId],
    owner: &str,
) -> Result<Option<Vec<String>>, SnapshotError> {
    let mut found = Vec::new();
    for &volume in volumes {
        let catalog = repository.catalog(volume).await?;
        found.extend(catalog.made_by(owner).map(|entry| (volume, entry.snapshot.id.clone())));
    }
    if found.len() == volumes.len() {
        return Ok(Some(found.into_iter().map(|(_, id)| id).collect()));
    }
    for (volume, id) in found {
        repository.update(volume, |catalog| catalog.delete(&id, AT_ONCE).map(drop)).await?;
    }
    Ok(None)
}

impl SnapshotRun<'_> {
    /// Returns the ids of the snapshots.
    pub(crate) async fn take(mut self) -> Result<Vec<String>, SnapshotError> {
        check(self.request)?;
        self.progress.begin("cut", 0);
        self.repository.id().await?;
        let access = self.describe(&self.request.volumes).await?;
        let volumes = access.volumes.iter().map(|volume| volume_id(&volume.id));
        let volumes = volumes.collect::<Result<Vec<_>, _>>()?;
        if !self.is_repeated {
            crate::quota::check(self.repository, &access, self.request).await?;
        }
        // Workers of earlier releases rely on every version.
        let may_prune = FeatureLevel(access.feature_level).allows(Feature::ManagedOperations);
        let is_restoring = access.volumes.iter().any(|volume| !volume.restore_source.is_empty());
        let new = |&volume| UploadAttempt::new(self.repository, volume, self.request.full);
        let mut attempts: Vec<UploadAttempt> = volumes.iter().map(new).collect();
        let outcome = Box::pin(self.attempt(access, &volumes, &mut attempts)).await;
        join_all(attempts.into_iter().map(UploadAttempt::close)).await;
        let ids = outcome.map_err(|error| match error.reason() {
            // Its restore may have ended, and the source be purged. Another run will know.
            ErrorReason::RepositoryDamaged | ErrorReason::SnapshotNotFound if is_restoring => {
                SnapshotError::Cut(error.to_string())
            }
            _ => error,
        })?;
        self.retain(&volumes).await?;
        for &volume in volumes.iter().filter(|_| may_prune) {
            self.repository.prune_versions(volume).await;
        }
        Ok(ids)
    }

    /// Applies the retention that holds now: the schedule may have been changed or deleted since it started this.
    async fn retain(&self, group: &[VolumeId]) -> Result<(), SnapshotError> {
        let (name, keep) = (self.request.schedule.clone(), self.request.keep);
        let schedule = match self.control.filter(|_| self.is_scheduled) {
            Some(control) => schedules::find(control, &name).await?,
            None => v1::SnapshotSchedule { name, keep, all_volumes: true, ..Default::default() },
        };
        schedules::retain(self.repository, &schedule, group).await
    }

    /// The volumes as they are now. A zone that has not answered once is not waited for again.
    async fn describe(&mut self, volumes: &[String]) -> Result<ZoneAccess, SnapshotError> {
        let request =
            v1::CreateSnapshotRequest { volumes: volumes.to_vec(), ..self.request.clone() };
        let (access, is_fresh) = access::find(self.control, self.repository, &request).await?;
        self.control = self.control.filter(|_| is_fresh);
        if self.is_scheduled {
            access::check_scheduled(&access, &request.schedule)?;
        }
        access::mark_cell(self.repository, &access).await?;
        Ok(access)
    }

    async fn attempt(
        &mut self,
        mut access: ZoneAccess,
        volumes: &[VolumeId],
        attempts: &mut [UploadAttempt],
    ) -> Result<Vec<String>, SnapshotError> {
        let begun = attempts.iter_mut().map(|attempt| attempt.begin(self.owner));
        try_join_all(begun.collect::<Vec<_>>()).await?;
        if self.is_repeated {
            if let Some(ids) = published(self.repository, volumes, self.owner).await? {
                return Ok(ids);
            }
            if !self.request.recut {
                let why = format!(
                    "the upload was interrupted, and a later moment was not allowed, so {REDRIVE_IS_USELESS}: \
                     discard the operation, and take a new snapshot"
                );
                return Err(SnapshotError::Cut(why));
            }
        }
        let mut recuts = RecutBudget::new(self.request.recut);
        let mut snapshots = loop {
            let error = match self.cut_and_upload(&access, attempts).await {
                Ok(snapshots) => break snapshots,
                Err(error) => error,
            };
            let failure = match &error {
                SnapshotError::Damaged(damage) => {
                    for &volume in volumes {
                        self.repository.mark_damage(volume, damage).await?;
                    }
                    CutFailure::Damaged
                }
                SnapshotError::ViewLost(_) => CutFailure::ViewLost,
                SnapshotError::Refused(ErrorReason::SnapshotFailed, _) => CutFailure::Doubtful,
                _ => CutFailure::Other,
            };
            if !recuts.allows(failure) {
                return Err(error);
            }
            tracing::warn!(owner = self.owner, "cutting again: {error}");
            access = self.describe(&ids_of(&access)).await?;
        };
        for (&volume, (snapshot, manifest)) in volumes.iter().zip(&mut snapshots) {
            if self.request.temporary {
                snapshot.purge_unix_millis = crate::unix_millis() + TEMPORARY_MILLIS;
            }
            let publish = |catalog: &mut Catalog| catalog.publish(snapshot, *manifest, None);
            // Another run builds on something else.
            self.repository.update(volume, publish).await.map_err(|error| match error {
                SnapshotError::Damaged(_) => SnapshotError::Cut(error.to_string()),
                _ => error,
            })?;
        }
        Ok(snapshots.into_iter().map(|(snapshot, _)| snapshot.id).collect())
    }

    async fn cut_and_upload(
        &mut self,
        access: &ZoneAccess,
        attempts: &mut [UploadAttempt],
    ) -> Result<Vec<(v1::Snapshot, ObjectName)>, SnapshotError> {
        self.progress.begin("cut", 0);
        let mut members = Vec::new();
        for (attempt, volume) in attempts.iter_mut().zip(&access.volumes) {
            members.push(GroupMember::new(attempt, volume, self.request).await?);
        }
        let requests: Vec<CutRequest> = members.iter().map(GroupMember::cut_request).collect();
        let mut cut =
            self.cutter.cut(access, self.control.map(ControlCalls::client), &requests).await?;
        // A salvage before the cut is in the zone's state by now, however long the cut has waited for it.
        let after = self.describe(&ids_of(access)).await?;
        for ((before, after), cut) in
            access.volumes.iter().zip(&after.volumes).zip(&mut cut.volumes)
        {
            // A revert reaches one chunk after another.
            let is_torn = after.revert_steps.max(before.revert_steps) > before.revert_steps & !1;
            let torn: Vec<u32> = (0..u32::MAX)
                .take_while(|at| is_torn && u64::from(*at) * cut.chunk_bytes < cut.size)
                .collect();
            volume::add_risks(
                cut,
                before.chunks_at_risk.iter().chain(&after.chunks_at_risk).chain(&torn),
            );
        }
        let reverting = after.volumes.iter().find(|volume| volume.revert_steps % 2 == 1);
        if let Some(volume) = reverting.filter(|_| !self.request.from_any_committed) {
            let why = format!(
                "{} is reverted in part (see `ashlar volume show {0}`); --from-any-committed takes the mixture",
                volume.id
            );
            return Err(SnapshotError::Refused(ErrorReason::SnapshotFailed, why));
        }
        let doubtful = cut.volumes.iter().find(|one| one.facts.grade() != CutGrade::Consistent);
        if let Some(volume) = doubtful.filter(|_| !self.request.from_any_committed) {
            let why = format!(
                "{} may lack acknowledged writes (see `ashlar volume show`); --from-any-committed takes what is left",
                volume.volume
            );
            return Err(SnapshotError::Refused(ErrorReason::SnapshotFailed, why));
        }
        let tag = rand::random();
        let ids: Vec<String> = requests.iter().map(|one| snapshot_id(one.volume, tag)).collect();
        let since = cut.time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let common = v1::Snapshot {
            name: self.request.name.clone(),
            schedule: self.request.schedule.clone(),
            installation: access.installation.clone(),
            group: if ids.len() > 1 { ids.clone() } else { Vec::new() },
            taken_unix_millis: since.as_millis().try_into().unwrap_or(u64::MAX),
            pause_micros: cut.pause.as_micros().try_into().unwrap_or(u64::MAX),
            ..Default::default()
        };
        let total = cut.volumes.iter().map(|volume| volume.size).sum();
        self.progress.begin_upload(total, common.taken_unix_millis);
        let mut work = Vec::new();
        for ((member, volume), id) in members.iter().zip(cut.volumes).zip(ids) {
            work.push(member.upload(self, volume, v1::Snapshot { id, ..common.clone() }));
        }
        try_join_all(work).await
    }
}

fn ids_of(access: &ZoneAccess) -> Vec<String> {
    access.volumes.iter().map(|volume| volume.id.clone()).collect()
}
