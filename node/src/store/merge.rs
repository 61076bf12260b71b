//! Merges parts of chunks that lie in several slots when space runs short.
//!
//! This is part of a checkpoint: the blocks of the smaller slots are copied to fresh blocks of the
//! largest one, and become durable together with the checkpoint's other blocks before the map
//! changes. After a crash before its end, everything is where it was. If blocks cannot be read or
//! fail their checksums, the part stays as it is; the scrub reports them.

use std::collections::BTreeSet;

use ashlar_types::{BlockChecksums, BlockRange, ChunkId};

use super::ReadRequest;
use super::apply::Applier;
use super::format::SLOT_BLOCKS;
use super::journal_bypass::{Bits, add_claim};
use super::map::{MappedSlot, SlotChange};
use super::overlay::BlockContent;
use super::plan::SlotWork;
use super::reader::read_jobs;
use super::shared::{LockedState, ReadSection};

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
        let mut change = SlotChange::new(plan.part, plan.into.slot, plan.into.present);
        let (mut writes, mut out) = (Vec::new(), Vec::new());
        for from in &plan.from {
            for run in from.present.runs() {
                let range = BlockRange::new(index * SLOT_BLOCKS + run.first, run.count);
                let request = ReadRequest { ticket: 0, chunk, range, status_only: false };
                let pieces = [(range, ReadSection::on_disk(from.slot, run.first))].into();
                let job = self.shared.lock().begin_job(request, pieces);
                let read =
                    read_jobs(&self.shared, &mut self.engine, vec![job]).pop()?.result.ok()?;
                let BlockChecksums::Full(sums) = read.sums else {
                    unreachable!("a run has no holes")
                };
                change.put(run, sums.clone());
                writes.push((run, BlockContent::Data { sums, bytes: read.data }));
            }
            let change = SlotChange::new(plan.part, from.slot, Bits::default());
            out.push(SlotWork { change, writes: Vec::new() });
        }
        writes.sort_by_key(|(range, _)| range.first);
        out.push(SlotWork { change, writes });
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
        from.sort_by_key(|mapped| mapped.present.count());
        let Some(into) = from.pop() else { continue };
        if let Some(applied) = state.periods.front_mut() {
            for mapped in &from {
                add_claim(&mut applied.claims, into.slot, part, mapped.present);
            }
        }
        plans.push(MergePlan { part, into, from });
    }
    plans
}
