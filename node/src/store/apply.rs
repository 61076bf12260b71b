//! The work of the apply thread: one checkpoint, from applying the oldest layer to writing a new
//! superblock.
//!
//! Each step is durable before the next one starts: the state of the replicas, if it has outgrown
//! the journal; blocks to the data file, sorted and merged; the checksum table and its summaries, or else the changed
//! map pages; the superblock, which names the position where replay begins
//! and the number of this checkpoint. After a crash before the last step, the old superblock with
//! all that it names, the old copy of every page, and every block of the layer in the journal are
//! still there.
//!
//! Reads that were resolved before the checkpoint began may still use the places that it
//! overwrites, so it waits for them. Later reads find these blocks in the layer, in memory.

use std::sync::Arc;

use ashlar_env::disk::{DiskError, DiskFile, IoBuf, IoEngine, IoOp, RecycledBuf, accepts};
use ashlar_types::{BLOCK_SIZE, BlockRange};

use super::format::{PAGE, SLOT_BYTES, StateEnd, Superblock, as_u64, as_usize};
use super::overlay::BlockContent;
use super::plan::{SlotWork, plan};
use super::publish::Publication;
use super::shared::{ApplyJob, LockedState, StoreShared};
use super::state_files::StateFiles;
use super::table::{SummaryEnd, TableWriter};
use super::{Reporter, StoreFailure};

/// Operations per batch: enough to keep the engine busy, few enough to report progress.
const BATCH_OPS: usize = 256;

/// The same while clients write, whose syncs queue behind a batch. Of 2, 4, 8 and 32, this gave the most writes and
/// the shortest waits.
const POLITE_BATCH_OPS: usize = 8;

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
    /// Since the conversion has begun.
    pub(crate) table: Option<TableWriter>,
    /// Progress when the state of the replicas is written.
    pub(crate) begun: u64,
    pub(crate) engine: IoEngine,
    pub(crate) reporter: Reporter,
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
        let Some(mut publication) = self.write(job)? else { return Ok(false) };
        self.shared.in_turns(|state, slots| publication.install(state, slots));
        publication.finish(self);
        Ok(true)
    }

    /// The part of [`Applier::run`] that makes the checkpoint durable.
    pub(super) fn write(&mut self, job: &ApplyJob) -> Result<Option<Publication>, StoreFailure> {
        let state = match self.write_state(job) {
            Err(error) if error.is_shortage() => return Ok(None),
            other => other?,
        };
        // All reads that began before the last checkpoint was complete have ended.
        self.shared.in_turns(|state, slots| state.map.release_deferred(slots));
        let mut work = plan(&self.shared, &job.layer)?;
        self.merge(&mut work);
        // Progress counts runs of blocks and pages alike. A large trim has only pages.
        let runs: usize = work.iter().map(|work| work.writes.len()).sum();
        let steps = runs + if self.superblock.table.is_some() { runs / 16 + 1 } else { work.len() };
        self.write_data(&work, steps)?;
        let (pages, digest) = self.write_map(&work, steps)?;
        // Slots that are only claimed have no page, and the file may end before them.
        let written = self.superblock.slots_used;
        let used = work.iter().map(|work| work.change.slot + 1).fold(written, u32::max);
        let table = self.write_table(&work, used, (runs + pages.len(), steps))?;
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
            table,
            ..self.superblock
        };
        write_superblock(&*self.super_file, &superblock)?;
        // Earlier releases refuse a store if either copy has a version that they do not know. After a conversion, no copy
        // may refer to the map.
        let is_converted = table.is_some() && self.superblock.table.is_none();
        if is_converted || (state.is_none() && self.superblock.state.is_some()) {
            superblock.sequence += 1;
            write_superblock(&*self.super_file, &superblock)?;
        }
        self.superblock = superblock;
        self.state_files.named(state, job.outgrown.as_ref());
        Ok(Some(Publication::new(job.mark, work, pages)))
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
            shared.watchdog.apply.note_progress();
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

    /// Writes all blocks to the data file and syncs it. They are the first of the checkpoint's `steps`.
    fn write_data(&mut self, work: &[SlotWork], steps: usize) -> Result<(), DiskError> {
        let mut ops = Vec::new();
        let (mut bytes, mut done, mut most) = (0, 0, POLITE_BATCH_OPS);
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
                if bytes >= BATCH_BYTES || ops.len() >= most {
                    self.run_batch(std::mem::take(&mut ops))?;
                    bytes = 0;
                    most = self.report_progress(done, steps);
                }
            }
        }
        self.run_batch(ops)?;
        if done > 0 { self.shared.data.sync_data() } else { Ok(()) }
    }

    /// See [`TableWriter::write`]. It is the rest of the checkpoint's `steps` after `done`.
    fn write_table(
        &mut self,
        work: &[SlotWork],
        slots: u32,
        (done, steps): (usize, usize),
    ) -> Result<Option<SummaryEnd>, DiskError> {
        let begun = || self.shared.table_files.get().map(TableWriter::empty);
        let Some(mut table) = self.table.take().or_else(begun) else { return Ok(None) };
        let end = table.write(&self.shared, (self.superblock.store, slots), work, &|nth, of| {
            self.report_progress(done * of + (steps - done) * nth, steps * of);
        });
        self.table = Some(table);
        end
    }

    /// Reports progress, which lets the journal thread continue up to that point. Returns the size of the next batch:
    /// a large one if the journal is idle, or if it waits for this checkpoint.
    pub(super) fn report_progress(&self, done: usize, of: usize) -> usize {
        self.shared.watchdog.apply.note_progress();
        let rest = as_u64(done) * (1000 - self.begun) / as_u64(of.max(1));
        let mut state = self.shared.lock();
        state.progress = self.begun + rest;
        let is_polite = !state.is_sealed && !state.is_journal_held_up;
        drop(state);
        self.shared.journal_wake.notify();
        if is_polite { POLITE_BATCH_OPS } else { BATCH_OPS }
    }

    pub(super) fn run_batch(&mut self, ops: Vec<IoOp>) -> Result<(), DiskError> {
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
}

/// Writes a superblock over the older copy, durably.
pub(crate) fn write_superblock(file: &dyn DiskFile, sb: &Superblock) -> Result<(), DiskError> {
    file.write_durable(&sb.encode(), (sb.sequence % 2) * as_u64(PAGE))
}
