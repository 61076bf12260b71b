//! Whether nodes may stop. What a maintenance changes is in `elect.rs` and `space_search.rs`.

use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::state::ZoneState;
use alloc::collections::BTreeSet;
use ashlar_types::{NodeId, ReplicaId, VolumeId};

/// The volumes that could not be written without these nodes and those in maintenance.
#[must_use]
pub fn blocked_without(
    nodes: &BTreeSet<NodeId>,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> BTreeSet<VolumeId> {
    let mut blocked = BTreeSet::new();
    for config in nodes.iter().flat_map(|node| state.configs_of_node(*node)) {
        let stays = |replica: &&ReplicaId| {
            !nodes.contains(&replica.node)
                && state.maintenance(replica.node).is_none()
                && verdicts.get(&replica.node).is_some_and(Verdict::can_follow)
                && !state.is_store_gone(**replica)
                && !seen.reports_unusable(config.chunk, **replica, config.epoch)
        };
        let left = config.in_sync.iter().filter(stays).map(|replica| replica.node);
        if state.hosts_of(left).len() < config.copies_min.into() {
            blocked.insert(config.chunk.volume);
        }
    }
    blocked
}
