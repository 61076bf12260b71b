//! The ids and values of a replay. Hosts are numbered from 0 as in the model, and host N is node N + 1 with one store.

use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkId, ChunkIndex, NodeId, ReplicaId,
    StoreId, VolumeId,
};

pub(super) fn chunk() -> ChunkId {
    ChunkId { volume: VolumeId { zone: "a".parse().unwrap(), uuid: 1 }, index: ChunkIndex(0) }
}

pub(super) fn node_id(host: usize) -> NodeId {
    NodeId(u32::try_from(host).unwrap() + 1)
}

pub(super) const fn host_of(replica: ReplicaId) -> usize {
    replica.node.0 as usize - 1
}

pub(super) fn store_of(node: NodeId) -> StoreId {
    StoreId(node.0.into())
}

/// The content of a written block. Cores verify no checksums.
pub(super) fn block(at: u32) -> BlockData {
    let (range, sums) = (BlockRange::new(at, 1), BlockChecksums::Full(vec![1].into()));
    BlockData { range, sums, data: vec![1; BLOCK_SIZE].into() }
}
