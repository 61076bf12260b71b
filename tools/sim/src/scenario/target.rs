//! Targets of steps: by role in the first chunk, members, all hosts.

use crate::client::attached::FIRST;
use crate::net::SimHost;
use crate::world::World;
use ashlar_types::{ChunkConfig, NodeId};
use serde::Deserialize;
use std::collections::BTreeSet;

/// Target of a step. Roles are those of the first chunk, as committed at that moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StepTarget {
    Primary,
    /// The first in-sync secondary.
    Secondary,
    /// The last in-sync secondary.
    OtherSecondary,
    /// A node without a replica of the chunk.
    Outsider,
    /// The node of a replica that is being filled.
    Learner,
    /// The first node that the zone has agreed to drain.
    Drained,
    /// A node that joins later.
    Latecomer,
    /// Every node in the rack of the primary.
    RackOfPrimary,
    /// Every node on its host.
    HostOfPrimary,
    /// Every node with a replica in sync.
    Holders,
    Leader,
    /// A member that is not the leader.
    Follower,
    Members,
    /// The running member with the lowest number.
    FirstMember,
    /// The member that was added last, while it is filled.
    Newcomer,
    /// All nodes in turn, one for each time that the step occurs.
    EachNode,
    Nodes,
    /// As many as a third of the nodes, of those with replicas.
    Third,
    Client,
    /// All nodes and members, not the client.
    Peers,
    /// Everyone.
    Everyone,
}

impl World {
    /// The current targets of a step that occurs for the `turn`-th time; empty if there is no such host.
    pub(crate) fn aim(&self, aim: StepTarget, turn: u32) -> Vec<SimHost> {
        let config = self.control.configs().next();
        let nodes = || self.nodes.keys().copied().map(SimHost::Node);
        let members = || self.control.ids().into_iter().map(SimHost::Member);
        let one = |node: Option<NodeId>| node.map(SimHost::Node).into_iter().collect();
        let of_config = |pick: &dyn Fn(&ChunkConfig) -> Option<NodeId>| one(config.and_then(pick));
        match aim {
            StepTarget::Primary => of_config(&|config| Some(config.primary.node)),
            StepTarget::Secondary => {
                of_config(&|config| config.secondaries().next().map(|r| r.node))
            }
            StepTarget::OtherSecondary => {
                of_config(&|config| config.secondaries().last().map(|r| r.node))
            }
            StepTarget::Learner => of_config(&|config| config.learners.first().map(|r| r.node)),
            StepTarget::Latecomer => one(self.nodes.keys().next_back().copied()),
            StepTarget::Drained => one(self.drains.nodes().next()),
            StepTarget::Outsider => of_config(&|config| self.outsiders(config).first().copied()),
            StepTarget::HostOfPrimary => config
                .map(|config| self.beside(config.primary.node, Self::host_label))
                .unwrap_or_default(),
            StepTarget::RackOfPrimary => config
                .map(|config| self.beside(config.primary.node, Self::rack_of))
                .unwrap_or_default(),
            StepTarget::Holders => config
                .iter()
                .flat_map(|config| config.in_sync.iter().map(|r| SimHost::Node(r.node)))
                .collect(),
            StepTarget::Leader => self.control.leader().map(SimHost::Member).into_iter().collect(),
            StepTarget::Follower => {
                let leader = self.control.leader();
                members()
                    .find(|m| leader.is_some_and(|l| *m != SimHost::Member(l)))
                    .into_iter()
                    .collect()
            }
            StepTarget::Members => members().collect(),
            StepTarget::FirstMember => members().take(1).collect(),
            StepTarget::Newcomer => {
                self.control.replacements.newcomer().map(SimHost::Member).into_iter().collect()
            }
            StepTarget::EachNode => {
                let count = u32::try_from(self.nodes.len()).unwrap_or(1).max(1);
                nodes().nth(usize::try_from(turn % count).unwrap_or(0)).into_iter().collect()
            }
            StepTarget::Nodes => nodes().collect(),
            StepTarget::Third => self.third(),
            StepTarget::Client => vec![SimHost::Client(FIRST)],
            StepTarget::Peers => nodes().chain(members()).collect(),
            StepTarget::Everyone => nodes().chain(members()).chain(self.client_hosts()).collect(),
        }
    }

    /// Not neighbours only, so that not every chunk loses all of its replicas.
    fn third(&self) -> Vec<SimHost> {
        let wanted = self.nodes.len().div_ceil(3).max(1);
        let holders: BTreeSet<NodeId> =
            self.control.configs().flat_map(ChunkConfig::replicas).map(|r| r.node).collect();
        let step = (holders.len() / wanted).max(1);
        holders.into_iter().step_by(step).take(wanted).map(SimHost::Node).collect()
    }

    /// Nodes without a replica of a chunk; first those that hold replicas of others.
    fn outsiders(&self, config: &ChunkConfig) -> Vec<NodeId> {
        let holds = |config: &ChunkConfig, node| config.replicas().any(|r| r.node == node);
        let idle = |node| !self.watch.configs().any(|other| holds(other, node));
        let mut outside: Vec<NodeId> =
            self.nodes.keys().copied().filter(|node| !holds(config, *node)).collect();
        outside.sort_by_key(|node| idle(*node));
        outside
    }
}
