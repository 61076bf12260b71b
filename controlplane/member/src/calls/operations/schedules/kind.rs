//! Which kind of snapshots a schedule takes, and at which time of day.
//!
//! A zone without a repository has no workers, so none of its schedules may leave an operation to one.

use crate::errors::api_error;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent, OperationStage};
use ashlar_controlplane_core::state::projects::DAY_MILLIS;
use ashlar_controlplane_core::state::schedule::ScheduleRecord;
use ashlar_controlplane_core::state::schedule::local::LOCAL_KEEP_MAX;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::texts::OperationSubject;

const REPOSITORY: &str = "snapshots.repository";
const SET_REPOSITORY: &str = "run `ashlar config set snapshots.repository LOCATION`";

/// Whether the zone's settings or any member's file names a repository. `None`: some files are unknown, and none
/// of the others does.
fn has_repository(zone: &Zone) -> Option<bool> {
    let members = zone.members();
    if members.settings().contains_key(REPOSITORY) {
        return Some(true);
    }
    let files: Vec<_> = members.addresses.keys().map(|id| zone.file_of(id)).collect();
    let is_named = files.iter().flatten().any(|file| file.contains_key(REPOSITORY));
    (is_named || files.iter().all(Option::is_some)).then_some(is_named)
}

/// Whether a schedule that is being set takes local snapshots: if it asks for that, or if there is no repository.
pub(super) fn is_local_schedule(
    zone: &Zone,
    wire: &v1::SnapshotSchedule,
) -> Result<bool, ApiError> {
    // While a member is away, a repository that workers have used before may be in its file.
    let has_repository = has_repository(zone).unwrap_or(!zone.state.repository().is_empty());
    if has_repository && !wire.local {
        return Ok(false);
    }
    let objection = if !wire.thin.is_empty() || !wire.copy_to.is_empty() || wire.verify_bytes > 0 {
        Some("a schedule of local snapshots has no --thin, --copy-to or --verify".to_owned())
    } else if wire.keep as usize > LOCAL_KEEP_MAX {
        Some(format!("a schedule keeps at most {LOCAL_KEEP_MAX} local snapshots"))
    } else {
        None
    };
    if wire.local {
        objection.map_or(Ok(()), |why| Err(api_error::invalid("local", why)))?;
        zone.check_feature(Feature::LocalSchedules)?;
    } else if let Some(why) = objection.or_else(|| {
        let is_too_early = !zone.state.level().allows(Feature::LocalSchedules);
        is_too_early.then(|| "schedules of local snapshots need feature level 5".to_owned())
    }) {
        let why = format!("the zone has no repository, and {why}: {SET_REPOSITORY}");
        return Err(ErrorReason::NoRepository.error(why).with("configured", "false"));
    }
    if has_repository && zone.state.schedule(&wire.name).is_some_and(|old| !old.is_local) {
        return Err(ErrorReason::IncorrectState.error(format!(
            "schedule {} takes backups, which this would end: choose another name, or delete that schedule first",
            wire.name
        )));
    }
    Ok(true)
}

pub(super) fn read_time_of_day(
    zone: &Zone,
    wire: &v1::SnapshotSchedule,
) -> Result<Option<u64>, ApiError> {
    let Some(millis) = wire.time_of_day_millis else { return Ok(None) };
    let interval = wire.interval_millis;
    if millis >= DAY_MILLIS {
        return Err(api_error::invalid("time_of_day_millis", "less than 24 hours"));
    }
    if !interval.is_multiple_of(DAY_MILLIS) && !DAY_MILLIS.is_multiple_of(interval) {
        let problem =
            "with a time of day, the interval is whole days or divides a day, such as 7d or 6h";
        return Err(api_error::invalid("interval_millis", problem));
    }
    zone.check_feature(Feature::LocalSchedules)?;
    Ok(Some(millis))
}

/// Why a schedule takes no snapshots, if no operation can tell that.
pub(super) fn error_of_kind(zone: &Zone, schedule: &ScheduleRecord) -> Option<String> {
    if schedule.is_local {
        return zone.lead.as_ref()?.owed_snapshots.error_of(&zone.state, &schedule.name);
    }
    (has_repository(zone, ) == Some(false)).then(|| {
        format!("the zone has no repository: {SET_REPOSITORY}, or set the schedule again for local snapshots")
    })
}

/// Without a repository, keeps schedules from starting operations, and cancels those that no worker has begun.
/// They were started by an earlier release, or before the repository was unset.
pub(crate) fn stop_backups_without_repository(zone: &Zone, actions: &mut Vec<ZoneAction>) {
    let is_run = |action: &ZoneAction| matches!(action, ZoneAction::RunSchedules {});
    let waiting = zone.state.operations().filter(|one| {
        one.stage() == OperationStage::Pending
            && one.attempt == 0
            && OperationSubject::decode(&one.subject).schedule().is_some()
    });
    let waiting: Vec<u64> = waiting.map(|one| one.number).collect();
    if (waiting.is_empty() && !actions.iter().any(is_run)) || has_repository(zone) != Some(false) {
        return;
    }
    actions.retain(|action| !is_run(action));
    actions.extend(waiting.into_iter().map(|number| ZoneAction::Operate {
        token: None,
        change: OperationChange::of(OperationEvent::Cancel, number),
    }));
}
