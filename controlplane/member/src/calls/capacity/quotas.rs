//! The parts of quotas that only the leader can check, because they rest on what nodes and workers report: the bytes
//! that local snapshots hold, and the number of snapshots of both kinds (docs/operate/capacity.md).
//!
//! A revert is never checked here. Its undo counts afterwards, but no quota stands in the way back.

use crate::errors::{self, api_error};
use crate::leader::leading;
use crate::{Member, Now};
use ashlar_controlplane_core::place::snapshot_use::{SnapshotCharge, SnapshotMeter};
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::projects::project_of;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::{ByteSize, Time, VolumeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// By project: how many snapshots the repository had, when a worker told so, and how old the count was then.
pub(crate) type RepositoryCounts = BTreeMap<String, (u64, Time, Duration)>;

fn exceeded(project: &str, has: &str) -> ApiError {
    let text = format!("that would exceed the quota of project {project}, which has {has}");
    ErrorReason::QuotaExceeded.error(&text).quota(&format!("project {project}"), text)
}

impl Member {
    pub(crate) fn note_repository_counts(&mut self, now: Now, counts: &[v1::ProjectSnapshotCount]) {
        let (state, known) = (&self.state, &mut leading(&mut self.lead).repository_counts);
        let has_quota =
            |project: &str| state.project(project).is_some_and(|one| one.quota.snapshots.is_some());
        known.retain(|project, _| has_quota(project));
        for count in counts.iter().filter(|count| has_quota(&count.project)) {
            let age = Duration::from_millis(count.age_millis);
            let is_newer = |(_, told, age_then): &(u64, Time, Duration)| {
                age <= now.time.since(*told).saturating_add(*age_then)
            };
            if known.get(&count.project).is_none_or(is_newer) {
                known.insert(count.project.clone(), (count.snapshots, now.time, age));
            }
        }
    }

    /// 0 until a worker has counted: local snapshots must not depend on a repository that works.
    pub(super) fn repository_count(&self, project: &str) -> u64 {
        let known = self.lead.as_ref().and_then(|lead| lead.repository_counts.get(project));
        known.map_or(0, |(count, ..)| *count)
    }

    fn snapshot_meter(&self) -> Option<SnapshotMeter<'_>> {
        Some(SnapshotMeter::new(&self.state, &self.lead.as_ref()?.seen.written))
    }

    /// The local snapshots of each project that has a quota on bytes or on snapshots.
    pub(crate) fn snapshot_use(&self) -> BTreeMap<&str, SnapshotCharge> {
        let has_quota = |project: &str| {
            let quota = self.state.project(project).map(|one| one.quota);
            quota.is_some_and(|quota| quota.bytes.or(quota.snapshots).is_some())
        };
        let meter = self.state.projects().next().and_then(|_| self.snapshot_meter());
        meter.map(|meter| meter.of_projects(has_quota)).unwrap_or_default()
    }

    /// Checks that a project may get so many more bytes of volumes, and these local snapshots. With `added`, the
    /// bytes are checked even if they do not rise: a snapshot that replaces another may hold more than that one did.
    pub(super) fn check_with_snapshots(
        &self,
        project: &str,
        volume_bytes: u64,
        added: Option<SnapshotCharge>,
    ) -> Result<(), ApiError> {
        let Some(quota) = self.state.project(project).map(|one| one.quota) else { return Ok(()) };
        let Some(meter) = self.snapshot_meter() else { return Err(self.not_leader()) };
        let has = meter.of_projects(|other| other == project).remove(project).unwrap_or_default();
        let (more, stored) = (added.unwrap_or_default(), self.repository_count(project));
        if let Some(limit) = quota.snapshots
            && more.count > 0
            && has.count + stored + more.count > limit
        {
            let has = format!(
                "{} snapshots of {limit}: {} local ones, and {stored} in the repository with its recycle bin; \
                 delete some with `ashlar snapshot delete --purge`",
                has.count + stored,
                has.count
            );
            return Err(exceeded(project, &has));
        }
        let has_snapshots = added.is_some() || has != SnapshotCharge::default();
        let is_growing = added.is_some() || volume_bytes > 0;
        let Some(limit) = quota.bytes.filter(|_| has_snapshots && is_growing) else {
            return Ok(());
        };
        if self.observations().and_then(|seen| seen.written.total()).is_none() {
            return Err(api_error::just_elected());
        }
        let volumes = self.state.project_volumes().get(project).map_or(0, |sum| sum.bytes);
        let needed = volume_bytes.saturating_add(more.bytes);
        if (volumes + has.bytes).saturating_add(needed) <= limit {
            return Ok(());
        }
        let has = format!(
            "{} of {}: {} in volumes, and {} in their local snapshots; this needs {} more. Delete local \
             snapshots or volumes (`ashlar snapshot list --local`)",
            ByteSize(volumes + has.bytes),
            ByteSize(limit),
            ByteSize(volumes),
            ByteSize(has.bytes),
            ByteSize(needed)
        );
        Err(exceeded(project, &has))
    }

    /// Checks a new local snapshot of these volumes. `schedule` takes it, and may be empty.
    pub(crate) fn check_snapshot_quota(
        &self,
        volumes: &[VolumeId],
        schedule: &str,
    ) -> Result<(), ApiError> {
        let Some(meter) = self.state.projects().next().and_then(|_| self.snapshot_meter()) else {
            return Ok(());
        };
        let mut added = BTreeMap::<&str, SnapshotCharge>::new();
        for volume in volumes.iter().filter_map(|id| self.state.volume(*id)) {
            let Some(project) = project_of(&volume.name) else { continue };
            let replaced = self.state.replaced_snapshots(volume.id, schedule).len();
            let (now, then) = (meter.of_volume(volume.id), meter.after(volume.id, 1, replaced));
            // A schedule whose `keep` was lowered must get to its retention, which is the way below the quota.
            if then.count >= now.count {
                let sum = added.entry(project).or_default();
                sum.count += then.count - now.count;
                sum.bytes += then.bytes.saturating_sub(now.bytes);
            }
        }
        added
            .into_iter()
            .try_for_each(|(project, more)| self.check_with_snapshots(project, 0, Some(more)))
    }

    /// Holds a volume that leaves the recycle bin under a name of another project to the rules for a new volume there.
    pub(crate) fn check_joins_project(&self, volume: &VolumeRecord) -> Result<(), ApiError> {
        let (id, name) = (volume.id, &volume.name);
        if self.state.base_of(id).is_some() || self.state.clones_of(id).next().is_some() {
            return Err(ErrorReason::IncorrectState.error(format!(
                "a linked clone can read its parent, so neither can move to another project: undelete {id} \
                 within its project, and run `ashlar volume flatten` on the clone first"
            )));
        }
        let copies = self.state.copies_target(id).unwrap_or(volume.copies_wanted.into());
        let bytes = self.state.quota_bytes(volume);
        self.state
            .check_copies(name, copies.into())
            .and_then(|()| self.state.check_quota(name, 1, bytes))
            .map_err(|refusal| errors::refusal(&refusal, None))?;
        let own = self.snapshot_meter().map(|meter| meter.of_volume(id));
        let own = own.filter(|own| own.count > 0);
        project_of(name).map_or(Ok(()), |project| self.check_with_snapshots(project, bytes, own))
    }
}
