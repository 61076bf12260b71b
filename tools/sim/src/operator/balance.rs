//! Nodes that join later, and whether replicas and primaries are balanced at the end.

use crate::world::World;
use ashlar_controlplane_core::plan::balance::SPREAD_MAX;
use ashlar_types::limit::{CHUNK_BYTES_FLOOR, CHUNK_BYTES_MIN};
use ashlar_types::{ChunkConfig, NodeId};

/// Capacity of each store unless a scenario sets it: no run uses a tenth of it.
pub(crate) const CAPACITY_USUAL: u64 = 1 << 40;

/// Capacity in a zone that a node will join: a chunk is more than half of the difference that is allowed between
/// nodes.
const CAPACITY_SMALL: u64 = 16 * CHUNK_BYTES_FLOOR;
/// Likewise with the real chunk size. When mixed with small chunks, no move may be able to help nodes that differ by
/// nearly two large ones, so that difference must be allowed.
const CAPACITY_FOR_REAL_CHUNKS: u64 = 20 * CHUNK_BYTES_MIN;

impl World {
    /// Announces a node that will join under load: capacities matter then.
    pub(crate) fn expect_node(&mut self, node: NodeId) {
        self.late.insert(node);
        self.capacity_bytes =
            self.swarm.load().map_or(CAPACITY_SMALL, |_| CAPACITY_FOR_REAL_CHUNKS);
    }

    /// Starts a node that joins.
    pub(crate) fn join(&mut self, node: NodeId) {
        self.late.remove(&node);
        self.tally.note("nodes added");
        self.start_node(node);
    }

    /// Counts completed replicas that no chunk lacked: they were moved.
    pub(crate) fn note_moved(&mut self, known: &ChunkConfig, config: &ChunkConfig) {
        let Some(state) = self.control.state() else { return };
        let spare = known.in_sync.len() >= usize::from(known.copies_wanted);
        let drains = config.replicas().any(|replica| state.is_draining(replica.node));
        if spare && !drains && config.in_sync.len() > known.in_sync.len() {
            self.tally.note("copies moved for balance");
            if self.client().is_some_and(|client| !client.resting) {
                self.tally.note("copies moved for balance under load");
            }
        }
    }

    /// Whether the nodes' allocated space differs by at most a tenth of their capacity. Always true with large stores.
    pub(crate) fn is_balanced(&self) -> bool {
        let Some(state) = self.control.state().filter(|_| self.capacity_bytes < CAPACITY_USUAL)
        else {
            return true;
        };
        let promised = |beside: NodeId| {
            // Drained nodes have to be empty instead.
            let used = state.nodes().filter(|node| !state.is_draining(node.node));
            // With as many hosts as replicas, nothing can move between them.
            let used =
                used.filter(move |node| self.host_label(node.node) == self.host_label(beside));
            used.map(|node| {
                let stores = node.stores.iter();
                stores.map(|store| state.allocated_on(node.node, *store)).sum::<u64>()
            })
        };
        let room = self.capacity_bytes * u64::from(self.stores_each);
        self.nodes.keys().all(|node| {
            let (most, least) =
                (promised(*node).max().unwrap_or(0), promised(*node).min().unwrap_or(0));
            (most - least) * 1_000_000 <= room * SPREAD_MAX
        })
    }

    /// Measures the difference between the highest and lowest number of primaries per node.
    pub(crate) fn note_primaries(&mut self) {
        let Some(state) = self.control.state() else { return };
        let led = || state.nodes().map(|node| state.primaries_on(node.node));
        let (most, fewest) = (led().max().unwrap_or(0), led().min().unwrap_or(0));
        self.tally.measure("primaries by which nodes differ", u64::from(most - fewest));
    }
}
