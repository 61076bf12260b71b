//! Measures the traffic of nodes that know their network capacities: data per second, and the network used.
//!
//! These are counters for scenarios, not rules: a fast clock has shorter seconds, and a restarted process does not know
//! what its predecessor sent.

use crate::net::{SimHost, SimWire};
use crate::world::World;
use ashlar_node_core::Endpoint;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{NodeId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const NETWORKS: [Network; 2] = [Network::Primary, Network::Replication];

/// Traffic counters of the nodes that have ceilings.
#[derive(Debug, Default)]
pub(crate) struct Ceilings {
    /// Capacity of the primary and replication networks in bytes per second; 0: unknown to nodes.
    capacities: (u64, u64),
    /// Data of the last second, by node and network.
    sent: BTreeMap<(NodeId, Network), VecDeque<(Time, u64)>>,
    /// The network over which a node mirrored the last write to another one, and since when.
    routes: BTreeMap<(NodeId, NodeId), (Network, Time)>,
}

impl Ceilings {
    pub(crate) const fn new(capacities: (u64, u64)) -> Self {
        Self { capacities, sent: BTreeMap::new(), routes: BTreeMap::new() }
    }

    const fn capacity(&self, network: Network) -> u64 {
        match network {
            Network::Primary => self.capacities.0,
            Network::Replication => self.capacities.1,
        }
    }

    /// Adds a message; returns the data of the last second in percent of the network's capacity.
    fn note(&mut self, now: Time, sender: (NodeId, Network), bytes: usize) -> u64 {
        let capacity = self.capacity(sender.1);
        let sent = self.sent.entry(sender).or_default();
        sent.push_back((now, bytes as u64));
        while sent.pop_front_if(|(at, _)| now.since(*at) >= SECOND).is_some() {}
        sent.iter().map(|(_, bytes)| bytes).sum::<u64>() * 100 / capacity.max(1)
    }
}

impl World {
    /// Notes what a node sends.
    pub(crate) fn note_data(&mut self, id: NodeId, to: Endpoint, message: &DataMessage) {
        let network = match to {
            Endpoint::Client(_) => Network::Primary,
            Endpoint::Peer(_, network) => network,
        };
        let bytes = message.content_bytes();
        if self.ceilings.capacity(network) == 0 {
            return;
        }
        if bytes > 0 {
            let percent = self.ceilings.note(self.now, (id, network), bytes);
            self.tally.measure("most data in a second, % of a network", percent);
        }
        if let (Endpoint::Peer(to, _), DataMessage::Mirror { .. }) = (to, message) {
            self.note_pair((id, to), network);
        }
    }

    fn note_pair(&mut self, pair: (NodeId, NodeId), network: Network) {
        let now = self.now;
        let (before, since) = *self.ceilings.routes.entry(pair).or_insert((network, now));
        if before == network {
            return;
        }
        self.ceilings.routes.insert(pair, (network, now));
        self.tally.note("pairs that changed their network");
        if before == Network::Replication {
            let seconds = now.since(since).as_secs();
            self.tally.measure("longest time of a pair on its replication network, s", seconds);
        }
    }

    /// Passes the TCP counters of its beat connections to a node.
    pub(crate) fn count_packets(&mut self, id: NodeId) {
        if self.ceilings.capacities == (0, 0) {
            return;
        }
        let peers: Vec<NodeId> = self.nodes.keys().copied().filter(|peer| *peer != id).collect();
        for (peer, network) in peers.into_iter().flat_map(|peer| NETWORKS.map(|n| (peer, n))) {
            let wire = SimWire { from: SimHost::Node(id), to: SimHost::Node(peer), network };
            if let Some(packets) = self.net.sent_beats(wire)
                && let Some(node) = self.nodes.get_mut(&id)
            {
                node.count_packets(self.now, (peer, network), packets);
            }
        }
    }
}
