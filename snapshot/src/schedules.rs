//! What a worker does for a schedule beyond one snapshot: retention, all volumes one by one, and copies to a second site.

use crate::operations::{COPY, parameters};
use crate::progress::WorkProgress;
use crate::repository::Repository;
use crate::repository::catalog::{Catalog, SCHEDULED_COPY};
use crate::repository::find::volume_of;
use crate::worker::ControlCalls;
use crate::{SnapshotError, SnapshotWorker, access, copy, take, unix_millis};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::texts::OperationSubject;
use futures::future::{BoxFuture, join_all};
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Volumes that one operation works on at a time.
const LANES: usize = 4;
const REPORT_EVERY: Duration = Duration::from_millis(500);

/// The schedule as it is now. One that was deleted keeps everything, and copies nothing.
pub(crate) async fn find(
    control: &ControlCalls,
    name: &str,
) -> Result<v1::SnapshotSchedule, SnapshotError> {
    let all = control.call(&v1::ListSnapshotSchedulesRequest::default()).await?.schedules;
    Ok(all.into_iter().find(|one| one.name == name).unwrap_or_default())
}

/// Applies a schedule's retention to volumes that have just got a snapshot together.
pub(crate) async fn retain(
    repository: &Repository,
    schedule: &v1::SnapshotSchedule,
    group: &[VolumeId],
) -> Result<(), SnapshotError> {
    let is_own =
        |volume: &VolumeId| schedule.all_volumes || schedule.volumes.contains(&volume.to_string());
    for &volume in group {
        if schedule.keep == 0 || !is_own(&volume) {
            continue;
        }
        // A volume that was deleted by mistake is of use only with the others at the same moment.
        let mut listed = Vec::new();
        for (left, id) in repository.catalog(volume).await?.last_partners(&schedule.name, group) {
            let is_gone = |mut catalog: Catalog| !catalog.entry(&id).is_ok_and(|one| one.is_live());
            if !repository.catalog(left).await.is_ok_and(is_gone) {
                listed.push(id);
            }
        }
        repository.change(volume, |catalog| catalog.retain(schedule, &listed)).await?;
    }
    Ok(())
}

/// The schedule of an operation that leaves it to the worker to find the volumes.
pub(crate) fn without_volumes(operation: &v1::Operation) -> Option<&str> {
    let has_none = |_: &&str| {
        parameters::<v1::CreateSnapshotRequest>(operation).is_ok_and(|it| it.volumes.is_empty())
    };
    OperationSubject::decode(&operation.subject).schedule().filter(has_none)
}

/// One attempt of such an operation.
pub(crate) struct ScheduleRun<'a> {
    pub(crate) worker: &'a SnapshotWorker,
    pub(crate) repository: &'a Arc<Repository>,
    pub(crate) control: &'a ControlCalls,
    pub(crate) operation: &'a v1::Operation,
    pub(crate) name: &'a str,
    pub(crate) progress: &'a WorkProgress,
}

/// Where a schedule copies to.
type SecondSite = (v1::SnapshotSchedule, Arc<Repository>);

impl ScheduleRun<'_> {
    /// A volume that fails keeps no other from its backup. The next attempt uploads only what is missing.
    pub(crate) async fn step(&self) -> Result<(), SnapshotError> {
        let schedule = find(self.control, self.name).await?;
        let volumes = self.sets(&schedule).await?;
        let lanes: [WorkProgress; LANES] = Default::default();
        let mut site = None;
        if self.operation.kind == COPY
            && !self.operation.compensating
            && !schedule.copy_to.is_empty()
        {
            let failed = |why: String| {
                SnapshotError::Cut(format!("cannot copy to {}: {why}", schedule.copy_to))
            };
            let to = self
                .worker
                .copy_target(&schedule.copy_to)
                .await
                .map_err(|error| failed(error.to_string()))?;
            if to.location_digest() == self.repository.location_digest() {
                return Err(failed("it is the zone's own repository".into()));
            }
            site = Some((schedule, to));
        }
        let (next, mut work) = (AtomicUsize::new(0), Vec::new());
        for lane in &lanes {
            let (volumes, next, site) = (&volumes, &next, site.as_ref());
            work.push(async move {
                let mut failed = Vec::new();
                while let Some(set) = volumes.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let error = self
                        .one(set, site, lane)
                        .await
                        .err()
                        .filter(|error| error.reason() != ErrorReason::VolumeNotFound);
                    failed.extend(error.map(|error| format!("{}: {error}", set.join(" "))));
                }
                failed
            });
        }
        let (mut work, mut ticks) =
            (std::pin::pin!(join_all(work)), tokio::time::interval(REPORT_EVERY));
        let failed = loop {
            tokio::select! {
                failed = &mut work => break failed.concat(),
                _ = ticks.tick() => self.report(&lanes, next.load(Ordering::Relaxed), volumes.len()),
            }
        };
        let words = |first| {
            format!(
                "{} failed for {} of {} volumes or groups, such as {first}",
                self.operation.step,
                failed.len(),
                volumes.len()
            )
        };
        failed.first().map_or(Ok(()), |first| Err(SnapshotError::Cut(words(first))))
    }

    /// Ids of the schedule's volumes. Those that are taken at one moment stand together.
    async fn sets(
        &self,
        schedule: &v1::SnapshotSchedule,
    ) -> Result<Vec<Vec<String>>, SnapshotError> {
        let mut volumes = access::of_own_zone(self.control).await?.volumes;
        // What is undone may belong to a schedule that is gone.
        let is_gone = self.operation.compensating && schedule.name.is_empty();
        volumes.retain(|one| {
            is_gone || (one.schedules.contains(&schedule.name) && !one.restore_preparing)
        });
        let mut alone: BTreeSet<String> = volumes.into_iter().map(|one| one.id).collect();
        let groups = self.control.call(&v1::ListGroupsRequest::default()).await?.groups;
        let groups =
            groups.into_iter().map(|group| group.volumes.into_iter().map(|one| one.id).collect());
        let mut sets: Vec<Vec<String>> =
            [schedule.volumes.clone()].into_iter().chain(groups).collect();
        sets.iter_mut().for_each(|set| set.retain(|id| alone.remove(id)));
        sets.retain(|set| !set.is_empty());
        sets.extend(alone.into_iter().map(|id| vec![id]));
        Ok(sets)
    }

    fn report(&self, lanes: &[WorkProgress], begun: usize, volumes: usize) {
        let (done, total) = lanes
            .iter()
            .map(WorkProgress::get)
            .fold((0, 0), |sum, one| (sum.0 + one.done, sum.1 + one.total));
        self.progress.set(&format!("volume {} of {volumes}", begun.min(volumes)), done, total);
    }

    fn one<'a>(
        &'a self,
        set: &'a [String],
        site: Option<&'a SecondSite>,
        progress: &'a WorkProgress,
    ) -> BoxFuture<'a, Result<(), SnapshotError>> {
        Box::pin(async move {
            let operation = self.operation;
            if operation.kind == COPY {
                for id in set {
                    Box::pin(self.copy_newest(take::volume_id(id)?, site, progress)).await?;
                }
                return Ok(());
            }
            let request =
                v1::CreateSnapshotRequest { volumes: set.into(), ..parameters(operation)? };
            let own = v1::Operation { parameters: request.encode_to_vec(), ..operation.clone() };
            Box::pin(self.worker.create(self.repository, &own, progress)).await.map(drop)
        })
    }

    /// Copies the volume's newest snapshot, with its group. Pins keep them from the retention of later ones meanwhile.
    async fn copy_newest(
        &self,
        volume: VolumeId,
        site: Option<&SecondSite>,
        progress: &WorkProgress,
    ) -> Result<(), SnapshotError> {
        // The same for all operations, so that each cleans up after the one before.
        let (from, owner) = (self.repository, &format!("{SCHEDULED_COPY}{}", self.name));
        from.change(volume, |catalog| catalog.unpin(owner)).await?;
        let Some((schedule, to)) = site else { return Ok(()) };
        let ids = self.newest_group(volume).await?;
        let group: Vec<VolumeId> = ids.iter().filter_map(|id| volume_of(id)).collect();
        let copied = async {
            let mut lacking = Vec::new();
            for (&volume, id) in group.iter().zip(&ids) {
                if !to
                    .catalog(volume)
                    .await?
                    .entry(id)
                    .is_ok_and(|there| there.is_live() && there.is_consistent())
                {
                    from.update(volume, |catalog| catalog.pin(id, owner)).await?;
                    lacking.push(from.find(id).await?);
                }
            }
            for (volume, entry) in lacking {
                let copied = Box::pin(copy::copy(
                    [from, to],
                    (volume, &entry),
                    (owner, schedule.verify_bytes),
                    progress,
                ))
                .await;
                self.worker.unless_purged(&entry.snapshot.id, copied).await?;
            }
            // A long copy must not apply a retention that was changed meanwhile.
            retain(to, &find(self.control, &schedule.name).await?, &group).await
        };
        let copied = copied.await;
        for &volume in &group {
            from.change(volume, |catalog| catalog.unpin(owner)).await?;
        }
        self.worker.collect_purged(from, &group).await;
        copied?;
        // No worker sweeps a copy target.
        if to.catalog(volume).await?.has_expired(unix_millis()) {
            to.collect(volume, unix_millis()).await?;
        }
        to.prune_versions(volume).await;
        Ok(())
    }

    /// The ids of the schedule's last good snapshot of a volume and of its group. The very last may be published in part.
    async fn newest_group(&self, volume: VolumeId) -> Result<Vec<String>, SnapshotError> {
        let mut own: Vec<_> = self.repository.catalog(volume).await?.into_snapshots().collect();
        own.retain(|one| {
            one.is_live() && one.is_consistent() && one.snapshot.schedule == self.name
        });
        let mut lacking = None;
        'older: while let Some(entry) = own.pop() {
            let v1::Snapshot { id, group, .. } = entry.snapshot;
            for other in &group {
                if let Err(error) = self.repository.find(other).await {
                    if lacking.replace(error).is_some() {
                        break 'older;
                    }
                    continue 'older;
                }
            }
            return Ok(if group.is_empty() { vec![id] } else { group });
        }
        lacking.map_or(Ok(Vec::new()), Err)
    }
}
