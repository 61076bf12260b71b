//! Chooses the peers that a node of a large zone sends beats to and reports on (design.md section 5).
//!
//! It monitors the nodes that its chunks name, and a few fixed neighbours, so that an empty node too has voters and
//! relays. The connections to all others stay open, and their silence means nothing.

use super::Peers;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use ashlar_types::{NodeId, Time};

/// In a zone of up to this many nodes, placement lets nearly all pairs share chunks.
const FULL_MESH_NODES_MAX: usize = 24;

/// The neighbours of a node among all of its zone, which is mutual. `None`: all nodes are.
pub(crate) fn neighbours(me: NodeId, zone: &[NodeId]) -> Option<Vec<NodeId>> {
    if zone.len() <= FULL_MESH_NODES_MAX {
        return None;
    }
    let mut ring: Vec<NodeId> = zone.iter().copied().filter(|node| *node != me).collect();
    ring.sort_unstable_by_key(|node| node.0.wrapping_sub(me.0));
    // Near and far ones, so that some are on other hosts whether those number their nodes in blocks or in turns.
    let far = ring.len() / 3;
    let both_ways = |step| [ring.get(step), ring.iter().nth_back(step)];
    Some([0, 1, far, far + 1].into_iter().flat_map(both_ways).flatten().copied().collect())
}

impl Peers {
    /// Call it at each tick. Returns the peers that are not monitored, if they have changed.
    pub(crate) fn choose_monitored(
        &mut self,
        now: Time,
        is_required: impl Fn(NodeId) -> bool,
    ) -> Option<BTreeSet<NodeId>> {
        let neighbours = self.neighbours.as_ref();
        let is_needed =
            |node| neighbours.is_none_or(|few| few.contains(&node)) || is_required(node);
        let mut has_changed = false;
        for (node, peer) in &mut self.peers {
            // Without the evidence, the control plane would place the replica that has just failed there again.
            let is_monitored = is_needed(*node) || (peer.is_monitored && peer.is_unresponsive);
            if !peer.is_monitored {
                for path in [&mut peer.primary, &mut peer.replication] {
                    (path.heard, path.watched) = (now, now);
                    // As for a new connection, or the network that answers first would get the traffic.
                    if is_monitored && path.linked {
                        path.answered = now;
                    }
                }
            }
            has_changed |= core::mem::replace(&mut peer.is_monitored, is_monitored) != is_monitored;
        }
        has_changed.then(|| self.nodes().filter(|node| !self.is_monitored(*node)).collect())
    }

    pub(crate) fn is_monitored(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_monitored)
    }
}
