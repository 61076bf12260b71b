//! The work of the apply thread: one checkpoint, from applying the oldest layer to writing a new
//! superblock.
//!
//! Large writes are already in their final place; for them a checkpoint only updates the map. When
//! a part of a chunk lies in several slots, its small writes go to the slot that holds most of it,
//! so the part comes together again without extra writes.
//!
//! Each step is durable before the next one starts: the state of the replicas, if it has outgrown
//! the journal; blocks to the data file, sorted and merged, 32 at a time; changed map pages, each
//! over the older of its two copies; the superblock, which names the position where replay begins
//! and the number of this checkpoint. After a crash before the last step, the old superblock with
//! all that it names, the old copy of every page, and every block of the layer in the journal are
//! still there.
//!
//! Reads that were resolved before the checkpoint began may still use the places that it
//! overwrites, so it waits for them. Later reads find these blocks in the layer, in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use ashlar_env::disk::{DiskError, DiskFile, IoBuf, IoEngine, IoOp, RecycledBuf, accepts};
use ashlar_types::{BLOCK_SIZE, BlockRange, ChunkId};
use smallvec::SmallVec;

use super::format::{
    PAGE, SLOT_BLOCKS, SLOT_BYTES, SlotBlocks, StateEnd, Superblock, as_u64, as_usize,
};
use super::journal_bypass::{Bits, Claims};
use super::map::{PageState, SlotChange, SlotMap, digest_of, slots_of};
use super::overlay::{BlockContent, ChunkLayer};
use super::shared::{ApplyJob, LockedState, StoreShared};
use super::state_files::{StateFiles, is_retryable_error};
use super::{Reporter, StoreEvent, StoreFailure};

/// Operations per batch: enough to keep the engine busy, few enough to report progress.
const BATCH_OPS: usize = 256;

/// Size of the buffers for one batch of blocks, in bytes.
const BATCH_BYTES: usize = 4 << 20;

/// Share of the progress that stands for writing the state of the replicas, in thousandths.
const STATE_PROGRESS: u64 = 500;

/// Moves journalled blocks to the data file.
#[derive(Debug)]
pub(crate) struct Applier {
    pub(crate) shared: Arc<StoreShared>,
    pub(crate) super_file: Arc<dyn DiskFile>,
    pub(crate) superblock: Superblock,
    pub(crate) state_files: StateFiles,
    /// Progress when the state of the replicas is written.
    pub(crate) begun: u64,
    pub(crate) engine: IoEngine,
    pub(crate) reporter: Reporter,
}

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

impl SlotPart {
    /// The slots of the part according to the map.
    fn known(map: &SlotMap, chunk: ChunkId, index: u32) -> Self {
        let slots = map.get(chunk, index).iter();
        let slots =
            slots.map(|m| DirtySlot { slot: m.slot, blocks: m.blocks.clone(), changed: false });
        Self { slots: slots.collect(), writes: Vec::new() }
    }

    /// The entry of this slot; adds one if necessary.
    fn slot(&mut self, slot: u32) -> Option<&mut DirtySlot> {
        if !self.slots.iter().any(|t| t.slot == slot) {
            self.slots.push(DirtySlot { slot, blocks: SlotBlocks::default(), changed: false });
        }
        self.slots.iter_mut().find(|t| t.slot == slot)
    }

    /// Removes the blocks from all slots.
    fn drop_blocks(&mut self, range: BlockRange) {
        let bits = Bits::of(range);
        for slot in self.slots.iter_mut().filter(|t| t.blocks.present().meets(bits)) {
            slot.changed = true;
            range.blocks().for_each(|block| slot.blocks.set(block, None));
        }
    }

    /// Moves the blocks to this slot.
    fn put(&mut self, slot: u32, range: BlockRange, sums: &[u32]) {
        self.drop_blocks(range);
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
        map: &mut SlotMap,
        (chunk, index): (ChunkId, u32),
        out: &mut Vec<SlotWork>,
    ) -> Result<(), StoreFailure> {
        let mut writes = std::mem::take(&mut self.writes);
        let most = self.slots.iter().max_by_key(|t| t.blocks.count()).map(|t| t.slot);
        if !writes.is_empty() {
            let slot = match most {
                Some(slot) => slot,
                None => map.take().ok_or(StoreFailure::SlotsExhausted)?,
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

impl Applier {
    /// Takes the waiting job, if there is one. New reads are counted separately from now on.
    pub(crate) fn take_job(&self) -> Option<ApplyJob> {
        let mut state = self.shared.lock();
        let job = state.job.take()?;
        state.applying = true;
        state.progress = 0;
        state.parity ^= 1;
        Some(job)
    }

    /// Whether all reads that were resolved before the job was taken have ended.
    pub(crate) fn earlier_reads_done(state: &LockedState) -> bool {
        state.reading.get(state.parity ^ 1).is_none_or(|n| *n == 0)
    }

    /// Runs the checkpoint. Call it only after [`Applier::earlier_reads_done`]. Returns `false`, with nothing changed,
    /// if the file system has no space for the replica state; retry then.
    pub(crate) fn run(&mut self, job: &ApplyJob) -> Result<bool, StoreFailure> {
        let state = match self.write_state(job) {
            Err(error) if is_retryable_error(&error) => return Ok(false),
            other => other?,
        };
        let mut work = self.plan(job)?;
        self.merge(&mut work);
        // Progress counts runs of blocks and pages alike. A large trim has only pages.
        let runs: usize = work.iter().map(|work| work.writes.len()).sum();
        let steps = runs + work.len();
        self.write_data(&work, steps)?;
        let pages = self.write_map(&work, steps)?;
        let mut digest = self.superblock.map_digest;
        let used = {
            let state = self.shared.lock();
            for (work, page) in work.iter().zip(&pages) {
                let slot = work.change.slot;
                let old = state.map.page(slot).map_or(0, |old| digest_of(slot, old.crc));
                digest = digest.wrapping_sub(old).wrapping_add(digest_of(slot, page.crc));
            }
            // Slots that are only claimed have no page, and the file may end before them.
            let changed = work.iter().map(|work| work.change.slot + 1);
            changed.fold(state.map.written(), u32::max)
        };
        let mut superblock = Superblock {
            sequence: self.superblock.sequence + 1,
            tail: job.mark.end,
            tail_number: job.mark.number,
            tail_chain: job.mark.chain,
            checkpoint: self.superblock.checkpoint + 1,
            slots_used: used,
            map_digest: digest,
            // The checkpoint contains the replicas' suspect marks.
            suspects: self.superblock.suspects.settled(),
            state,
            ..self.superblock
        };
        write_superblock(&*self.super_file, &superblock)?;
        if state.is_none() && self.superblock.state.is_some() {
            // Earlier releases refuse a store if either copy has a version that they do not know.
            superblock.sequence += 1;
            write_superblock(&*self.super_file, &superblock)?;
        }
        self.superblock = superblock;
        self.state_files.named(state, job.outgrown.as_ref());
        self.finish(job, work, pages);
        Ok(true)
    }

    /// Writes the state of the replicas if it has outgrown the journal.
    fn write_state(&mut self, job: &ApplyJob) -> Result<Option<StateEnd>, DiskError> {
        self.begun = 0;
        let Some(state) = &job.outgrown else {
            self.state_files.reserve(job.expected)?;
            return Ok(None);
        };
        let (shared, all) = (&self.shared, as_u64(state.estimated_bytes()).max(1));
        let end = self.state_files.write(state, &|bytes| {
            shared.lock().progress = (bytes * STATE_PROGRESS / all).min(STATE_PROGRESS);
            shared.journal_wake.notify();
        })?;
        // The next full snapshot includes all changes since the last one.
        self.state_files.reserve(end.whole.max(all))?;
        // Reserve more if possible: a small state may grow many times over after the file system has filled up.
        self.state_files.reserve(self.superblock.journal_bytes / 8)?;
        self.begun = self.shared.lock().progress;
        Ok(Some(end))
    }

    /// Decides, under the lock, how every slot that the layer touches changes.
    fn plan(&self, job: &ApplyJob) -> Result<Vec<SlotWork>, StoreFailure> {
        let mut state = self.shared.lock();
        // All reads that began before the last checkpoint was complete have ended.
        state.map.release_deferred();
        let mut out = Vec::new();
        for (chunk, layer) in &job.layer.chunks {
            plan_chunk(&mut state.map, *chunk, layer, &mut out)?;
        }
        Ok(out)
    }

    /// Writes all blocks to the data file and syncs it. They are the first of the checkpoint's `steps`.
    fn write_data(&mut self, work: &[SlotWork], steps: usize) -> Result<(), DiskError> {
        let mut ops = Vec::new();
        let (mut bytes, mut done) = (0, 0);
        for work in work {
            let base = u64::from(work.change.slot) * SLOT_BYTES;
            let adjacent = |a: &(BlockRange, BlockContent), b: &(BlockRange, BlockContent)| {
                a.0.end() == b.0.first
            };
            for run in work.writes.chunk_by(adjacent) {
                let Some((first, _)) = run.first() else { continue };
                let buf = self.gather(run);
                let offset = base + u64::from(first.first) * as_u64(BLOCK_SIZE);
                bytes += buf.len();
                done += run.len();
                ops.push(IoOp::new(self.shared.data.clone(), offset, buf));
                if bytes >= BATCH_BYTES || ops.len() >= BATCH_OPS {
                    self.run_batch(std::mem::take(&mut ops))?;
                    bytes = 0;
                    self.report_progress(done, steps);
                }
            }
        }
        self.run_batch(ops)?;
        if done > 0 { self.shared.data.sync_data() } else { Ok(()) }
    }

    /// Writes the changed map pages and syncs the map file. They are the last of the checkpoint's `steps`.
    fn write_map(&mut self, work: &[SlotWork], steps: usize) -> Result<Vec<PageState>, DiskError> {
        let (store, number) = (self.superblock.store, self.superblock.checkpoint + 1);
        let mut pages = Vec::with_capacity(work.len());
        let mut ops = Vec::new();
        let first_step = steps - work.len();
        self.report_progress(first_step, steps);
        for work in work {
            let slot = work.change.slot;
            let old = self.shared.lock().map.page(slot);
            let copy = old.map_or(0, |old| old.copy ^ 1);
            let mut page = RecycledBuf::new(PAGE);
            let crc = work.change.page(number).encode(store, &mut page);
            pages.push(PageState { copy, crc, checkpoint: number });
            let offset = (u64::from(slot) * 2 + u64::from(copy)) * as_u64(PAGE);
            ops.push(IoOp::new(self.shared.map_file.clone(), offset, IoBuf::Write(page)));
            // Write in batches: a deleted volume may have a million slots.
            if ops.len() >= BATCH_OPS {
                self.run_batch(std::mem::take(&mut ops))?;
                self.report_progress(first_step + pages.len(), steps);
            }
        }
        self.run_batch(ops)?;
        if !work.is_empty() {
            self.shared.map_file.sync_data()?;
        }
        Ok(pages)
    }

    /// Reports progress, which lets the journal thread continue up to that point.
    fn report_progress(&self, done: usize, of: usize) {
        let rest = as_u64(done) * (1000 - self.begun) / as_u64(of.max(1));
        self.shared.lock().progress = self.begun + rest;
        self.shared.journal_wake.notify();
    }

    fn run_batch(&mut self, ops: Vec<IoOp>) -> Result<(), DiskError> {
        self.engine.run(ops).into_iter().try_for_each(|op| op.result)
    }

    /// Combines adjacent contents into one write. Copies them, unless there is only one and the file accepts it
    /// directly.
    fn gather(&self, run: &[(BlockRange, BlockContent)]) -> IoBuf {
        if let [(_, BlockContent::Data { bytes, .. })] = run
            && accepts(&*self.shared.data, bytes)
        {
            return IoBuf::WriteShared(bytes.clone());
        }
        let blocks: usize = run.iter().map(|(range, _)| as_usize(u64::from(range.count))).sum();
        let mut buf = RecycledBuf::new(blocks * BLOCK_SIZE);
        buf.copy_from(run.iter().map(|(_, content)| match content {
            BlockContent::Data { bytes, .. } => &bytes[..],
            BlockContent::Hole | BlockContent::Placed { .. } => unreachable!("nothing to write"),
        }));
        IoBuf::Write(buf)
    }

    /// Publishes the result: new map and reservations, one layer less, free space in the journal.
    fn finish(&self, job: &ApplyJob, work: Vec<SlotWork>, pages: Vec<PageState>) {
        let mut state = self.shared.lock();
        let mut emptied = Vec::new();
        for (work, page) in work.into_iter().zip(pages) {
            let slot = work.change.slot;
            if state.map.install(work.change, page) {
                emptied.push(slot);
            }
        }
        debug_assert_eq!(state.map.digest(), self.superblock.map_digest);
        let claims = state.periods.pop_front().map_or_else(Claims::new, |period| period.claims);
        state.release_claims(&claims, emptied);
        let reserved = state.reservations();
        state.map.set_reserved(reserved);
        state.applying = false;
        state.lacks_state_space = false;
        state.state_space = self.state_files.reserved;
        state.checkpoints += 1;
        state.done = Some(job.mark);
        let space = state.space();
        drop(state);
        self.shared.journal_wake.notify();
        self.reporter.report(StoreEvent::Space(space));
    }
}

/// Plans the changes of one chunk. Slots that are freed come first.
fn plan_chunk(
    map: &mut SlotMap,
    chunk: ChunkId,
    layer: &ChunkLayer,
    out: &mut Vec<SlotWork>,
) -> Result<(), StoreFailure> {
    if layer.cleared {
        for (index, mapped) in map.of_chunk(chunk) {
            let blocks = SlotBlocks::default();
            let change = SlotChange { chunk, index, slot: mapped.slot, blocks };
            out.push(SlotWork { change, writes: Vec::new() });
        }
    }
    // By index of the part in the chunk.
    let mut parts: BTreeMap<u32, SlotPart> = BTreeMap::new();
    let known = |map: &SlotMap, index| {
        if layer.cleared { SlotPart::default() } else { SlotPart::known(map, chunk, index) }
    };
    for (first, extent) in &layer.extents {
        let range = BlockRange::new(*first, extent.end - first);
        let indices = range.first / SLOT_BLOCKS..range.end().div_ceil(SLOT_BLOCKS);
        if matches!(extent.content, BlockContent::Hole) {
            // A trim may span a whole chunk, so look only at parts that have slots.
            let mapped = map.in_chunk(chunk, indices.start, indices.end);
            let mapped: Vec<u32> = mapped
                .filter(|_| !layer.cleared)
                .chain(parts.range(indices).map(|(index, _)| *index))
                .collect();
            for index in mapped {
                let part = parts.entry(index).or_insert_with(|| known(map, index));
                let whole = BlockRange::new(index * SLOT_BLOCKS, SLOT_BLOCKS);
                if let Some(gone) = whole.intersection(range) {
                    part.drop_blocks(BlockRange::new(gone.first - whole.first, gone.count));
                }
            }
            continue;
        }
        for (index, within) in slots_of(range) {
            let part = parts.entry(index).or_insert_with(|| known(map, index));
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
    parts.into_iter().try_for_each(|(index, part)| part.finish(map, (chunk, index), out))
}

/// Writes a superblock over the older copy, durably.
pub(crate) fn write_superblock(file: &dyn DiskFile, sb: &Superblock) -> Result<(), DiskError> {
    file.write_durable(&sb.encode(), (sb.sequence % 2) * as_u64(PAGE))
}
