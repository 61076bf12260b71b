//! Brings the replicas of a group that shares nodes together, so that the loss of any other node does not touch it.
//!
//! The group's home is wherever its anchor is: the first chunk of its oldest volume with the most replicas. So it keeps racks
//! apart, and follows drains and rebuilds. These are moves for balance with a given target, as in `locality/replicas.rs`.

use crate::liveness::client_hosts::ReplicaScan;
use crate::liveness::observe::Observations;
use crate::place::targets;
use crate::plan::balance::{self, BALANCE_EVERY, FillLevels};
use crate::plan::moves::MOVES_PER_NODE_MAX;
use crate::plan::primary_balance::LOOKS;
use crate::plan::{LeaderPlan, ProposalValidator};
use crate::state::ZoneState;
use crate::state::command::CHANGES_PER_COMMAND_MAX;
use alloc::collections::{BTreeMap, BTreeSet};
use ashlar_types::{ChunkConfig, NodeId, VolumeId};
use core::cmp::Reverse;

/// A node takes such replicas until this much of it is allocated. The rest is for rebuilds and new volumes.
const FILL_PERCENT_MAX: u64 = 80;

pub(crate) fn shares_nodes(volume: VolumeId, state: &ZoneState) -> bool {
    state.group_of(volume).is_some_and(|group| group.shares_nodes)
}

/// The chunk whose nodes a volume's replicas belong on.
pub(crate) fn anchor_of(volume: VolumeId, state: &ZoneState) -> Option<&ChunkConfig> {
    let group = state.group_of(volume).filter(|group| group.shares_nodes)?;
    let volumes = group.volumes.iter().filter_map(|id| state.volume(id.parse().ok()?));
    state.volume_configs(volumes.min_by_key(|one| (Reverse(one.copies_wanted), one.id))?.id).next()
}

pub(crate) fn is_in_sync_on(config: &ChunkConfig, node: NodeId) -> bool {
    config.in_sync.iter().any(|replica| replica.node == node)
}

/// The most replicas of groups that each node keeps, however full it is.
pub(crate) fn add_kept(state: &ZoneState, kept: &mut BTreeMap<NodeId, usize>) {
    let mut anchors = BTreeMap::new();
    for (volume, group) in state.grouped_volumes() {
        let anchor = *anchors.entry(&group.name).or_insert_with(|| anchor_of(volume, state));
        for replica in anchor.into_iter().flat_map(|anchor| &anchor.in_sync) {
            *kept.entry(replica.node).or_default() += state.chunk_count(volume) as usize;
        }
    }
}

impl Observations {
    /// Records how far a plan has searched.
    pub fn note_group_scan(&mut self, plan: &LeaderPlan) {
        self.group_scan = plan.group_scan.or(self.group_scan);
    }
}

impl ProposalValidator<'_> {
    pub(crate) fn begin_group_moves(
        &mut self,
        busy: &mut BTreeMap<NodeId, usize>,
        plan: &mut LeaderPlan,
    ) {
        let (now, state, seen) = (self.now, self.state, self.seen);
        if seen.group_scan.is_some_and(|scan| now < scan.at)
            || state.grouped_volumes().next().is_none()
        {
            return;
        }
        let Some(allowed) = self.optional_moves_allowed(plan) else { return };
        let (partners, mut levels) =
            (balance::partners(now, state, seen, self.verdicts), FillLevels::of(state, seen));
        let from = seen.group_scan.and_then(|scan| scan.next);
        let volumes: BTreeSet<_> = state
            .grouped_volumes()
            .filter(|(_, group)| group.shares_nodes)
            .map(|(id, _)| id)
            .collect();
        let volumes =
            volumes.into_iter().skip_while(|id| from.is_some_and(|from| *id < from.volume));
        let with_anchor = |id| {
            anchor_of(id, state)
                .map(|anchor| state.volume_configs(id).map(move |config| (config, anchor)))
        };
        let mut chunks = volumes
            .filter_map(with_anchor)
            .flatten()
            .skip_while(|(config, _)| Some(config.chunk) < from);
        let mut first_waiting = None;
        for _ in 0..LOOKS {
            let has_place = plan.moves < allowed && plan.changes.len() < CHANGES_PER_COMMAND_MAX;
            let Some((config, anchor)) = has_place.then(|| chunks.next()).flatten() else { break };
            plan.looks += 1;
            let is_home = |node| is_in_sync_on(anchor, node);
            if config.in_sync.iter().all(|replica| is_home(replica.node))
                || [config, anchor].iter().any(|one| !self.is_movable(one, &partners, plan))
            {
                continue;
            }
            let wanted = targets::wanted_spare(config, state, seen);
            let helps = |to: &NodeId| {
                !wanted.not.contains(to)
                    && levels.level(*to).with(wanted.bytes).ppm() <= FILL_PERCENT_MAX * 10_000
                    && balance::replica_to_release(config, Some(*to), state, &levels)
                        .is_some_and(|leaves| !is_home(leaves))
            };
            let Some(to) = anchor.in_sync.iter().map(|replica| replica.node).find(helps) else {
                continue;
            };
            if [to, config.primary.node]
                .iter()
                .any(|node| busy.get(node) >= Some(&MOVES_PER_NODE_MAX))
            {
                first_waiting.get_or_insert(config.chunk);
            } else if let Some(place) = self.space().claim_on_node(to, &wanted) {
                levels.add(to, wanted.bytes);
                plan.begin_move(config, place, busy);
            }
        }
        let next = first_waiting.or_else(|| chunks.next().map(|(config, _)| config.chunk));
        plan.group_scan = Some(ReplicaScan { at: now + BALANCE_EVERY, next });
    }
}
