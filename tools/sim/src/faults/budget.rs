//! Keeps a swarm within what Ashlar guarantees to survive: each chunk keeps one complete in-sync replica on a running,
//! reachable node.
//!
//! A lost disk counts as in sync until the control plane learns of the loss, and a corrupt disk until the bad bytes are
//! read. If faults took out the other replicas before that, only replicas that cannot serve would remain, which Ashlar
//! does not guarantee to survive.

use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::net::SimHost;
use crate::node::SimNode;
use crate::world::World;
use ashlar_types::{ChunkConfig, NodeId, ReplicaId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time until a node that has come back counts as alive again.
const HEARD_AGAIN: Duration = Duration::from_secs(3);

/// Nodes that the swarm has affected.
#[derive(Debug, Default)]
pub(crate) struct FaultBudget {
    /// Until when each node is unavailable, or may be considered so.
    away_until: BTreeMap<NodeId, Time>,
    /// The only node whose disk may hold wrong bytes.
    pub(crate) bad_disk: Option<NodeId>,
}

impl SimFault {
    /// The nodes that a fault makes unreachable, and for how long, unless it affects all nodes.
    fn takes(&self) -> (Vec<NodeId>, Duration) {
        let node = |host: &SimHost| match host {
            SimHost::Node(node) => Some(*node),
            SimHost::Member(_) | SimHost::Client(_) => None,
        };
        match self {
            Self::Crash { node, away }
            | Self::Stop { node, away }
            | Self::PowerOff { node, away }
            | Self::Tear { node, away }
            | Self::FailSync { node, away }
            | Self::NewDisk { node, away } => (vec![*node], *away),
            Self::StallDisk { node, length }
            | Self::TurnAway { node, length }
            | Self::StallCore { node, length }
            | Self::LateReads { node, length }
            | Self::FailReads { node, length } => (vec![*node], *length),
            Self::Pause { host, length } | Self::Slow { host, length, .. } => {
                (node(host).into_iter().collect(), *length)
            }
            Self::Cut { wires, length } | Self::Clog { wires, length, .. } => {
                let ends = wires.iter().flat_map(|wire| [node(&wire.from), node(&wire.to)]);
                // With many wires, the first ends are all the same host: the others still reach each other.
                let ends = ends.flatten().take(2);
                (ends.collect(), *length)
            }
            _takes_no_node => (Vec::new(), Duration::ZERO),
        }
    }
}

impl World {
    /// Whether a node's disk may be lost now. It must be the first such loss, and each of the node's chunks needs two
    /// other in-sync replicas on running nodes, one of them reachable. A replica that is unavailable may be about to be
    /// removed, which would leave this node alone. (Running members may not know of that yet, so every configuration
    /// ever committed counts.)
    pub(crate) fn may_lose(&self, node: NodeId) -> bool {
        self.tally.of(FaultKind::NewDisk.name()) == 0
            && self.watch.configs().all(|config| {
                let others = config.in_sync.iter().filter(|replica| replica.node != node);
                others.filter(|replica| self.is_up(replica.node)).count() >= 2
                    && self.leaves_a_replica(config, &[node])
            })
    }

    /// Whether a node's disk may be faulty: it must be the only such disk of the run, and others must have its
    /// data.
    pub(crate) fn may_spoil(&self, node: NodeId) -> bool {
        self.lost_nothing()
            && self.promise.bad_disk.is_none_or(|bad| bad == node)
            && self.watch.configs().all(|config| {
                let others = config.in_sync.iter().filter(|replica| replica.node != node);
                others.filter(|r| self.is_up(r.node) && self.is_sound(config, **r)).count() >= 2
                    && self.leaves_a_replica(config, &[node])
            })
    }

    /// Whether a fault leaves a complete replica of each chunk that needs one.
    pub(crate) fn may_inject(&self, fault: &SimFault) -> bool {
        let (taken, _) = self.taken_by(fault);
        let counts_less = |config: &&ChunkConfig| {
            config.in_sync.iter().any(|replica| !self.is_sound(config, *replica))
        };
        !self.lost_nothing()
            || taken.is_empty()
            || self.watch.configs().filter(counts_less).all(|c| self.leaves_a_replica(c, &taken))
    }

    /// Remembers which nodes a fault has affected.
    pub(crate) fn note_taken(&mut self, fault: &SimFault) {
        let (nodes, length) = self.taken_by(fault);
        let until = self.now + length + HEARD_AGAIN;
        for node in nodes {
            let away = self.promise.away_until.entry(node).or_default();
            *away = until.max(*away);
        }
    }

    fn taken_by(&self, fault: &SimFault) -> (Vec<NodeId>, Duration) {
        match fault {
            SimFault::CrashAll { away_max: length }
            // Either side may continue without the nodes of the other.
            | SimFault::Part { length, .. } => (self.nodes.keys().copied().collect(), *length),
            _of_some => fault.takes(),
        }
    }

    /// Whether this run has no loss beyond the guarantees.
    fn lost_nothing(&self) -> bool {
        !self.lost.is_drawn()
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(SimNode::is_up)
    }

    /// Whether a chunk has a complete in-sync replica, not paused and reachable, outside of `taken`.
    pub(super) fn leaves_a_replica(&self, config: &ChunkConfig, taken: &[NodeId]) -> bool {
        let is_left = |replica: &&ReplicaId| {
            let away = self.promise.away_until.get(&replica.node);
            !taken.contains(&replica.node)
                && self.is_up(replica.node)
                && away.is_none_or(|until| self.now >= *until)
                && self.is_sound(config, **replica)
        };
        config.in_sync.iter().any(|replica| is_left(&replica))
    }

    /// Whether a replica's disk exists, is not about to be revoked, and returns what was written.
    pub(super) fn is_sound(&self, config: &ChunkConfig, replica: ReplicaId) -> bool {
        let node = self.nodes.get(&replica.node);
        let store = node.and_then(|node| node.store(replica.store));
        !self.salvages.stranded_by.contains(&replica.node)
            && !self.snapshot.has_rolled_back(config.chunk, replica)
            && store.is_some_and(|store| !store.disk.may_corrupt_io(self.now, config.chunk))
    }
}
