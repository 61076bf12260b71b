//! Where the layers of local snapshots and linked clones lie in a chunk (docs/internals/layers.md).
//!
//! A layered chunk is many lanes wide, each of the size that clients see. To replication and to the store, all of it is
//! ordinary blocks.
//!
//! | lanes | content |
//! |---|---|
//! | 0 to 55 | one layer each. Lane 0 has what the chunk held before it was widened |
//! | from 56 | the table, its copy, the masks of each lane (a bit for each trimmed block), then their copies |

mod layout;
mod session;
mod table;

pub use layout::ChunkLayout;
pub use session::SnapshotSession;
pub use table::{BASE_NAME, BaseLink, LayerMerge, LayerTable};

use crate::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, VolumeId};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Most layers of a chunk.
pub const LAYERS_MAX: u8 = 56;
/// The blocks that one block of a mask covers.
pub const MASKED_BLOCKS: u32 = 8 * 4096;
/// The largest chunk whose lanes have 32-bit block numbers.
pub const LAYERED_CHUNK_BYTES_MAX: u64 = 256 << 30;

/// How the label of a local snapshot begins, before its number in hexadecimal.
pub const LOCAL_LABEL: &str = "local-";

/// The id of a local snapshot.
#[must_use]
pub fn local_snapshot_id(volume: VolumeId, number: u64) -> String {
    format!("{volume}@{LOCAL_LABEL}{number:x}")
}

/// The reverse.
#[must_use]
pub fn parse_local_snapshot_id(id: &str) -> Option<(VolumeId, u64)> {
    let (volume, label) = id.split_once('@')?;
    Some((volume.parse().ok()?, u64::from_str_radix(label.strip_prefix(LOCAL_LABEL)?, 16).ok()?))
}

/// The addresses within a layered chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lanes {
    /// The blocks of one lane.
    pub visible: u32,
}

impl Lanes {
    /// All that clients see.
    #[must_use]
    pub const fn whole(self) -> BlockRange {
        BlockRange::new(0, self.visible)
    }

    /// Where a layer keeps visible blocks.
    #[must_use]
    pub const fn in_lane(self, lane: u8, range: BlockRange) -> BlockRange {
        BlockRange::new(lane as u32 * self.visible + range.first, range.count)
    }

    /// The reverse.
    #[must_use]
    pub const fn seen(self, range: BlockRange) -> BlockRange {
        BlockRange::new(range.first % self.visible, range.count)
    }

    /// The block of the table.
    #[must_use]
    pub const fn table(self) -> BlockRange {
        self.in_lane(LAYERS_MAX, BlockRange::new(0, 1))
    }

    /// The block of the table's copy. Under a table without copies, only a revert writes it.
    #[must_use]
    pub const fn table_copy(self) -> BlockRange {
        BlockRange::new(self.table().first + 1, 1)
    }

    /// The masks of all lanes, without their copies.
    #[must_use]
    pub const fn masks(self) -> BlockRange {
        let first = self.mask(0, 0).first;
        BlockRange::new(first, self.mask(LAYERS_MAX, 0).first - first)
    }

    /// Where the copy of some blocks of masks is. `None` for other blocks, and in the smallest chunks of tests, which
    /// have no room for copies.
    #[must_use]
    pub const fn mask_copy(self, blocks: BlockRange) -> Option<BlockRange> {
        let masks = self.masks();
        let has_room = masks.end() + masks.count <= layout::LINKED_LANES * self.visible;
        if has_room && masks.first <= blocks.first && blocks.end() <= masks.end() {
            Some(BlockRange::new(blocks.first + masks.count, blocks.count))
        } else {
            None
        }
    }

    /// The table and all masks, with their copies.
    #[must_use]
    pub const fn metadata(self) -> BlockRange {
        let last = match self.mask_copy(self.masks()) {
            Some(copies) => copies,
            None => self.masks(),
        };
        BlockRange::new(self.table().first, last.end() - self.table().first)
    }

    /// The block of a layer's mask that covers a visible block.
    #[must_use]
    pub const fn mask(self, lane: u8, block: u32) -> BlockRange {
        let before = lane as u32 * self.visible.div_ceil(MASKED_BLOCKS) + block / MASKED_BLOCKS;
        BlockRange::new(self.table().first + 2 + before, 1)
    }

    /// The blocks that can have content under a table, in order; without one, all.
    pub fn used(self, table: Option<&LayerTable>) -> impl Iterator<Item = BlockRange> {
        let lanes = (0..LAYERS_MAX).filter(move |lane| table.is_none_or(|it| it.uses(*lane)));
        lanes.map(move |lane| self.in_lane(lane, self.whole())).chain([self.metadata()])
    }
}

/// The visible blocks whose content a write may change, in a chunk with this layout, also once that is widened.
#[must_use]
pub fn changed_by(layout: ChunkLayout, write: BlockRange) -> BlockRange {
    let lanes = Lanes { visible: layout.visible_blocks() };
    if write.end() <= lanes.visible {
        return write;
    }
    if write.end() <= lanes.table().first && lanes.seen(write).end() <= lanes.visible {
        return lanes.seen(write);
    }
    match write.first.checked_sub(lanes.mask(0, 0).first) {
        None if write == lanes.table() || write == lanes.table_copy() => BlockRange::new(0, 0),
        Some(nth) if write.count == 1 => {
            let first = nth % lanes.visible.div_ceil(MASKED_BLOCKS) * MASKED_BLOCKS;
            BlockRange::new(first, MASKED_BLOCKS.min(lanes.visible))
        }
        _ => lanes.whole(),
    }
}

/// A range in parts that one block of a mask covers each.
pub fn by_mask_block(range: BlockRange) -> impl Iterator<Item = BlockRange> {
    let all = range.first / MASKED_BLOCKS..range.end().div_ceil(MASKED_BLOCKS);
    all.filter_map(move |nth| {
        range.intersection(BlockRange::new(nth * MASKED_BLOCKS, MASKED_BLOCKS))
    })
}

/// The trimmed runs within such a part. A hole of the mask is empty.
#[must_use]
pub fn masked_runs(mask: &[u8], part: BlockRange) -> Vec<BlockRange> {
    let is_set = |block: &u32| {
        mask.get((block % MASKED_BLOCKS / 8) as usize)
            .is_some_and(|byte| byte >> (block % 8) & 1 == 1)
    };
    let blocks = part.blocks().take_while(|_| !mask.is_empty()).filter(is_set);
    crate::ranges::union(blocks.map(|block| BlockRange::new(block, 1)).collect())
}

/// The content of a range from parts of it that do not overlap. The rest is holes.
#[must_use]
pub fn assemble(range: BlockRange, mut parts: Vec<BlockData>) -> BlockData {
    if parts.iter().all(|part| part.range == range) {
        return parts.pop().unwrap_or(BlockData::holes(range));
    }
    parts.sort_unstable_by_key(|part| part.range);
    let (mut sums, mut data) = (Vec::new(), Vec::with_capacity(range.count as usize * BLOCK_SIZE));
    for part in parts {
        sums.resize((part.range.first - range.first) as usize, None);
        sums.extend(part.iter().map(|(_, block)| block.map(|(sum, _)| sum)));
        data.extend_from_slice(&part.data);
    }
    sums.resize(range.count as usize, None);
    BlockData { range, sums: BlockChecksums::Mixed(sums), data: data.into() }
}
