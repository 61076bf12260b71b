//! The host as a hard failure domain (decisions/0014). A host goes by the lowest number of its nodes.
//!
//! Nodes only count replicas. So that two of them mean two hosts:
//! - a chunk begins on distinct hosts;
//! - no replica is filled on a host that has one in sync or being filled, except the spare of a whole chunk, by which a
//!   replica moves to another drive. Stale replicas do not count;
//! - a host has two in sync only while the chunk has a surplus. When that ends, one of them becomes stale;
//! - no release leaves a chunk on fewer hosts than it wants and had.
//!
//! Labels may come after the replicas. Those stay in sync until they have moved apart (`plan/moves.rs`).

use crate::state::ZoneState;
use crate::state::change::ChangeRefusal;
use crate::state::command::ChangeKind;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, NodeId, ReplicaId, StaleInfo};

impl ZoneState {
    /// The host of a node.
    #[must_use]
    pub fn host_of(&self, node: NodeId) -> NodeId {
        self.index.hosts.get(&node).copied().unwrap_or(node)
    }

    /// Whether any host has several nodes.
    #[must_use]
    pub fn has_shared_hosts(&self) -> bool {
        !self.index.hosts.is_empty()
    }

    /// How many hosts the zone has.
    #[must_use]
    pub fn host_count(&self) -> usize {
        self.nodes.len() - self.index.hosts.len()
    }

    /// The hosts of these nodes.
    pub fn hosts_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
        nodes.into_iter().map(|node| self.host_of(node)).collect()
    }

    /// All nodes on the hosts of these.
    pub fn nodes_beside(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        let hosts = self.hosts_of(nodes);
        let others = self.index.hosts.iter().filter(|(_, host)| hosts.contains(host));
        hosts.iter().chain(others.map(|(node, _)| node)).copied().collect()
    }

    /// Whether these are two nodes of one host.
    pub(crate) fn are_siblings(&self, one: NodeId, other: NodeId) -> bool {
        one != other && self.host_of(one) == self.host_of(other)
    }

    /// What tells a node's host from others if it had this label. The zones of a regional cell name their own hosts.
    pub(super) fn host_key<'a>(
        &'a self,
        node: NodeId,
        label: &'a str,
    ) -> Result<(Option<&'a str>, &'a str), NodeId> {
        if label.is_empty() {
            Err(node)
        } else {
            Ok((self.zone_of(node).filter(|_| self.is_regional()), label))
        }
    }

    /// The host of each node that is not the first of its host.
    pub(super) fn find_hosts(&self) -> BTreeMap<NodeId, NodeId> {
        let mut first = BTreeMap::new();
        let with_host = |node: &NodeId| {
            (*node, *first.entry(self.host_key(*node, &self.labels(*node).host)).or_insert(*node))
        };
        self.nodes.keys().map(with_host).filter(|(node, host)| node != host).collect()
    }

    /// How many replicas of a chunk are in sync or being filled on the other nodes of a node's host.
    pub(crate) fn siblings_in(&self, config: &ChunkConfig, node: NodeId) -> usize {
        let serving = config.in_sync.iter().chain(&config.learners);
        serving.filter(|other| self.are_siblings(other.node, node)).count()
    }

    /// The hosts with a replica in sync, up to the wanted number.
    fn spread_of(&self, config: &ChunkConfig) -> usize {
        let hosts = self.hosts_of(config.in_sync.iter().map(|replica| replica.node));
        hosts.len().min(config.copies_wanted.into())
    }

    /// Whether a chunk counts on two replicas of one host.
    pub(crate) fn shares_a_host(&self, config: &ChunkConfig) -> bool {
        self.has_shared_hosts()
            && self.spread_of(config) < config.in_sync.len().min(config.copies_wanted.into())
    }

    /// The last in-sync secondary whose host has another replica in sync; one that has lost its store first.
    pub(crate) fn second_on_host(&self, config: &ChunkConfig) -> Option<ReplicaId> {
        let shares = |one: &ReplicaId| {
            config.in_sync.iter().any(|other| self.are_siblings(other.node, one.node))
        };
        config.secondaries().filter(shares).max_by_key(|replica| self.is_store_gone(*replica))
    }

    pub(super) fn check_hosts(
        &self,
        old: &ChunkConfig,
        kind: &ChangeKind,
        new: &ChunkConfig,
    ) -> Result<(), ChangeRefusal> {
        let allowed = usize::from(matches!(kind, ChangeKind::AddSpare { .. }) && old.is_whole());
        let mut added = new.learners.iter().filter(|learner| !old.is_learner(**learner));
        let is_crowding = added.any(|learner| self.siblings_in(old, learner.node) > allowed);
        let is_narrowing =
            matches!(kind, ChangeKind::Release { .. }) && self.spread_of(new) < self.spread_of(old);
        if is_crowding || is_narrowing { Err(ChangeRefusal::SharesHost) } else { Ok(()) }
    }

    /// Ends a move within a host once the chunk would count on both replicas. Like a release, this needs no proposal.
    pub(super) fn keep_hosts_apart(&self, old: &ChunkConfig, new: &mut ChunkConfig) {
        while self.shares_a_host(new) && !self.shares_a_host(old) {
            let Some(second) = self.second_on_host(new) else {
                unreachable!("{}: two primaries on one host", new.chunk)
            };
            new.in_sync.retain(|replica| *replica != second);
            new.stale.push((second, StaleInfo { last_in_sync: old.epoch, suspect: false }));
        }
    }
}
