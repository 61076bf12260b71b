//! The work of the read thread: reads from the data file, in batches.

use std::sync::Arc;

use ashlar_env::disk::{IoBuf, IoEngine, IoOp, RecycledBuf};
use ashlar_node_core::LogLine;
use ashlar_types::limit::BLOCK_STATUS_BLOCKS_MAX;
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange};
use bytes::Bytes;
use smallvec::SmallVec;

use super::format::{PAGE, SLOT_BLOCKS, SLOT_BYTES, as_u32, as_u64, as_usize, first_corrupt_block};
use super::overlay::BlockContent;
use super::shared::{LockedState, ReadSection, ReadSections, StoreShared};
use super::table::{DiskSums, TablePage};
use crate::log_line::log_line;

use super::{ReadDone, ReadError, ReadRequest};

/// Batch size in blocks for an in-memory store: 256 KiB.
const IN_MEMORY_BLOCKS: u32 = 64;

/// Most jobs in one batch, so that a slow disk completes it long before it would count as hung.
const BATCH_JOBS_MAX: usize = 512;

/// A resolved read that needs the disk.
#[derive(Debug)]
pub(crate) struct ReadJob {
    pub(crate) request: ReadRequest,
    pub(crate) pieces: ReadSections,
    /// See `LockedState::reading`.
    parity: usize,
    /// The pages of the checksum table that it reads too, each with its content once that is verified.
    pub(super) pages: SmallVec<ReadPage, 1>,
}

type ReadPage = (TablePage, Option<Box<[u8]>>);

impl LockedState {
    /// Looks up the checksums of a read, and counts it until [`note_ended`].
    pub(super) fn begin_job(&mut self, request: ReadRequest, mut pieces: ReadSections) -> ReadJob {
        let mut pages = SmallVec::new();
        for (range, piece) in &mut pieces {
            let ReadSection::Disk { offset, sums: sums @ None } = piece else { continue };
            let slot = as_u32(as_usize(*offset / SLOT_BYTES));
            let blocks = BlockRange::new(range.first % SLOT_BLOCKS, range.count);
            let found = sums.insert(match &self.pages {
                Some(map) => {
                    let (front, _) = map.sums(slot).split_at(blocks.end() as usize);
                    DiskSums::Known(front.split_at(blocks.first as usize).1.into())
                }
                None => self.table.sums(slot, blocks),
            });
            if let DiskSums::InTable(lookup) = found
                && !pages.contains(&(lookup.page, None))
            {
                pages.push((lookup.page, None));
            }
        }
        if let Some(count) = self.reading.get_mut(self.parity) {
            *count += 1;
        }
        ReadJob { request, pieces, parity: self.parity, pages }
    }
}

/// Serves reads from the data file.
#[derive(Debug)]
pub(crate) struct StoreReader {
    pub(crate) shared: Arc<StoreShared>,
    pub(crate) engine: IoEngine,
}

impl StoreReader {
    /// Takes the pending jobs. An in-memory store has no parallel reads, so there it takes only as much as stays in the
    /// CPU cache until it is verified. That batch is sent while the next one is read.
    pub(crate) fn take(&self) -> Vec<ReadJob> {
        let mut state = self.shared.lock();
        let mut blocks = 0;
        let is_enough = |job: &ReadJob| {
            blocks += job.request.range.count;
            blocks >= IN_MEMORY_BLOCKS
        };
        let in_memory = self.shared.data.never_waits();
        let last = in_memory.then(|| state.reads.iter().position(is_enough)).flatten();
        let count = last.map_or(state.reads.len(), |last| last + 1);
        state.reads.drain(..count.min(BATCH_JOBS_MAX)).collect()
    }

    /// See [`read_jobs`].
    pub(crate) fn run(&mut self, jobs: Vec<ReadJob>) -> Vec<ReadDone> {
        read_jobs(&self.shared, &mut self.engine, jobs)
    }
}

/// Reads the blocks, verifies them and assembles the results.
pub(super) fn read_jobs(
    shared: &StoreShared,
    engine: &mut IoEngine,
    mut jobs: Vec<ReadJob>,
) -> Vec<ReadDone> {
    let mut ops = Vec::new();
    let mut add = |file, offset, bytes| {
        let mut op = IoOp::new(Arc::clone(file), offset, IoBuf::Read(RecycledBuf::new(bytes)));
        op.tag = as_u64(ops.len());
        ops.push(op);
    };
    for job in &jobs {
        job.pages.iter().for_each(|(page, _)| add(shared.table_file(), page.offset, PAGE));
        for (range, piece) in &job.pieces {
            if let ReadSection::Disk { offset, .. } = piece {
                add(&shared.data, *offset, as_usize(u64::from(range.count)) * BLOCK_SIZE);
            }
        }
    }
    let mut read = engine.run(ops);
    read.sort_by_key(|op| op.tag);
    let mut read = read.into_iter();
    let done = jobs.iter_mut().map(|job| finish(job, &mut read)).collect();
    note_ended(shared, &mut jobs);
    done
}

/// Records that these jobs no longer use the data file, so that a checkpoint may overwrite their blocks.
pub(super) fn note_ended(shared: &StoreShared, jobs: &mut [ReadJob]) {
    let mut state = shared.lock();
    for job in jobs {
        if let Some(count) = state.reading.get_mut(job.parity) {
            *count -= 1;
        }
        for (page, bytes) in job.pages.drain(..).filter_map(|(page, bytes)| Some((page, bytes?))) {
            state.table.keep(page, bytes, job.request.range.count);
        }
    }
    // The apply thread waits for reads only while it has a checkpoint.
    let is_awaited = state.applying;
    drop(state);
    if is_awaited {
        shared.apply_wake.notify();
    }
}

/// Completes the pieces of a job with what was read: its pages of the table, then its blocks, each in order.
pub(super) fn finish(job: &mut ReadJob, read: &mut impl Iterator<Item = IoOp>) -> ReadDone {
    let (chunk, ticket) = (job.request.chunk, job.request.ticket);
    let mut failed = None;
    for ((page, bytes), op) in job.pages.iter_mut().zip(&mut *read) {
        *bytes = (op.result.is_ok() && page.matches(&op.buf)).then(|| Box::from(&*op.buf));
    }
    for (range, piece) in &mut job.pieces {
        let ReadSection::Disk { sums, .. } = piece else { continue };
        let Some(op) = read.next() else { break };
        if let Err(cause) = op.result {
            failed = failed.or(Some(ReadError::Disk { chunk, range: *range, cause }));
            continue;
        }
        let sums = sums.take().and_then(|sums| match sums {
            DiskSums::Known(sums) => Some(sums),
            DiskSums::InTable(lookup) => {
                let (_, bytes) = job.pages.iter().find(|(page, _)| *page == lookup.page)?;
                Some(lookup.sums(bytes.as_ref()?))
            }
        });
        let Some(sums) = sums else {
            log_line!(LogLine::Damaged, %chunk, %range, file = "table");
            failed = failed.or(Some(ReadError::Damaged { chunk, range: *range }));
            continue;
        };
        if let Some(bad) = first_corrupt_block(&op.buf, sums.iter().copied()) {
            let first = range.first + as_u32(bad);
            let range = BlockRange::new(first, range.end() - first);
            log_line!(LogLine::Damaged, %chunk, %range);
            failed = failed.or(Some(ReadError::Damaged { chunk, range }));
            continue;
        }
        *piece = ReadSection::Memory(BlockContent::Data { sums, bytes: op.buf.into_bytes() });
    }
    // Freed now, or a batch would hold all of its content twice.
    let pieces = std::mem::take(&mut job.pieces);
    let result = failed.map_or_else(|| Ok(assemble(job.request.range, &pieces)), Err);
    ReadDone { ticket, result }
}

/// Which blocks of the range have data; needs no disk access. If the request is longer than usual,
/// the answer covers either the leading holes or the usual length, and the caller continues from
/// there.
pub(crate) fn block_status(range: BlockRange, pieces: &[(BlockRange, ReadSection)]) -> BlockData {
    let has_data = |piece: &ReadSection| !piece.is_hole();
    let first = pieces.iter().take_while(|(_, piece)| !has_data(piece));
    let hole = first.map(|(part, _)| part.count).sum();
    if hole == range.count
        || (range.count > BLOCK_STATUS_BLOCKS_MAX && hole >= BLOCK_STATUS_BLOCKS_MAX)
    {
        return BlockData::holes(BlockRange::new(range.first, hole));
    }
    let range = BlockRange::new(range.first, range.count.min(BLOCK_STATUS_BLOCKS_MAX));
    let mark = |(part, piece): &(BlockRange, ReadSection)| {
        std::iter::repeat_n(has_data(piece).then_some(0), as_usize(u64::from(part.count)))
    };
    let marks = pieces.iter().flat_map(mark).take(as_usize(u64::from(range.count)));
    BlockData { range, sums: BlockChecksums::Mixed(marks.collect()), data: Bytes::new() }
}

/// Joins pieces, all of them in memory and in order, to the content of the whole range.
pub(crate) fn assemble(range: BlockRange, pieces: &[(BlockRange, ReadSection)]) -> BlockData {
    let memory = pieces.iter().filter_map(|(range, piece)| match piece {
        ReadSection::Memory(content) => Some((range, content)),
        ReadSection::Disk { .. } => None,
    });
    if let [(_, ReadSection::Memory(BlockContent::Data { sums, bytes }))] = pieces {
        // The most frequent case: no copy.
        return BlockData { range, sums: BlockChecksums::Full(sums.clone()), data: bytes.clone() };
    }
    let mut all = Vec::with_capacity(as_usize(u64::from(range.count)));
    let mut data = Vec::new();
    for (part, content) in memory {
        match content {
            BlockContent::Hole => all.extend(part.blocks().map(|_| None)),
            // Never occurs: `ReadSection::of` turns it into data or a disk read.
            BlockContent::Placed { .. } => {}
            BlockContent::Data { sums, bytes } => {
                all.extend(sums.iter().copied().map(Some));
                data.push(bytes);
            }
        }
    }
    let sums = if all.iter().all(Option::is_none) {
        BlockChecksums::Holes
    } else if all.iter().all(Option::is_some) {
        BlockChecksums::Full(all.into_iter().flatten().collect())
    } else {
        BlockChecksums::Mixed(all)
    };
    BlockData { range, sums, data: joined(&data) }
}

/// Concatenates runs of whole blocks.
fn joined(runs: &[&Bytes]) -> Bytes {
    match runs {
        [] => Bytes::new(),
        [one] => Bytes::clone(one),
        _several => {
            let mut whole = RecycledBuf::new(runs.iter().map(|run| run.len()).sum());
            whole.copy_from(runs.iter().map(|run| &run[..]));
            Bytes::from_owner(whole)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_survey_tells_how_far_there_are_holes_and_no_more() {
        let hole =
            |first, count| (BlockRange::new(first, count), ReadSection::Memory(BlockContent::Hole));
        let data = |first| {
            let sums = vec![1].into();
            let bytes = Bytes::from(vec![0; BLOCK_SIZE]);
            (BlockRange::new(first, 1), ReadSection::Memory(BlockContent::Data { sums, bytes }))
        };
        let all = BlockRange::new(0, 100_000);
        assert_eq!(
            block_status(all, &[hole(0, 60_000), hole(60_000, 40_000)]),
            BlockData::holes(all)
        );
        let told = block_status(all, &[hole(0, 60_000), data(60_000), hole(60_001, 39_999)]);
        assert_eq!(told, BlockData::holes(BlockRange::new(0, 60_000)));
        let near = block_status(all, &[hole(0, 9), data(9), hole(10, 99_990)]);
        assert_eq!(near.range, BlockRange::new(0, BLOCK_STATUS_BLOCKS_MAX));
        assert_eq!(near.written(), [BlockRange::new(9, 1)]);
        let usual = BlockRange::new(0, 10);
        assert_eq!(block_status(usual, &[hole(0, 9), data(9)]).range, usual);
    }
}
