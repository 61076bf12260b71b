//! Merges parts of chunks that lie in several slots when space runs short.
//!
//! This is part of a checkpoint: the blocks of the smaller slots are copied to fresh blocks of the
//! largest one, and become durable together with the checkpoint's other blocks before the map
//! changes. After a crash before its end, everything is where it was. If blocks cannot be read or
//! fail their checksums, the part stays as it is; the scrub reports them.

use std::collections::BTreeSet;

use ashlar_env::disk::{IoBuf, IoOp, RecycledBuf};
use ashlar_types::{BLOCK_SIZE, BlockRange, ChunkId};

use super::apply::Applier;
use super::format::{
    SLOT_BLOCKS, SLOT_BYTES, SlotBlocks, as_u32, as_u64, as_usize, first_corrupt_block,
};
use super::journal_bypass::add_claim;
use super::map::{MappedSlot, SlotChange};
use super::overlay::BlockContent;
use super::plan::SlotWork;
use super::shared::LockedState;

/// Parts merged by one checkpoint: at most 16 MiB to read and to write.
const PARTS_MAX: usize = 32;

/// A part to be merged, and its largest slot.
struct MergePlan {
    part: (ChunkId, u32),
    into: MappedSlot,
    from: Vec<MappedSlot>,
}

impl Applier {
    /// Adds merges to the work of a checkpoint if at most an eighth of the store is left.
    pub(crate) fn merge(&mut self, work: &mut Vec<SlotWork>) {
        let is_short = |state: &LockedState| state.space_left() <= state.map.capacity() / 8;
        if !is_short(&self.shared.lock()) {
            return;
        }
        let touched = work.iter().map(|work| (work.change.chunk, work.change.index)).collect();
        let plans = plan(&mut self.shared.lock(), &touched);
        for plan in plans {
            self.shared.watchdog.apply.note_progress();
            match self.copies(&plan) {
                Some(merged) => work.extend(merged),
                None => {
                    tracing::warn!(
                        chunk = %plan.part.0,
                        "cannot merge the slots of a chunk: damaged blocks"
                    )
                }
            }
        }
    }

    /// Reads the blocks to be moved; `None` if some of them are damaged.
    fn copies(&mut self, plan: &MergePlan) -> Option<Vec<SlotWork>> {
        let (chunk, index) = plan.part;
        let mut blocks = plan.into.blocks.clone();
        let (mut writes, mut out) = (Vec::new(), Vec::new());
        for from in &plan.from {
            let base = u64::from(from.slot) * SLOT_BYTES;
            for run in runs(&from.blocks) {
                let buf = RecycledBuf::new(as_usize(u64::from(run.count)) * BLOCK_SIZE);
                let offset = base + u64::from(run.first) * as_u64(BLOCK_SIZE);
                let op = IoOp::new(self.shared.data.clone(), offset, IoBuf::Read(buf));
                let read = self.engine.run(vec![op]).pop()?;
                let sums: Vec<u32> = run.blocks().filter_map(|b| from.blocks.get(b)).collect();
                if read.result.is_err()
                    || first_corrupt_block(&read.buf, sums.iter().copied()).is_some()
                {
                    return None;
                }
                run.blocks().for_each(|b| blocks.set(b, from.blocks.get(b)));
                let bytes = read.buf.into_bytes();
                writes.push((run, BlockContent::Data { sums: sums.into(), bytes }));
            }
            let change =
                SlotChange { chunk, index, slot: from.slot, blocks: SlotBlocks::default() };
            out.push(SlotWork { change, writes: Vec::new() });
        }
        writes.sort_by_key(|(range, _)| range.first);
        out.push(SlotWork {
            change: SlotChange { chunk, index, slot: plan.into.slot, blocks },
            writes,
        });
        Some(out)
    }
}

/// Chooses parts that the checkpoint does not touch and that have no claims, and claims the blocks
/// that they will use.
fn plan(state: &mut LockedState, touched: &BTreeSet<(ChunkId, u32)>) -> Vec<MergePlan> {
    let is_quiet = |part: &(ChunkId, u32)| {
        let slots = state.map.get(part.0, part.1);
        !touched.contains(part) && !slots.iter().any(|m| state.has_claim(m.slot))
    };
    let parts: Vec<_> = state.map.split().filter(is_quiet).take(PARTS_MAX).collect();
    let mut plans = Vec::new();
    for part in parts {
        let mut from = state.map.get(part.0, part.1).to_vec();
        from.sort_by_key(|mapped| mapped.blocks.count());
        let Some(into) = from.pop() else { continue };
        if let Some(applied) = state.periods.front_mut() {
            for mapped in &from {
                add_claim(&mut applied.claims, into.slot, part, mapped.blocks.present());
            }
        }
        plans.push(MergePlan { part, into, from });
    }
    plans
}

/// The runs of blocks that are not holes.
fn runs(blocks: &SlotBlocks) -> Vec<BlockRange> {
    let all: Vec<(u32, bool)> = (0..SLOT_BLOCKS).map(|b| (b, blocks.get(b).is_some())).collect();
    let runs = all.chunk_by(|a, b| a.1 == b.1).filter(|run| run.first().is_some_and(|b| b.1));
    runs.filter_map(|run| Some(BlockRange::new(run.first()?.0, as_u32(run.len())))).collect()
}
