//! Tracks which nodes share chunks, and bounds the number of peers per node (copysets, decisions/0014).
//!
//! Two nodes share a chunk while its configuration names both, in any role: an absent replica may return. With few
//! peers per node, fewer sets of three nodes lose data when all three die. So a node shares with at most
//! `peers_per_node_max` others, as long as there is a choice.
//!
//! Per-node bounds alone would lead to a dead end: once all nodes are at the bound, hardly any third node shares chunks
//! with both of two others, so a replica that those two lost finds no place. So nodes form *groups*: sets of nodes
//! connected through shared chunks. In a group no larger than the bound plus one, every placement keeps the bound, now
//! and after any loss. Groups are not stored: they follow from the configurations.
//!
//! ```text
//! new chunk or replica     the group does not grow, or only to the usual size        (Bound::Group)
//!   otherwise              it grows up to peers_per_node_max + 1                     (Bound::Largest)
//!   otherwise              each pair shares already, or both may have one more peer  (Bound::Pairs)
//!   otherwise              any node with space: a replica comes before the bound     (Bound::None)
//! ```
//! The usual size is at most three quarters of the largest, leaving room for nodes added later. A group below two
//! thirds of the usual size grows if it can, as too few nodes would otherwise share the recovery work.

use crate::state::ZoneState;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, NodeId};

/// Default bound on the number of nodes that a node shares chunks with (`placement.peers_per_node_max`; design.md
/// section 3). Doubling it spreads a node's recovery over twice as many peers, and doubles the chance that three dead
/// nodes have a chunk in common.
pub const PEERS_PER_NODE_MAX: usize = 32;
/// Lowest configurable bound: such a group fits a volume with the most replicas, plus one.
pub const PEERS_PER_NODE_MIN: usize = 5;

/// How strictly a placement keeps the bound on sharing nodes, strictest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SharingStrictness {
    /// Groups stay as they are, or grow to the size of new ones.
    Group,
    /// Groups grow as far as they may.
    Largest,
    /// Every pair shares already, or may.
    Pairs,
    /// It is not kept.
    None,
}

impl SharingStrictness {
    pub(crate) const ALL: [Self; 4] = [Self::Group, Self::Largest, Self::Pairs, Self::None];
}

/// In how many chunks each pair of nodes is named together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SharedChunkCounts(BTreeMap<NodeId, BTreeMap<NodeId, u32>>);

impl SharedChunkCounts {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn add(&mut self, config: &ChunkConfig) {
        for (node, peer) in pairs(config) {
            *self.0.entry(node).or_default().entry(peer).or_default() += 1;
        }
    }

    /// Removes empty entries, so that equal states compare equal whatever their history.
    pub(crate) fn remove(&mut self, config: &ChunkConfig) {
        for (node, peer) in pairs(config) {
            let Some(of_node) = self.0.get_mut(&node) else {
                unreachable!("{node} has no sharing entry for the removed chunk")
            };
            let Some(count) = of_node.get_mut(&peer) else {
                unreachable!("{node} shares no chunk with {peer}")
            };
            *count -= 1;
            if *count == 0 {
                of_node.remove(&peer);
            }
            if of_node.is_empty() {
                self.0.remove(&node);
            }
        }
    }

    /// The others that a node shares chunks with, and how many chunks.
    pub(crate) fn of(&self, node: NodeId) -> impl Iterator<Item = (NodeId, u32)> + '_ {
        self.0.get(&node).into_iter().flatten().map(|(peer, count)| (*peer, *count))
    }

    pub(crate) fn count_of(&self, node: NodeId) -> usize {
        self.0.get(&node).map_or(0, BTreeMap::len)
    }
}

/// Every pair of holders, both ways round.
fn pairs(config: &ChunkConfig) -> impl Iterator<Item = (NodeId, NodeId)> + '_ {
    config.replicas().flat_map(|one| {
        let others = config.replicas().filter(move |other| other.node != one.node);
        others.map(move |other| (one.node, other.node))
    })
}

/// Which nodes share chunks, including placements made since. Nodes are identified by their index among all nodes of
/// the zone.
#[derive(Clone, Debug)]
pub(crate) struct Sharing {
    nodes: Vec<NodeId>,
    peers_max: usize,
    /// Chunks that a node shares with each other one; read from the state when first needed.
    rows: Vec<Option<Vec<u32>>>,
    /// How many others each shares with.
    peers: Vec<usize>,
    /// Number of each one's group.
    group: Vec<usize>,
    /// Nodes of each group.
    size: Vec<usize>,
    /// The preferred group size.
    usual: usize,
}

/// The nodes that are already chosen for a chunk or hold it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChunkNodes {
    members: Vec<usize>,
    /// For each of them, the number of the others that it does not share with yet.
    fresh: Vec<usize>,
    groups: BTreeSet<usize>,
    /// Nodes of these groups.
    nodes: usize,
}

impl Sharing {
    /// Builds it from the state. `nodes` must be all nodes of the zone, in order.
    pub(crate) fn of(state: &ZoneState, nodes: Vec<NodeId>, peers_max: usize) -> Self {
        let count = nodes.len();
        let peers = nodes.iter().map(|node| state.index.shared.count_of(*node)).collect();
        let mut sharing = Self {
            nodes,
            peers_max,
            rows: vec![None; count],
            peers,
            group: vec![usize::MAX; count],
            size: Vec::new(),
            usual: default_group_size(count, peers_max),
        };
        for node in 0..count {
            sharing.gather(node, state);
        }
        sharing
    }

    /// Assigns a node, and all nodes connected to it, to a group.
    fn gather(&mut self, node: usize, state: &ZoneState) {
        if self.group.get(node) != Some(&usize::MAX) {
            return;
        }
        let number = self.size.len();
        let mut found = vec![node];
        let mut size = 0;
        while let Some(next) = found.pop() {
            let (Some(group), Some(id)) = (self.group.get_mut(next), self.nodes.get(next)) else {
                unreachable!("node index {next} is out of range")
            };
            if *group == number {
                continue;
            }
            *group = number;
            size += 1;
            found.extend(state.index.shared.of(*id).filter_map(|(peer, _)| self.position(peer)));
        }
        self.size.push(size);
    }

    pub(crate) fn position(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search(&node).ok()
    }

    const fn largest_group(&self) -> usize {
        self.peers_max.saturating_add(1)
    }

    fn group_of(&self, node: usize) -> (usize, usize) {
        let group = self.group.get(node).copied().unwrap_or(usize::MAX);
        (group, self.size.get(group).copied().unwrap_or(0))
    }

    fn peers_of(&self, node: usize) -> usize {
        self.peers.get(node).copied().unwrap_or(0)
    }

    fn row(&self, node: usize) -> &[u32] {
        self.rows.get(node).and_then(Option::as_deref).unwrap_or_default()
    }

    fn load(&mut self, node: usize, state: &ZoneState) {
        let (Some(id), Some(loaded)) = (self.nodes.get(node), self.rows.get(node)) else {
            unreachable!("node index {node} is out of range")
        };
        if loaded.is_some() {
            return;
        }
        let mut row = vec![0; self.nodes.len()];
        for (peer, count) in state.index.shared.of(*id) {
            if let Some(cell) = self.position(peer).and_then(|at| row.get_mut(at)) {
                *cell = count;
            }
        }
        if let Some(slot) = self.rows.get_mut(node) {
            *slot = Some(row);
        }
    }

    /// Adds a node to a chunk's nodes.
    pub(crate) fn widen(&mut self, chunk_nodes: &mut ChunkNodes, node: usize, state: &ZoneState) {
        self.load(node, state);
        let row = self.row(node);
        let mut fresh = 0;
        for (member, of_member) in chunk_nodes.members.iter().zip(&mut chunk_nodes.fresh) {
            if row.get(*member) == Some(&0) {
                fresh += 1;
                *of_member += 1;
            }
        }
        chunk_nodes.members.push(node);
        chunk_nodes.fresh.push(fresh);
        let (group, size) = self.group_of(node);
        if chunk_nodes.groups.insert(group) {
            chunk_nodes.nodes += size;
        }
    }

    /// Whether a node may hold a chunk together with the nodes of `chunk_nodes`.
    pub(crate) fn allows(
        &self,
        bound: SharingStrictness,
        chunk_nodes: &ChunkNodes,
        node: usize,
    ) -> bool {
        if chunk_nodes.members.is_empty() {
            return true;
        }
        let (group, size) = self.group_of(node);
        let grown = chunk_nodes.nodes + if chunk_nodes.groups.contains(&group) { 0 } else { size };
        let grows = chunk_nodes.groups.len() > 1 || grown > chunk_nodes.nodes;
        match bound {
            SharingStrictness::Group if grows => grown <= self.usual,
            SharingStrictness::Group if grown < self.usual.min(self.nodes.len()) * 2 / 3 => false,
            SharingStrictness::Group | SharingStrictness::Largest => grown <= self.largest_group(),
            SharingStrictness::Pairs => self.pairs_allow(chunk_nodes, node),
            SharingStrictness::None => true,
        }
    }

    fn pairs_allow(&self, chunk_nodes: &ChunkNodes, node: usize) -> bool {
        let mut fresh = 0;
        for (member, of_member) in chunk_nodes.members.iter().zip(&chunk_nodes.fresh) {
            if self.row(*member).get(node).is_some_and(|shared| *shared > 0) {
                continue;
            }
            fresh += 1;
            if self.peers_of(*member) + of_member + 1 > self.peers_max {
                return false;
            }
        }
        self.peers_of(node) + fresh <= self.peers_max
    }

    /// With how many nodes of `chunk_nodes` a node shares nothing yet.
    pub(crate) fn new_pairs(&self, chunk_nodes: &ChunkNodes, node: usize) -> usize {
        chunk_nodes.members.iter().filter(|member| self.row(**member).get(node) == Some(&0)).count()
    }

    /// How many chunks a node shares with the nodes of `chunk_nodes`.
    pub(crate) fn shared(&self, chunk_nodes: &ChunkNodes, node: usize) -> u64 {
        let of = |member: &usize| self.row(*member).get(node).copied().unwrap_or(0);
        chunk_nodes.members.iter().map(|member| u64::from(of(member))).sum()
    }

    /// Records a chunk placed on all nodes of `chunk_nodes`.
    pub(crate) fn place(&mut self, chunk_nodes: &ChunkNodes, state: &ZoneState) {
        for member in &chunk_nodes.members {
            self.load(*member, state);
        }
        for node in &chunk_nodes.members {
            for peer in chunk_nodes.members.iter().filter(|peer| *peer != node) {
                let row = self.rows.get_mut(*node).and_then(Option::as_mut);
                let Some(cell) = row.and_then(|row| row.get_mut(*peer)) else {
                    unreachable!("row {node} is loaded and has no column {peer}")
                };
                *cell += 1;
                if *cell == 1
                    && let Some(peers) = self.peers.get_mut(*node)
                {
                    *peers += 1;
                }
            }
        }
        self.merge(&chunk_nodes.groups);
    }

    fn merge(&mut self, groups: &BTreeSet<usize>) {
        let Some(into) = groups.first().copied().filter(|_| groups.len() > 1) else { return };
        for group in self.group.iter_mut().filter(|group| groups.contains(group)) {
            *group = into;
        }
        let all = groups.iter().filter_map(|group| self.size.get(*group)).sum();
        for (number, size) in self.size.iter_mut().enumerate() {
            if groups.contains(&number) {
                *size = if number == into { all } else { 0 };
            }
        }
    }
}

/// The group size that divides the zone evenly, with room to grow; the whole zone if it fits in one group.
fn default_group_size(nodes: usize, peers_max: usize) -> usize {
    if nodes <= peers_max.saturating_add(1) {
        return peers_max.saturating_add(1);
    }
    nodes.div_ceil(nodes.div_ceil((peers_max * 3 / 4).max(PEERS_PER_NODE_MIN)))
}

impl ZoneState {
    /// How many other nodes a node shares chunks with.
    #[must_use]
    pub fn peers_of(&self, node: NodeId) -> usize {
        self.index.shared.count_of(node)
    }
}
