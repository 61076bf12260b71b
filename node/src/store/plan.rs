//! Decides how a checkpoint changes the slots that its layer touches.
//!
//! Large writes are already in their final place; for them a checkpoint only updates the map. When a part of a chunk
//! lies in several slots, its small writes go to the slot that holds most of it, so the part comes together again
//! without extra writes.
//!
//! Only the apply thread changes the slots of a chunk, so it plans without the store's lock.

use std::collections::BTreeMap;

use ashlar_types::{BlockRange, ChunkId};
use smallvec::SmallVec;

use super::StoreFailure;
use super::format::{SLOT_BLOCKS, SlotBlocks};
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
#[derive(Debug, Default)]
struct SlotPart {
    slots: SmallVec<[DirtySlot; 1]>,
    /// Blocks to be written to one of the slots.
    writes: Vec<(BlockRange, BlockContent)>,
}

/// One slot of the part.
#[derive(Debug)]
struct DirtySlot {
    slot: u32,
    blocks: SlotBlocks,
    changed: bool,
}

impl DirtySlot {
    fn drop_blocks(&mut self, range: BlockRange) {
        if self.blocks.present().meets(Bits::of(range)) {
            self.changed = true;
            range.blocks().for_each(|block| self.blocks.set(block, None));
        }
    }
}

impl SlotPart {
    /// The slots of the part according to the map.
    fn known(known: &ChunkSlots, index: u32) -> Self {
        let slots = known.get(&index).into_iter().flatten();
        let slots =
            slots.map(|m| DirtySlot { slot: m.slot, blocks: m.blocks.clone(), changed: false });
        Self { slots: slots.collect(), writes: Vec::new() }
    }

    fn has(&self, slot: u32) -> bool {
        self.slots.iter().any(|dirty| dirty.slot == slot)
    }

    /// The entry of this slot; adds one if necessary.
    fn slot(&mut self, slot: u32) -> Option<&mut DirtySlot> {
        if !self.has(slot) {
            self.slots.push(DirtySlot { slot, blocks: SlotBlocks::default(), changed: false });
        }
        self.slots.iter_mut().find(|t| t.slot == slot)
    }

    /// Removes the blocks from all slots.
    fn drop_blocks(&mut self, range: BlockRange) {
        self.slots.iter_mut().for_each(|slot| slot.drop_blocks(range));
    }

    /// Moves the blocks to this slot.
    fn put(&mut self, slot: u32, range: BlockRange, sums: &[u32]) {
        let others = self.slots.iter_mut().filter(|other| other.slot != slot);
        others.for_each(|other| other.drop_blocks(range));
        let Some(touched) = self.slot(slot) else { return };
        touched.changed = true;
        for (block, sum) in range.blocks().zip(sums) {
            touched.blocks.set(block, Some(*sum));
        }
    }

    /// Assigns the blocks to be written to the slot that holds most of the part, or to a new one if
    /// it has none. None of these blocks is claimed by a later large write, because such a write
    /// claims nothing where blocks are waiting to be written (`journal_bypass.rs`).
    fn finish(
        mut self,
        shared: &StoreShared,
        (chunk, index): (ChunkId, u32),
        out: &mut Vec<SlotWork>,
    ) -> Result<(), StoreFailure> {
        let mut writes = std::mem::take(&mut self.writes);
        let most = self.slots.iter().max_by_key(|t| t.blocks.count()).map(|t| t.slot);
        if !writes.is_empty() {
            let slot = match most {
                Some(slot) => slot,
                None => shared.lock().map.take().ok_or(StoreFailure::SlotsExhausted)?,
            };
            for (range, content) in &writes {
                if let BlockContent::Data { sums, .. } = content {
                    self.put(slot, *range, sums);
                }
            }
        }
        for DirtySlot { slot, blocks, .. } in self.slots.into_iter().filter(|t| t.changed) {
            let change = SlotChange { chunk, index, slot, blocks };
            let writes = if most.is_none_or(|most| most == slot) {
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
            touched_parts(&ChunkSlots::new(), layer)
        } else {
            touched_parts(&known, layer)
        };
        for (&index, slots) in known.iter().take_while(|_| frees_all) {
            // After a replay from an older superblock, a large write may lie in an old slot. It must get only one page.
            let is_used = |slot| parts.get(&index).is_some_and(|part| part.has(slot));
            out.extend(slots.iter().filter(|mapped| !is_used(mapped.slot)).map(|mapped| {
                let blocks = SlotBlocks::default();
                let change = SlotChange { chunk, index, slot: mapped.slot, blocks };
                SlotWork { change, writes: Vec::new() }
            }));
        }
        for (index, part) in parts {
            part.finish(shared, (chunk, index), &mut out)?;
        }
    }
    Ok(out)
}

/// The parts of a chunk that `layer` touches, by index.
fn touched_parts(known: &ChunkSlots, layer: &ChunkLayer) -> BTreeMap<u32, SlotPart> {
    let mut parts = BTreeMap::new();
    for (first, extent) in &layer.extents {
        let range = BlockRange::new(*first, extent.end - first);
        if matches!(extent.content, BlockContent::Hole) {
            // A trim may span a whole chunk, so look only at parts that have slots. Extents do not overlap, so it removes
            // nothing that this layer has added.
            let indices = range.first / SLOT_BLOCKS..range.end().div_ceil(SLOT_BLOCKS);
            for (&index, _) in known.range(indices) {
                let part = parts.entry(index).or_insert_with(|| SlotPart::known(known, index));
                let whole = BlockRange::new(index * SLOT_BLOCKS, SLOT_BLOCKS);
                if let Some(gone) = whole.intersection(range) {
                    part.drop_blocks(BlockRange::new(gone.first - whole.first, gone.count));
                }
            }
            continue;
        }
        for (index, within) in slots_of(range) {
            let part = parts.entry(index).or_insert_with(|| SlotPart::known(known, index));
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
