//! The parts of quotas that only the leader can check, because they rest on what nodes and workers report: the bytes
//! that local snapshots hold, and the number of snapshots of both kinds (docs/operate/capacity.md).
//!
//! A revert is never checked here. Its undo counts afterwards, but no quota stands in the way back.

use crate::calls::capacity::usage::CapacityWatch;
use crate::errors::{self, api_error};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::place::snapshot_use::{SnapshotCharge, SnapshotMeter};
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::projects::project_of;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_types::{ByteSize, VolumeId};
use std::collections::BTreeMap;

fn exceeded(project: &str, has: &str) -> ApiError {
    let text = format!("that would exceed the quota of project {project}, which has {has}");
    ErrorReason::QuotaExceeded.error(&text).quota(&format!("project {project}"), text)
}

fn snapshot_meter(zone: &Zone) -> Option<SnapshotMeter<'_>> {
    Some(SnapshotMeter::new(&zone.state, &zone.lead.as_ref()?.seen.written))
}

/// The local snapshots of each project that has a quota on bytes or on snapshots.
pub(crate) fn snapshot_use(zone: &Zone) -> BTreeMap<&str, SnapshotCharge> {
    let has_quota = |project: &str| {
        let quota = zone.state.project(project).map(|one| one.quota);
        quota.is_some_and(|quota| quota.bytes.or(quota.snapshots).is_some())
    };
    let meter = zone.state.projects().next().and_then(|_| snapshot_meter(zone));
    meter.map(|meter| meter.of_projects(has_quota)).unwrap_or_default()
}

/// Checks that a project may get so many more bytes of volumes, and these local snapshots. With `added`, the
/// bytes are checked even if they do not rise: a snapshot that replaces another may hold more than that one did.
pub(super) fn check_with_snapshots(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    project: &str,
    volume_bytes: u64,
    added: Option<SnapshotCharge>,
) -> Result<(), ApiError> {
    let Some(quota) = zone.state.project(project).map(|one| one.quota) else { return Ok(()) };
    let Some(meter) = snapshot_meter(zone) else { return Err(zone.not_leader()) };
    let has = meter.of_projects(|other| other == project).remove(project).unwrap_or_default();
    let (more, stored) = (added.unwrap_or_default(), capacity_watch.repository_count(project));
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
    if zone.observations().and_then(|seen| seen.written.total()).is_none() {
        return Err(api_error::just_elected());
    }
    let volumes = zone.state.project_volumes().get(project).map_or(0, |sum| sum.bytes);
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
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    volumes: &[VolumeId],
    schedule: &str,
) -> Result<(), ApiError> {
    let Some(meter) = zone.state.projects().next().and_then(|_| snapshot_meter(zone)) else {
        return Ok(());
    };
    let mut added = BTreeMap::<&str, SnapshotCharge>::new();
    for volume in volumes.iter().filter_map(|id| zone.state.volume(*id)) {
        let Some(project) = project_of(&volume.name) else { continue };
        let replaced = zone.state.replaced_snapshots(volume.id, schedule).len();
        let (now, then) = (meter.of_volume(volume.id), meter.after(volume.id, 1, replaced));
        // A schedule whose `keep` was lowered must get to its retention, which is the way below the quota.
        if then.count >= now.count {
            let sum = added.entry(project).or_default();
            sum.count += then.count - now.count;
            sum.bytes += then.bytes.saturating_sub(now.bytes);
        }
    }
    added.into_iter().try_for_each(|(project, more)| {
        check_with_snapshots(zone, capacity_watch, project, 0, Some(more))
    })
}

/// Holds a volume that leaves the recycle bin under a name of another project to the rules for a new volume there.
pub(super) fn check_joins_project(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    volume: &VolumeRecord,
) -> Result<(), ApiError> {
    let (id, name) = (volume.id, &volume.name);
    if zone.state.base_of(id).is_some() || zone.state.clones_of(id).next().is_some() {
        return Err(ErrorReason::IncorrectState.error(format!(
            "a linked clone can read its parent, so neither can move to another project: undelete {id} \
             within its project, and run `ashlar volume flatten` on the clone first"
        )));
    }
    let copies = zone.state.copies_target(id).unwrap_or(volume.copies_wanted.into());
    let bytes = zone.state.quota_bytes(volume);
    zone.state
        .check_copies(name, copies.into())
        .and_then(|()| zone.state.check_quota(name, 1, bytes))
        .map_err(|refusal| errors::refusal(&refusal, None))?;
    let own = snapshot_meter(zone).map(|meter| meter.of_volume(id));
    let own = own.filter(|own| own.count > 0);
    project_of(name)
        .map_or(Ok(()), |project| check_with_snapshots(zone, capacity_watch, project, bytes, own))
}

/// Checks the quota for creating or growing a volume, before placement.
pub(crate) fn check_quota_of_volumes(zone: &Zone, now: Now) -> Result<(), ApiError> {
    let at_millis = zone.command_millis(now);
    let wait_millis = zone.state.throttled_millis(zone.state.tokens_for_volumes_max(), at_millis);
    wait_millis.map_or(Ok(()), |wait_millis| Err(api_error::too_many_calls(wait_millis)))
}
