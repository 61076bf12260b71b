//! Spreads a large trim or erasure over several checkpoints.
//!
//! Each freed slot costs a map page, and only one period of writes may arrive during a checkpoint. A single checkpoint
//! for a deleted volume would therefore throttle all other volumes for many seconds. So the holes beyond a limit move to
//! the next period, and are journalled again after the checkpoint, like content without a slot (`carry.rs`).

use std::sync::Arc;

use ashlar_node_core::record::Record;
use ashlar_types::{BlockData, BlockRange};

use super::format::SLOT_BLOCKS;
use super::map::SlotMap;
use super::overlay::{BlockContent, Layer};
use super::shared::LockedState;

/// Slots after which a checkpoint postpones further holes: about as many map pages as a period of random writes
/// changes. Small in tests.
pub(super) const FREED_SLOTS_MAX: usize = if cfg!(test) { 2 } else { 4_096 };

/// Upper bound of the journal space of one postponed hole, in bytes.
pub(super) const HOLE_BYTES: u64 = 64;

/// Journal space for the holes that one checkpoint postpones, in bytes. It applies those that do not fit.
pub(super) fn postponed_bytes_max(journal_bytes: u64) -> u64 {
    (journal_bytes / 256).min(4_096 * HOLE_BYTES)
}

/// Whether a replayed layer may hold an erasure or postponed holes.
pub(super) fn has_mapped_holes(layer: &Layer, map: &SlotMap) -> bool {
    layer.chunks.iter().any(|(chunk, layer)| {
        map.in_chunk(*chunk, 0, u32::MAX).next().is_some()
            && (layer.cleared || !layer.holes_wider_than(0).is_empty())
    })
}

impl LockedState {
    /// Leaves wide holes over at most `slots` slots in the oldest period, which is about to be applied, and moves up to
    /// `holes_max` others to the next one. Returns the records to be journalled for them.
    pub(super) fn postpone_holes(&mut self, mut slots: usize, holes_max: usize) -> Vec<Record> {
        let (mut periods, mut records) = (self.periods.iter_mut(), Vec::new());
        let (Some(oldest), Some(next)) = (periods.next().filter(|p| p.frees), periods.next())
        else {
            return records;
        };
        for (&chunk, layer) in &mut Arc::make_mut(&mut oldest.layer).chunks {
            if records.len() == holes_max {
                break;
            }
            if layer.cleared {
                let mut parts = self.map.in_chunk(chunk, 0, u32::MAX);
                let left = slots - parts.by_ref().take(slots).count();
                let Some(last) = parts.next_back() else {
                    slots = left;
                    continue;
                };
                // At least two parts wide, so that it can be postponed.
                layer.clear_by_holes((last + 2).saturating_mul(SLOT_BLOCKS));
            }
            for hole in layer.holes_wider_than(SLOT_BLOCKS) {
                let (first, end) = (hole.first / SLOT_BLOCKS, hole.end().div_ceil(SLOT_BLOCKS));
                let mut parts = self.map.in_chunk(chunk, first, end);
                slots -= parts.by_ref().take(slots).count();
                let Some(index) = parts.next().filter(|_| records.len() < holes_max) else {
                    continue;
                };
                let first = hole.first.max(index * SLOT_BLOCKS);
                let rest = BlockRange::new(first, hole.end() - first);
                layer.cut_out(rest);
                Arc::make_mut(&mut next.layer).insert_older(chunk, rest, &BlockContent::Hole);
                records.push(Record::Fill { chunk, data: BlockData::holes(rest) });
            }
        }
        next.frees_soon |= !records.is_empty();
        next.frees |= next.frees_soon;
        records
    }

    /// Whether slots are waiting for a checkpoint to free them. An idle store starts it at once. A busy one
    /// waits for the next call of [`Self::release_space`], which leaves the disk to the other volumes in between.
    pub(super) fn is_freeing_due(&self) -> bool {
        !self.is_applying() && self.periods.back().is_some_and(|newest| newest.frees_soon)
    }
}
