//! Index of the chunks shared with each peer: one of the two nodes has the primary, and the other a follower.
//!
//! When a peer connects or falls silent, only these chunks are visited. A node may have a hundred thousand chunks and a
//! hundred peers, which all reconnect at once after a network failure.

use crate::chunk_pages::ChunkSet;
use alloc::collections::BTreeMap;
use ashlar_types::{ChunkConfig, ChunkId, NodeId};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct SharedChunks(BTreeMap<NodeId, WithPeer>);

#[derive(Debug, Default)]
struct WithPeer {
    /// The primary is here.
    led: ChunkSet,
    /// The primary is there.
    followed: ChunkSet,
}

impl WithPeer {
    fn set_of(&mut self, me: NodeId, config: &ChunkConfig) -> &mut ChunkSet {
        if config.primary.node == me { &mut self.led } else { &mut self.followed }
    }

    const fn len(&self) -> usize {
        self.led.len() + self.followed.len()
    }
}

impl SharedChunks {
    /// A replica of the node `me` has this configuration from now on.
    pub(crate) fn enter(&mut self, me: NodeId, config: &ChunkConfig) {
        for peer in peers_of(me, config) {
            self.0.entry(peer).or_default().set_of(me, config).insert(config.chunk);
        }
    }

    /// It has another one, or is gone.
    pub(crate) fn leave(&mut self, me: NodeId, config: &ChunkConfig) {
        for peer in peers_of(me, config) {
            if let Some(shared) = self.0.get_mut(&peer) {
                shared.set_of(me, config).remove(config.chunk);
            }
        }
    }

    /// The chunks whose primary is here, and followed by a peer.
    pub(crate) fn followed_by(&self, peer: NodeId) -> impl Iterator<Item = ChunkId> {
        self.0.get(&peer).into_iter().flat_map(|shared| shared.led.iter())
    }

    /// The chunks whose primary is on a peer.
    pub(crate) fn led_by(&self, peer: NodeId) -> impl Iterator<Item = ChunkId> {
        self.0.get(&peer).into_iter().flat_map(|shared| shared.followed.iter())
    }

    /// How many both are.
    pub(crate) fn count_with(&self, peer: NodeId) -> usize {
        self.0.get(&peer).map_or(0, WithPeer::len)
    }

    /// With how many peers chunks are shared.
    pub(crate) fn peers(&self) -> usize {
        self.0.values().filter(|shared| shared.len() > 0).count()
    }

    /// How many chunks are shared with each peer, summed up.
    pub(crate) fn len(&self) -> usize {
        self.0.values().map(WithPeer::len).sum()
    }
}

/// The nodes that follow the primary on the node `me`, or the one whose primary is followed there.
pub(crate) fn peers_of(me: NodeId, config: &ChunkConfig) -> impl Iterator<Item = NodeId> {
    let primary = config.primary.node;
    let nodes = config.in_sync.iter().chain(&config.learners).map(|replica| replica.node);
    nodes.filter(move |node| *node != me && (primary == me || *node == primary))
}
