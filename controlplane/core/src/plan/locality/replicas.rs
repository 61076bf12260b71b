//! Moves a replica of each chunk to the host of a client that asks for it.
//!
//! These are moves for balance (`plan/balance.rs`) with a given target: they wait for all urgent work, and keep racks
//! and the bound on sharing. They take at most half of its places. Balancing then moves other replicas instead.

use crate::liveness::client_hosts::{ClientHosts, FOLLOW_AFTER, ReplicaScan};
use crate::place::targets;
use crate::plan::balance::{self, BALANCE_EVERY, BALANCE_MOVES_MAX, FillLevels};
use crate::plan::groups::shares_nodes;
use crate::plan::moves::MOVES_PER_NODE_MAX;
use crate::plan::primary_balance::LOOKS;
use crate::plan::{LeaderPlan, ProposalValidator};
use crate::state::ZoneState;
use crate::state::command::CHANGES_PER_COMMAND_MAX;
use alloc::collections::BTreeMap;
use ashlar_types::{ChunkConfig, NodeId};

/// A node takes such replicas until this much of it is allocated. The rest is for rebuilds and new volumes.
const LOCAL_FILL_PERCENT_MAX: u64 = 80;

impl ClientHosts {
    /// Records how far a plan has searched.
    pub fn note_scan(&mut self, plan: &LeaderPlan) {
        self.scan = plan.local_scan.unwrap_or(self.scan);
    }

    /// The node whose replica of a chunk stays for the sake of its client.
    pub(crate) fn keeper_of(&self, config: &ChunkConfig, state: &ZoneState) -> Option<NodeId> {
        self.of(config.chunk.volume, state).filter(|host| host.wants_replicas)?.holder_of(config)
    }

    /// The most such replicas that each node may have.
    pub(crate) fn kept_at_most(&self, state: &ZoneState) -> BTreeMap<NodeId, usize> {
        let mut kept = BTreeMap::new();
        for (id, host) in self.all.iter().filter(|(_, host)| host.wants_replicas) {
            let volume = self.of(*id, state).and(state.volume(*id));
            let chunks = volume.map_or(0, |volume| volume.geometry.chunk_count() as usize);
            host.nodes.iter().for_each(|node| *kept.entry(*node).or_default() += chunks);
        }
        kept
    }
}

impl ProposalValidator<'_> {
    /// How many moves to a given node may begin; `None` while there is other work. Balance keeps half of the places.
    pub(crate) fn optional_moves_allowed(&self, plan: &LeaderPlan) -> Option<usize> {
        (plan.moves == 0 && balance::has_no_urgent_work(self.state, self.seen, self.search)).then(
            || {
                let places = (BALANCE_MOVES_MAX / 2).saturating_sub(balance::under_way(self.state));
                self.seen.moves_allowed(self.now, self.search).min(places)
            },
        )
    }

    pub(crate) fn begin_local_moves(
        &mut self,
        busy: &mut BTreeMap<NodeId, usize>,
        plan: &mut LeaderPlan,
    ) {
        let (now, state, seen) = (self.now, self.state, self.seen);
        let ReplicaScan { at, next } = seen.hosts.scan;
        if seen.hosts.all.is_empty() || now < at {
            return;
        }
        let Some(allowed) = self.optional_moves_allowed(plan) else { return };
        let (partners, mut levels) =
            (balance::partners(now, state, seen, self.verdicts), FillLevels::of(state, seen));
        // A node that keeps failing would be filled again and again.
        let is_steady = |node: &NodeId| {
            partners.contains(node)
                && state.maintenance(*node).is_none()
                && seen
                    .node(*node)
                    .is_some_and(|view| now.since(view.connection_changed) >= FOLLOW_AFTER)
        };
        let mut chunks = seen.hosts.chunks(next, state, |host| host.wants_replicas);
        // The next search begins there: a lap through a large zone takes far longer than a move.
        let mut first_waiting = None;
        for _ in 0..LOOKS {
            let has_place = plan.moves < allowed && plan.changes.len() < CHANGES_PER_COMMAND_MAX;
            let Some((host, config)) = has_place.then(|| chunks.next()).flatten() else { break };
            plan.looks += 1;
            let has_time =
                |node: &NodeId| busy.get(node).is_none_or(|moves| *moves < MOVES_PER_NODE_MAX);
            let is_due = now >= host.due
                && host.holder_of(config).is_none()
                && !shares_nodes(config.chunk.volume, state);
            if !is_due || !self.is_movable(config, &partners, plan) {
                continue;
            }
            let wanted = targets::wanted(config, state, seen);
            let fill = |node: &NodeId| levels.level(*node).with(wanted.bytes).ppm();
            let nodes =
                host.nodes.iter().copied().filter(|to| is_steady(to) && !wanted.not.contains(to));
            let to =
                nodes.min_by_key(fill).filter(|to| fill(to) <= LOCAL_FILL_PERCENT_MAX * 10_000);
            if to.is_some_and(|to| !has_time(&to) || !has_time(&config.primary.node)) {
                first_waiting.get_or_insert(config.chunk);
            } else if let Some(place) = to.and_then(|to| self.space().claim_on_node(to, &wanted)) {
                levels.add(place.node, wanted.bytes);
                plan.begin_move(config, place, busy);
            }
        }
        let next = first_waiting.or_else(|| chunks.next().map(|(_, config)| config.chunk));
        plan.local_scan = Some(ReplicaScan { at: now + BALANCE_EVERY, next });
    }
}
