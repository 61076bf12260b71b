//! What follows from a chunk's committed configuration alone.

use crate::state::ZoneState;
use ashlar_types::{ChunkConfig, ReplicaId};

/// Whether the chunk has, or will have, a surplus in-sync replica.
pub(crate) fn has_spare(config: &ChunkConfig) -> bool {
    config.in_sync.len() + config.learners.len() > usize::from(config.copies_wanted)
}

/// The last in-sync secondary whose rack has another replica in sync.
pub(crate) fn crowding(config: &ChunkConfig, state: &ZoneState) -> Option<ReplicaId> {
    let rack = |replica: &ReplicaId| state.node(replica.node).map_or("", |node| &node.rack);
    let shares = |one: &ReplicaId| {
        let same = |other: &ReplicaId| other.node != one.node && rack(other) == rack(one);
        !rack(one).is_empty() && config.in_sync.iter().any(same)
    };
    config.in_sync.iter().rev().find(|r| **r != config.primary && shares(r)).copied()
}

/// Whether a chunk's writes wait for another replica, or one disk failure would take its last replica.
pub(crate) fn is_urgent(config: &ChunkConfig) -> bool {
    config.in_sync.len() <= 1 || !config.may_acknowledge()
}
