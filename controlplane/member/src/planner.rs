//! Makes the leader's plans and proposes them. The rules are in `controlplane/core/src/plan.rs`.

use crate::messages::MemberOutput;
use crate::nodes::sessions::NodeStreams;
use crate::text::CHANGES_LOGGED_MAX;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::{Leadership, leading};
use ashlar_controlplane_core::liveness::interruption::lost_nodes;
use ashlar_controlplane_core::liveness::{self, Verdict};
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::plan::elect::{Elections, elections};
use ashlar_controlplane_core::plan::idle_window::IdleElectionWindow;
use ashlar_controlplane_core::plan::{LeaderPlan, plan};
use ashlar_controlplane_core::state::command::{ChunkChange, StoreLocation, ZoneAction};
use ashlar_controlplane_core::state::{Key, ZoneState, replaced};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkId, Epoch, NodeId, ReplicaId, Time, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Long enough for a proposal to be applied.
const FOLLOW_UP_EVERY: Duration = Duration::from_millis(500);
/// How often all chunks of the zone are checked for being stuck.
const STUCK_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Pause per chunk that a plan examined, several times the planning cost. This leaves time for calls and node messages.
const PAUSE_PER_CHUNK: Duration = Duration::from_micros(10);
const PLAN_PAUSE_MAX: Duration = Duration::from_millis(150);
/// Maximum accumulated pause that does not delay planning. Nothing wakes the member to plan before its next tick, and a
/// search would have to wait for that.
const PLAN_PAUSE_DEBT_MAX: Duration = Duration::from_millis(2);
/// See [`replaced::ORDERS_KEPT_MAX`]. Small in tests.
const ORDERS_KEPT_MAX: usize = if cfg!(test) { 20 } else { replaced::ORDERS_KEPT_MAX };
/// How often unconfirmed erase orders are resent.
const REPEAT_ERASE_EVERY: Duration = Duration::from_secs(5);

/// What the leader remembers of its earlier plans.
#[derive(Debug)]
pub(crate) struct Planner {
    /// After an expensive plan: the earliest time for the next.
    plan_rests_until: Time,
    /// The key is proposed.
    key_proposed: bool,
    idle_window: IdleElectionWindow,
    /// Proposed, not applied yet.
    readying: BTreeSet<VolumeId>,
    forgetting: BTreeSet<(ChunkId, ReplicaId)>,
    stuck_looked: Time,
    erase_repeated: Time,
    /// When to look for expired maintenances, second steps and steps of reservations.
    next_follow_up: Time,
}

impl Planner {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            plan_rests_until: now,
            key_proposed: false,
            idle_window: IdleElectionWindow::default(),
            readying: BTreeSet::new(),
            forgetting: BTreeSet::new(),
            stuck_looked: now,
            erase_repeated: now,
            next_follow_up: now,
        }
    }

    pub(crate) fn is_plan_due(&self, now: Time, lead: &Leadership) -> bool {
        lead.behind_node.is_none()
            && lead.plan_due
            && now + PLAN_PAUSE_DEBT_MAX >= self.plan_rests_until
    }

    /// Whether it is time for the follow-ups. If so, the wait for the next ones begins.
    pub(crate) fn begin_follow_ups(&mut self, now: Time) -> bool {
        let is_due = now >= self.next_follow_up;
        if is_due {
            self.next_follow_up = now + FOLLOW_UP_EVERY;
        }
        is_due
    }

    /// Whether it is time to scan the whole zone. If so, the wait for the next scan begins.
    pub(crate) fn begin_scan(&mut self, now: Time) -> bool {
        let is_due = now.since(self.stuck_looked) >= STUCK_SCAN_INTERVAL;
        if is_due {
            self.stuck_looked = now;
        }
        is_due
    }

    /// Whether it is time to repeat what may have been lost. If so, the wait for the next repetition begins.
    pub(crate) fn begin_repetition(&mut self, now: Time) -> bool {
        let is_due = now.since(self.erase_repeated) >= REPEAT_ERASE_EVERY;
        if is_due {
            self.erase_repeated = now;
            // Retry any proposal that Raft dropped.
            self.readying.clear();
            self.key_proposed = false;
            self.forgetting.clear();
        }
        is_due
    }

    /// Forgets the proposals that an entry has carried out.
    pub(crate) fn note_changed(&mut self, state: &ZoneState, changed: &BTreeSet<Key>) {
        for key in changed {
            match key {
                Key::Erase(chunk, replica) if !state.has_erase_order(*chunk, *replica) => {
                    self.forgetting.remove(&(*chunk, *replica));
                }
                Key::Volume(volume) | Key::Growth(volume) => {
                    self.readying.remove(volume);
                }
                _other => {}
            }
        }
    }

    /// Proposes the elections that are due, and plans everything else. Also returns whether it has proposed any.
    pub(crate) fn make_plan(
        &mut self,
        zone: &mut Zone,
        streams: &mut NodeStreams,
        now: Now,
        limits_searches: bool,
        out: &mut Vec<MemberOutput>,
    ) -> (LeaderPlan, bool) {
        let lead = leading(&mut zone.lead);
        lead.plan_due = false;
        lead.seen.note_sizes(now.time, &zone.state);
        let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
        let hidden = |(node, verdict): (&NodeId, &Verdict)| {
            matches!(verdict, Verdict::Hidden { .. }).then_some(*node)
        };
        lead.seen.note_hidden(now.time, verdicts.iter().filter_map(hidden));
        let mut elections = elections(now.time, &zone.state, &lead.seen, &verdicts);
        self.idle_window.narrow(now.time, &zone.state, &lead.seen, &mut elections);
        let elections_looks = elections.looks;
        lead.seen.note_idle_elections(now.time, elections.quiet);
        let has_elected = elect(zone, streams, now, elections, out);
        let lead = leading(&mut zone.lead);
        if limits_searches
            && let Some(lost) = lost_nodes(now.time, &zone.state, &lead.seen, &verdicts)
        {
            lead.on_losses(now, zone.state.host_count(), lost);
            lead.gate.update(now.time, &zone.state, || {
                ZoneSpace::of(&zone.state, &lead.seen, &verdicts)
            });
        }
        let search = lead.interruption.budget(now.time);
        let spread = &mut lead.spreading;
        let spread = spread.hand_over(now.time, &zone.state, &lead.seen, &verdicts, search);
        let elections_looks = elections_looks + spread.looks;
        let has_elected = elect(zone, streams, now, spread, out) || has_elected;
        let lead = leading(&mut zone.lead);
        let peers_max = zone.options.peers_per_node_max;
        let mut plan = plan(now.time, &zone.state, &lead.seen, &verdicts, search, peers_max);
        let looks = u32::try_from(elections_looks + plan.looks).unwrap_or(u32::MAX);
        let rest = (PAUSE_PER_CHUNK * looks).min(PLAN_PAUSE_MAX);
        self.plan_rests_until = self.plan_rests_until.max(now.time) + rest;
        lead.seen.forget_proposals(&plan.evaluated);
        lead.seen.note_slow(now.time, &plan.slow);
        lead.seen.note_moves(now.time, plan.moves, search);
        lead.seen.note_balance(now.time, plan.balance);
        lead.seen.hosts.note_scan(&plan);
        lead.seen.note_group_scan(&plan);
        lead.seen.on_plan_made();
        lead.seen.unserved.clone_from(&plan.unserved);
        for node in &plan.probes {
            lead.seen.on_probe_asked(now.time, *node);
            out.extend(probes(*node, &zone.state));
        }
        streams.refuse(std::mem::take(&mut plan.refused), out);
        (plan, has_elected)
    }

    pub(crate) fn execute(
        &mut self,
        zone: &mut Zone,
        now: Now,
        plan: LeaderPlan,
        initial_level: FeatureLevel,
    ) -> bool {
        let mut proposed = false;
        if !plan.changes.is_empty() {
            tracing::info!(changes = plan.changes.len(), "proposing configuration changes");
            if plan.changes.len() <= CHANGES_LOGGED_MAX {
                for ChunkChange { chunk, epoch, kind } in &plan.changes {
                    tracing::debug!(%chunk, %epoch, ?kind, "proposing a change");
                }
            }
            let marks: Vec<_> = plan
                .changes
                .iter()
                .map(|ChunkChange { chunk, epoch, .. }| (*chunk, *epoch))
                .collect();
            if zone.propose(now, ZoneAction::Change { changes: plan.changes }).is_ok() {
                proposed = true;
                let lead = leading(&mut zone.lead);
                for (chunk, epoch) in marks {
                    lead.seen.on_proposed(now.time, chunk, epoch);
                }
            }
        }
        proposed |= self.propose_key(zone, now, initial_level);
        let fresh = |set: &BTreeSet<VolumeId>, id: &VolumeId| !set.contains(id);
        let volumes: Vec<VolumeId> =
            plan.ready.into_iter().filter(|id| fresh(&self.readying, id)).collect();
        let replicas: Vec<_> =
            plan.erased.into_iter().filter(|erased| !self.forgetting.contains(erased)).collect();
        let grown: Vec<(VolumeId, u64)> =
            plan.grown.into_iter().filter(|(id, _)| fresh(&self.readying, id)).collect();
        self.readying.extend(&volumes);
        self.readying.extend(grown.iter().map(|(id, _)| *id));
        self.forgetting.extend(&replicas);
        if !volumes.is_empty() {
            proposed |= zone.propose(now, ZoneAction::MarkReady { volumes }).is_ok();
        }
        if !grown.is_empty() {
            proposed |= zone.propose(now, ZoneAction::FinishGrowth { grown }).is_ok();
        }
        if !replicas.is_empty() {
            proposed |= zone.propose(now, ZoneAction::Forget { replicas }).is_ok();
        }
        proposed
    }

    /// The zone's first leader proposes the zone's feature level and key. True if it was proposed now.
    fn propose_key(&mut self, zone: &mut Zone, now: Now, initial_level: FeatureLevel) -> bool {
        let due = zone.state.zone_key().is_none() && !self.key_proposed;
        let secret = zone.options.zone_secret;
        // The level comes first: a zone counts as new until it has its key.
        let due = due
            && initial_level_action(zone, initial_level)
                .is_none_or(|raise| zone.propose(now, raise).is_ok());
        let proposed = due && zone.propose(now, ZoneAction::SetZoneKey { secret }).is_ok();
        self.key_proposed |= proposed;
        proposed
    }
}

/// Proposes elections first, in an entry of their own, and asks live primaries to become secondaries.
fn elect(
    zone: &mut Zone,
    streams: &NodeStreams,
    now: Now,
    elections: Elections,
    out: &mut Vec<MemberOutput>,
) -> bool {
    let Elections { changes, asks, .. } = elections;
    let lead = leading(&mut zone.lead);
    let mut asked: BTreeMap<NodeId, Vec<(ChunkId, Epoch)>> = BTreeMap::new();
    for (node, chunk, epoch) in asks {
        lead.seen.on_handover_requested(now.time, chunk, epoch);
        asked.entry(node).or_default().push((chunk, epoch));
    }
    for (node, chunks) in asked {
        tracing::info!(%node, chunks = chunks.len(), "requesting a primary handover");
        out.extend(streams.message_to(node, ControlDown::AskToFollow(chunks)));
    }
    if changes.is_empty() {
        return false;
    }
    tracing::info!(elections = changes.len(), "proposing elections");
    let marks: Vec<_> = changes.iter().map(|change| (change.chunk, change.epoch)).collect();
    if !zone.propose_urgent(now, ZoneAction::Change { changes }) {
        return false;
    }
    let lead = leading(&mut zone.lead);
    marks
        .iter()
        .for_each(|(chunk, epoch)| lead.seen.on_election_proposed(now.time, *chunk, *epoch));
    true
}

/// Abandons replaced disks that have too many pending erase orders. A member of an earlier release would exit on
/// finding this command in its log, so it must be upgraded first.
pub(crate) fn abandon_replaced_stores(zone: &mut Zone, now: Now) {
    let stores = zone.state.stores_to_abandon(ORDERS_KEPT_MAX);
    let action = ZoneAction::GiveUpStores { stores: stores.clone() };
    if stores.is_empty() || zone.check_level(now, &action, false).is_err() {
        return;
    }
    for StoreLocation { node, store } in &stores {
        tracing::info!(%node, %store, "revoking a replaced disk; wipe it before reuse");
    }
    zone.propose(now, action).ok();
}

fn probes(node: NodeId, state: &ZoneState) -> Vec<MemberOutput> {
    let Some(record) = state.node(node) else { return Vec::new() };
    [
        (Network::Primary, &record.primary_address),
        (Network::Replication, &record.replication_address),
    ]
    .map(|(network, address)| MemberOutput::Probe { node, network, address: address.clone() })
    .into()
}

/// The command that gives a new zone its level, unless one of its founding members could not read it.
fn initial_level_action(zone: &Zone, level: FeatureLevel) -> Option<ZoneAction> {
    let mut builds = zone.member_views().into_iter().filter_map(|member| member.build);
    let is_due = level > zone.state.level() && builds.all(|build| build.supports(level));
    is_due.then_some(ZoneAction::RaiseLevel { to: level.0.into() })
}
