//! Which chunks this node shares with each peer: those of which one of the two nodes has the primary, and the other one
//! a replica that follows it.
//!
//! When a peer is connected or falls silent, only these are looked at. A node may have a hundred thousand chunks and a
//! hundred peers, and all of them come back at once after a failure of their network.

use alloc::collections::{BTreeMap, BTreeSet};
use ashlar_types::{ChunkConfig, ChunkId, NodeId};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct SharedChunks(BTreeMap<NodeId, BTreeSet<ChunkId>>);

impl SharedChunks {
    /// A replica of the node `me` has this configuration from now on.
    pub(crate) fn enter(&mut self, me: NodeId, config: &ChunkConfig) {
        for peer in peers_of(me, config) {
            self.0.entry(peer).or_default().insert(config.chunk);
        }
    }

    /// It has another one, or is gone.
    pub(crate) fn leave(&mut self, me: NodeId, config: &ChunkConfig) {
        for peer in peers_of(me, config) {
            if let Some(chunks) = self.0.get_mut(&peer) {
                chunks.remove(&config.chunk);
            }
        }
    }

    /// The chunks that are shared with a peer.
    pub(crate) fn with(&self, peer: NodeId) -> impl Iterator<Item = ChunkId> {
        self.0.get(&peer).into_iter().flatten().copied()
    }

    /// How many they are.
    pub(crate) fn count_with(&self, peer: NodeId) -> usize {
        self.0.get(&peer).map_or(0, BTreeSet::len)
    }

    /// With how many peers chunks are shared.
    pub(crate) fn peers(&self) -> usize {
        self.0.values().filter(|chunks| !chunks.is_empty()).count()
    }

    /// How many chunks are shared with each peer, summed up.
    pub(crate) fn len(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }
}

/// The nodes that follow the primary on the node `me`, or the one whose primary is followed there.
pub(crate) fn peers_of(me: NodeId, config: &ChunkConfig) -> impl Iterator<Item = NodeId> {
    let primary = config.primary.node;
    let nodes = config.in_sync.iter().chain(&config.learners).map(|replica| replica.node);
    nodes.filter(move |node| *node != me && (primary == me || *node == primary))
}
