//! Allocates the scratch space of one store: a temporary file with one slot for each block that a view has saved.

use crate::outbox::ReadTicket;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::cut::{CutId, CutRefusal};
use ashlar_types::{BlockData, ChunkId};
use bytes::Bytes;

/// Most blocks that wait in memory to be written: 64 MiB.
const QUEUED_BLOCKS_MAX: usize = 16_384;

/// Where a block is saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScratchBlock {
    /// Its position in the file, in blocks.
    pub slot: u32,
    /// Its checksum.
    pub sum: u32,
}

/// Work on a scratch file. Saves and loads are answered by [`crate::SnapshotInput::Scratch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScratchJob {
    /// Write blocks, without a sync. Fail if the file system is short of space.
    Save {
        /// Identifies the answer.
        ticket: ReadTicket,
        /// One for each block.
        slots: Vec<u32>,
        /// The blocks.
        data: Bytes,
    },
    /// Read blocks, and verify their checksums.
    Load {
        /// Identifies the answer.
        ticket: ReadTicket,
        /// The blocks.
        blocks: Vec<ScratchBlock>,
    },
    /// No slot is in use: give the space back.
    Clear,
}

/// The slots of one scratch file.
#[derive(Debug, Default)]
pub(super) struct ScratchSpace {
    /// Length of the file.
    slots: u32,
    free: Vec<u32>,
    /// The view and the number of blocks of each save in progress.
    queued: BTreeMap<ReadTicket, (ChunkId, CutId, usize)>,
    queued_blocks: usize,
    /// As of the last save.
    slots_max: u32,
}

impl ScratchSpace {
    /// Whether an eighth is used. Uploads then stop yielding: a view is lost when all is.
    pub(super) const fn is_filling(&self) -> bool {
        self.slots as usize - self.free.len() > self.slots_max as usize / 8
    }

    /// Allocates slots for the blocks that have data, and adds them to `saved`.
    pub(super) fn save(
        &mut self,
        (ticket, chunk, cut): (ReadTicket, ChunkId, CutId),
        content: &BlockData,
        slots_max: u32,
        saved: &mut BTreeMap<u32, ScratchBlock>,
    ) -> Result<ScratchJob, CutRefusal> {
        let count = content.data_blocks();
        self.slots_max = slots_max;
        if self.slots as usize - self.free.len() + count > slots_max as usize {
            return Err(CutRefusal::NoScratchSpace);
        }
        if self.queued_blocks + count > QUEUED_BLOCKS_MAX {
            return Err(CutRefusal::Overrun);
        }
        let mut slots = Vec::with_capacity(count);
        for (block, (sum, _)) in content.iter().filter_map(|(block, data)| Some((block, data?))) {
            let slot = self.free.pop().unwrap_or_else(|| {
                self.slots += 1;
                self.slots - 1
            });
            saved.insert(block, ScratchBlock { slot, sum });
            slots.push(slot);
        }
        self.queued.insert(ticket, (chunk, cut, count));
        self.queued_blocks += count;
        Ok(ScratchJob::Save { ticket, slots, data: content.data.clone() })
    }

    /// Ends a save, and returns its view; `None` if the ticket is not of a save here.
    pub(super) fn on_saved(&mut self, ticket: ReadTicket) -> Option<(ChunkId, CutId)> {
        let (chunk, cut, count) = self.queued.remove(&ticket)?;
        self.queued_blocks -= count;
        Some((chunk, cut))
    }

    /// Frees slots. Jobs run in order, so a slot may be reused while an earlier job still names it.
    pub(super) fn free(&mut self, saved: BTreeMap<u32, ScratchBlock>) -> Option<ScratchJob> {
        self.free.extend(saved.into_values().rev().map(|block| block.slot));
        if self.slots == 0 || self.free.len() < self.slots as usize {
            return None;
        }
        (self.slots, self.free) = (0, Vec::new());
        Some(ScratchJob::Clear)
    }
}
