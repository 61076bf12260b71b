//! Where the next replica of a chunk may not go.

use crate::liveness::observe::Observations;
use crate::liveness::observe::{SILENT_TIEBREAK_MILLIS, is_down};
use crate::place::WantedReplica;
use crate::state::ZoneState;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, NodeId, ReplicaId};

/// Nodes that hold a replica of a chunk, or still have to erase an older one. An erasure on an absent store does not
/// count, as it may never happen.
pub(crate) fn holders(config: &ChunkConfig, state: &ZoneState) -> Vec<NodeId> {
    let is_there = |replica: &ReplicaId| !state.is_store_gone(*replica);
    let erasing = state.erasures_of(config.chunk).filter(is_there);
    config.replicas().chain(erasing).map(|replica| replica.node).collect()
}

/// Nodes that the primary reaches on neither network: it could not fill them, and would propose their removal at once.
pub(crate) fn unreachable_from(
    primary: NodeId,
    seen: &Observations,
) -> impl Iterator<Item = NodeId> + '_ {
    let evidence = seen.node(primary).map(|view| view.evidence.as_slice());
    let down = |path| is_down(path, SILENT_TIEBREAK_MILLIS);
    evidence
        .unwrap_or_default()
        .iter()
        .filter(move |peer| down(peer.primary_net) && down(peer.replication_net))
        .map(|peer| peer.node)
}

/// Nodes that cannot be filled: holders, and those that the primary does not reach.
pub(crate) fn excluded_targets(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
) -> Vec<NodeId> {
    let unreached = unreachable_from(config.primary.node, seen);
    holders(config, state).into_iter().chain(unreached).collect()
}

/// The placement request for one more replica of a chunk: not on nodes that hold it or cannot be filled, and outside
/// the racks of the replicas that stay.
pub fn wanted(config: &ChunkConfig, state: &ZoneState, seen: &Observations) -> WantedReplica {
    let stays = config.in_sync.iter().chain(&config.learners).map(|replica| replica.node);
    WantedReplica {
        bytes: state.bytes_of(config.chunk),
        not: excluded_targets(config, state, seen),
        holders: config.replicas().map(|replica| replica.node).collect(),
        apart: stays.filter(|node| !state.is_draining(*node)).collect(),
    }
}

/// The same for a missing replica, or instead of the one that `leaves`. In a regional cell no other frees its zone.
pub(crate) fn wanted_instead(
    config: &ChunkConfig,
    leaves: Option<NodeId>,
    state: &ZoneState,
    seen: &Observations,
) -> WantedReplica {
    let mut wanted = wanted(config, state, seen);
    if state.is_regional() {
        let nodes = config.in_sync.iter().chain(&config.learners).map(|replica| replica.node);
        wanted.apart = nodes.filter(|node| Some(*node) != leaves).collect();
    }
    wanted
}
