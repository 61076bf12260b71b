//! `ListIncidents` and `GetIncident`. A project learns nothing about hosts, or about other projects.

use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::incident::KEPT_MILLIS;
use ashlar_controlplane_core::state::incident::periods::PeriodSet;
use ashlar_controlplane_core::state::incident::record::{ImpactRecord, IncidentRecord};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::level::Feature;
use ashlar_types::project::project_of;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// More would not fit into a message that every gRPC client takes.
const VOLUMES_SHOWN_MAX: usize = 10_000;

fn asker(project: &str) -> Option<&str> {
    Some(project).filter(|project| !project.is_empty())
}

fn volume_impact((id, impact): (VolumeId, &ImpactRecord), millis: u64) -> v1::VolumeImpact {
    let (stuck, always) = (impact.stuck.with_open(impact.stuck_since, millis), &(0..u64::MAX));
    v1::VolumeImpact {
        id: id.to_string(),
        name: impact.name.clone(),
        stuck_millis: stuck.millis_in(always),
        degraded_millis: impact.degraded.with_open(impact.degraded_since, millis).millis_in(always),
        stuck: stuck
            .periods
            .iter()
            .map(|one| v1::Period { from_millis: one.from, to_millis: one.to })
            .collect(),
    }
}

fn visible_incidents<'a>(
    zone: &'a Zone,
    now: Now,
    project: Option<&str>,
) -> Result<Vec<&'a IncidentRecord>, ApiError> {
    zone.check_feature(Feature::Incidents)?;
    let millis = zone.zone_millis(now);
    let is_concerned = |one: &IncidentRecord| {
        project.is_none_or(|own| one.projects.contains_key(own))
            || one.notices_for(project).next().is_some()
    };
    Ok(zone.state.incidents().filter(|one| one.is_kept(millis) && is_concerned(one)).collect())
}

pub(super) fn find_incident<'a>(
    zone: &'a Zone,
    now: Now,
    id: &str,
    project: Option<&str>,
) -> Result<&'a IncidentRecord, ApiError> {
    let found = visible_incidents(zone, now, project)?
        .into_iter()
        .find(|one| zone.incident_id(one.number) == id);
    found.ok_or_else(|| {
        ErrorReason::IncidentNotFound.error("no such incident; see `ashlar incident list`")
    })
}

/// When each project had a stuck volume, up to now.
fn downtimes(zone: &Zone, millis: u64) -> BTreeMap<&str, PeriodSet> {
    let mut all: BTreeMap<_, _> =
        zone.state.downtimes().map(|(name, stuck)| (name, stuck.clone())).collect();
    for (_, impact) in
        zone.state.open_incident().into_iter().flat_map(|open| zone.state.impacts(open.number))
    {
        if let Some(since) = impact.stuck_since {
            all.entry(impact.project()).or_default().add(since..millis, usize::MAX);
        }
    }
    all
}

fn brief_incident(zone: &Zone, incident: &IncidentRecord, project: Option<&str>) -> v1::Incident {
    let counts =
        project.map_or(incident.all, |own| incident.projects.get(own).copied().unwrap_or_default());
    let cause = match incident.cause.text.as_str() {
        _ if project.is_some() => "",
        "" if counts.stuck > 0 => "requests waited, although no node was down",
        "" if counts.affected > 0 => "replicas fell behind, although no node was down",
        "" => "declared by an operator",
        text => text,
    };
    v1::Incident {
        id: zone.incident_id(incident.number),
        began_unix_millis: incident.began_millis,
        ended_unix_millis: if incident.is_open { 0 } else { incident.troubled_millis },
        cause: cause.into(),
        affected_volumes: counts.affected,
        stuck_volumes: counts.stuck,
        notices: Vec::from_iter(
            incident.notices_for(project).last().map(|last| zone.shown_notice(incident, last)),
        ),
        ..Default::default()
    }
}

pub(crate) fn list_incidents(
    zone: &Zone,
    now: Now,
    request: &v1::ListIncidentsRequest,
) -> Result<CallStep, ApiError> {
    let (project, millis) = (asker(&request.project), zone.zone_millis(now));
    let incidents = visible_incidents(zone, now, project)?
        .into_iter()
        .map(|one| brief_incident(zone, one, project))
        .collect();
    let (downtimes, mut since) = (downtimes(zone, millis), BTreeMap::new());
    let created = zone
        .state
        .listed_volumes()
        .map(|one| (project_of(&one.name).unwrap_or_default(), one.created_millis));
    let stuck =
        downtimes.iter().filter_map(|(name, stuck)| Some((*name, stuck.periods.first()?.from)));
    for (name, at) in
        created.chain(stuck).filter(|(name, _)| project.is_none_or(|own| own == *name))
    {
        since.entry(name).and_modify(|first| *first = at.min(*first)).or_insert(at);
    }
    let availability = since.into_iter().map(|(name, since)| {
        let window_millis = millis.saturating_sub(since).min(KEPT_MILLIS);
        let stuck_millis = downtimes
            .get(name)
            .map_or(0, |stuck| stuck.millis_in(&(millis - window_millis..millis)));
        v1::ProjectAvailability { project: name.into(), window_millis, stuck_millis }
    });
    let reply = v1::ListIncidentsResponse {
        incidents,
        availability: availability.collect(),
        revision: None,
    };
    Ok(CallStep::Done(Reply::ListIncidents(reply)))
}

pub(crate) fn get_incident(
    zone: &Zone,
    now: Now,
    request: &v1::GetIncidentRequest,
) -> Result<CallStep, ApiError> {
    let (project, millis) = (asker(&request.project), zone.zone_millis(now));
    let (found, downtimes) =
        (find_incident(zone, now, &request.incident, project)?, downtimes(zone, millis));
    let is_visible = |name: &str| project.is_none_or(|own| own == name);
    let during = found.began_millis..if found.is_open { millis } else { found.troubled_millis };
    let projects =
        found.projects.iter().filter(|(name, _)| is_visible(name)).map(|(name, counts)| {
            v1::ProjectImpact {
                project: name.clone(),
                affected_volumes: counts.affected,
                stuck_volumes: counts.stuck,
                stuck_millis: downtimes
                    .get(name.as_str())
                    .filter(|_| counts.stuck > 0)
                    .map_or(0, |stuck| stuck.millis_in(&during)),
            }
        });
    let volumes =
        zone.state.impacts(found.number).filter(|(_, impact)| is_visible(impact.project()));
    let mut incident = v1::Incident {
        projects: projects.collect(),
        volumes: volumes.map(|one| volume_impact(one, millis)).collect(),
        notices: found.notices_for(project).map(|one| zone.shown_notice(found, one)).collect(),
        ..brief_incident(zone, found, project)
    };
    incident.volumes.sort_by_key(|one| Reverse((one.stuck_millis, one.degraded_millis)));
    incident.volumes.truncate(VOLUMES_SHOWN_MAX);
    if project.is_none() {
        let entries = found
            .timeline
            .iter()
            .map(|one| v1::TimelineEntry { at_unix_millis: one.at_millis, text: one.text.clone() });
        (incident.timeline, incident.omitted_entries) = (entries.collect(), found.omitted_events);
        // The events of an outage are recorded after it.
        incident.timeline.sort_by_key(|entry| entry.at_unix_millis);
    }
    Ok(CallStep::Done(Reply::GetIncident(v1::GetIncidentResponse {
        incident: Some(incident),
        revision: None,
    })))
}
