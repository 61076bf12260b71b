//! Plans what the leader proposes after the elections (`elect.rs`): answers to primaries, volumes that became ready,
//! stale replicas that are no longer needed, confirmed erasures, ports to probe.
//!
//! Pure: state and observations in, plan out. Planning is idempotent, since every change is a compare-and-set. Changes
//! already in flight are left out.

pub mod adopt;
pub mod balance;
pub mod copies;
pub mod drain;
pub mod elect;
mod flap_damping;
mod groups;
pub mod idle_window;
pub mod layers;
pub mod locality;
pub mod maintenance;
pub mod moves;
pub mod primary_balance;
mod regional;
mod relief;
pub mod salvage_plan;
pub(crate) mod space_search;
pub mod stages;
mod uploads;

use crate::liveness::blame::{Blame, is_odd_one_out};
use crate::liveness::client_hosts::ReplicaScan;
use crate::liveness::observe::{Observations, PROBE_EVERY, SLOW_REPLICAS_MAX};
use crate::liveness::starvation::is_only_slow;
use crate::liveness::{self, Verdict, Verdicts};
use crate::place::ZoneSpace;
use crate::plan::elect::successor;
use crate::state::ZoneState;
use crate::state::command::{CHANGES_PER_COMMAND_MAX, ChangeKind, ChunkChange, RemovalEvidence};
use crate::state::index::in_turn;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::message::cluster::{Change, Proposal, RemovalReason, ReplicaState, SearchBudget};
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, NodeId, ReplicaId, Time, VolumeId};
use core::time::Duration;

/// What to do now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderPlan {
    /// Changes to commit together.
    pub changes: Vec<ChunkChange>,
    /// Rejected proposals, with the reasons.
    pub refused: Vec<(Proposal, String)>,
    /// Chunks whose waiting proposal was judged, either way.
    pub evaluated: Vec<ChunkId>,
    /// Volumes whose primaries all serve.
    pub ready: Vec<VolumeId>,
    /// Growths whose new chunks all serve, each with the size that was judged.
    pub grown: Vec<(VolumeId, u64)>,
    /// For each other new or growing volume, a chunk that does not serve yet. The next plan starts with it.
    pub unserved: BTreeMap<VolumeId, ChunkIndex>,
    /// Erasures that are confirmed or no longer needed, as many as fit in one command.
    pub erased: Vec<(ChunkId, ReplicaId)>,
    /// Nodes whose ports should be probed.
    pub probes: Vec<NodeId>,
    /// Nodes that lose replicas because they are slow.
    pub slow: Vec<NodeId>,
    /// Moves that begin with these changes.
    pub moves: usize,
    /// If a balancing scan ran: the delay until the next.
    pub balance: Option<Duration>,
    /// If chunks were searched for a replica on their client's host: how that goes on.
    pub(crate) local_scan: Option<ReplicaScan>,
    /// The same for groups.
    pub(crate) group_scan: Option<ReplicaScan>,
    /// How many chunks were looked at.
    pub looks: usize,
    /// Chunks of `changes`.
    pub(crate) changed: BTreeSet<ChunkId>,
}

impl LeaderPlan {
    /// Whether another change of a chunk is planned or in flight.
    pub(crate) fn is_busy(&self, config: &ChunkConfig, seen: &Observations) -> bool {
        self.changed.contains(&config.chunk) || seen.is_proposed(config.chunk, config.epoch)
    }

    /// Adds a change of a chunk.
    pub(crate) fn change(&mut self, config: &ChunkConfig, kind: ChangeKind) {
        self.changed.insert(config.chunk);
        self.changes.push(ChunkChange { chunk: config.chunk, epoch: config.epoch, kind });
    }
}

/// Plans everything but elections, which must already be recorded as in flight. New replicas respect
/// `peers_per_node_max` where possible (`sharing.rs`). Spurious calls are harmless; call after input, and at every
/// tick.
#[must_use]
pub fn plan(
    now: Time,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
    search: SearchBudget,
    peers_per_node_max: usize,
) -> LeaderPlan {
    let mut plan = LeaderPlan::default();
    let (space, blames) = (None, BTreeMap::new());
    let mut planner =
        ProposalValidator { now, state, seen, verdicts, search, peers_per_node_max, space, blames };
    // A node that would contradict an accusation may not have connected to this leader yet.
    let is_grace_period_over = seen.is_grace_period_over(now);
    let is_due =
        |proposal: &Proposal| is_grace_period_over || !is_accusation(&proposal.change, verdicts);
    for proposal in seen.proposals(CHANGES_PER_COMMAND_MAX, is_due) {
        plan.looks += 1;
        planner.evaluate(proposal, &mut plan);
    }
    moves::release(state, seen, verdicts, &mut plan);
    planner.begin_moves(&mut plan);
    retire(state, seen, &mut plan);
    plan.changes
        .retain(|change| state.config(change.chunk).is_some_and(|config| state.is_settled(config)));
    find_ready_volumes(state, seen, &mut plan);
    let erased = seen.erased().filter(|(chunk, r)| state.has_erase_order(*chunk, *r));
    plan.erased =
        erased.chain(state.erasures_on_abandoned_stores()).take(CHANGES_PER_COMMAND_MAX).collect();
    plan.probes = probes(now, state, seen);
    plan
}

/// Retires stale replicas of chunks that are whole again: the wanted number is in sync under this epoch, and each has
/// reported durably adopting it (design.md section 3). This also applies to replicas on absent stores, which until then
/// may return as the best one left (decisions/0004). Runs last, as it is never urgent.
fn retire(state: &ZoneState, seen: &Observations, plan: &mut LeaderPlan) {
    let chunks = state.at_rest_with_stale().iter();
    let uploads = uploads::RunningUploads::default();
    let due = in_turn(chunks, seen.turn(), CHANGES_PER_COMMAND_MAX);
    for config in due.filter_map(|chunk| state.config(chunk)) {
        plan.looks += 1;
        if plan.changes.len() >= CHANGES_PER_COMMAND_MAX {
            return;
        }
        let owned = config.in_sync.iter().all(|replica| owns(config, *replica, seen));
        let due = owned && !plan.is_busy(config, seen);
        if let Some(replica) = due.then(|| next_to_retire(config, state, seen)).flatten()
            && !uploads.may_read(config, replica, state)
        {
            plan.change(config, ChangeKind::Retire { replica });
        }
    }
}

/// A primary reports `Following` while stale replicas may have writes that it lost in a restore (decisions/0027). They
/// are kept until they have answered it, or an operator gives them up by draining the node or replacing the disk.
fn next_to_retire(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
) -> Option<ReplicaId> {
    let are_held = seen.report(config.chunk, config.primary)?.state == ReplicaState::Following;
    let found = config.stale.iter().find(|(replica, info)| {
        !are_held
            || info.suspect
            || state.is_draining(replica.node)
            || state.is_store_gone(*replica)
    });
    found.map(|(replica, _)| *replica)
}

/// Whether a replica has durably recorded that it holds the chunk under its present epoch.
pub(crate) fn owns(config: &ChunkConfig, replica: ReplicaId, seen: &Observations) -> bool {
    seen.report(config.chunk, replica).is_some_and(|report| {
        report.adopted >= config.epoch
            && matches!(report.state, ReplicaState::Serving | ReplicaState::Following)
    })
}

/// Finds new volumes whose chunks all serve, and growths whose new chunks do.
fn find_ready_volumes(state: &ZoneState, seen: &Observations, plan: &mut LeaderPlan) {
    for volume in state.creating() {
        match unserved(volume, ChunkIndex(0), state, seen) {
            None => plan.ready.push(volume),
            Some(chunk) => {
                plan.unserved.insert(volume, chunk);
            }
        }
    }
    for growth in state.growths() {
        let Some(volume) = state.volume(growth.volume) else {
            unreachable!("{} grows and does not exist", growth.volume)
        };
        match unserved(volume.id, ChunkIndex(volume.geometry.chunk_count()), state, seen) {
            None => plan.grown.push((volume.id, growth.size_bytes)),
            Some(chunk) => {
                plan.unserved.insert(volume.id, chunk);
            }
        }
    }
}

/// A chunk of a volume, from `first` on, whose primary does not serve. The scan starts at the one that the last plan
/// found and wraps around: earlier chunks served then, and most still do.
fn unserved(
    volume: VolumeId,
    first: ChunkIndex,
    state: &ZoneState,
    seen: &Observations,
) -> Option<ChunkIndex> {
    let from = seen.unserved.get(&volume).copied().unwrap_or(first).max(first);
    let served = state.volume_configs_from(volume, first);
    let served = served.take_while(|config| config.chunk.index < from);
    let serves = |config: &ChunkConfig| {
        seen.report(config.chunk, config.primary)
            .is_some_and(|report| report.state == ReplicaState::Serving)
            || owns(config, config.primary, seen)
    };
    let mut all = state.volume_configs_from(volume, from).chain(served);
    all.find(|config| !serves(config)).map(|config| config.chunk.index)
}

/// A primary that has not reached a secondary for this long is replaced if peers blame it rather than the secondary.
/// Half of it could be a brief network stall.
const REPLACE_PRIMARY_AFTER_MILLIS: u32 = 2_000;

/// Nodes without heartbeats, unless they were just probed.
fn probes(now: Time, state: &ZoneState, seen: &Observations) -> Vec<NodeId> {
    let due = |node: &NodeId| {
        let asked = seen.node(*node).and_then(|view| view.probe_asked);
        !liveness::is_fresh(now, *node, seen) && asked.is_none_or(|at| now.since(at) >= PROBE_EVERY)
    };
    state.nodes().map(|record| record.node).filter(due).collect()
}

/// The node that a proposal calls slow.
fn slow_node(proposal: &Proposal) -> Option<NodeId> {
    match &proposal.change {
        Change::RemoveSecondary { replica, reason: RemovalReason::Slow { .. } } => {
            Some(replica.node)
        }
        Change::StepDown { .. } => Some(proposal.proposer.node),
        _other => None,
    }
}

/// Whether the primary's claim is checked against the reports of others.
fn is_accusation(change: &Change, verdicts: &Verdicts) -> bool {
    match change {
        Change::RemoveSecondary { reason, replica } => {
            *reason != RemovalReason::ReportedGone
                && !verdicts.get(&replica.node).is_some_and(Verdict::is_dead)
        }
        Change::StepDown { .. }
        | Change::ReadoptStale { .. }
        | Change::SeekLearner
        | Change::RemoveLearner { .. }
        | Change::PromoteLearner { .. }
        | Change::Follow => false,
    }
}

/// Evaluates the proposals of primaries.
pub(crate) struct ProposalValidator<'a> {
    pub(crate) now: Time,
    pub(crate) state: &'a ZoneState,
    pub(crate) seen: &'a Observations,
    pub(crate) verdicts: &'a Verdicts,
    pub(crate) search: SearchBudget,
    peers_per_node_max: usize,
    space: Option<ZoneSpace<'a>>,
    /// Cache, per pair, of whether the first node is at fault rather than the second: thousands of chunks may need the
    /// same answer.
    blames: BTreeMap<(NodeId, NodeId), Blame>,
}

impl<'a> ProposalValidator<'a> {
    /// The free space, computed lazily: most plans place nothing.
    pub(crate) fn space(&mut self) -> &mut ZoneSpace<'a> {
        self.space.get_or_insert_with(|| {
            let space = ZoneSpace::of(self.state, self.seen, self.verdicts);
            space.with_peers_max(self.peers_per_node_max)
        })
    }

    fn evaluate(&mut self, proposal: &Proposal, plan: &mut LeaderPlan) {
        let Some(config) = self
            .state
            .config(proposal.chunk)
            .filter(|_| !self.seen.contained.contains(&proposal.chunk.volume))
        else {
            plan.evaluated.push(proposal.chunk);
            return;
        };
        if plan.is_busy(config, self.seen) {
            // Another change of the same epoch is pending: its outcome is the answer.
            return;
        }
        plan.evaluated.push(proposal.chunk);
        let slow = slow_node(proposal);
        let decided = self.decide(config, proposal);
        let within_budget =
            || slow.map_or(Ok(()), |node| self.check_slow_node_limit(node, &plan.slow));
        match decided.and_then(|kind| within_budget().map(|()| kind)) {
            Ok(kind) => {
                plan.change(config, kind);
                plan.slow.extend(slow);
            }
            Err(why) => plan.refused.push((proposal.clone(), why)),
        }
    }

    /// One host in ten, and at least one, may be treated as slow at a time. If more seem slow, the cause lies
    /// elsewhere, and replicas would be removed needlessly. A node also loses no more replicas this way than can be
    /// refilled in time.
    fn check_slow_node_limit(&self, node: NodeId, planned: &[NodeId]) -> Result<(), String> {
        let now = planned.iter().filter(|known| **known == node).count();
        let lost = self.seen.slow_replicas(self.now, node) as usize + now;
        // A cell leaves out a whole zone that is slow.
        let zone_of = |node| self.state.zone_of(node).filter(|_| self.state.is_regional());
        if lost >= SLOW_REPLICAS_MAX as usize && zone_of(node).is_none() {
            return Err(format!(
                "{lost} replicas on {node} were recently removed as slow; not removing more"
            ));
        }
        let others: BTreeSet<NodeId> = self
            .seen
            .slow_nodes(self.now)
            .chain(planned.iter().copied())
            .filter(|known| {
                self.state.host_of(*known) != self.state.host_of(node)
                    && (zone_of(node).is_none() || zone_of(*known) != zone_of(node))
            })
            .collect();
        let others_max = if zone_of(node).is_some() {
            self.state.host_count() / 3 + 1
        } else {
            self.state.host_count() / 10
        };
        if self.state.hosts_of(others.iter().copied()).len() < others_max.max(1) {
            return Ok(());
        }
        let names: Vec<String> = others.iter().map(ToString::to_string).collect();
        Err(format!(
            "the limit of slow nodes is reached ({}); not removing replicas from {node}",
            names.join(", ")
        ))
    }

    fn decide(&mut self, config: &ChunkConfig, proposal: &Proposal) -> Result<ChangeKind, String> {
        let proposer = proposal.proposer;
        if proposal.epoch != config.epoch {
            return Err(format!("epoch mismatch: the current epoch is {}", config.epoch));
        }
        if proposer != config.primary {
            return Err("the proposer is not the primary".into());
        }
        match &proposal.change {
            Change::RemoveSecondary { replica, reason } => {
                self.evaluate_removal(config, *replica, *reason)
            }
            Change::ReadoptStale { replica } => {
                if !config.is_stale(*replica) {
                    return Err("the replica is not stale".into());
                }
                if self.state.is_store_gone(*replica) {
                    return Err(format!("{} no longer has that store", replica.node));
                }
                self.check_can_follow(replica.node)?;
                if regional::is_replaced(config, *replica, self.state) {
                    return Err("its zone has another replica".into());
                }
                if self.state.siblings_in(config, replica.node) > 0 {
                    return self.search_beyond_host(config, proposer);
                }
                if self.is_refilling_from_last_replica(config) {
                    return Err(
                        "only one replica is in sync; other stale replicas are kept until the \
                         current rebuild or resync completes"
                            .into(),
                    );
                }
                // A drained node does not get a replica back if there is space for it elsewhere.
                if self.state.is_draining(replica.node)
                    && let Ok(elsewhere) = self.search_for_space(config, proposer)
                {
                    return Ok(elsewhere);
                }
                Ok(ChangeKind::ReadoptStale { proposer, replica: *replica })
            }
            Change::StepDown { .. } if let Some(primary) = self.last_beside(config, proposer) => {
                Ok(ChangeKind::Elect { primary, evidence: RemovalEvidence::NodeDead {} })
            }
            Change::StepDown { .. } => self.replace_primary(config),
            // Agreements are stored separately, and used by elections.
            Change::Follow => Err("no successor".into()),
            Change::SeekLearner => self.search_for_space(config, proposer),
            Change::RemoveLearner { replica } => {
                Ok(ChangeKind::RemoveLearner { proposer, replica: *replica })
            }
            Change::PromoteLearner { replica, durable } => {
                let (replica, durable) = (*replica, *durable);
                Ok(ChangeKind::PromoteLearner { proposer, replica, durable })
            }
        }
    }

    /// Whether only one replica is in sync and a former one is being overwritten. Until that one is in sync again, the
    /// other stale replicas may be all that survives a disk failure. A learner without space may never get in sync.
    fn is_refilling_from_last_replica(&self, config: &ChunkConfig) -> bool {
        let refilled = self.state.chunks.get(&config.chunk).map(|chunk| &chunk.readopting);
        let has_room = |replica: ReplicaId| {
            let node = self.seen.node(replica.node);
            !node.is_some_and(|view| view.is_short_of_space(replica.store))
        };
        config.in_sync.len() == 1
            && refilled.into_iter().flatten().any(|(replica, _)| has_room(*replica))
    }

    /// The only other in-sync replica, if it may go on without a slow one. That one then counts as dead for this chunk.
    fn last_beside(&self, config: &ChunkConfig, slow: ReplicaId) -> Option<ReplicaId> {
        let other = config
            .in_sync
            .iter()
            .copied()
            .find(|replica| *replica != slow)
            .filter(|_| config.in_sync.len() == 2)?;
        let is_sound = self.verdicts.get(&other.node).is_some_and(Verdict::can_follow)
            && !self.seen.reports_unusable(config.chunk, other, config.epoch);
        (is_sound
            && regional::may_go_on_alone(config, other.node, self.state, self.seen, self.verdicts))
        .then_some(other)
    }

    /// A primary asks to be replaced, which is granted as long as enough replicas remain without it.
    fn replace_primary(&self, config: &ChunkConfig) -> Result<ChangeKind, String> {
        let remaining = config.in_sync.len().saturating_sub(1);
        if remaining < usize::from(config.copies_min) {
            let needed = config.copies_min;
            return Err(format!("{remaining} in sync would remain, {needed} are needed"));
        }
        let load = |node| self.state.primaries_on(node);
        let next = successor(self.now, config, load, self.state, self.seen, self.verdicts);
        let primary = next.ok_or("no secondary can take over")?;
        Ok(ChangeKind::Elect { primary, evidence: RemovalEvidence::Unreachable {} })
    }

    fn check_can_follow(&self, node: NodeId) -> Result<(), String> {
        match self.verdicts.get(&node) {
            Some(verdict) if verdict.can_follow() => Ok(()),
            Some(verdict) => Err(format!("{node}: {}", verdict.cause())),
            None => Err(format!("{node} is unknown")),
        }
    }

    /// Evaluates a primary's claim that a secondary does not answer. The claim is wrong if the primary itself is cut
    /// off, which the secondary and the other peers then report. If that lasts, the primary is replaced: it cannot
    /// complete a write without the secondary.
    fn evaluate_removal(
        &mut self,
        config: &ChunkConfig,
        replica: ReplicaId,
        reason: RemovalReason,
    ) -> Result<ChangeKind, String> {
        let proposer = config.primary;
        let removed = |evidence| Ok(ChangeKind::RemoveSecondary { proposer, replica, evidence });
        if !config.is_in_sync(replica) || replica == config.primary {
            return Err("the replica is not an in-sync secondary".into());
        }
        if self.seen.reports_unusable(config.chunk, replica, config.epoch) {
            return removed(RemovalEvidence::ReportedGone {});
        }
        if self.state.is_store_gone(replica) {
            return removed(RemovalEvidence::StoreAway {});
        }
        // A process that has just started lists its stores in its registration. Until that arrives, a missing replica
        // may be intact on an absent store.
        let is_starting =
            matches!(self.verdicts.get(&replica.node), None | Some(Verdict::Unknown { .. }));
        if reason == RemovalReason::ReportedGone && !is_starting {
            return removed(RemovalEvidence::ReportedGone {});
        }
        if config.in_sync.iter().all(|one| self.seen.is_starved(self.now, one.node))
            && is_only_slow(self.now, replica.node, self.state, self.seen)
        {
            return Err(format!(
                "{} is only starved of CPU, like the other replicas",
                replica.node
            ));
        }
        let dead = self.verdicts.get(&replica.node).is_some_and(Verdict::is_dead);
        if dead
            || (matches!(reason, RemovalReason::Slow { .. })
                && self.last_beside(config, replica).is_some())
        {
            return removed(RemovalEvidence::NodeDead {});
        }
        let remaining = config.in_sync.len().saturating_sub(1);
        if remaining < usize::from(config.copies_min) {
            return Err(format!(
                "{remaining} in sync would remain, {} are needed, and {} is not declared dead",
                config.copies_min, replica.node
            ));
        }
        let (primary, secondary) = (proposer.node, replica.node);
        if is_odd_one_out(self.now, config, secondary, self.seen) {
            return removed(RemovalEvidence::Unreachable {});
        }
        let is_silent = matches!(reason, RemovalReason::Silent { .. } | RemovalReason::Refused);
        let why = match self.blame(primary, secondary) {
            Blame::Unreachable => {
                format!("more peers report {primary} unreachable than {secondary}")
            }
            // A secondary that is merely slow has nothing to do with the primary's other peers.
            Blame::Deaf if is_silent => format!("{primary} has lost more peers than {secondary}"),
            Blame::Deaf | Blame::None => return removed(RemovalEvidence::Unreachable {}),
        };
        match reason {
            RemovalReason::Silent { millis } if millis >= REPLACE_PRIMARY_AFTER_MILLIS => {
                self.replace_primary(config)
            }
            _for_now => Err(why),
        }
    }

    fn blame(&mut self, primary: NodeId, secondary: NodeId) -> Blame {
        let pair = (primary, secondary);
        *self.blames.entry(pair).or_insert_with(|| Blame::of(self.now, pair, self.state, self.seen))
    }
}
