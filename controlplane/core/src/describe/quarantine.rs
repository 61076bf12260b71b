//! Quarantine: a node that has failed is avoided until the chunks that it held have all their replicas (design.md
//! section 7).
//!
//! Its data may be needed, and it may fail again. So it gets its own replicas back, but other nodes are preferred for
//! new ones (`place.rs`). Nothing is stored for this: it follows from the configurations.

use crate::liveness::{Verdict, Verdicts};
use crate::state::ZoneState;
use crate::state::index::lacking::nodes_of_missing_replicas;
use alloc::vec::Vec;
use ashlar_types::{ChunkId, NodeId};

/// Most chunks that are named.
const NAMED_MAX: usize = 20;
/// Most replicas examined to find them.
const LOOKS_MAX: usize = 1_024;

/// What keeps a node in quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// How many chunks.
    pub chunks: usize,
    /// The first of them.
    pub named: Vec<ChunkId>,
}

/// The quarantine of a node, if any. While the node is dead, every chunk that names it counts.
#[must_use]
pub fn quarantine(node: NodeId, state: &ZoneState, verdicts: &Verdicts) -> Option<Quarantine> {
    let is_dead = verdicts.get(&node).is_some_and(Verdict::is_dead);
    let chunks = if is_dead { state.replicas_on(node) } else { state.lacking().holding_back(node) };
    if chunks == 0 {
        // After a rescue, configurations that only nodes know may name it.
        let (chunks, named) =
            (state.unsettled().len(), state.unsettled().take(NAMED_MAX).collect());
        return (chunks > 0 && state.replicas_on(node) == 0)
            .then_some(Quarantine { chunks, named });
    }
    let holds_back = |id: &ChunkId| {
        state
            .chunks
            .get(id)
            .is_some_and(|chunk| nodes_of_missing_replicas(chunk).any(|held| held == node))
    };
    let named = if is_dead {
        state.chunks_of_node(node).take(NAMED_MAX).collect()
    } else {
        state.out_of_sync_on(node).take(LOOKS_MAX).filter(holds_back).take(NAMED_MAX).collect()
    };
    Some(Quarantine { chunks, named })
}
