//! Relief: moves off the stores of an overcommitted zone that are near their write limit.
//!
//! One such store stalls nearly every volume. So relief, unlike balancing, goes on while replicas are missing, and may
//! exceed the bound on sharing nodes. A target stays within the fill limit, so no move is undone.

use crate::liveness::observe::Observations;
use crate::place::sizes::{FILL_LIMIT_PERCENT, ReplicaSizes};
use crate::place::targets;
use crate::plan::balance::{self, BALANCE_MOVES_MAX, FillLevel, FillLevels};
use crate::plan::{LeaderPlan, ProposalValidator};
use crate::state::ZoneState;
use crate::state::command::{CHANGES_PER_COMMAND_MAX, StoreLocation};
use crate::state::index::in_turn;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::NodeId;
use core::cmp::Reverse;

/// In millionths. Above the fill limit, so that a rebuild alone causes no relief.
const RELIEVE_FROM: u64 = 920_000;
/// Chunks examined for each store in one plan.
const CHUNKS_PER_SCAN: usize = 32;

fn level(place: StoreLocation, sizes: ReplicaSizes<'_>, seen: &Observations) -> FillLevel {
    let capacity = seen.store(place.node, place.store).map_or(0, |told| told.capacity_bytes);
    FillLevel { promised: sizes.on_store(place.node, place.store), capacity }
}

/// The stores beyond the fill limit, with their levels.
pub(super) fn overfull(state: &ZoneState, seen: &Observations) -> BTreeMap<StoreLocation, u64> {
    let sizes = ReplicaSizes::of(state, seen);
    let stores = state.held().take_while(|_| sizes.is_thin);
    stores
        .map(|(node, store, _)| StoreLocation { node, store })
        .map(|place| (place, level(place, sizes, seen).ppm()))
        .filter(|(_, ppm)| *ppm > FILL_LIMIT_PERCENT * 10_000)
        .collect()
}

impl ProposalValidator<'_> {
    /// Begins at most one move off each such store, the fullest first.
    pub(super) fn begin_relief(
        &mut self,
        allowed: usize,
        busy: &mut BTreeMap<NodeId, usize>,
        plan: &mut LeaderPlan,
    ) {
        let (state, seen, sizes) = (self.state, self.seen, ReplicaSizes::of(self.state, self.seen));
        let overfull = overfull(state, seen);
        // Pending placements are in no configuration yet, so their sources would be relieved twice.
        if overfull.is_empty() || seen.placing().next().is_some() {
            return;
        }
        let mut sources: BTreeMap<_, _> =
            overfull.keys().map(|place| (*place, level(*place, sizes, seen))).collect();
        for (place, bytes) in FillLevels::of(state, seen).leaving(state, seen) {
            sources.entry(place).and_modify(|level| *level = level.without(bytes));
        }
        let partners = balance::partners(self.now, state, seen, self.verdicts);
        sources
            .retain(|place, level| level.ppm() >= RELIEVE_FROM && partners.contains(&place.node));
        let mut sources = Vec::from_iter(sources);
        sources.sort_by_key(|(_, level)| Reverse(level.ppm()));
        let allowed = allowed.min(BALANCE_MOVES_MAX.saturating_sub(balance::under_way(state)));
        for (from, _) in sources {
            if plan.moves >= allowed || plan.changes.len() >= CHANGES_PER_COMMAND_MAX {
                return;
            }
            self.relieve(from, &partners, busy, plan);
        }
    }

    fn relieve(
        &mut self,
        from: StoreLocation,
        partners: &[NodeId],
        busy: &mut BTreeMap<NodeId, usize>,
        plan: &mut LeaderPlan,
    ) {
        let (state, seen, sizes) = (self.state, self.seen, self.space().sizes);
        // In a full zone every search ends here.
        if !self.space().fits(1, &[]) {
            return;
        }
        let chunks = state
            .in_sync_on(from.node)
            .flat_map(|all| in_turn(all.iter(), seen.turn(), CHUNKS_PER_SCAN));
        for config in chunks.filter_map(|chunk| state.config(chunk)) {
            if !config.in_sync.iter().any(|one| StoreLocation::of(*one) == from)
                || sizes.is_empty(config.chunk)
                || !self.is_movable(config, partners, plan)
            {
                continue;
            }
            let wanted = targets::wanted_instead(config, Some(from.node), state, seen);
            if let Some(place) = self.space().claim_any_place(&wanted) {
                return plan.begin_move(config, place, busy);
            }
        }
    }
}
