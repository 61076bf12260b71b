//! Index of the chunks shared with each peer: one of the two nodes has the primary, and the other a follower.
//!
//! When a peer connects or falls silent, only these chunks are visited. A node may have a hundred thousand chunks and a
//! hundred peers, which all reconnect at once after a network failure.

use crate::chunk_pages::ChunkSet;
use alloc::collections::BTreeMap;
use ashlar_types::{ChunkConfig, ChunkId, NodeId};

/// The chunks shared with each peer.
#[derive(Debug, Default)]
pub(crate) struct SharedChunks(BTreeMap<NodeId, PeerChunks>);

#[derive(Debug, Default)]
struct PeerChunks {
    /// Chunks whose primary is on this node.
    led: ChunkSet,
    /// Chunks whose primary is on the peer.
    followed: ChunkSet,
    /// Chunks with a replica of any kind on the peer, stale ones included.
    named: ChunkSet,
}

impl PeerChunks {
    fn set_of(&mut self, me: NodeId, config: &ChunkConfig) -> &mut ChunkSet {
        if config.primary.node == me { &mut self.led } else { &mut self.followed }
    }

    const fn len(&self) -> usize {
        self.led.len() + self.followed.len()
    }
}

impl SharedChunks {
    /// Indexes the new configuration of a replica on node `me`.
    pub(crate) fn enter(&mut self, me: NodeId, config: &ChunkConfig) {
        for peer in peers_of(me, config) {
            self.0.entry(peer).or_default().set_of(me, config).insert(config.chunk);
        }
        for replica in config.replicas().filter(|replica| replica.node != me) {
            self.0.entry(replica.node).or_default().named.insert(config.chunk);
        }
    }

    /// Removes a configuration that was replaced, or whose replica is gone.
    pub(crate) fn leave(&mut self, me: NodeId, config: &ChunkConfig) {
        for replica in config.replicas() {
            if let Some(shared) = self.0.get_mut(&replica.node) {
                shared.named.remove(config.chunk);
                shared.set_of(me, config).remove(config.chunk);
            }
        }
    }

    /// Whether a configuration on this node names the peer.
    pub(crate) fn names(&self, peer: NodeId) -> bool {
        self.0.get(&peer).is_some_and(|shared| shared.named.len() > 0)
    }

    /// The chunks with their primary here and a follower on the peer.
    pub(crate) fn followed_by(&self, peer: NodeId) -> impl Iterator<Item = ChunkId> {
        self.0.get(&peer).into_iter().flat_map(|shared| shared.led.iter())
    }

    /// The chunks whose primary is on a peer.
    pub(crate) fn led_by(&self, peer: NodeId) -> impl Iterator<Item = ChunkId> {
        self.0.get(&peer).into_iter().flat_map(|shared| shared.followed.iter())
    }

    /// Number of chunks shared with the peer, in either role.
    pub(crate) fn chunks_shared_with(&self, peer: NodeId) -> usize {
        self.0.get(&peer).map_or(0, PeerChunks::len)
    }

    /// Number of peers that share chunks with this node.
    pub(crate) fn peers(&self) -> usize {
        self.0.values().filter(|shared| shared.len() > 0).count()
    }

    /// How many chunks are shared with each peer, summed up.
    pub(crate) fn len(&self) -> usize {
        self.0.values().map(PeerChunks::len).sum()
    }
}

/// The followers' nodes if `me` has the primary; the primary's node if `me` has a follower.
pub(crate) fn peers_of(me: NodeId, config: &ChunkConfig) -> impl Iterator<Item = NodeId> {
    let primary = config.primary.node;
    let nodes = config.in_sync.iter().chain(&config.learners).map(|replica| replica.node);
    nodes.filter(move |node| *node != me && (primary == me || *node == primary))
}
