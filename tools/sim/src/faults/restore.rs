//! A node, or one of its disks, is put back to a snapshot taken earlier in the run.
//!
//! The budget counts its replicas as lost, so another one stays in sync: the zone must recover by itself, and never
//! serve old data. A restored replica that is left alone needs an operator (`tests/tests/restored_node.rs`).

use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::node::store::Media;
use crate::world::{SimEvent, World};
use ashlar_env::rng::Rng;
use ashlar_types::{ChunkId, NodeId, ReplicaId, StoreId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Longest time between two steps, and longest downtime.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The snapshot of a run.
#[derive(Debug, Default)]
pub(crate) struct NodeSnapshot {
    node: Option<NodeId>,
    disks: BTreeMap<StoreId, Media>,
    /// The replicas that were on these disks just before or after the restore.
    rolled_back: BTreeSet<(ChunkId, ReplicaId)>,
}

impl NodeSnapshot {
    /// Whether a replica may have lost records, or has come back after it was erased.
    pub(crate) fn has_rolled_back(&self, chunk: ChunkId, replica: ReplicaId) -> bool {
        self.rolled_back.contains(&(chunk, replica))
    }

    /// Whether that is true of any replica of a chunk.
    pub(crate) fn has_touched(&self, chunk: ChunkId) -> bool {
        self.rolled_back.iter().any(|(touched, _)| *touched == chunk)
    }

    /// Whether erased replicas of a volume may be back. No order erases them again.
    pub(crate) fn has_brought_back(&self, volume: VolumeId) -> bool {
        self.rolled_back.iter().any(|(chunk, _)| chunk.volume == volume)
    }
}

impl World {
    /// Takes the snapshot, or restores it once the budget allows that.
    pub(crate) fn continue_restore(&mut self) {
        let wait = self.draw_fault_time(WAIT_MAX);
        match self.snapshot.node {
            Some(node) if self.may_spoil(node) => return self.restore(node, wait),
            Some(_) => {}
            None => self.take_snapshot(),
        }
        self.schedule_in(wait, SimEvent::Fault(SimFault::Restore));
    }

    fn take_snapshot(&mut self) {
        let Some(id) = self.any_node() else { return };
        let Some(node) = self.nodes.get(&id) else { return };
        let count = if self.fault_rng.chance(1, 2) { 1 } else { node.stores.len() };
        let disks = node.stores.iter().take(count).map(|store| (store.id, store.snapshot()));
        self.snapshot.disks = disks.collect();
        self.snapshot.node = Some(id);
        self.journal.remark(self.now, &format!("a snapshot of {id} is taken"));
    }

    fn restore(&mut self, node: NodeId, away: Duration) {
        self.tally.count_injection(FaultKind::Restore.name());
        self.journal.remark(self.now, &format!("injected: {node} is restored"));
        self.promise.bad_disk = Some(node);
        let disks = core::mem::take(&mut self.snapshot.disks);
        self.put_back(node, disks, away);
    }

    /// Kills a node's process, which restarts after `away` with these copies of its disks.
    pub(crate) fn put_back(
        &mut self,
        node: NodeId,
        mut disks: BTreeMap<StoreId, Media>,
        away: Duration,
    ) {
        self.inject_and_log(SimFault::Crash { node, away });
        for store in self.nodes.get_mut(&node).into_iter().flat_map(|node| &mut node.stores) {
            if let Some(media) = disks.remove(&store.id) {
                self.snapshot.rolled_back.extend(store.restore(media));
            }
        }
    }
}
