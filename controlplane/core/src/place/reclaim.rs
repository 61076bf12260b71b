//! Space still occupied by deleted replicas. Nodes free it shortly after erasing them, and report that in a heartbeat.
//!
//! Nothing is placed there until then. It only serves to distinguish a temporary lack of space from a lasting one.

use super::{NodeSpace, ZoneSpace};
use alloc::vec::Vec;
use ashlar_types::NodeId;

impl ZoneSpace<'_> {
    /// Nodes that have yet to free space.
    #[must_use]
    pub fn reclaiming_nodes(&self) -> Vec<NodeId> {
        let gives_back = |target: &&NodeSpace| target.stores.iter().any(|room| room.returning > 0);
        self.targets.iter().filter(gives_back).map(|target| target.node).collect()
    }

    /// The same space once they have.
    #[must_use]
    pub fn after_reclaim(mut self) -> Self {
        for target in &mut self.targets {
            for room in &mut target.stores {
                room.free += core::mem::take(&mut room.returning);
            }
            target.update_best_store();
        }
        self
    }
}
