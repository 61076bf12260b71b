//! Decides how a checkpoint changes the slots that its layer touches.
//!
//! Large writes are already in their final place; for them a checkpoint only updates the map. When a part of a chunk
//! lies in several slots, its small writes go to the slot that holds most of it, so the part comes together again
//! without extra writes.
//!
//! Only the apply thread changes the slots of a chunk, so it holds the store's lock only for single slots.

use std::collections::BTreeMap;

use ashlar_types::{BlockRange, Checksums, ChunkId};
use smallvec::SmallVec;

use super::StoreFailure;
use super::format::SLOT_BLOCKS;
use super::journal_bypass::Bits;
use super::map::{ChunkSlots, SlotChange, slots_of};
use super::overlay::{BlockContent, ChunkLayer, Layer};
use super::shared::StoreShared;

/// Changes to one slot.
#[derive(Debug)]
pub(crate) struct SlotWork {
    pub(crate) change: SlotChange,
    pub(crate) writes: Vec<(BlockRange, BlockContent)>,
}

/// The slots of one part of a chunk, as planned so far.
#[derive(Debug)]
struct SlotPart {
    part: (ChunkId, u32),
    slots: SmallVec<SlotChange, 1>,
    /// Blocks to be written to one of the slots.
    writes: Vec<(BlockRange, BlockContent)>,
}

impl SlotPart {
    /// The slots of the part, of those that are `known`.
    fn known(shared: &StoreShared, known: &ChunkSlots, part: (ChunkId, u32)) -> Self {
        let slots = known.range((part.1, 0)..=(part.1, u32::MAX));
        let slots = slots
            .map(|&(_, slot)| SlotChange::new(part, slot, shared.lock().map.present(part, slot)));
        Self { part, slots: slots.collect(), writes: Vec::new() }
    }

    fn has(&self, slot: u32) -> bool {
        self.slots.iter().any(|dirty| dirty.slot == slot)
    }

    /// Removes the blocks from all slots.
    fn drop_blocks(&mut self, range: BlockRange) {
        self.slots.iter_mut().for_each(|slot| slot.drop_blocks(range));
    }

    /// Moves the blocks to this slot.
    fn put(&mut self, slot: u32, range: BlockRange, sums: &Checksums) {
        if !self.has(slot) {
            self.slots.push(SlotChange::new(self.part, slot, Bits::default()));
        }
        for change in &mut self.slots {
            if change.slot == slot {
                change.put(range, sums.clone())
            } else {
                change.drop_blocks(range)
            }
        }
    }

    /// Assigns the blocks to be written to the slot that holds most of the part, or to a new one if
    /// it has none. None of these blocks is claimed by a later large write, because such a write
    /// claims nothing where blocks are waiting to be written (`journal_bypass.rs`).
    fn finish(mut self, shared: &StoreShared, out: &mut Vec<SlotWork>) -> Result<(), StoreFailure> {
        let mut writes = std::mem::take(&mut self.writes);
        let most = self.slots.iter().max_by_key(|t| t.present.count()).map(|t| t.slot);
        if !writes.is_empty() {
            let slot = match most {
                Some(slot) => slot,
                None => shared.lock().map.take(self.part).ok_or(StoreFailure::SlotsExhausted)?,
            };
            for (range, content) in &writes {
                if let BlockContent::Data { sums, .. } = content {
                    self.put(slot, *range, sums);
                }
            }
        }
        for change in self.slots.into_iter().filter(|t| !t.only_adds || !t.sums.is_empty()) {
            let writes = if most.is_none_or(|most| most == change.slot) {
                std::mem::take(&mut writes)
            } else {
                Vec::new()
            };
            out.push(SlotWork { change, writes });
        }
        Ok(())
    }
}

/// The work of the checkpoint that applies `layer`. That of one part is adjacent, except in a cleared chunk.
pub(super) fn plan(shared: &StoreShared, layer: &Layer) -> Result<Vec<SlotWork>, StoreFailure> {
    let mut out = Vec::new();
    for (&chunk, layer) in &layer.chunks {
        let known = shared.lock().map.of_chunk(chunk);
        let frees_all = layer.cleared && !layer.keeps_slots;
        let parts = if frees_all {
            touched_parts(shared, chunk, &ChunkSlots::new(), layer)
        } else {
            touched_parts(shared, chunk, &known, layer)
        };
        for &(index, slot) in known.iter().take_while(|_| frees_all) {
            // After a replay from an older superblock, a large write may lie in an old slot. It must get only one page.
            let is_used = |slot| parts.get(&index).is_some_and(|part| part.has(slot));
            if !is_used(slot) {
                let change = SlotChange::new((chunk, index), slot, Bits::default());
                out.push(SlotWork { change, writes: Vec::new() });
            }
        }
        for part in parts.into_values() {
            part.finish(shared, &mut out)?;
        }
    }
    Ok(out)
}

/// The parts of a chunk that `layer` touches, by index.
fn touched_parts(
    shared: &StoreShared,
    chunk: ChunkId,
    known: &ChunkSlots,
    layer: &ChunkLayer,
) -> BTreeMap<u32, SlotPart> {
    let mut parts = BTreeMap::new();
    for (first, extent) in &layer.extents {
        let range = BlockRange::new(*first, extent.end - first);
        if matches!(extent.content, BlockContent::Hole) {
            // A trim may span a whole chunk, so look only at parts that have slots. Extents do not overlap, so it removes
            // nothing that this layer has added.
            let indices = (range.first / SLOT_BLOCKS, 0)..(range.end().div_ceil(SLOT_BLOCKS), 0);
            for &(index, _) in known.range(indices) {
                let part = parts
                    .entry(index)
                    .or_insert_with(|| SlotPart::known(shared, known, (chunk, index)));
                let whole = BlockRange::new(index * SLOT_BLOCKS, SLOT_BLOCKS);
                if let Some(gone) = whole.intersection(range) {
                    part.drop_blocks(BlockRange::new(gone.first - whole.first, gone.count));
                }
            }
            continue;
        }
        for (index, within) in slots_of(range) {
            let part = parts
                .entry(index)
                .or_insert_with(|| SlotPart::known(shared, known, (chunk, index)));
            let skip = index * SLOT_BLOCKS + within.first - range.first;
            match extent.content.part(skip, within.count) {
                BlockContent::Placed { sums, at, .. } => {
                    let slot = at / u64::from(SLOT_BLOCKS);
                    part.put(u32::try_from(slot).unwrap_or(u32::MAX), within, &sums);
                }
                content => part.writes.push((within, content)),
            }
        }
    }
    parts
}
