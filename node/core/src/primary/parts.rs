//! The primary's cache of which parts of its chunk have content, and hence a slot on every in-sync replica.
//!
//! Every write to the chunk updates it, so its entries stay valid for the whole term. Unknown parts are looked up by
//! querying the store.

use alloc::collections::BTreeMap;
use ashlar_types::limit::{BLOCK_STATUS_BLOCKS_MAX, PART_BLOCKS};
use ashlar_types::{BlockChecksums, BlockData, BlockRange};
use core::ops::Range;

/// One bit for each part of a group.
type PartMask = u16;

/// Parts of one status query.
const GROUP_PARTS: u32 = PartMask::BITS;

const _: () = assert!(GROUP_PARTS * PART_BLOCKS == BLOCK_STATUS_BLOCKS_MAX);

/// A part's allocation state, by increasing risk that a write to it needs a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PartAllocation {
    Allocated,
    Unknown,
    Empty,
}

#[derive(Debug, Default)]
struct Group {
    allocated: PartMask,
    empty: PartMask,
    /// While a status query is in flight: the parts that have not changed since it was issued.
    queried: Option<PartMask>,
}

impl Group {
    fn set(&mut self, part: u32, state: PartAllocation) {
        let bit = bit_of(part);
        let only = |wanted| if state == wanted { bit } else { 0 };
        self.allocated = self.allocated & !bit | only(PartAllocation::Allocated);
        self.empty = self.empty & !bit | only(PartAllocation::Empty);
        self.queried = self.queried.map(|unchanged| unchanged & !bit);
    }

    const fn get(&self, part: u32) -> PartAllocation {
        if self.allocated & bit_of(part) != 0 {
            PartAllocation::Allocated
        } else if self.empty & bit_of(part) != 0 {
            PartAllocation::Empty
        } else {
            PartAllocation::Unknown
        }
    }
}

const fn bit_of(part: u32) -> PartMask {
    1 << (part % GROUP_PARTS)
}

/// The parts that a range touches.
fn parts_of(range: BlockRange) -> Range<u32> {
    range.first / PART_BLOCKS..range.end().div_ceil(PART_BLOCKS)
}

fn parts_in(group: u32) -> Range<u32> {
    group * GROUP_PARTS..(group + 1) * GROUP_PARTS
}

/// The allocation state of a chunk's parts. Only groups that were written to or queried use memory.
#[derive(Debug, Default)]
pub(super) struct Parts(BTreeMap<u32, Group>);

impl Parts {
    fn get(&self, part: u32) -> PartAllocation {
        self.0.get(&(part / GROUP_PARTS)).map_or(PartAllocation::Unknown, |group| group.get(part))
    }

    /// The state of each part in which a write puts content.
    pub(super) fn written_by(&self, data: &BlockData) -> impl Iterator<Item = PartAllocation> {
        let parts = if data.data_blocks() > 0 { parts_of(data.range) } else { 0..0 };
        parts.map(|part| self.get(part))
    }

    /// Updates the state for a write that got a position.
    pub(super) fn note(&mut self, data: &BlockData) {
        let parts = parts_of(data.range);
        if matches!(data.sums, BlockChecksums::Full(_)) {
            for part in parts {
                self.0.entry(part / GROUP_PARTS).or_default().set(part, PartAllocation::Allocated);
            }
            return;
        }
        let only_holes = data.data_blocks() == 0;
        let whole = data.range.first.div_ceil(PART_BLOCKS)..data.range.end() / PART_BLOCKS;
        let groups = parts.start / GROUP_PARTS..parts.end.div_ceil(GROUP_PARTS);
        for (number, group) in self.0.range_mut(groups) {
            for part in parts_in(*number).filter(|part| parts.contains(part)) {
                let is_empty = whole.contains(&part) || group.get(part) == PartAllocation::Empty;
                let state = if only_holes && is_empty {
                    PartAllocation::Empty
                } else {
                    PartAllocation::Unknown
                };
                group.set(part, state);
            }
        }
    }

    /// The next blocks to status query for a waiting write, if any; they are marked as requested.
    pub(super) fn next_status_query(&mut self, data: &BlockData) -> Option<BlockRange> {
        parts_of(data.range).filter(|_| data.data_blocks() > 0).find_map(|part| {
            let number = part / GROUP_PARTS;
            let group = self.0.entry(number).or_default();
            let is_needed = group.get(part) == PartAllocation::Unknown && group.queried.is_none();
            is_needed.then(|| {
                group.queried = Some(PartMask::MAX);
                BlockRange::new(number * BLOCK_STATUS_BLOCKS_MAX, BLOCK_STATUS_BLOCKS_MAX)
            })
        })
    }

    /// Handles a completed or failed status query.
    pub(super) fn on_block_status(&mut self, range: BlockRange, content: Option<&BlockData>) {
        let Some(group) = self.0.get_mut(&(range.first / BLOCK_STATUS_BLOCKS_MAX)) else { return };
        let Some((unchanged, content)) = group.queried.take().zip(content) else { return };
        let parts = content.written().into_iter().flat_map(parts_of);
        let allocated = parts.fold(0, |mask, part| mask | bit_of(part));
        group.allocated = group.allocated & !unchanged | allocated & unchanged;
        group.empty = group.empty & !unchanged | !allocated & unchanged;
    }
}
