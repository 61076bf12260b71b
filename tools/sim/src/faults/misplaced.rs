//! A disk that is moved to another node (N52).
//!
//! The node that lost the disk comes back with an empty one. The node that got the disk cannot start: the superblock
//! holds the owning node's id, and other nodes reject the store (tested in `node/src/store`). The node retries until
//! the disk is removed. The disk then returns to its own node, next to the new one. Its content is out of date by then,
//! and the zone updates or discards it.

use crate::faults::SimFault;
use crate::net::SimHost;
use crate::node::store::SimStore;
use crate::node::{ProcessExit, SimNode};
use crate::scenario::ScenarioStep;
use crate::world::{SimEvent, World};
use ashlar_env::rng::Rng;
use ashlar_types::{NodeId, StartNumber, StoreId};
use std::time::Duration;

/// Restart delay for a process that failed to start or whose disk was taken.
const RESTART: Duration = Duration::from_secs(1);

/// A disk in the wrong node.
#[derive(Debug)]
struct MisplacedDisk {
    store: SimStore,
    host: NodeId,
    /// Start number of its node's last process that used it.
    start: StartNumber,
    into: NodeId,
}

/// Disks that are in the wrong node.
#[derive(Debug, Default)]
pub(crate) struct MisplacedDisks {
    disks: Vec<MisplacedDisk>,
}

impl World {
    /// The fault for a step of a scenario: the disk of its first target goes to a node of the step's other side.
    pub(crate) fn disk_put(&self, step: &ScenarioStep, targets: &[SimHost]) -> Vec<SimFault> {
        let is_up = |node: NodeId| self.nodes.get(&node).is_some_and(SimNode::is_up);
        let node = |host: &SimHost| match host {
            SimHost::Node(node) if is_up(*node) => Some(*node),
            _no_node => None,
        };
        let Some(from) = targets.first().and_then(node) else { return Vec::new() };
        let others = self.aim(step.from, 0);
        let into = others.iter().filter_map(node).find(|into| *into != from);
        into.map(|into| SimFault::PutDisk { from, into, length: step.length }).into_iter().collect()
    }

    /// Moves the disk with the first chunk from one node to another. Both processes are restarted.
    pub(crate) fn put_disk(&mut self, from: NodeId, into: NodeId, length: Duration) {
        self.end_node(from, ProcessExit::Killed);
        self.end_node(into, ProcessExit::Stopped);
        let chunk = self.control.configs().next().map(|config| config.chunk);
        let id = StoreId(self.fault_rng.next_u128());
        let Some(host) = self.nodes.get_mut(&from) else { return };
        let (at, start) = (host.struck(chunk), host.identity.start);
        let store = host.exchange_disk(at, SimStore::new(id));
        let disk = store.map(|store| MisplacedDisk { store, host: from, start, into });
        self.misplaced.disks.extend(disk);
        self.schedule_in(RESTART, SimEvent::Start { node: from });
        self.schedule_in(Duration::ZERO, SimEvent::Start { node: into });
        self.schedule_in(length, SimEvent::Fault(SimFault::TakeDiskOut { node: into }));
    }

    /// Whether a node cannot start because it has another node's disk. It is restarted later.
    pub(crate) fn is_blocked_by_foreign_disk(&mut self, node: NodeId) -> bool {
        let Some(disk) = self.misplaced.disks.iter().find(|disk| disk.into == node) else {
            return false;
        };
        let (host, store) = (disk.host, disk.store.id);
        self.tally.note("starts refused with another node's disk");
        let text = format!("ERROR the store {store} belongs to {host}, not to {node}");
        self.logged(SimHost::Node(node), &text);
        self.schedule_in(RESTART, SimEvent::Start { node });
        true
    }

    /// Returns the disks of other nodes from a node, and starts the nodes.
    pub(crate) fn take_disk_out(&mut self, node: NodeId) {
        let disks = core::mem::take(&mut self.misplaced.disks);
        for disk in disks {
            if disk.into != node {
                self.misplaced.disks.push(disk);
                continue;
            }
            let MisplacedDisk { store, host, start, .. } = disk;
            self.end_node(host, ProcessExit::Stopped);
            if let Some(host) = self.nodes.get_mut(&host) {
                host.stores.push(store);
                // Higher than the start numbers that any of its stores has seen.
                host.identity.start = host.identity.start.max(start);
            }
            self.tally.note("disks back where they belong");
            self.schedule_in(RESTART, SimEvent::Start { node: host });
            self.schedule_in(Duration::ZERO, SimEvent::Start { node });
        }
    }

    /// Returns all misplaced disks.
    pub(crate) fn take_all_disks_out(&mut self) {
        let nodes: Vec<NodeId> = self.misplaced.disks.iter().map(|disk| disk.into).collect();
        for node in nodes {
            self.take_disk_out(node);
        }
    }
}
