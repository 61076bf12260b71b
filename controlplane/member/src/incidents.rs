//! Records incidents while this member leads. The rules are in `controlplane/core/src/describe/incidents.rs`.

pub(crate) mod notices;
mod shown;

use crate::health::causes::{root_cause, sentence};
use crate::leader::leading;
use crate::{Member, Now};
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
    pub(crate) outages: OutageWatch,
    /// The hosts that have an event for the outage before this leader.
    hosts_noted: BTreeSet<String>,
    unproposed: Vec<IncidentChange>,
    /// The index of the last proposal. One is under way at a time, and the next look compares with their result.
    proposed: u64,
}

impl Member {
    pub(crate) fn incident_id(&self, number: u64) -> String {
        format!("inc-{}-{number:x}", self.options.zone)
    }

    pub(crate) fn on_client_activity(
        &mut self,
        now: Now,
        volume: VolumeId,
        activity: &v1::ClientActivity,
    ) {
        let clocks = (activity.clock_millis, self.zone_millis(now));
        if let Some(lead) =
            self.lead.as_mut().filter(|_| self.state.level().allows(Feature::Incidents))
        {
            let stalls = activity.stalls.iter().map(|one| one.from_millis..one.to_millis);
            lead.incidents.watch.on_report(volume, clocks, stalls);
        }
    }

    pub(crate) fn look_for_incidents(&mut self, now: Now, verdicts: &Verdicts) {
        let own = &leading(&mut self.lead).incidents;
        if own.unproposed.is_empty()
            && own.proposed <= self.applied.0
            && self.state.level().allows(Feature::Incidents)
        {
            let (millis, cause) = (self.command_millis(now), self.cause(now, verdicts));
            let (lead, at) = (leading(&mut self.lead), (now.time, millis));
            let changes = match lead.incidents.outages.look(at, &self.state, (&lead.seen, verdicts))
            {
                Some(outage) => self.record_outage(&outage),
                None => lead.incidents.watch.look(at, &self.state, &lead.seen, cause),
            };
            leading(&mut self.lead).incidents.unproposed = changes;
        }
    }

    /// Notes an event for each host that is newly known to have been down, and returns the changes of the incident.
    fn record_outage(&mut self, outage: &UnseenOutage) -> Vec<IncidentChange> {
        let changes = outage.changes(&self.state, self.cause_of_outage(outage));
        if !changes.is_empty() {
            let mut hosts = self.host_names(outage.down.iter().copied());
            let noted = &mut leading(&mut self.lead).incidents.hosts_noted;
            hosts.retain(|host| noted.insert(host.clone()));
            self.note_outage(outage.period.start, &hosts);
        }
        changes
    }

    fn cause_of_outage(&self, outage: &UnseenOutage) -> CauseRecord {
        let hosts = self.host_names(outage.down.iter().copied());
        let mut holders = self.state.nodes().filter(|one| self.state.replicas_on(one.node) > 0);
        let text = if holders.all(|one| outage.down.contains(&one.node)) {
            "all hosts were down".to_owned()
        } else {
            let down = sentence(&hosts, ["was down", "were down"]).unwrap_or_default();
            format!("{down}, and the control plane had no leader")
        };
        let nodes = u32::try_from(outage.down.len()).unwrap_or(u32::MAX);
        CauseRecord { text, weight: OUTAGE_WEIGHT.saturating_add(nodes) }
    }

    /// True if it proposed anything. The next look finds again what Raft refuses.
    pub(crate) fn propose_incidents(&mut self, now: Now) -> bool {
        let own = &mut leading(&mut self.lead).incidents;
        let Some(change) = own.unproposed.pop_if(|_| own.proposed <= self.applied.0) else {
            return false;
        };
        let proposed = self.propose(now, ZoneAction::RecordIncident { token: None, change });
        proposed.map(|index| leading(&mut self.lead).incidents.proposed = index).is_ok()
    }

    /// The zone's faults, as long as they put replicas out of use.
    fn cause(&self, now: Now, verdicts: &Verdicts) -> Option<CauseRecord> {
        let lead = self.lead.as_ref()?;
        let node = |(id, verdict): (&NodeId, &Verdict)| {
            let record = self.state.node(*id)?;
            let state = match verdict {
                _ if self.state.replicas_on(*id) == 0 => v1::NodeState::Unknown,
                Verdict::Dead { .. } => v1::NodeState::Dead,
                Verdict::Up { cut: true } | Verdict::Hidden { .. } => v1::NodeState::Up,
                _ => v1::NodeState::Unknown,
            };
            let mut node = v1::Node {
                id: id.0,
                state: state.into(),
                cause: verdict.cause().into(),
                absence: crate::view::node_absence(Some(verdict)).into(),
                primary_address: record.primary_address.clone(),
                rack: record.rack.clone(),
                host: self.state.labels(record.node).host.clone(),
                drive_class: self.state.labels(record.node).class.clone(),
                starved: lead.seen.is_starved(now.time, *id),
                starting: lead.seen.is_starting(now.time, *id),
                ..Default::default()
            };
            lead.processes.describe(&mut node);
            crate::calls::cluster::hosts::describe_node(&self.state, &mut node);
            node.failed_stores.retain(|failed| {
                failed.store.parse().is_ok_and(|store| {
                    self.state.replicas_on_store(*id, store) > 0 || !self.state.short().is_empty()
                })
            });
            Some(node)
        };
        let nodes: Vec<_> = verdicts.iter().filter_map(node).collect();
        let faulty = nodes
            .iter()
            .filter(|one| one.state() != v1::NodeState::Unknown || !one.failed_stores.is_empty());
        let is_planned =
            faulty.map(|one| self.state.maintenance(NodeId(one.id)).is_some()).min()?;
        let (mut cause, turn) = (root_cause(&nodes, &self.member_views())?, self.shown_turn(now));
        let recent = self
            .state
            .events(false)
            .rev()
            .take_while(|one| self.zone_millis(now) < one.at_millis + RECOVERY_MILLIS);
        if !self.shown_faults(now).is_empty()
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
}
