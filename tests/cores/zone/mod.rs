//! The zone in which cores are tested. A test runs one real core, and scripts the others.
//!
//! All parts name things alike: zone `a`, volume 1, and store N on node N.

pub(crate) mod client;
pub(crate) mod leader;
pub(crate) mod node;
pub(crate) mod worker;

use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, Epoch, Generation, Incarnation, NodeId, ReplicaId, StoreId,
    VolumeId, ZoneId,
};

pub(crate) fn zone_id() -> ZoneId {
    "a".parse().unwrap()
}

pub(crate) fn volume_id(number: u128) -> VolumeId {
    VolumeId { zone: zone_id(), uuid: number }
}

pub(crate) fn chunk(index: u32) -> ChunkId {
    ChunkId { volume: volume_id(1), index: ChunkIndex(index) }
}

pub(crate) fn store_of(node: u32) -> StoreId {
    StoreId(u128::from(node))
}

pub(crate) fn replica(node: u32) -> ReplicaId {
    ReplicaId { node: NodeId(node), store: store_of(node), incarnation: Incarnation(1) }
}

/// Chunk 0 with nodes 1, 2 and 3 in sync; node 1 is primary.
pub(crate) fn config(epoch: u64) -> ChunkConfig {
    ChunkConfig {
        chunk: chunk(0),
        blocks: 16,
        epoch: Epoch(epoch),
        elected: Epoch(1),
        generation: Generation(1),
        primary: replica(1),
        in_sync: vec![replica(1), replica(2), replica(3)],
        learners: vec![],
        stale: vec![],
        copies_wanted: 3,
        copies_min: 2,
    }
}
