//! What each chunk takes of the store, for the control plane. The cost follows the changes, not the store's size.

use std::collections::{BTreeMap, BTreeSet};

use ashlar_types::ChunkId;

use super::super::format::SLOT_BYTES;
use super::SlotMap;

/// All are repeated after so many reports, for a leader that has adopted volumes since.
const REPEAT_AFTER: u32 = 200;

#[derive(Debug, Default)]
pub(super) struct UntoldSizes {
    pub(super) changed: BTreeSet<ChunkId>,
    /// Told before any of `changed`, so that busy chunks keep no other waiting.
    due: Vec<ChunkId>,
    until_repeat: u32,
}

/// One report.
#[derive(Debug, Default)]
pub(crate) struct ChunkSizes {
    pub(crate) bytes: Vec<(ChunkId, u64)>,
    pub(crate) has_more: bool,
}

/// The parts of a chunk that take space: a bit for each, by group of 64.
pub(crate) type ChunkParts = BTreeMap<u32, u64>;

impl SlotMap {
    /// The parts of a chunk that have a slot, or will have one for content that is in memory or `claimed`.
    pub(crate) fn parts_of(
        &self,
        chunk: ChunkId,
        claimed: impl Iterator<Item = (ChunkId, u32)>,
    ) -> ChunkParts {
        let all = (chunk, 0)..=(chunk, u32::MAX);
        let mut parts: ChunkParts =
            self.allocated.range(all.clone()).map(|((_, group), bits)| (*group, *bits)).collect();
        for part in claimed.filter(|(of, _)| *of == chunk).chain(self.reserved.range(all).copied())
        {
            let ((_, group), bit) = super::allocation_bit(part);
            *parts.entry(group).or_default() |= bit;
        }
        parts
    }

    /// The sizes that have changed since the last call; `anew`, all. Large writes are in `claimed` parts until a
    /// checkpoint.
    pub(crate) fn take_sizes(
        &mut self,
        claimed: BTreeSet<(ChunkId, u32)>,
        anew: bool,
        most: usize,
    ) -> ChunkSizes {
        let mut untold = self.untold.take().filter(|_| !anew).unwrap_or_default();
        let mut coming = BTreeMap::<ChunkId, usize>::new();
        for (chunk, index) in claimed.union(&self.reserved) {
            *coming.entry(*chunk).or_default() += usize::from(!self.has_slot(*chunk, *index));
        }
        if untold.due.is_empty() {
            if untold.until_repeat == 0 {
                untold.changed.append(&mut self.chunks().collect());
                untold.until_repeat = REPEAT_AFTER;
            }
            untold.until_repeat -= 1;
            untold.changed.extend(coming.keys());
            untold.due.extend(std::mem::take(&mut untold.changed));
        }
        // They may be trimmed before they get a slot.
        untold.changed.extend(coming.keys());
        let size = |chunk: ChunkId| {
            let groups = self.allocated.range((chunk, 0)..=(chunk, u32::MAX));
            let parts: u64 = groups.map(|(_, bits)| u64::from(bits.count_ones())).sum();
            (chunk, (parts + coming.get(&chunk).map_or(0, |more| *more as u64)) * SLOT_BYTES)
        };
        let left = untold.due.len().saturating_sub(most);
        let bytes = untold.due.drain(left..).map(size).collect();
        self.untold = Some(untold);
        ChunkSizes { bytes, has_more: left > 0 }
    }
}
