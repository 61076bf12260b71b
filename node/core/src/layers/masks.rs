//! Blocks that the node itself makes, and a cache of those of masks.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::layers::MASKED_BLOCKS;
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange};
use bytes::Bytes;

/// For each chunk in use: the masks of eight layers of 1 GiB.
const CACHED_BYTES_MAX: usize = 65 * BLOCK_SIZE;
const ENTRY_BYTES: usize = 64;

/// CRC32C. A core links no crate that looks at the processor, and these blocks are few.
const fn checksum(mut bytes: &[u8]) -> u32 {
    let mut sum = u32::MAX;
    while let [byte, rest @ ..] = bytes {
        (sum, bytes) = (sum ^ *byte as u32, rest);
        let mut bits = 0;
        while bits < 8 {
            (sum, bits) = (sum >> 1 ^ ((sum & 1) * 0x82f6_3b78), bits + 1);
        }
    }
    !sum
}

pub(super) fn stored_at(first: u32, bytes: Vec<u8>) -> BlockData {
    let range = BlockRange::new(first, bytes.chunks(BLOCK_SIZE).map(|_| 1).sum());
    let sums = BlockChecksums::Full(bytes.chunks(BLOCK_SIZE).map(checksum).collect());
    BlockData { range, sums, data: bytes.into() }
}

/// Zeros that are no holes.
pub(super) fn zeros(range: BlockRange) -> BlockData {
    let sums = BlockChecksums::Full(
        range.blocks().map(|_| const { checksum(&[0; BLOCK_SIZE]) }).collect(),
    );
    BlockData { range, sums, data: vec![0; range.count as usize * BLOCK_SIZE].into() }
}

/// The write that sets or clears some bits in a block of a mask; `None` if they are so already.
pub(super) fn mask_with(old: &BlockData, runs: &[BlockRange], is_set: bool) -> Option<BlockData> {
    let mut bytes = old.data.to_vec();
    bytes.resize(BLOCK_SIZE, 0);
    for block in runs.iter().flat_map(|run| run.blocks()) {
        let byte = bytes.get_mut((block % MASKED_BLOCKS / 8) as usize)?;
        *byte = *byte & !(1 << (block % 8)) | u8::from(is_set) << (block % 8);
    }
    if bytes.iter().all(|byte| *byte == 0) {
        return (!old.data.is_empty()).then_some(BlockData::holes(old.range));
    }
    (bytes != old.data).then(|| stored_at(old.range.first, bytes))
}

#[derive(Debug, Default)]
pub(super) struct MaskCache {
    blocks: BTreeMap<BlockRange, Bytes>,
    added_bytes: usize,
    /// Odd while a mask is being written.
    pub(super) version: u64,
}

impl MaskCache {
    pub(super) fn get(&self, block: BlockRange) -> Option<&Bytes> {
        self.blocks.get(&block)
    }

    /// Whether no mask is being written.
    pub(super) const fn is_settled(&self) -> bool {
        self.version.is_multiple_of(2)
    }

    /// Keeps a block whose read began at this version, unless a mask was written meanwhile.
    pub(super) fn keep(&mut self, block: &BlockData, version: u64) {
        if version != self.version || !self.is_settled() {
            return;
        }
        if self.added_bytes >= CACHED_BYTES_MAX {
            *self = Self { version, ..Self::default() };
        }
        self.added_bytes += ENTRY_BYTES + block.data.len();
        // A copy, since the store's buffer may be much larger.
        self.blocks.insert(block.range, Bytes::copy_from_slice(&block.data));
    }

    pub(super) fn begin_change(&mut self, block: BlockRange) {
        self.blocks.remove(&block);
        self.version |= 1;
    }

    pub(super) const fn end_changes(&mut self) {
        self.version += self.version % 2;
    }
}
