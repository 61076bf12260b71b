//! Reservations and quotas. A reservation holds nothing until the leader has found that all of it fits.

use crate::calls::capacity::quotas::{check_joins_project, check_with_snapshots};
use crate::calls::capacity::space::{informed, unpromised_part, unpromised_space, whole_space};
use crate::calls::capacity::usage::{CapacityWatch, PROJECTS_MAX};
use crate::calls::volumes::parameters::{checked_limits, copies_wanted};
use crate::errors::api_error;
use crate::health::words::age;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, configure};
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::liveness::{Absence, Verdict, Verdicts};
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::projects::{
    DAY_MILLIS, ProjectChange, ProjectRecord, ProjectVolumes, QuotaRecord, ReservationStep,
    project_of,
};
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_controlplane_core::state::{VolumeRecord, ZoneState};
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::{capacity, v1};
use ashlar_types::level::Feature;
use ashlar_types::message::load::{UNIT_BYTES, UNIT_COPIES};
use ashlar_types::{ByteSize, NodeId};

pub(super) const NO_RESERVATIONS: &str =
    "overcommit and reservations exclude each other, as a full store stops all projects";
const UNITS_MAX: u32 = 10_000_000;

/// What the zone has for a project.
pub(super) struct ProjectShare<'a> {
    record: &'a ProjectRecord,
    volumes: ProjectVolumes,
    /// The size of the volumes that it is promised and has not made yet.
    pub(super) unspent_bytes: u64,
    /// What it can make of them now.
    held_bytes: u64,
    /// The most that the zone could keep for it, beside the promises to others: by space, and by throughput.
    possible_units: [u64; 2],
}

/// Divides the size of the volumes that fit, and the units of throughput, among the promises: the oldest first.
pub(super) fn shares(
    state: &ZoneState,
    mut bytes: u64,
    mut throughput: u64,
) -> Vec<ProjectShare<'_>> {
    let mut records: Vec<_> = state.projects().collect();
    records.sort_by_key(|record| record.provisioned_millis);
    let volumes = if records.is_empty() { Default::default() } else { state.project_volumes() };
    let mut shares = Vec::new();
    for record in records {
        let (volumes, units) = (
            volumes.get(record.name.as_str()).copied().unwrap_or_default(),
            u64::from(record.provisioned),
        );
        let unspent_bytes =
            (units * UNIT_BYTES).saturating_sub(volumes.allocated_bytes / UNIT_COPIES);
        let held_bytes = unspent_bytes.min(bytes);
        let kept = u64::from(record.provisioned_throughput()).min(throughput);
        (bytes, throughput) = (bytes - held_bytes, throughput - kept);
        shares.push(ProjectShare {
            record,
            volumes,
            unspent_bytes,
            held_bytes,
            possible_units: [0, kept],
        });
    }
    for share in &mut shares {
        let space = share.volumes.allocated_bytes / UNIT_COPIES + share.held_bytes + bytes;
        share.possible_units = [space / UNIT_BYTES, share.possible_units[1] + throughput];
    }
    shares
}

impl ProjectShare<'_> {
    /// What the zone lacks for these units of space and of throughput.
    fn lacking(&self, space: u32, throughput: u32) -> [u64; 2] {
        let [has_space, has_throughput] = self.possible_units;
        [
            u64::from(space).saturating_sub(has_space),
            u64::from(throughput).saturating_sub(has_throughput),
        ]
    }

    fn is_degraded(&self) -> bool {
        self.lacking(self.record.provisioned, self.record.provisioned_throughput()) != [0, 0]
    }

    /// The units that have all that is wanted of them.
    fn effective_units(&self) -> u32 {
        let [space, throughput] =
            self.possible_units.map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        let throughput = throughput.min(self.record.provisioned_throughput());
        self.record.provisioned.min(space).min(throughput + self.record.space_units)
    }

    pub(super) fn describe(&self, at_millis: u64) -> v1::ProjectCapacity {
        let ProjectRecord {
            name, units, space_units, expires_millis, modified_millis, quota, ..
        } = self.record.clone();
        let state = match units {
            0 => v1::ReservationState::Unspecified,
            _ if self.is_degraded() => v1::ReservationState::Degraded,
            _ if self.record.is_pending() => v1::ReservationState::Pending,
            _ => v1::ReservationState::Provisioned,
        };
        let [space, throughput] = self.lacking(units, self.record.throughput());
        let lacks = [
            (space > 0).then(|| format!("space for {} more of volumes with three replicas: add nodes or disks", ByteSize(space * UNIT_BYTES))),
            (throughput > 0).then(|| format!("throughput for {throughput} more units: add nodes, measure them with `ashlar bench --sweep`, or set `deliverable_iops` and `deliverable_bytes_per_second`")),
        ];
        v1::ProjectCapacity {
            project: name,
            state: state.into(),
            units,
            effective_units: self.effective_units(),
            throughput_units: (space_units > 0).then(|| self.record.throughput()),
            lacks: lacks.into_iter().flatten().collect::<Vec<_>>().join("; "),
            left_millis: (expires_millis > 0).then(|| expires_millis.saturating_sub(at_millis)),
            decreases_left: u32::try_from(self.record.decreases_left(at_millis)).unwrap_or(0),
            modified_unix_millis: modified_millis,
            quota: Some(v1::ProjectQuota {
                volumes: quota.volumes,
                bytes: quota.bytes,
                snapshots: quota.snapshots,
                schedules: quota.schedules,
                copies: quota.copies,
                iops: quota.iops,
                bytes_per_second: quota.bytes_per_second,
            }),
            volumes: self.volumes.count,
            bytes: self.volumes.bytes,
            ..Default::default()
        }
    }
}

pub(super) fn without_record(state: &ZoneState, name: &str) -> v1::ProjectCapacity {
    let (mut record, volumes) =
        (ProjectRecord::default(), state.project_volumes().remove(name).unwrap_or_default());
    name.clone_into(&mut record.name);
    ProjectShare {
        record: &record,
        volumes,
        unspent_bytes: 0,
        held_bytes: 0,
        possible_units: [0; 2],
    }
    .describe(0)
}

pub(crate) fn check_project(name: &str) -> Result<(), ApiError> {
    let is_name = (1..=64).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    is_name.then_some(()).ok_or_else(|| {
        api_error::invalid("project", "a project's name has 1 to 64 of a-z A-Z 0-9 _ -")
    })
}

/// Explains a lack of space in a zone that has room.
pub(crate) fn beside_held(mut error: ApiError, held_bytes: u64) -> ApiError {
    if held_bytes > 0 {
        error.message += &format!(
            "; room for {} of volumes is reserved for other projects (`ashlar capacity list`)",
            ByteSize(held_bytes)
        );
    }
    error
}

/// Checks that the project of a volume with this name may get so many more volumes and bytes. The state machine
/// checks that again on apply, but without local snapshots.
pub(crate) fn check_quota(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    name: &str,
    volumes: u64,
    bytes: u64,
) -> Result<(), ApiError> {
    zone.state
        .check_quota(name, volumes, bytes)
        .map_err(|refusal| crate::errors::refusal(&refusal, None))?;
    project_of(name)
        .map_or(Ok(()), |project| check_with_snapshots(zone, capacity_watch, project, bytes, None))
}

/// Rejects early, and in dry runs, what the state machine would reject on apply.
pub(crate) fn check_ceilings(zone: &Zone, action: &ZoneAction) -> Result<(), ApiError> {
    zone.state.check_ceilings(action).map_err(|refusal| crate::errors::refusal(&refusal, None))
}

fn read_quota(zone: &Zone, quota: v1::ProjectQuota) -> Result<QuotaRecord, ApiError> {
    if capacity::has_ceilings(quota) && !zone.state.level().allows(Feature::ProjectCeilings) {
        let why = "a quota of schedules, copies, IOPS or bandwidth needs feature level 4: run `ashlar upgrade finalize`";
        return Err(ApiError::new(Reason::UnsupportedVersion, why));
    }
    let v1::ProjectQuota { volumes, bytes, snapshots, schedules, .. } = quota;
    let (copies, iops, bytes_per_second) = (quota.copies, quota.iops, quota.bytes_per_second);
    if [copies, iops, bytes_per_second].contains(&Some(0)) {
        return Err(api_error::invalid(
            "quota",
            "a ceiling is above 0; `ashlar quota clear` removes all",
        ));
    }
    checked_limits(iops, bytes_per_second)?;
    copies.map(|most| copies_wanted(most.try_into().unwrap_or(u32::MAX))).transpose()?;
    Ok(QuotaRecord { volumes, bytes, snapshots, schedules, copies, iops, bytes_per_second })
}

fn project_change(zone: &Zone, change: ProjectChange) -> Result<SettingChange, ApiError> {
    check_project(&change.name)?;
    if zone.state.project(&change.name).is_none() && zone.state.projects().len() >= PROJECTS_MAX {
        let text = format!("a zone has reservations or quotas for at most {PROJECTS_MAX} projects");
        return Err(ErrorReason::QuotaExceeded.error(&text).quota("zone", text));
    }
    Ok(SettingChange { project: Some(change), ..Default::default() })
}

pub(crate) fn reserve_capacity(
    zone: &Zone,
    now: Now,
    request: &v1::ReserveCapacityRequest,
) -> Result<CallStep, ApiError> {
    let (call, at_millis) = (
        (TokenNumber::ReserveCapacity, request.client_token.as_str(), request.dry_run),
        zone.command_millis(now),
    );
    configure(zone, now, call, (request, Reply::ReserveCapacity(Default::default())), || {
        let v1::ReserveCapacityRequest { project: name, units, life_millis, .. } = request.clone();
        if units > UNITS_MAX {
            return Err(api_error::invalid("units", format!("at most {UNITS_MAX}")));
        }
        if units > 0 && zone.state.overcommit_percent().is_some() {
            return Err(ErrorReason::IncorrectState.error(NO_RESERVATIONS));
        }
        if life_millis > 366 * DAY_MILLIS {
            return Err(api_error::invalid("life_millis", "at most a year, or no end"));
        }
        // Members of an earlier release ignore the field, and so does this one beside them.
        let is_split = zone.state.level().allows(Feature::ProjectCeilings);
        let throughput = request.throughput_units.filter(|_| is_split);
        let space_units = units.saturating_sub(throughput.unwrap_or(units));
        let expires_millis =
            if life_millis == 0 || units == 0 { 0 } else { at_millis + life_millis };
        if let Some(wait) = zone
            .state
            .project(&name)
            .filter(|known| known.is_lowered_by(units, space_units, expires_millis))
            .and_then(|known| known.next_decrease_in(at_millis))
        {
            let text = format!(
                "a reservation can be lowered or shortened four times in 24 hours; the next in {}",
                age(wait)
            );
            return Err(ErrorReason::QuotaExceeded
                .error(&text)
                .quota(&format!("project {name}"), text));
        }
        project_change(
            zone,
            ProjectChange {
                name,
                units: Some(units),
                space_units,
                expires_millis,
                ..Default::default()
            },
        )
    })
}

pub(crate) fn set_quota(
    zone: &Zone,
    now: Now,
    request: &v1::SetQuotaRequest,
) -> Result<CallStep, ApiError> {
    let call = (TokenNumber::SetQuota, request.client_token.as_str(), request.dry_run);
    configure(zone, now, call, (request, Reply::SetQuota(Default::default())), || {
        project_change(
            zone,
            ProjectChange {
                name: request.project.clone(),
                quota: Some(read_quota(zone, request.quota.unwrap_or_default())?),
                ..Default::default()
            },
        )
    })
}

/// The space for a volume with this name, and the size that is held for other projects.
pub(crate) fn space_for<'a>(
    zone: &'a Zone,
    lead: &'a Leadership,
    verdicts: &Verdicts,
    name: &str,
) -> (ZoneSpace<'a>, u64) {
    part_for(zone, lead, whole_space(zone, lead, verdicts), name)
}

/// The same within a given space.
pub(crate) fn part_for<'a>(
    zone: &'a Zone,
    lead: &'a Leadership,
    whole: ZoneSpace<'a>,
    name: &str,
) -> (ZoneSpace<'a>, u64) {
    if zone.state.projects().all(|project| project.provisioned == 0) {
        return (lead.for_volumes(whole, &zone.state, &zone.options).for_promises(), 0);
    }
    let space = unpromised_part(zone, lead, whole);
    let (own, others): (Vec<_>, Vec<_>) = shares(&zone.state, space.holdable(), 0)
        .into_iter()
        .partition(|share| project_of(name) == Some(&share.record.name));
    let unspent = others.iter().map(|share| share.unspent_bytes).sum();
    let rest = space.clone().holding(unspent);
    if own.iter().all(|share| share.held_bytes <= rest.holdable()) {
        return (rest, unspent);
    }
    // In a shortage the older promise is kept.
    let held = others.iter().map(|share| share.held_bytes).sum();
    (space.holding(held), held)
}

/// Refuses to move a volume into a project whose rules it would break, or out of one whose reservation would then
/// lack that space.
pub(crate) fn check_change_of_project(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    from: &str,
    volume: &VolumeRecord,
) -> Result<(), ApiError> {
    if project_of(from) != project_of(&volume.name) {
        check_joins_project(zone, capacity_watch, volume)?;
    }
    let old = project_of(from).filter(|old| project_of(&volume.name) != Some(old));
    if old.and_then(|old| zone.state.project(old)).is_none_or(|old| old.provisioned == 0) {
        return Ok(());
    }
    let (lead, verdicts) = informed(zone, capacity_watch, now)?;
    let (space, held) = space_for(zone, lead, &verdicts, &volume.name);
    let fits = space.holdable() * UNIT_COPIES
        >= volume.geometry.size_bytes() * u64::from(volume.copies_wanted);
    let full = || {
        ApiError::new(
            Reason::InsufficientVolumeCapacity,
            "the volume would leave the reservation that it is in",
        )
    };
    fits.then_some(()).ok_or_else(|| beside_held(full(), held))
}

/// The projects whose reservations would be degraded without these nodes.
pub(super) fn degraded_without(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    lost: &[NodeId],
    lead: &Leadership,
    mut verdicts: Verdicts,
) -> Vec<String> {
    let dead = Verdict::Dead { cause: "lost".into(), absence: Absence::Silent };
    verdicts.extend(lost.iter().map(|node| (*node, dead.clone())));
    let shares = shares(
        &zone.state,
        unpromised_space(zone, lead, &verdicts).holdable(),
        capacity_watch.throughput_units(&verdicts),
    );
    shares
        .into_iter()
        .filter(ProjectShare::is_degraded)
        .map(|share| share.record.name.clone())
        .collect()
}

/// The next step for a reservation. One at a time, so that two cannot be promised the same.
pub(crate) fn reservation_step(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
) -> Option<SettingChange> {
    zone.state.projects().find(|one| one.is_pending() || one.expires_millis > 0)?;
    let at_millis = zone.command_millis(now);
    let of_time = |one: &ProjectRecord| {
        let reminder = (one.expires_millis.saturating_sub(one.modified_millis) / 4).min(DAY_MILLIS);
        match one.expires_millis {
            0 => None,
            _ if zone.state.is_on_hold() => None,
            end if end <= at_millis => Some(ReservationStep::Expire),
            end => {
                (!one.is_reminded && end - reminder <= at_millis).then_some(ReservationStep::Remind)
            }
        }
    };
    let (record, step) =
        zone.state.projects().find_map(|one| Some((one, of_time(one)?))).or_else(|| {
            zone.state.projects().find(|one| one.is_pending())?;
            let (lead, verdicts) = informed(zone, capacity_watch, now).ok()?;
            let space = unpromised_space(zone, lead, &verdicts);
            let shares =
                shares(&zone.state, space.holdable(), capacity_watch.throughput_units(&verdicts))
                    .into_iter();
            let fitting = shares.filter(|share| {
                let record = share.record;
                record.is_pending() && share.lacking(record.units, record.throughput()) == [0, 0]
            });
            Some((
                fitting.map(|share| share.record).min_by_key(|record| record.modified_millis)?,
                ReservationStep::Provision,
            ))
        })?;
    let (name, units, expires_millis) =
        (record.name.clone(), Some(record.units), record.expires_millis);
    Some(SettingChange {
        project: Some(ProjectChange {
            name,
            units,
            expires_millis,
            step: step.into(),
            quota: None,
            space_units: record.space_units,
        }),
        ..Default::default()
    })
}
