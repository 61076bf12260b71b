//! Searches for space for a new replica when a primary asks for one.
//!
//! Decides whether the chunk may have the space now. `place.rs` chooses the node.

use crate::liveness::observe::Observations;
use crate::place::targets;
use crate::plan::ProposalValidator;
use crate::plan::moves;
use crate::state::ZoneState;
use crate::state::chunk::is_urgent;
use crate::state::command::{ChangeKind, StoreLocation};
use crate::state::index::lacking::urgently_missing;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, NodeId, ReplicaId};

impl ProposalValidator<'_> {
    /// The change that adds a learner, or why the chunk gets none now.
    pub(crate) fn search_for_space(
        &mut self,
        config: &ChunkConfig,
        proposer: ReplicaId,
    ) -> Result<ChangeKind, String> {
        let filled = config.in_sync.len() + config.learners.len();
        if filled >= usize::from(config.copies_wanted) {
            return Err(format!("{filled} replicas are already in sync or being filled"));
        }
        if self.state.are_searches_stopped() {
            return Err("an operator has paused searches for space".into());
        }
        let (reached, needed) = (self.reached(config), usize::from(config.copies_min));
        if self.search.only_urgent && !is_urgent(config) && reached >= needed {
            return Err("large interruption: waiting for the unavailable replicas to return".into());
        }
        if reached >= needed && self.state.awaits_maintenance(config) {
            return Err("waiting for a node in maintenance".into());
        }
        let wanted = targets::wanted(config, self.state, self.seen);
        let can_wait = reached + config.learners.len() >= needed && urgently_missing(config) == 0;
        let space = self.space();
        if can_wait
            && space.fits(wanted.bytes, &[])
            && space.is_reserved_for(config.chunk.volume, wanted.bytes)
        {
            return Err("the remaining space is reserved for chunks with a single replica".into());
        }
        if let Some(place) = self.space().claim_any_place(&wanted) {
            return Ok(ChangeKind::AddLearnerOn { proposer, place });
        }
        if let Some((place, away)) = self.place_over_absent_replica(config, wanted.bytes) {
            return Ok(ChangeKind::AddLearnerInstead { proposer, place, away });
        }
        if !can_wait && let Some(place) = self.space().claim_in_margin(&wanted) {
            return Ok(ChangeKind::AddLearnerOn { proposer, place });
        }
        Err(moves::no_target_message(wanted.bytes, &wanted.not, self.space()))
    }

    /// The answer to a stale replica whose host has another by now. Unless a third may return, waiting gains nothing.
    pub(crate) fn search_beyond_host(
        &mut self,
        config: &ChunkConfig,
        proposer: ReplicaId,
    ) -> Result<ChangeKind, String> {
        let may_return = |one: ReplicaId| {
            !self.state.is_store_gone(one) && self.state.siblings_in(config, one.node) == 0
        };
        if config.stale.iter().any(|(replica, _)| may_return(*replica)) {
            return Err("its host has another replica".into());
        }
        self.search_for_space(config, proposer)
    }

    /// How many of the replicas in sync the primary reaches. With fewer than writes need, it asks for another one only
    /// while clients wait.
    fn reached(&self, config: &ChunkConfig) -> usize {
        let unreached: Vec<NodeId> =
            targets::unreachable_from(config.primary.node, self.seen).collect();
        let is_reached = |replica: &&ReplicaId| !unreached.contains(&replica.node);
        config.in_sync.iter().filter(is_reached).count()
    }

    /// If no other node can take a replica, picks a node that has returned without the store of its stale replica. That
    /// replica is dropped, the least useful to a salvage first. While only one replica is in sync and another is being
    /// filled, absent replicas are kept: they may be all that is left.
    fn place_over_absent_replica(
        &mut self,
        config: &ChunkConfig,
        bytes: u64,
    ) -> Option<(StoreLocation, ReplicaId)> {
        if config.in_sync.len() == 1 && !config.learners.is_empty() {
            return None;
        }
        let state = self.state;
        let mut places = replaceable_in_place(config, state, self.seen)
            .filter(|replica| !super::regional::is_replaced(config, *replica, state));
        places.find_map(|replica| {
            self.space().claim_on_holder(replica.node, bytes).map(|place| (place, replica))
        })
    }
}

/// Stale replicas whose store is gone, and whose node may take the chunk on another one; the least useful first.
pub(crate) fn replaceable_in_place(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
) -> impl Iterator<Item = ReplicaId> + use<> {
    let unreached: BTreeSet<NodeId> =
        targets::unreachable_from(config.primary.node, seen).collect();
    let is_erasing = |node: NodeId| {
        let here = |r: ReplicaId| r.node == node && !state.is_store_gone(r);
        state.erasures_of(config.chunk).any(here)
    };
    let mut away: Vec<_> = config
        .stale
        .iter()
        .filter(|(replica, _)| state.is_store_gone(*replica))
        .filter(|(replica, _)| state.siblings_in(config, replica.node) == 0)
        .filter(|(replica, _)| state.is_in_class(replica.node, state.class_of(config.chunk.volume)))
        .filter(|(replica, _)| !unreached.contains(&replica.node) && !is_erasing(replica.node))
        .map(|(replica, info)| (!info.suspect, info.last_in_sync, *replica))
        .collect();
    away.sort_unstable();
    away.into_iter().map(|(.., replica)| replica)
}
