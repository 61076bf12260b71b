//! Where the next replica of a chunk may not go.

use crate::liveness::observe::Observations;
use crate::liveness::observe::{SILENT_TIEBREAK_MILLIS, is_down};
use crate::place::WantedReplica;
use crate::place::sizes::ReplicaSizes;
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

/// The nodes that are in sync or being filled, except the one that `leaves`.
fn staying(config: &ChunkConfig, leaves: Option<NodeId>) -> impl Iterator<Item = NodeId> {
    let nodes = config.in_sync.iter().chain(&config.learners).map(|replica| replica.node);
    nodes.filter(move |node| Some(*node) != leaves)
}

/// The placement request for a spare that may be on any host: one beside another replica replaces that one. Not on
/// nodes that hold the chunk, cannot be filled or are of another class, and outside the racks of the replicas that stay.
pub(crate) fn wanted_spare(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
) -> WantedReplica {
    let (class, mut not) = (state.class_of(config.chunk.volume), holders(config, state));
    not.extend(unreachable_from(config.primary.node, seen).chain(state.outside_class(class)));
    let nodes = config.replicas().map(|replica| replica.node);
    WantedReplica {
        bytes: ReplicaSizes::of(state, seen).of_chunk(config.chunk),
        not,
        // The others are leaving, and would tie the copysets of two classes together.
        holders: nodes.filter(|node| state.is_in_class(*node, class)).collect(),
        apart: staying(config, None).filter(|node| !state.is_draining(*node)).collect(),
    }
}

/// The same for one more replica, which needs a host of its own.
pub fn wanted(config: &ChunkConfig, state: &ZoneState, seen: &Observations) -> WantedReplica {
    wanted_instead(config, None, state, seen)
}

/// The same instead of the replica that `leaves`, which frees its host. In a regional cell no other frees its zone.
pub(crate) fn wanted_instead(
    config: &ChunkConfig,
    leaves: Option<NodeId>,
    state: &ZoneState,
    seen: &Observations,
) -> WantedReplica {
    let mut wanted = wanted_spare(config, state, seen);
    if state.has_shared_hosts() {
        wanted.not.extend(state.nodes_beside(staying(config, leaves)));
    }
    wanted.apart.retain(|node| Some(*node) != leaves);
    if state.is_regional() {
        wanted.apart = staying(config, leaves).collect();
    }
    wanted
}
