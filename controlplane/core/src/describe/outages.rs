//! Finds the outage that no leader has seen: a power cut of all hosts, or of so many that the quorum was lost.
//!
//! Without a leader no replica leaves an in-sync set, and a write needs every in-sync replica. So while a node with
//! in-sync replicas was down and the zone had no leader, the volumes of those replicas took no writes.
//! - A node that returns says when it last ran, and since when it listens again.
//! - The zone had no leader at most from its last command until this leader heard its first node. A leader would have
//!   committed the loss of that node within seconds.
//!
//! An outage of the control plane alone is not found, as no node was down. `incidents.rs` records what a leader sees.

use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::state::ZoneState;
use crate::state::incident::record::{CauseRecord, ImpactChange, IncidentChange};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;
use ashlar_types::limit::RUNNING_NOTED_EVERY;
use ashlar_types::{NodeId, Time, VolumeId};
use core::ops::Range;
use core::time::Duration;

/// A shorter gap may be only an election, and the uncertainty of when a node last ran.
const OUTAGE_MILLIS_MIN: u64 = 8_000;
/// An end that has moved by less is the same end, read from two clocks.
const DRIFT_MILLIS: u64 = 1_000;

/// What a node says of its last downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Downtime {
    /// When its previous process last recorded that it ran, in milliseconds since 1970.
    pub last_ran_millis: u64,
    /// How long its present process had been listening when it said so.
    pub uptime: Duration,
}

/// An outage, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnseenOutage {
    /// By the zone's clock.
    pub period: Range<u64>,
    /// The nodes that were down meanwhile.
    pub down: BTreeSet<NodeId>,
    /// Those of them that writes waited for.
    awaited: BTreeSet<NodeId>,
    /// The volumes that had in-sync replicas on these.
    waiting: BTreeSet<VolumeId>,
}

/// What one leader learns about the time before it.
#[derive(Clone, Debug, Default)]
pub struct OutageWatch {
    /// The zone's clock at the last command of an earlier leader, and the volumes that had in-sync replicas on each node
    /// then.
    inherited: Option<(u64, BTreeMap<NodeId, Vec<VolumeId>>)>,
    first_contact: Option<Time>,
    /// With the time of each report.
    downtimes: BTreeMap<NodeId, (Time, Downtime)>,
    found: Option<UnseenOutage>,
}

fn millis_of(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl OutageWatch {
    /// Notes the state that this leader has inherited. Only the first call counts, which must precede its first command.
    pub fn on_serving(&mut self, state: &ZoneState) {
        self.inherited.get_or_insert_with(|| {
            let volumes_on = |node: NodeId| {
                let mut volumes: Vec<_> =
                    state.in_sync_on(node).flatten().map(|chunk| chunk.volume).collect();
                volumes.dedup();
                volumes.shrink_to_fit();
                (!volumes.is_empty()).then_some((node, volumes))
            };
            (state.clock_millis(), state.nodes().filter_map(|one| volumes_on(one.node)).collect())
        });
    }

    /// A node has registered. Its first report counts: a later downtime was under this leader.
    pub fn on_node(&mut self, now: Time, node: NodeId, downtime: Option<Downtime>) {
        self.first_contact.get_or_insert(now);
        if let Some(downtime) = downtime {
            self.downtimes.entry(node).or_insert((now, downtime));
        }
    }

    /// The outage before this leader, if there was one and more is known of it than at the last call. Its end can move,
    /// because after days without power the zone's clock catches up in steps (`state/clock.rs`).
    pub fn look(
        &mut self,
        (now, millis): (Time, u64),
        state: &ZoneState,
        (seen, verdicts): (&Observations, &Verdicts),
    ) -> Option<UnseenOutage> {
        let (last_command, needed) = self.inherited.as_ref()?;
        let zone_time = |at: Time| millis.saturating_sub(millis_of(now.since(at)));
        let blind = *last_command..zone_time(self.first_contact?);
        let downtime_of = |(at, downtime): &(Time, Downtime)| {
            let from = downtime.last_ran_millis.saturating_add(millis_of(RUNNING_NOTED_EVERY / 2));
            from..zone_time(*at).saturating_sub(millis_of(downtime.uptime))
        };
        let unseen = |(node, report): (&NodeId, &(Time, Downtime))| {
            let downtime = downtime_of(report);
            let part = downtime.start.max(blind.start)..downtime.end.min(blind.end);
            (part.start.saturating_add(OUTAGE_MILLIS_MIN) <= part.end).then_some((*node, part))
        };
        let parts: BTreeMap<_, _> = self.downtimes.iter().filter_map(unseen).collect();
        let awaited = || parts.iter().filter(|(node, _)| needed.contains_key(node));
        let period = awaited().map(|(_, part)| part.start).min()?
            ..awaited().map(|(_, part)| part.end).max()?;
        let is_still_down = |node: &NodeId| {
            verdicts.get(node).is_some_and(Verdict::is_dead)
                && state.replicas_on(*node) > 0
                && seen.node(*node).is_none_or(|view| view.last_contact.is_none())
        };
        let mut down: BTreeSet<_> = verdicts.keys().copied().filter(is_still_down).collect();
        down.extend(parts.keys());
        // The host that returns first from a short cut was down too briefly to prove an outage, but was part of it.
        let was_down_meanwhile = |report: &(Time, Downtime)| {
            report.1.last_ran_millis < period.end && period.start < downtime_of(report).end
        };
        let restarted = self.downtimes.iter().filter(|(_, report)| was_down_meanwhile(report));
        down.extend(restarted.map(|(node, _)| *node));
        let awaited: BTreeSet<_> = awaited().map(|(node, _)| *node).collect();
        let is_known = self.found.as_ref().is_some_and(|known| {
            down.is_subset(&known.down)
                && awaited == known.awaited
                && period.end < known.period.end + DRIFT_MILLIS
        });
        if is_known {
            return None;
        }
        let waiting =
            awaited.iter().filter_map(|node| needed.get(node)).flatten().copied().collect();
        Some(self.found.insert(UnseenOutage { period, down, awaited, waiting }).clone())
    }
}

impl UnseenOutage {
    /// The commands that record it. Time that belongs to an incident which has ended is not recorded again.
    #[must_use]
    pub fn changes(&self, state: &ZoneState, cause: CauseRecord) -> Vec<IncidentChange> {
        let ended = state.incidents().rfind(|one| !one.is_open);
        let period = self.period.start.max(ended.map_or(0, |last| last.troubled_millis + 1))
            ..self.period.end;
        if period.start.saturating_add(OUTAGE_MILLIS_MIN) > period.end {
            return Vec::new();
        }
        let recorded: BTreeMap<_, _> =
            state.open_incident().into_iter().flat_map(|one| state.impacts(one.number)).collect();
        let stuck = state.listed_volumes().filter(|volume| {
            volume.ready
                && volume.created_millis <= period.start
                && self.waiting.contains(&volume.id)
        });
        let volumes: Vec<_> = stuck
            .map(|volume| {
                // What the open incident says of the present stays as it is.
                let present = recorded.get(&volume.id);
                ImpactChange {
                    volume: volume.id.to_string(),
                    stuck_since: present.and_then(|one| one.stuck_since),
                    degraded_since: present.and_then(|one| one.degraded_since),
                    ended_millis: period.end,
                    stalls: [period.clone().into()].into(),
                }
            })
            .collect();
        let change = IncidentChange { trouble: Some(period.into()), cause, ..Default::default() };
        let part =
            |volumes: &[ImpactChange]| IncidentChange { volumes: volumes.into(), ..change.clone() };
        volumes.chunks(super::incidents::VOLUMES_PER_COMMAND).map(part).collect()
    }
}
