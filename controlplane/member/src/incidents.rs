//! Records incidents while this member leads. The rules are in `controlplane/core/src/describe/incidents.rs`.

pub(crate) mod notices;
pub(crate) mod shown;

use crate::events::LeaderEvents;
use crate::health::causes::{root_cause, sentence};
use crate::time::Now;
use crate::view::node_absence;
use crate::view::published::PublishedStates;
use crate::view::records::{describe_node, host_names, shown_faults, shown_turn};
use crate::zone::Zone;
use ashlar_controlplane_core::describe::incidents::IncidentWatch;
use ashlar_controlplane_core::describe::outages::{OutageWatch, UnseenOutage};
use ashlar_controlplane_core::liveness::{Verdict, Verdicts};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::incident::record::{CauseRecord, IncidentChange};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::{NodeId, VolumeId};
use std::collections::BTreeSet;

/// A node that a drill has let go may still seem down for this long.
const RECOVERY_MILLIS: u64 = 5_000;
/// Any fault that nobody has planned outweighs all that somebody has.
const UNPLANNED_WEIGHT: u32 = 1 << 16;
/// An outage without a leader outweighs whatever a leader sees before or after it.
const OUTAGE_WEIGHT: u32 = 1 << 24;

#[derive(Debug, Default)]
pub(crate) struct LeaderIncidents {
    watch: IncidentWatch,

    /// The hosts that have an event for the outage before this leader.
    hosts_noted: BTreeSet<String>,
    unproposed: Vec<IncidentChange>,
    /// The index of the last proposal. One is under way at a time, and the next look compares with their result.
    proposed: u64,
}

impl LeaderIncidents {
    pub(crate) fn on_client_activity(
        &mut self,
        zone: &Zone,
        now: Now,
        volume: VolumeId,
        activity: &v1::ClientActivity,
    ) {
        let clocks = (activity.clock_millis, zone.zone_millis(now));
        if zone.lead.is_some() && zone.state.level().allows(Feature::Incidents) {
            let stalls = activity.stalls.iter().map(|one| one.from_millis..one.to_millis);
            self.watch.on_report(volume, clocks, stalls);
        }
    }

    pub(crate) fn look_for_incidents(
        &mut self,
        zone: &Zone,
        leader_events: &mut LeaderEvents,
        outages: &mut OutageWatch,
        watched: &mut PublishedStates,
        now: Now,
        verdicts: &Verdicts,
    ) {
        if self.unproposed.is_empty()
            && self.proposed <= zone.applied.0
            && zone.state.level().allows(Feature::Incidents)
        {
            let (millis, cause) = (zone.command_millis(now), current_cause(zone, now, verdicts));
            let (lead, at) = (zone.leadership(), (now.time, millis));
            let changes = match outages.look(at, &zone.state, (&lead.seen, verdicts)) {
                Some(outage) => self.record_outage(zone, leader_events, watched, &outage),
                None => self.watch.look(at, &zone.state, &lead.seen, cause),
            };
            self.unproposed = changes;
        }
    }

    /// Notes an event for each host that is newly known to have been down, and returns the changes of the incident.
    fn record_outage(
        &mut self,
        zone: &Zone,
        leader_events: &mut LeaderEvents,
        watched: &mut PublishedStates,
        outage: &UnseenOutage,
    ) -> Vec<IncidentChange> {
        let changes = outage.changes(&zone.state, cause_of_outage(zone, outage));
        if !changes.is_empty() {
            let mut hosts = host_names(zone, outage.down.iter().copied());
            let noted = &mut self.hosts_noted;
            hosts.retain(|host| noted.insert(host.clone()));
            leader_events.note_outage(zone, watched, outage.period.start, &hosts);
        }
        changes
    }

    /// True if it proposed anything. The next look finds again what Raft refuses.
    pub(crate) fn propose_incidents(&mut self, zone: &mut Zone, now: Now) -> bool {
        let Some(change) = self.unproposed.pop_if(|_| self.proposed <= zone.applied.0) else {
            return false;
        };
        let proposed = zone.propose(now, ZoneAction::RecordIncident { token: None, change });
        proposed.map(|index| self.proposed = index).is_ok()
    }
}

fn cause_of_outage(zone: &Zone, outage: &UnseenOutage) -> CauseRecord {
    let hosts = host_names(zone, outage.down.iter().copied());
    let mut holders = zone.state.nodes().filter(|one| zone.state.replicas_on(one.node) > 0);
    let text = if holders.all(|one| outage.down.contains(&one.node)) {
        "all hosts were down".to_owned()
    } else {
        let down = sentence(&hosts, ["was down", "were down"]).unwrap_or_default();
        format!("{down}, and the control plane had no leader")
    };
    let nodes = u32::try_from(outage.down.len()).unwrap_or(u32::MAX);
    CauseRecord { text, weight: OUTAGE_WEIGHT.saturating_add(nodes) }
}

/// The zone's faults, as long as they put replicas out of use.
fn current_cause(zone: &Zone, now: Now, verdicts: &Verdicts) -> Option<CauseRecord> {
    let lead = zone.lead.as_ref()?;
    let node = |(id, verdict): (&NodeId, &Verdict)| {
        let record = zone.state.node(*id)?;
        let state = match verdict {
            _ if zone.state.replicas_on(*id) == 0 => v1::NodeState::Unknown,
            Verdict::Dead { .. } => v1::NodeState::Dead,
            Verdict::Up { cut: true } | Verdict::Hidden { .. } => v1::NodeState::Up,
            _ => v1::NodeState::Unknown,
        };
        let mut node = v1::Node {
            id: id.0,
            state: state.into(),
            cause: verdict.cause().into(),
            absence: node_absence(Some(verdict)).into(),
            primary_address: record.primary_address.clone(),
            rack: record.rack.clone(),
            host: zone.state.labels(record.node).host.clone(),
            drive_class: zone.state.labels(record.node).class.clone(),
            starved: lead.seen.is_starved(now.time, *id),
            starting: lead.seen.is_starting(now.time, *id),
            ..Default::default()
        };
        lead.processes.describe(&mut node);
        describe_node(&zone.state, &mut node);
        node.failed_stores.retain(|failed| {
            failed.store.parse().is_ok_and(|store| {
                zone.state.replicas_on_store(*id, store) > 0 || !zone.state.short().is_empty()
            })
        });
        Some(node)
    };
    let nodes: Vec<_> = verdicts.iter().filter_map(node).collect();
    let faulty = nodes
        .iter()
        .filter(|one| one.state() != v1::NodeState::Unknown || !one.failed_stores.is_empty());
    let is_planned = faulty.map(|one| zone.state.maintenance(NodeId(one.id)).is_some()).min()?;
    let (mut cause, turn) = (root_cause(&nodes, &zone.member_views())?, shown_turn(zone, now));
    let recent = zone
        .state
        .events(false)
        .rev()
        .take_while(|one| zone.zone_millis(now) < one.at_millis + RECOVERY_MILLIS);
    if !shown_faults(zone, now).is_empty()
        || recent.map(|one| one.kind).any(|kind| kind == v1::EventKind::Drill as i32)
    {
        cause.text += ", in a drill";
    } else if turn.left_millis > 0 {
        cause.text += &format!(", during a network change on {}", turn.host);
    } else if is_planned {
        cause.text += ", in maintenance";
    } else {
        cause.weight = cause.weight.saturating_add(UNPLANNED_WEIGHT);
    }
    Some(cause)
}
