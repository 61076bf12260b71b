//! Moves of replicas between working nodes (decisions/0014): off drained nodes, off a host that holds two replicas of a
//! chunk, into the volume's class, out of a shared rack once another has space, and from full nodes to empty ones
//! (`balance.rs`).
//!
//! ```text
//! whole --AddSpare--> one is being filled --promoted--> one more in sync than wanted
//!   --(a primary that leaves agrees to follow)--> --Release--> stale --Retire--> erased
//! ```
//! Rules:
//! - the new replica comes first: the old one leaves only if the wanted number is in sync without it, and each of those
//!   has confirmed that to this leader under the current epoch;
//! - a chunk has at most one spare at a time, and only a whole chunk gets one: missing replicas are restored first. One
//!   exception: an absent replica on a drained node is not awaited;
//! - a departing primary first agrees to follow another replica (`elect.rs`, decisions/0003);
//! - moves are rate-limited: no more start per second than a node may search, none while only urgent searches are
//!   allowed, and no node is source or target of more than [`MOVES_PER_NODE_MAX`]. Primaries allow more concurrent
//!   fills (`fills_max`), so moves never take the last fill slot from a missing replica.
//!
//! This module keeps no state: the configurations show which moves are in flight.

use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::place::sizes::ReplicaSizes;
pub use crate::place::targets::wanted;
use crate::place::{WantedReplica, ZoneSpace};
use crate::plan::balance::{self, FillLevels};
use crate::plan::stages::{MoveStage, stage};
use crate::plan::{LeaderPlan, ProposalValidator, owns};
use crate::state::ZoneState;
use crate::state::chunk::crowding;
use crate::state::command::{CHANGES_PER_COMMAND_MAX, ChangeKind, StoreLocation};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, ReplicaId};
use core::cell::LazyCell;

/// Most moves in flight per node, as source or target.
pub const MOVES_PER_NODE_MAX: usize = 2;
/// Most replicas that one plan tries to place. Plans run many times a second.
const TRIES_PER_PLAN: usize = 256;
/// How long plans try the same replicas before rotating to others.
const TURN_NANOS: u64 = 50_000_000;

/// How a place is found for a replica that moves.
type FindPlace<'a> = fn(&mut ZoneSpace<'a>, &WantedReplica) -> Option<StoreLocation>;

/// Nodes whose reason a refusal gives. A full zone refuses many searches, so their cost must not grow with its size.
const REASONS_MAX: usize = 5;

/// The message that no node can take a replica, with the reasons of the first nodes.
pub(crate) fn no_target_message(bytes: u64, not: &[NodeId], space: &ZoneSpace<'_>) -> String {
    let rejected = space.rejected(bytes, not).take(REASONS_MAX);
    let mut reasons: Vec<String> =
        rejected.map(|rejected| format!("{}: {}", rejected.node, rejected.why)).collect();
    if space.node_count() > REASONS_MAX {
        reasons.push("`ashlar place explain` lists all nodes".into());
    }
    format!("no node can take another replica: {}", reasons.join("; "))
}

/// The classes into which replicas cannot move for lack of a place, judged by the first chunks that wait.
#[must_use]
pub fn classes_without_room<'a>(
    state: &'a ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> BTreeSet<&'a str> {
    let space = ZoneSpace::of(state, seen, verdicts);
    let is_stalled = |config: &&ChunkConfig| {
        state.stray_node(config).is_some_and(|node| {
            stage(config, node, state, seen, verdicts, &space) == MoveStage::NoSpace
        })
    };
    let first =
        state.off_class().iter().take(TRIES_PER_PLAN).filter_map(|chunk| state.config(*chunk));
    first.filter(is_stalled).map(|config| state.class_of(config.chunk.volume)).collect()
}

/// The replica that leaves a chunk with a surplus in-sync replica. None while that is the primary, which must first
/// agree to follow.
fn replica_to_release(
    config: &ChunkConfig,
    state: &ZoneState,
    levels: &FillLevels,
) -> Option<ReplicaId> {
    let node = balance::replica_to_release(config, None, state, levels)?;
    config.secondaries().find(|replica| replica.node == node)
}

/// Releases replicas that have been replaced.
pub(crate) fn release(
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
    plan: &mut LeaderPlan,
) {
    let levels = LazyCell::new(|| FillLevels::of(state, seen));
    for config in state.configs_with_spare() {
        if plan.changes.len() >= CHANGES_PER_COMMAND_MAX {
            return;
        }
        let wanted = usize::from(config.copies_wanted);
        if plan.is_busy(config, seen) {
            continue;
        }
        let Some(replica) = replica_to_release(config, state, &levels) else { continue };
        let stays = |other: &&ReplicaId| {
            **other != replica
                && verdicts.get(&other.node).is_some_and(Verdict::can_follow)
                && !state.is_store_gone(**other)
                && owns(config, **other, seen)
        };
        if config.in_sync.iter().filter(stays).count() >= wanted {
            plan.change(config, ChangeKind::Release { replica });
        }
    }
}

impl<'a> ProposalValidator<'a> {
    /// Begins moves away from full stores and drained nodes, then of misplaced replicas, then to clients and for balance, as many as
    /// the budget allows.
    pub(crate) fn begin_moves(&mut self, plan: &mut LeaderPlan) {
        let (state, seen) = (self.state, self.seen);
        let allowed = seen.moves_allowed(self.now, self.search);
        if allowed == 0 || ReplicaSizes::of(state, seen).are_awaited {
            return;
        }
        let mut busy = state.filling().clone();
        self.begin_relief(allowed, &mut busy, plan);
        for (chunk, drained) in self.due_to_move() {
            if plan.moves >= allowed || plan.changes.len() >= CHANGES_PER_COMMAND_MAX {
                return;
            }
            let Some(config) = state.config(chunk) else {
                unreachable!("{chunk} is indexed, but has no configuration")
            };
            let bound = drained
                .or_else(|| state.second_on_host(config).map(|replica| replica.node))
                .or_else(|| state.stray_node(config));
            let take = if bound.is_some() {
                ZoneSpace::claim_any_place
            } else {
                ZoneSpace::claim_in_new_rack
            };
            let leaves = bound.or_else(|| crowding(config, state).map(|replica| replica.node));
            let Some(node) = leaves else { continue };
            self.begin_move(config, node, take as FindPlace<'a>, &mut busy, plan);
        }
        self.begin_local_moves(&mut busy, plan);
        self.begin_group_moves(&mut busy, plan);
        self.begin_balance(&mut busy, plan);
    }

    /// Chunks of drained nodes, each with that node, then misplaced chunks. Of many, a rotating subset, so that
    /// chunks that cannot move now do not starve the rest.
    fn due_to_move(&self) -> Vec<(ChunkId, Option<NodeId>)> {
        let state = self.state;
        let draining = || state.draining().filter(|record| !state.holds_drain(record));
        let misplaced = [state.sharing_hosts(), state.off_class(), state.crowded()];
        let all = || {
            let drained = draining().flat_map(|record| {
                state.chunks_of_node(record.node).map(|chunk| (chunk, Some(record.node)))
            });
            drained.chain(misplaced.into_iter().flatten().map(|chunk| (*chunk, None)))
        };
        let drained: usize = draining().map(|record| state.replicas_on(record.node)).sum();
        let count = drained + misplaced.iter().map(|set| set.len()).sum::<usize>();
        if count <= TRIES_PER_PLAN {
            return all().collect();
        }
        let turn = self.now.as_nanos() / TURN_NANOS;
        let turn = usize::try_from(turn).unwrap_or(0);
        let skip = turn.wrapping_mul(TRIES_PER_PLAN) % count;
        all().skip(skip).chain(all().take(skip)).take(TRIES_PER_PLAN).collect()
    }

    /// Starts moving a node's replica of a chunk, unless something blocks it.
    fn begin_move(
        &mut self,
        config: &ChunkConfig,
        node: NodeId,
        take: FindPlace<'a>,
        busy: &mut BTreeMap<NodeId, usize>,
        plan: &mut LeaderPlan,
    ) {
        let has_room = |busy: &BTreeMap<NodeId, usize>, node| {
            busy.get(&node).copied().unwrap_or(0) < MOVES_PER_NODE_MAX
        };
        let primary = config.primary.node;
        if !has_room(busy, primary) || plan.is_busy(config, self.seen) {
            return;
        }
        let (state, seen, verdicts) = (self.state, self.seen, self.verdicts);
        let stage = stage(config, node, state, seen, verdicts, self.space());
        if stage != MoveStage::Due {
            return;
        }
        let mut wanted = crate::place::targets::wanted_instead(config, Some(node), state, seen);
        wanted.not.extend(busy.keys().copied().filter(|node| !has_room(busy, *node)));
        let Some(place) = take(self.space(), &wanted) else { return };
        plan.begin_move(config, place, busy);
    }
}

impl LeaderPlan {
    pub(crate) fn begin_move(
        &mut self,
        config: &ChunkConfig,
        place: StoreLocation,
        busy: &mut BTreeMap<NodeId, usize>,
    ) {
        *busy.entry(config.primary.node).or_default() += 1;
        *busy.entry(place.node).or_default() += 1;
        self.moves += 1;
        self.change(config, ChangeKind::AddSpare { place });
    }
}
