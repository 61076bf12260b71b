//! Nodes' reports of their replicas. A leader holds millions in memory, so fields that are in a report's key are not
//! stored again in its value.

use alloc::collections::BTreeMap;
use ashlar_types::message::cluster::{ReplicaReport, ReplicaState};
use ashlar_types::{ChunkId, Epoch, Generation, NodeId, ReplicaId};

/// A node's report of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportBody {
    /// Epoch that the replica has durably adopted.
    pub adopted: Epoch,
    /// Generation that it has durably adopted.
    pub generation: Generation,
    /// Its role or condition.
    pub state: ReplicaState,
}

/// The last report of each replica, by node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reports(BTreeMap<NodeId, BTreeMap<(ChunkId, ReplicaId), ReportBody>>);

impl Reports {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn put(&mut self, report: &ReplicaReport) {
        let ReplicaReport { chunk, replica, adopted, generation, state } = *report;
        let said = ReportBody { adopted, generation, state };
        self.0.entry(replica.node).or_default().insert((chunk, replica), said);
    }

    pub(crate) fn get(&self, chunk: ChunkId, replica: ReplicaId) -> Option<&ReportBody> {
        self.0.get(&replica.node)?.get(&(chunk, replica))
    }

    pub(crate) fn forget(&mut self, chunk: ChunkId, replica: ReplicaId) {
        if let Some(of_node) = self.0.get_mut(&replica.node) {
            of_node.remove(&(chunk, replica));
        }
    }

    /// The chunk of each report.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.0.values().flat_map(|of_node| of_node.keys().map(|(chunk, _)| *chunk))
    }

    /// Drops a node's reports; it will send all of them again.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}
