//! The steps of the outage, and the per-second samples of the zone.

use crate::april::zone::KEPT_FOR;
use crate::april::{April, CUT_AT, SHIFTED_AT, Sample};
use crate::client::attached::FIRST;
use crate::client::connections::wire_to;
use crate::faults::{SimFault, both_ways};
use crate::net::{Impairment, SimHost, SimWire};
use crate::node::SimNode;
use crate::scenario::StepTarget;
use crate::world::World;
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, ReplicaId, VolumeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Bandwidth of a replication network path while it carries the traffic of both networks: 10 Mbit/s.
const SLOW: Impairment =
    Impairment { factor: 10, bytes_per_second: Some(1_250_000), ..Impairment::NONE };

impl World {
    /// Executes the steps due at this second of the run.
    pub(crate) fn act_in_april(&mut self, april: April, second: u64) {
        let until_healed = Duration::from_secs(april.healed_at() - second.min(april.healed_at()));
        match second {
            SHIFTED_AT => {
                self.april.struck = self.aim(StepTarget::Third, 0);
                let wires = self.wires_of_affected(Network::Primary);
                self.inject(SimFault::Cut { wires, length: until_healed });
                let wires = self.wires_of_affected(Network::Replication);
                let length = Duration::from_secs(CUT_AT - SHIFTED_AT);
                self.inject(SimFault::Impair { wires, impairment: SLOW, length });
            }
            CUT_AT => {
                let wires = self.wires_of_affected(Network::Replication);
                self.inject(SimFault::Cut { wires, length: until_healed });
            }
            _nothing_new => {}
        }
        if let Some(after) = second.checked_sub(april.healed_at()).filter(|_| april.operators) {
            self.operate_in_april(april, after);
        }
        for _ in april.created_by(second)..april.created_by(second + 1) {
            self.begin_churn_volume(1, KEPT_FOR);
        }
    }

    /// All wires of the affected nodes, including those between them. Clients use only the primary network.
    fn wires_of_affected(&self, network: Network) -> Vec<SimWire> {
        let clients = self.client_hosts().filter(|_| network == Network::Primary);
        let all: Vec<SimHost> = self.aim(StepTarget::Peers, 0).into_iter().chain(clients).collect();
        let mut wires = Vec::new();
        for node in &self.april.struck {
            for other in all.iter().filter(|other| *other != node) {
                wires.extend(both_ways(*node, *other, network));
            }
        }
        wires
    }

    /// The zone now.
    pub(crate) fn sample(&self, seconds: u64) -> Sample {
        let mut serving: BTreeSet<(ChunkId, NodeId)> = BTreeSet::new();
        for (id, node) in &self.nodes {
            let reports = node.core().into_iter().flat_map(|core| core.reports());
            let serves = reports.filter(|report| report.state == ReplicaState::Serving);
            serving.extend(serves.map(|report| (report.chunk, *id)));
        }
        let mut stuck: BTreeSet<VolumeId> = BTreeSet::new();
        let mut degraded: BTreeSet<VolumeId> = BTreeSet::new();
        let state = self.control.state();
        // Skip chunks that are still being created.
        let is_ready = |config: &&ChunkConfig| {
            let volume = state.and_then(|state| state.volume(config.chunk.volume));
            volume.is_some_and(|volume| volume.ready)
        };
        for config in self.control.configs().filter(is_ready) {
            let serves = serving.contains(&(config.chunk, config.primary.node));
            if !serves || !self.would_acknowledge(config) {
                stuck.insert(config.chunk.volume);
            }
            if !config.is_whole() {
                degraded.insert(config.chunk.volume);
            }
        }
        let volumes = state.map_or(0, |state| state.volumes().count());
        Sample {
            seconds,
            volumes: volumes as u64,
            stuck: stuck.len() as u64,
            degraded: degraded.len() as u64,
            searches: self.april.searches,
            copied_bytes: self.april.copied_bytes,
            creates_waiting: self.passing.waiting() as u64,
            nodes_down: self.nodes.values().filter(|node| !node.is_up()).count() as u64,
        }
    }

    /// Whether clients reach the chunk's primary, and the primary reaches every replica that must acknowledge a write.
    fn would_acknowledge(&self, config: &ChunkConfig) -> bool {
        let primary = SimHost::Node(config.primary.node);
        let follows = |replica: ReplicaId| {
            let to = SimHost::Node(replica.node);
            let is_open = |network| !self.net.is_cut(SimWire { from: primary, to, network });
            self.nodes.get(&replica.node).is_some_and(SimNode::is_up)
                && (is_open(Network::Primary) || is_open(Network::Replication))
        };
        config.may_acknowledge()
            && !self.net.is_cut(wire_to(FIRST, config.primary.node))
            && config.secondaries().all(follows)
    }

    /// Highest write latency of any client, including pending writes.
    pub(crate) fn longest_write(&self) -> Duration {
        let each = self.clients.iter().map(|known| known.client.longest_write(self.now));
        each.max().unwrap_or_default()
    }
}
