//! Removes all chunks of a volume from the state. There may be 65,536, and every member applies the deletion in one
//! step.
//!
//! A volume's chunks are contiguous in any set ordered by chunk. So each set is traversed once over that range instead
//! of being searched per chunk. New entries are added in one sorted batch.

use super::{EraseOrder, Indexes, chunks_of, count_lookup};
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, NodeId, ReplicaId, StoreId, VolumeId};

impl ZoneState {
    /// Removes the chunks of a volume, and orders their replicas to be erased, but for those on revoked stores.
    pub(crate) fn take_chunks_of(&mut self, volume: VolumeId, changed: &mut BTreeSet<Key>) {
        let geometry = self.largest_geometry(volume);
        let taken =
            self.chunks.extract_if(chunks_of(volume), |_, _| true).inspect(|_| count_lookup());
        let bytes_of = |index| geometry.map_or(0, |known| Self::chunk_bytes(known, index));
        let taken =
            taken.inspect(|(id, chunk)| self.index.lacking.remove(chunk, bytes_of(id.index)));
        let taken: Vec<ChunkConfig> = taken.map(|(_, chunk)| chunk.config).collect();
        take_from(&mut self.unsettled, volume);
        self.index.remove_volume(volume, &taken, bytes_of);
        join(changed, taken.iter().map(|config| Key::Chunk(config.chunk)).collect());
        let orders: Vec<EraseOrder> =
            taken.iter().flat_map(|config| self.erase_orders_for(config)).collect();
        join(changed, orders.iter().map(|(chunk, gone)| Key::Erase(*chunk, *gone)).collect());
        self.index.add_erasures(&orders);
        join(&mut self.erasures, orders);
    }

    /// The erase orders for a deleted chunk, in order.
    fn erase_orders_for(&self, config: &ChunkConfig) -> Vec<EraseOrder> {
        let is_there = |replica: &ReplicaId| !self.is_revoked(replica.node, replica.store);
        let replicas = config.replicas().filter(is_there);
        let mut orders: Vec<EraseOrder> = replicas.map(|replica| (config.chunk, replica)).collect();
        orders.sort_unstable();
        orders
    }
}

impl Indexes {
    /// Equivalent to removing each of these chunks, which must be all chunks of a volume.
    fn remove_volume(
        &mut self,
        volume: VolumeId,
        chunks: &[ChunkConfig],
        bytes_of: impl Fn(ChunkIndex) -> u64,
    ) {
        let Some(any) = chunks.first() else { return };
        for (set, _) in self.condition_sets(any) {
            take_from(set, volume);
        }
        self.misplaced.iter_mut().for_each(|set| take_from(set, volume));
        let mut stores: BTreeMap<(NodeId, StoreId), u64> = BTreeMap::new();
        for config in chunks {
            let bytes = bytes_of(config.chunk.index);
            for replica in config.replicas() {
                *stores.entry((replica.node, replica.store)).or_default() += bytes;
            }
            self.remove_from_counters(config);
        }
        for (store, bytes) in stores {
            let Some(held) = self.held.get_mut(&store) else {
                unreachable!("{store:?} was not indexed")
            };
            for part in [&mut held.leads, &mut held.follows, &mut held.behind] {
                take_from(part, volume);
            }
            held.release(bytes);
            if held.replicas() == 0 {
                self.held.remove(&store);
            }
        }
    }

    fn add_erasures(&mut self, orders: &[EraseOrder]) {
        let mut stores: BTreeMap<(NodeId, StoreId), Vec<EraseOrder>> = BTreeMap::new();
        for (chunk, replica) in orders {
            let of_store = stores.entry((replica.node, replica.store)).or_default();
            of_store.push((*chunk, *replica));
        }
        for (store, orders) in stores {
            join(self.erasing.entry(store).or_default(), orders);
        }
    }
}

fn take_from(set: &mut BTreeSet<ChunkId>, volume: VolumeId) {
    set.extract_if(chunks_of(volume), |_| true).for_each(drop);
}

/// Adds sorted entries. If they outnumber the existing ones, the set is rebuilt, which takes a fraction of the time.
fn join<T: Ord>(set: &mut BTreeSet<T>, more: Vec<T>) {
    if more.len() > set.len() {
        set.append(&mut more.into_iter().collect());
    } else {
        set.extend(more);
    }
}
