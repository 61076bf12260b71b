//! Calls that set, list and delete snapshot schedules. `workers.rs` runs them, and `layers/schedules.rs` those of
//! local snapshots.

pub(crate) mod kind;

use crate::calls::capacity::reservations::check_ceilings;
use crate::calls::operations::ids::operation_id;
use crate::calls::volumes::groups::find_group;
use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::text::check_name;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::schedule::ScheduleRecord;
use ashlar_controlplane_core::state::schedule::copies::CopyRecord;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::project::project_of;
use kind::{error_of_kind, is_local_schedule, read_time_of_day};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The volumes of a group.
const VOLUMES: RangeInclusive<usize> = 1..=32;
/// A second to a year.
const INTERVAL_MILLIS: RangeInclusive<u64> = 1_000..=366 * 24 * 60 * 60 * 1_000;
/// The level from which every worker verifies as it goes.
const VERIFIES_SINCE: FeatureLevel = FeatureLevel(4);
/// Failed attempts from which a schedule shows its error: those of a dead letter.
const FAILING_AFTER: usize = 5;
const TIERS_MAX: usize = 8;
/// The time that a copy is given by default.
const COPY_MILLIS: u64 = 600_000;

pub(crate) fn set_snapshot_schedule(
    zone: &Zone,
    now: Now,
    request: &v1::SetSnapshotScheduleRequest,
) -> Result<CallStep, ApiError> {
    let wire = request.schedule.as_ref();
    let wire = wire.ok_or_else(|| api_error::invalid("schedule", "it is required"))?;
    let call = TokenNumber::SetSnapshotSchedule;
    let token = token(&request.client_token, call, &[&wire.encode_to_vec()])?;
    let is_repeated = zone.replayed(token.as_ref())?.is_some();
    let schedule = read_schedule(zone, wire)?;
    let name = schedule.name.clone();
    zone.state.check_schedule(&name, true).map_err(|refusal| errors::refusal(&refusal, None))?;
    let action = ZoneAction::Schedule { token, name, set: Some(schedule.clone()) };
    zone.check_level(now, &action, false)?;
    check_ceilings(zone, &action)?;
    let reply = |schedule| {
        let reply = v1::SetSnapshotScheduleResponse { schedule: Some(schedule), revision: None };
        Reply::SetSnapshotSchedule(reply)
    };
    if request.dry_run || is_repeated {
        // The first time of day counts from the schedule's creation.
        let planned = ScheduleRecord { succeeded_millis: zone.zone_millis(now), ..schedule };
        return Ok(CallStep::Done(reply(shown_schedule(zone, &planned))));
    }
    Ok(CallStep::commit(action, move |zone, _now, _done| {
        reply(shown_schedule(zone, zone.state.schedule(&schedule.name).unwrap_or(&schedule)))
    }))
}

pub(crate) fn delete_snapshot_schedule(
    zone: &Zone,
    request: &v1::DeleteSnapshotScheduleRequest,
) -> Result<CallStep, ApiError> {
    let (name, call) = (request.name.clone(), TokenNumber::DeleteSnapshotSchedule);
    let token = token(&request.client_token, call, &[name.as_bytes()])?;
    let reply = Reply::DeleteSnapshotSchedule(Default::default());
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(reply));
    }
    zone.state.check_schedule(&name, false).map_err(|refusal| errors::refusal(&refusal, None))?;
    if request.dry_run {
        return Ok(CallStep::Done(reply));
    }
    Ok(CallStep::commit(ZoneAction::Schedule { token, name, set: None }, |_, _, _| reply))
}

pub(crate) fn list_snapshot_schedules(zone: &Zone) -> Result<CallStep, ApiError> {
    let schedules = zone.state.schedules().map(|one| shown_schedule(zone, one)).collect();
    let reply = v1::ListSnapshotSchedulesResponse { schedules, revision: None };
    Ok(CallStep::Done(Reply::ListSnapshotSchedules(reply)))
}

fn read_schedule(zone: &Zone, wire: &v1::SnapshotSchedule) -> Result<ScheduleRecord, ApiError> {
    check_name(&wire.name)?;
    let named =
        if wire.group.is_empty() { wire.volumes.clone() } else { find_group(zone, &wire.group)? };
    let kept = wire.thin.iter().fold(wire.keep, |sum, tier| sum.saturating_add(tier.keep));
    for (is_good, field, problem) in [
        (!wire.name.is_empty(), "name", "it is required"),
        (
            if wire.all_volumes { named.is_empty() } else { VOLUMES.contains(&named.len()) },
            "volumes",
            "1 to 32, a group, or all",
        ),
        (INTERVAL_MILLIS.contains(&wire.interval_millis), "interval_millis", "a second to a year"),
        (
            wire.keep > 0 && kept <= 900,
            "keep",
            "1 to 900 in all: a volume has at most 1,000 snapshots",
        ),
    ] {
        if !is_good {
            return Err(api_error::invalid(field, problem));
        }
    }
    if wire.verify_bytes > 0 && zone.state.level() < VERIFIES_SINCE {
        let why = "verifying needs feature level 4: run `ashlar upgrade finalize`";
        return Err(ApiError::new(Reason::UnsupportedVersion, why));
    }
    let ids = named.iter().map(|name| zone.find(name).map(|volume| volume.id.to_string()));
    let volumes: Vec<String> = ids.collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect();
    let (name, keep) = (wire.name.clone(), wire.keep);
    let create = v1::CreateSnapshotRequest {
        schedule: name.clone(),
        keep,
        recut: true,
        verify_bytes: wire.verify_bytes,
        ..Default::default()
    };
    let (interval_millis, parameters) = (wire.interval_millis, create.encode_to_vec());
    Ok(ScheduleRecord {
        name,
        volumes,
        interval_millis,
        keep,
        parameters,
        is_local: is_local_schedule(zone, wire)?,
        time_of_day_millis: read_time_of_day(zone, wire)?,
        ..read_extras(zone, wire)?
    })
}

/// What feature level 4 has added.
fn read_extras(zone: &Zone, wire: &v1::SnapshotSchedule) -> Result<ScheduleRecord, ApiError> {
    let is_tier =
        |tier: &&v1::RetentionTier| tier.keep > 0 && tier.period_millis > wire.interval_millis;
    let thin: BTreeMap<_, _> =
        wire.thin.iter().filter(is_tier).map(|tier| (tier.period_millis, tier.keep)).collect();
    if thin.len() < wire.thin.len() || thin.len() > TIERS_MAX {
        let problem = format!(
            "up to {TIERS_MAX} different periods, each longer than the interval and kept at least once"
        );
        return Err(api_error::invalid("thin", problem));
    }
    let to = &wire.copy_to;
    if !to.is_empty() && !zone.members().settings().contains_key(&format!("snapshots.copy_to.{to}"))
    {
        return Err(api_error::invalid(
            "copy_to",
            "name a target first: `ashlar config set snapshots.copy_to.NAME LOCATION`",
        ));
    }
    let settings = zone.members().settings();
    if !to.is_empty()
        && settings.get(&format!("snapshots.copy_to.{to}")) == settings.get("snapshots.repository")
    {
        return Err(api_error::invalid("copy_to", "it is the zone's own repository"));
    }
    let forgets = |old: &ScheduleRecord| {
        (!old.thin.is_empty() && thin.is_empty()) || (old.copy.is_some() && to.is_empty())
    };
    if zone.state.schedule(&wire.name).is_some_and(forgets) {
        let why = "this would drop the schedule's --thin or --copy-to: repeat them, or delete the schedule first";
        return Err(ApiError::new(Reason::IncorrectState, why));
    }
    let age_max_millis = match wire.copy_age_max_millis {
        0 => 3 * wire.interval_millis + COPY_MILLIS,
        millis if millis > wire.interval_millis && !to.is_empty() => millis,
        _ => {
            return Err(api_error::invalid(
                "copy_age_max_millis",
                "more than the interval, and only with `copy_to`",
            ));
        }
    };
    let copy = (!to.is_empty()).then(|| CopyRecord {
        to: to.clone(),
        age_max_millis,
        ..Default::default()
    });
    let extras = ScheduleRecord {
        thin,
        copy,
        is_default: wire.all_volumes,
        group: wire.group.clone(),
        ..Default::default()
    };
    if extras != ScheduleRecord::default() {
        zone.check_feature(Feature::ManagedOperations)?;
    }
    Ok(extras)
}

/// The volumes that no schedule backs up. Counts by subtraction, because every status needs it.
pub(super) fn unscheduled_volumes(zone: &Zone) -> usize {
    let backups = || zone.state.schedules().filter(|one| !one.is_local);
    let named = backups().flat_map(|one| &one.volumes).filter_map(|id| id.parse().ok());
    let defaults = backups().filter(|one| one.is_default).map(|one| project_of(&one.name));
    let Some(projects) = defaults.collect::<Option<BTreeSet<_>>>() else { return 0 };
    let by_default =
        projects.into_iter().flat_map(|project| zone.state.volumes_of_project(project));
    let deleted = zone.state.recycled_volumes().map(|(volume, _)| volume.id);
    let others: BTreeSet<_> = named.chain(by_default).chain(deleted).collect();
    zone.state.volumes().count().saturating_sub(others.len())
}

/// The names of the schedules of each volume that is in any.
pub(crate) fn schedules_by_volume(zone: &Zone) -> BTreeMap<VolumeId, Vec<String>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for schedule in zone.state.schedules() {
        for volume in schedule.volumes.iter().filter_map(|id| id.parse().ok()) {
            all.entry(volume).or_default().push(schedule.name.clone());
        }
    }
    all
}

pub(crate) fn schedules_of(zone: &Zone, volume: &VolumeRecord) -> v1::VolumeSchedules {
    let id = volume.id.to_string();
    let own = zone
        .state
        .schedules()
        .filter(|one| one.volumes.contains(&id) || one.is_default_for(&volume.name));
    let shown = |one: &ScheduleRecord| v1::SnapshotSchedule {
        name: one.name.clone(),
        interval_millis: one.interval_millis,
        keep: one.keep,
        local: one.is_local,
        time_of_day_millis: one.time_of_day_millis,
        ..Default::default()
    };
    v1::VolumeSchedules { schedules: own.map(shown).collect() }
}

fn shown_schedule(zone: &Zone, schedule: &ScheduleRecord) -> v1::SnapshotSchedule {
    let name = |id: &String| {
        let volume = zone.state.volume(id.parse().ok()?)?;
        Some(zone.state.recycled(volume.id).map_or(&volume.name, |kept| &kept.name).clone())
    };
    v1::SnapshotSchedule {
        volumes: schedule.volumes.clone(),
        volume_names: schedule.volumes.iter().map(|id| name(id).unwrap_or_default()).collect(),
        ..brief_schedule(zone, schedule)
    }
}

pub(super) fn brief_schedule(zone: &Zone, schedule: &ScheduleRecord) -> v1::SnapshotSchedule {
    let last = Some(schedule.last_operation).filter(|number| *number > 0);
    let create = v1::CreateSnapshotRequest::decode(schedule.parameters.as_slice());
    let copy = schedule.copy.clone().unwrap_or_default();
    let mut failing = [schedule.last_operation, copy.operation]
        .into_iter()
        .filter_map(|number| zone.state.operation(number));
    let failing = failing.find(|last| !last.is_finished() && last.history.len() >= FAILING_AFTER);
    v1::SnapshotSchedule {
        verify_bytes: create.unwrap_or_default().verify_bytes,
        overdue_millis: 0,
        thin: schedule
            .thin
            .iter()
            .map(|(&period_millis, &keep)| v1::RetentionTier { period_millis, keep })
            .collect(),
        all_volumes: schedule.is_default,
        group: schedule.group.clone(),
        copy_to: copy.to,
        copy_age_max_millis: copy.age_max_millis,
        copied_unix_millis: copy.copied_millis,
        copy_overdue_millis: 0,
        error: error_of_kind(zone, schedule)
            .or(failing.map(|last| last.error.clone()))
            .unwrap_or_default(),
        local: schedule.is_local,
        time_of_day_millis: schedule.time_of_day_millis,
        volume_names: Vec::new(),
        name: schedule.name.clone(),
        volumes: Vec::new(),
        succeeded_unix_millis: schedule.succeeded_millis,
        interval_millis: schedule.interval_millis,
        keep: schedule.keep,
        next_unix_millis: schedule.next_millis().max(zone.state.clock_millis()),
        last_operation: last.map(|number| operation_id(zone, number)).unwrap_or_default(),
    }
}
