//! Merges the replicas found on all stores at startup: a node holds at most one replica of a chunk.
//!
//! Two stores can both have a replica of one chunk: one was dropped while its store was offline, or the process died
//! between creating the new replica and erasing the old one. The later configuration decides. It names at most one
//! replica per node, so a committed change has dropped the other one, whose incarnation is never reused
//! (docs/internals/decisions/0004).

use crate::durable::{DurableState, ReplicaDurable};
use crate::erased::ErasureRecords;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::{ChunkId, StoreId};

/// The merged replicas of all stores.
#[derive(Debug, Default)]
pub(crate) struct FoundReplicas<'a> {
    pub(crate) replicas: BTreeMap<ChunkId, &'a ReplicaDurable>,
    /// Of all stores.
    pub(crate) erased: ErasureRecords,
    /// Replicas to be erased, with their stores.
    pub(crate) left_over: Vec<(ChunkId, StoreId)>,
}

impl<'a> FoundReplicas<'a> {
    /// Adds the replicas of one store.
    pub(crate) fn take(&mut self, store: StoreId, state: &'a DurableState) {
        for (chunk, epoch) in state.erased() {
            self.erased.merge(chunk, epoch);
        }
        for (chunk, found) in state.iter() {
            // Only a bug can put another store's replica here. Ignore it, and keep it for diagnosis.
            if found.replica.store != store {
                continue;
            }
            let Some(mut other) = self.replicas.insert(*chunk, found) else { continue };
            if stays(other, found) {
                self.replicas.insert(*chunk, other);
                other = found;
            }
            self.left_over.push((*chunk, other.replica.store));
            self.erased.merge(*chunk, other.highest_refused_incarnation());
        }
    }
}

/// Whether the node keeps `one` and erases `other`. The later of their configurations names the one to keep. If it
/// names neither, the node keeps the one that has adopted it.
fn stays(one: &ReplicaDurable, other: &ReplicaDurable) -> bool {
    let latest = if one.config.epoch >= other.config.epoch { one } else { other };
    let names = |replica: &ReplicaDurable| latest.config.replicas().any(|r| r == replica.replica);
    match (names(one), names(other)) {
        (true, false) => true,
        (false, true) => false,
        _neither => one.config.epoch >= other.config.epoch,
    }
}
