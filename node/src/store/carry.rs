//! Carries over content that has no slot: it is journalled again until it gets one.
//!
//! This happens only when the file system is full. Writes that already had a position need a slot for each part of a
//! chunk that had none, and the file has too few. Their content is in the journal and in memory anyway, so a limited
//! amount is accepted, and whatever has no slot at a checkpoint is written again after it, as content of the next
//! period. This lets the trims and erasures queued behind such writes run and free slots.
//!
//! Replay finds carried-over content twice, identically: in the records before the checkpoint, and after it. After an
//! unfinished checkpoint it is therefore redundant and is wiped together with the checkpoint, so a crash loop does not
//! fill the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ashlar_node_core::record::Record;
use ashlar_types::limit::REQUESTS_PER_CONNECTION_MAX;
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkId};

use super::NumberedRecord;
use super::commit::group_limit;
use super::format::{SLOT_BLOCKS, as_u32, as_u64, as_usize};
use super::map::slots_of;
use super::overlay::BlockContent;
use super::shared::LockedState;

/// Most bytes that may be carried over, for this size of journal and of a checkpoint: an eighth of
/// the journal, or less if the space below does not suffice. When a period ends, it may use three
/// eighths of the journal, and another quarter may be queued. The rest must hold two checkpoints
/// and the carried-over content with 50 % overhead. Three more groups are a margin for overshooting
/// these limits and for the unused end of the ring.
pub(crate) const fn carried_max(journal_bytes: u64, checkpoint_bytes: u64) -> u64 {
    let taken = 2 * checkpoint_bytes + 3 * group_limit(journal_bytes);
    let left = (journal_bytes / 8 * 3).saturating_sub(taken) / 3 * 2;
    let share = journal_bytes / 8;
    if left < share { left } else { share }
}

// Even with the smallest journal (16 MiB), one block of each write that a connection may have in
// flight fits.
const _: () =
    assert!(carried_max(16 << 20, 0) >= (REQUESTS_PER_CONNECTION_MAX / 2 * BLOCK_SIZE) as u64);

/// Number of blocks in memory for each part of a chunk that has no slot.
type BlocksWithoutSlot = BTreeMap<(ChunkId, u32), u32>;

impl LockedState {
    /// Whether content for which there are no slots may be accepted: together with what is already
    /// carried over, it must stay below the limit.
    pub(super) fn may_carry(&self, records: &[NumberedRecord]) -> bool {
        let contents = records.iter().filter_map(|(_, record)| record.content());
        let bytes: usize = contents.map(|content| content.data.len()).sum();
        let least = smallest_parts(self.without_slot(self.periods.len()), self.map.overfull());
        let carried: u64 = least.iter().map(|(blocks, _)| bytes_of(*blocks)).sum();
        as_u64(bytes).saturating_add(carried) <= self.carried_max
    }

    /// Moves content without a slot from the oldest period, which is about to be applied, to the
    /// next one. Returns the records to be journalled for it.
    pub(crate) fn carry(&mut self) -> Vec<Record> {
        let mut without_slot = self.without_slot(1);
        if let Some(oldest) = self.periods.front() {
            // A large write has created a slot for the other blocks of its part, too.
            for part in oldest.layer.placed() {
                without_slot.remove(&part);
            }
        }
        let over = as_u32(without_slot.len()).saturating_sub(self.map.allocatable_slots());
        let mut periods = self.periods.iter_mut();
        let (Some(oldest), Some(next)) = (periods.next(), periods.next()) else {
            return Vec::new();
        };
        let (from, to) = (Arc::make_mut(&mut oldest.layer), Arc::make_mut(&mut next.layer));
        let mut records = Vec::new();
        for (_, (chunk, index)) in smallest_parts(without_slot, over) {
            let part = BlockRange::new(index.saturating_mul(SLOT_BLOCKS), SLOT_BLOCKS);
            for (range, mut content) in from.take_data(chunk, part) {
                if let BlockContent::Data { bytes, .. } = &mut content {
                    // Replayed content is not aligned, and other content would keep a slab of the old period.
                    self.slabs.adopt(bytes);
                }
                records.extend(record_of(chunk, range, &content));
                to.insert_older(chunk, range, &content);
            }
        }
        records
    }

    /// Blocks in memory of the first `periods`, for parts that have no slot.
    pub(crate) fn without_slot(&self, periods: usize) -> BlocksWithoutSlot {
        let mut out = BlocksWithoutSlot::new();
        let mut cleared = BTreeSet::new();
        for period in self.periods.iter().take(periods) {
            for (chunk, layer) in &period.layer.chunks {
                if layer.cleared {
                    cleared.insert(*chunk);
                }
                for (first, extent) in &layer.extents {
                    if !matches!(extent.content, BlockContent::Data { .. }) {
                        continue;
                    }
                    for (index, part) in slots_of(BlockRange::new(*first, extent.end - first)) {
                        if cleared.contains(chunk) || !self.map.has_slot(*chunk, index) {
                            *out.entry((*chunk, index)).or_default() += part.count;
                        }
                    }
                }
            }
        }
        out
    }
}

/// The `count` parts with the fewest blocks, with their numbers of blocks.
fn smallest_parts(without_slot: BlocksWithoutSlot, count: u32) -> Vec<(u32, (ChunkId, u32))> {
    if count == 0 {
        return Vec::new();
    }
    let mut parts: Vec<_> = without_slot.into_iter().map(|(part, blocks)| (blocks, part)).collect();
    parts.sort_unstable();
    parts.truncate(as_usize(u64::from(count)));
    parts
}

fn bytes_of(blocks: u32) -> u64 {
    u64::from(blocks) * as_u64(BLOCK_SIZE)
}

/// A record for content in memory; `None` unless it is journalled data.
fn record_of(chunk: ChunkId, range: BlockRange, content: &BlockContent) -> Option<Record> {
    let BlockContent::Data { sums, bytes } = content else { return None };
    let sums = BlockChecksums::Full(sums.clone());
    Some(Record::Fill { chunk, data: BlockData { range, sums, data: bytes.clone() } })
}
