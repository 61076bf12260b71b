//! The second copies of the table and of the masks, with which one damaged block of them costs no data.
//!
//! - A copy is written and committed before its original. So it is never behind, and at most ahead by one change that
//!   nobody was told of.
//! - The original decides while it can be read. No write of a client and no merge begins while the copy of the table
//!   differs from it, so falling back on the copy hides no write.
//! - A copy that is a hole, or of version 1, counts as missing: its chunk may be from before there were copies.

use super::job::{LayerFetch, LayerReads, LayerWork, WriteStages};
use super::masks::{stored_at, zeros};
use super::{ChunkLayers, LayerContext};
use alloc::vec::Vec;
use ashlar_types::layers::{Lanes, LayerTable};
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::{BlockData, BlockRange};

/// What the two blocks of a table hold.
#[derive(Debug)]
pub(super) struct LoadedTable {
    /// `None` if neither block can be used.
    pub(super) table: Option<LayerTable>,
    pub(super) is_stored: bool,
    /// One block is damaged, or the two differ.
    pub(super) needs_repair: bool,
}

/// Reads both blocks at once, and one by one if that fails.
pub(super) fn load_table(
    lanes: Lanes,
    has_base: bool,
    fetched: &LayerReads,
) -> Result<LoadedTable, LayerFetch> {
    let both = fetched.readable(BlockRange::new(lanes.table().first, 2))?;
    let block = |range| match both {
        Some(both) => Ok(both.part(range)),
        None => fetched.readable(range).map(Option::<&BlockData>::cloned),
    };
    let (original, copy) = (block(lanes.table())?, block(lanes.table_copy())?);
    let read = |block: &BlockData| LayerTable::read(&block.data, has_base);
    let copied = copy.as_ref().and_then(read).filter(LayerTable::has_copies);
    let is_stored = original.as_ref().is_none_or(|block| !block.data.is_empty());
    let stored = original.as_ref().and_then(read);
    let needs_repair = stored.as_ref().filter(|table| table.has_copies()) != copied.as_ref();
    let table = match stored {
        // The first copy was written, and its original was not. The masks have their copies by then.
        Some(table) if copied.is_some() => Some(table.with_copies()),
        stored => stored.or(copied),
    };
    Ok(LoadedTable { table, is_stored, needs_repair })
}

/// The writes that store a table. A revert writes both blocks at once, which tells backups that anything may have changed.
pub(super) fn table_writes(lanes: Lanes, table: &LayerTable, is_revert: bool) -> WriteStages {
    let (block, first) = (table.block(), lanes.table().first);
    let writes = if is_revert {
        [stored_at(first, block.repeat(2))].into()
    } else {
        let copy = table.has_copies().then(|| stored_at(lanes.table_copy().first, block.clone()));
        Vec::from_iter(copy.into_iter().chain([stored_at(first, block)]))
    };
    writes.into_iter().map(|write| [write].into()).collect()
}

/// Puts the copies of each stage's masks into a stage before it. A copy that is a hole counts as missing. So the copy of a
/// block that is emptied gets zeros first, and becomes a hole only after its original.
pub(super) fn with_mask_copies(lanes: Lanes, stages: WriteStages) -> WriteStages {
    let with_copies = |stage: Vec<BlockData>| {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for write in &stage {
            let Some(range) = lanes.mask_copy(write.range) else { continue };
            let copy = BlockData { range, ..write.clone() };
            if copy.data.is_empty() {
                before.push(zeros(range));
                after.push(copy);
            } else {
                before.push(copy);
            }
        }
        [before, stage, after]
    };
    stages.into_iter().flat_map(with_copies).collect()
}

/// Copies all masks of a chunk that has had no copies, and then stores its table as one that has them.
pub(super) fn plan_first_copies(
    lanes: Lanes,
    table: &LayerTable,
    fetched: &LayerReads,
) -> Result<WriteStages, LayerFetch> {
    let mut copies = Vec::new();
    for piece in lanes.masks().pieces(IO_BLOCKS_MAX) {
        let Some(range) = lanes.mask_copy(piece) else { break };
        match fetched.readable(piece)? {
            Some(masks) if masks.data.is_empty() => {}
            Some(masks) => copies.push(BlockData { range, ..masks.clone() }),
            // An earlier attempt may have left copies that are out of date by now.
            None => copies.push(BlockData::holes(range)),
        }
    }
    let mut stages = table_writes(lanes, table, false);
    stages.push_front(copies);
    Ok(stages)
}

impl ChunkLayers {
    /// Begins to rewrite a table or a mask of which one copy is damaged. A repair of the table that was refused is
    /// repeated only for a write or a merge, which wait for it.
    pub(super) fn start_repair(&mut self, context: &mut LayerContext<'_>) {
        let Some(table) = self.table.as_ref().filter(|_| context.config.may_acknowledge()) else {
            return;
        };
        if self.needs_repair {
            if core::mem::take(&mut self.is_repair_due) || self.may_merge {
                self.store(table.clone(), false, context);
            }
        } else if let Some(mask) = self.damaged_mask.take() {
            self.start_own(self.lanes.whole(), LayerWork::RepairMask(mask), context);
        }
    }
}
