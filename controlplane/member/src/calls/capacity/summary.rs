//! The capacity of a zone and of its projects, as operators see it.

use crate::calls::capacity::misplaced::copies_by_class;
use crate::calls::capacity::overcommit::overcommit_summary;
use crate::calls::capacity::quotas::snapshot_use;
use crate::calls::capacity::reservations;
use crate::calls::capacity::space::{informed, unpromised_space};
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::degraded::fits_degraded;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::liveness::{self, Verdicts};
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::state::{
    CHUNKS_PER_ZONE_MAX, NODES_MAX, REPLICAS_PER_NODE_MAX, VOLUMES_MAX,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::project::project_of;

/// `None` unless this is an informed leader.
pub(crate) fn capacity_summary(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
) -> Option<v1::CapacitySummary> {
    let (lead, verdicts) = informed(zone, capacity_watch, now).ok()?;
    let space = unpromised_space(zone, lead, &verdicts);
    let shares = reservations::shares(
        &zone.state,
        space.holdable(),
        capacity_watch.throughput_units(&verdicts),
    );
    let rest = space.clone().holding(shares.iter().map(|share| share.unspent_bytes).sum());
    let ledger_of = |class| {
        let ledger = ledger(zone, capacity_watch, lead, verdicts.clone(), [&space, &rest], class);
        let fits = fits_degraded(zone, now, (lead, &verdicts), class).unwrap_or(ledger.fits);
        v1::CapacityLedger { fits, ..ledger }
    };
    let mut ledger = ledger_of("");
    let overcommit = overcommit_summary(zone, lead);
    ledger.full_in_millis = match overcommit {
        Some(_) => capacity_watch.written.millis_for(ledger.free),
        None => capacity_watch.allocated.millis_for(ledger.free),
    };
    let copies = copies_by_class(zone);
    let classes = zone.state.classes().into_iter().map(|class| v1::ClassCapacity {
        drive_class: class.into(),
        ledger: Some(ledger_of(class)),
        copies_max: copies.get(class).map_or(0, |most| (*most).into()),
    });
    let at_millis = zone.state.clock_millis().max(now.wall_millis);
    let mut projects: Vec<_> = shares.iter().map(|share| share.describe(at_millis)).collect();
    projects.sort_by(|one, other| one.project.cmp(&other.project));
    let snapshots = snapshot_use(zone);
    for project in &mut projects {
        let local = snapshots.get(project.project.as_str()).copied().unwrap_or_default();
        project.local_snapshot_bytes = local.bytes;
        project.snapshots = local.count + capacity_watch.repository_count(&project.project);
    }
    Some(v1::CapacitySummary {
        conversions: capacity_watch.conversions(),
        lost_chunks: capacity_watch.lost_chunks(),
        ledger: Some(ledger),
        classes: classes.collect(),
        projects,
        overcommit,
        default_copies: zone.state.default_copies().into(),
        survival: capacity_watch.survival_summary(zone),
    })
}

/// The ledger of a class, or of the zone, from the space before and after reservations.
fn ledger(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    lead: &Leadership,
    mut verdicts: Verdicts,
    spaces: [&ZoneSpace<'_>; 2],
    class: &str,
) -> v1::CapacityLedger {
    verdicts.retain(|node, _| zone.state.is_in_class(*node, class));
    let [space, rest] = spaces.map(|space| space.clone().of_class(class));
    let (totals, free) = if zone.state.overcommit_percent().is_some() {
        let totals = lead.space_for_volumes(&zone.state, &verdicts, &zone.options).totals();
        (totals, totals.left)
    } else {
        (space.totals(), rest.totals().left)
    };
    let reported = verdicts.keys().filter_map(|node| Some(lead.seen.node(*node)?.space()));
    let (physical, written) = reported.fold((0_u64, 0_u64), |sum, (capacity, used)| {
        (sum.0.saturating_add(capacity), sum.1.saturating_add(used))
    });
    v1::CapacityLedger {
        physical,
        quarantined: physical.saturating_sub(totals.capacity),
        allocated: totals
            .capacity
            .saturating_sub(totals.headroom + totals.left)
            .max(totals.promised),
        headroom: totals.headroom,
        reserved: totals.left - free,
        free,
        written,
        rebuild_bytes_per_second: capacity_watch
            .sum(&verdicts, |survey| survey.rebuild_bytes_per_second),
        full_in_millis: None,
        throughput_units: capacity_watch.throughput_units(&verdicts),
        fits: rest.holdable_with(zone.state.default_copies().into()),
        promisable: Some(rest.totals().left),
    }
}

pub(crate) fn get_capacity(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::GetCapacityRequest,
) -> Result<CallStep, ApiError> {
    let (lead, verdicts) = informed(zone, capacity_watch, now)?;
    let mut capacity = capacity_summary(zone, capacity_watch, now).unwrap_or_default();
    let mut limits = Vec::new();
    if request.project.is_empty() {
        limits = limits_of_processes(zone, capacity_watch, lead, &verdicts);
    } else {
        reservations::check_project(&request.project)?;
        let known = capacity.projects.drain(..).find(|one| one.project == request.project);
        let known =
            known.unwrap_or_else(|| reservations::without_record(&zone.state, &request.project));
        capacity.projects = vec![v1::ProjectCapacity {
            usage: capacity_watch.usage_of(&zone.state, &request.project),
            ..known
        }];
    }
    for project in &capacity.projects {
        let (of, quota) =
            (format!("project {}", project.project), project.quota.unwrap_or_default());
        let is_own = |name: &str| project_of(name) == Some(&project.project);
        let schedules = zone.state.schedules().filter(|one| is_own(&one.name)).count();
        let rows = [
            ("volumes", project.volumes, quota.volumes),
            ("bytes", project.bytes + project.local_snapshot_bytes, quota.bytes),
            ("snapshots", project.snapshots, quota.snapshots),
            ("schedules", schedules as u64, quota.schedules),
        ];
        limits.extend(rows.into_iter().filter_map(|(what, used, limit)| {
            Some(v1::LimitUse { of: of.clone(), what: what.into(), used, limit: limit? })
        }));
    }
    Ok(CallStep::Done(Reply::GetCapacity(v1::GetCapacityResponse {
        part_of: zone.directory.part_of(zone.id()),
        capacity: Some(capacity),
        limits,
        revision: None,
    })))
}

fn limits_of_processes(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    lead: &Leadership,
    verdicts: &Verdicts,
) -> Vec<v1::LimitUse> {
    let row = |of: &str, what: &str, used: usize, limit: usize| v1::LimitUse {
        of: of.into(),
        what: what.into(),
        used: used as u64,
        limit: limit as u64,
    };
    let chunks =
        zone.state.volumes().map(|volume| zone.state.chunk_count(volume.id) as usize).sum();
    let mut all = vec![
        row("zone", "volumes", zone.state.volumes().count(), VOLUMES_MAX),
        row("zone", "chunks", chunks, CHUNKS_PER_ZONE_MAX),
        row("zone", "nodes", zone.state.nodes().count(), NODES_MAX),
        row("zone", "client tokens", zone.state.token_count(), zone.state.tokens_for_volumes_max()),
        row(
            "zone",
            "queue of uncommitted changes",
            lead.pending.len(),
            crate::admission::PENDING_MAX,
        ),
    ];
    for node in zone.state.nodes().map(|record| record.node) {
        all.push(row(
            &node.to_string(),
            "replicas",
            zone.state.replicas_on(node),
            REPLICAS_PER_NODE_MAX,
        ));
        let own = capacity_watch
            .survey(node)
            .filter(|_| verdicts.get(&node).is_some_and(liveness::Verdict::can_follow))
            .into_iter()
            .flat_map(|survey| survey.limits.clone());
        all.extend(own.map(|limit| v1::LimitUse { of: node.to_string(), ..limit }));
    }
    all
}
