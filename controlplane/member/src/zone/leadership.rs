//! What the leader observes and waits for, as far as several features need it.
//!
//! A new leader starts without this state and rebuilds it from nodes and members.

use crate::options::MemberOptions;
use crate::reports::layers::{LeaderLayers, OwedSnapshots};
use crate::reports::processes::KnownProcesses;
use crate::reports::restores::RestoreProgress;
use crate::reports::workers::KnownWorkers;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::proposals::PendingCommits;
use crate::zone::unconfirmed::UnconfirmedCalls;
use ashlar_controlplane_core::liveness::Verdicts;
use ashlar_controlplane_core::liveness::interruption::Interruption;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::place::search_gate::SearchGate;
use ashlar_controlplane_core::plan::balance::FillLevels;
use ashlar_controlplane_core::plan::primary_balance::PrimaryBalancer;
use ashlar_controlplane_core::state::{Key, REPLICAS_PER_NODE_MAX, ZoneState};
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::{NodeId, Time, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// What all features share while this member leads.
#[derive(Debug)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    /// When this member became the leader.
    pub(crate) since: Time,
    pub(crate) seen: Observations,
    pub(crate) processes: KnownProcesses,
    pub(crate) restores: BTreeMap<VolumeId, RestoreProgress>,
    pub(crate) workers: KnownWorkers,
    pub(crate) layers: LeaderLayers,
    /// A node that has seen a later state than this leader has (`identity.rs`).
    pub(crate) behind_node: Option<NodeId>,
    pub(crate) pending: PendingCommits,
    /// Calls waiting for a quorum to confirm this member's leadership.
    pub(crate) unsure: UnconfirmedCalls,
    /// Something happened that may change the plan.
    pub(crate) plan_due: bool,
    /// Something happened that may end an attachment's wait.
    pub(crate) attachments_due: bool,
    /// Whether many nodes are lost at once.
    pub(crate) interruption: Interruption,
    /// Whether there is free space to search for.
    pub(crate) gate: SearchGate,
    /// Rebalances primaries across nodes.
    pub(crate) spreading: PrimaryBalancer,
    pub(crate) owed_snapshots: OwedSnapshots,
}

impl Leadership {
    pub(crate) fn new(now: Time, term: u64) -> Self {
        Self {
            term,
            since: now,
            seen: Observations::new(now),
            processes: KnownProcesses::default(),
            restores: BTreeMap::new(),
            workers: KnownWorkers::default(),
            layers: LeaderLayers::new(term),
            behind_node: None,
            pending: PendingCommits::default(),
            unsure: UnconfirmedCalls::default(),
            plan_due: true,
            attachments_due: false,
            interruption: Interruption::default(),
            gate: SearchGate::default(),
            spreading: PrimaryBalancer::default(),
            owed_snapshots: OwedSnapshots::default(),
        }
    }

    /// Forgets the observations of what an entry has removed, and marks the tasks that it affects.
    pub(crate) fn note_changed(&mut self, state: &ZoneState, changed: &BTreeSet<Key>) {
        // The plan is due whatever has changed.
        self.plan_due = true;
        self.attachments_due = true;
        for key in changed {
            self.seen.written.on_changed(state, key);
            match key {
                Key::Erase(chunk, replica) if !state.has_erase_order(*chunk, *replica) => {
                    self.seen.forget_report(*chunk, *replica);
                }
                Key::Volume(volume) | Key::Growth(volume) => {
                    if state.restoring(*volume).is_none() {
                        self.restores.remove(volume);
                    }
                    if state.volume(*volume).is_none() {
                        self.seen.forget_volume(*volume);
                        self.processes.forget_client(*volume);
                    }
                }
                Key::Node(node) if state.node(*node).is_none() => {
                    self.seen.forget_node(*node);
                    self.processes.forget_node(*node);
                }
                _other => {}
            }
        }
    }

    /// Updates the state of a large interruption with the nodes that are lost now.
    pub(crate) fn on_losses(&mut self, now: Now, nodes: usize, lost: BTreeSet<NodeId>) {
        let before = self.interruption.is_on().is_some();
        self.interruption.on_losses(now.time, nodes, lost);
        match self.interruption.is_on() {
            Some((_, lost)) if !before => {
                tracing::info!(lost, nodes, "large interruption: searches for space are limited");
            }
            None if before => tracing::info!("the large interruption has ended"),
            Some(_) | None => {}
        }
    }

    /// The search budget sent to nodes, so that they do not search when there is no free space.
    pub(crate) fn search_budget(&self, now: Time, state: &ZoneState) -> SearchBudget {
        state.within_limit(self.gate.narrow(now, self.interruption.budget(now)))
    }

    /// The free space on all nodes, as this leader knows it.
    pub(crate) fn space<'a>(
        &'a self,
        state: &'a ZoneState,
        verdicts: &Verdicts,
        peers_per_node_max: usize,
    ) -> ZoneSpace<'a> {
        ZoneSpace::of(state, &self.seen, verdicts).with_peers_max(peers_per_node_max)
    }

    /// The same without the headroom.
    pub(crate) fn space_for_volumes<'a>(
        &'a self,
        state: &'a ZoneState,
        verdicts: &Verdicts,
        options: &MemberOptions,
    ) -> ZoneSpace<'a> {
        self.for_volumes(self.space(state, verdicts, options.peers_per_node_max), state, options)
    }

    /// The part of a space that new and growing volumes may use.
    pub(crate) fn for_volumes<'a>(
        &'a self,
        space: ZoneSpace<'a>,
        state: &'a ZoneState,
        options: &MemberOptions,
    ) -> ZoneSpace<'a> {
        space
            .without_headroom(options.headroom_percent)
            .with_moves_in_headroom(FillLevels::of(state, &self.seen).leaving(state, &self.seen))
            .with_replicas_max(REPLICAS_PER_NODE_MAX)
    }
}

/// The leader state, for code that only a leader runs.
#[track_caller]
pub(crate) fn leading(lead: &mut Option<Leadership>) -> &mut Leadership {
    match lead {
        Some(lead) => lead,
        None => unreachable!("this member must be the leader"),
    }
}

/// Lets a volume settle that an operator deletes or salvages. Their call is repeated until it has.
pub(crate) fn give_up_waiting(zone: &mut Zone, volume: VolumeId) {
    if let Some(lead) = zone.lead.as_mut().filter(|_| zone.state.is_on_hold()) {
        lead.seen.inquiry.give_up(volume);
        lead.plan_due = true;
    }
}
