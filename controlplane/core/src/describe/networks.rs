//! Finds slow or lossy networks from the nodes' measurements of their beats (`node/core/src/quality.rs`).
//!
//! For display only: no verdict, election or removal depends on it. Rules:
//! - the path between two nodes is poor if either reports it so, since only the sender notices loss;
//! - if hardly any path is healthy, the network is blamed and no node;
//! - otherwise the nodes that explain the poor paths are blamed, greedily: the one with the most poor paths, then the
//!   one with the most of the rest, and so on;
//! - a node is blamed only if most of its paths are poor, and at least two: a single one may be the other end's fault.

use crate::liveness::has_vote;
use crate::liveness::observe::Observations;
use crate::state::ZoneState;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{PathState, PoorPath};
use ashlar_types::message::data::Network;
use ashlar_types::{NodeId, Time};

/// Fewest poor paths for a node to be blamed.
const PATHS_MIN: usize = 2;
/// If fewer than one in this many paths is healthy, the network is blamed.
const HEALTHY_PATHS_ONE_IN: usize = 10;

/// A network that is up, but slow or lossy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoorNetwork {
    /// The network.
    pub network: Network,
    /// The node whose paths are poor; `None`: those of all nodes are.
    pub node: Option<NodeId>,
    /// Its median poor path.
    pub path: PoorPath,
}

/// All networks that are slow or lossy: the primary one first, and then by node.
#[must_use]
pub fn poor_networks(now: Time, state: &ZoneState, seen: &Observations) -> Vec<PoorNetwork> {
    // A new leader does not have reports of all paths yet, and would blame the first node that reports poor ones.
    if state.nodes().any(|record| seen.is_awaited(now, record.node))
        || !seen.is_grace_period_over(now)
    {
        return Vec::new();
    }
    let named = |network| Paths::over(network, now, state, seen).blame(network);
    [Network::Primary, Network::Replication].into_iter().flat_map(named).collect()
}

/// Paths between nodes over one network. Each is counted at both of its ends.
#[derive(Debug, Default)]
struct Paths {
    /// How many peers each node reaches.
    up: BTreeMap<NodeId, usize>,
    /// Those of them whose path is poor.
    poor: BTreeMap<NodeId, BTreeMap<NodeId, PoorPath>>,
}

impl Paths {
    fn over(network: Network, now: Time, state: &ZoneState, seen: &Observations) -> Self {
        let mut paths = Self::default();
        for node in state.nodes().map(|record| record.node).filter(|n| has_vote(now, *n, seen)) {
            for evidence in seen.node(node).into_iter().flat_map(|view| &view.evidence) {
                let (path, poor) = match network {
                    Network::Primary => (evidence.primary_net, evidence.primary_poor),
                    Network::Replication => (evidence.replication_net, evidence.replication_poor),
                };
                if path != PathState::Up {
                    continue;
                }
                *paths.up.entry(node).or_default() += 1;
                if let Some(poor) = poor {
                    paths.add(node, evidence.node, poor);
                    paths.add(evidence.node, node, poor);
                }
            }
        }
        paths
    }

    /// Both ends may report a path: the worse report counts.
    fn add(&mut self, node: NodeId, peer: NodeId, poor: PoorPath) {
        let known = self.poor.entry(node).or_default().entry(peer).or_insert(poor);
        known.round_trip_millis = known.round_trip_millis.max(poor.round_trip_millis);
        known.lost_permille = known.lost_permille.max(poor.lost_permille);
        known.since_millis = known.since_millis.max(poor.since_millis);
    }

    fn blame(mut self, network: Network) -> Vec<PoorNetwork> {
        let all: usize = self.up.values().sum();
        let poor: usize = self.poor.values().map(BTreeMap::len).sum();
        if all.saturating_sub(poor) * HEALTHY_PATHS_ONE_IN < all {
            let paths = self.poor.into_values().flat_map(BTreeMap::into_values);
            let path = usual(&paths.collect::<Vec<_>>());
            return [PoorNetwork { network, node: None, path }].into();
        }
        let mut named = Vec::new();
        while let Some(node) = self.worst(named.len()) {
            let paths = self.poor.remove(&node).unwrap_or_default();
            for peer in paths.keys() {
                if let Some(others) = self.poor.get_mut(peer) {
                    others.remove(&node);
                }
            }
            let path = usual(&paths.into_values().collect::<Vec<_>>());
            named.push(PoorNetwork { network, node: Some(node), path });
        }
        named.sort_unstable_by_key(|one| one.node);
        named
    }

    /// The node that explains most of the remaining paths, after `named` nodes were blamed.
    fn worst(&self, named: usize) -> Option<NodeId> {
        let is_named = |node: NodeId, poor: usize| {
            let up = self.up.get(&node).map(|up| up.saturating_sub(named));
            poor >= PATHS_MIN && up.is_some_and(|up| poor * 2 > up)
        };
        let left = self.poor.iter().map(|(node, paths)| (paths.len(), *node));
        left.filter(|(poor, node)| is_named(*node, *poor)).max().map(|(_, node)| node)
    }
}

/// The median of each metric. Every path has at least one non-zero metric, so one of the medians is non-zero.
fn usual(paths: &[PoorPath]) -> PoorPath {
    let middle = |of: fn(&PoorPath) -> u32| {
        let mut values: Vec<u32> = paths.iter().map(of).collect();
        values.sort_unstable();
        values.get(values.len() / 2).copied().unwrap_or(0)
    };
    PoorPath {
        round_trip_millis: middle(|path| path.round_trip_millis),
        lost_permille: middle(|path| path.lost_permille),
        since_millis: middle(|path| path.since_millis),
    }
}
