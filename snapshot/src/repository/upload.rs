//! Uploads what differs from the parent snapshot: one pack for each segment that has changed.
//!
//! A pack also absorbs the live blocks of its segment's emptiest packs, which bounds their number and their dead weight.

use super::manifest::{Manifest, PACKS_MAX};
use super::pack::{NewBlock, PackFrame, PackRef, assemble, compress, narrow};
use super::reader::{block_of, pieces};
use super::table::{BlockPlace, SegmentTable};
use super::{BLOCK, BLOCK_BYTES, READ_BYTES_MAX, Repository, SEGMENT_BLOCKS, SEGMENT_BYTES};
use super::{compute, digest, lock};
use crate::SnapshotError;
use crate::progress::WorkProgress;
use crate::source::{CandidateRange, UploadSource};
use ashlar_types::VolumeId;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// MiB of packs that a process builds at a time: one full pack is sent while the next is read.
static PACK_MEMORY: Semaphore = Semaphore::const_new(132);
/// Chunks, and segments of each, in work at a time. Small changes need many, to hide the repository's latency.
const UNITS_AT_ONCE: usize = 4;
const SEGMENTS_AT_ONCE: usize = 4;
/// Batches of a segment that are read or compressed at a time, and reads of each.
const BATCHES_AT_ONCE: usize = 4;
const READS_AT_ONCE: usize = 16;
/// Most packs of a snapshot, so that its manifest stays within a record.
const MANIFEST_PACKS_MAX: u64 = 3 << 20;

/// One volume's upload within an open attempt.
pub(crate) struct Upload<'a> {
    pub(crate) repository: &'a Repository,
    pub(crate) volume: VolumeId,
    pub(crate) attempt: u64,
    pub(crate) source: &'a dyn UploadSource,
    pub(crate) size: u64,
    pub(crate) chunk_bytes: u64,
    pub(crate) parent: &'a Manifest,
    pub(crate) progress: &'a WorkProgress,
}

/// The segments that are uploaded so far.
#[derive(Debug, Default)]
pub(crate) struct Uploaded {
    segments: Mutex<BTreeMap<u32, NewSegment>>,
}

#[derive(Debug)]
struct NewSegment {
    packs: Vec<PackRef>,
    changed_bytes: u64,
    uploaded_bytes: u64,
}

impl Uploaded {
    /// The parent's packs with the new ones in their place.
    pub(crate) fn manifest(&self, parent: &Manifest, size: u64) -> Manifest {
        let segments = lock(&self.segments);
        let kept = parent.packs.iter().filter(|pack| !segments.contains_key(&pack.segment));
        let new = segments.values().flat_map(|segment| &segment.packs);
        let is_inside = |pack: &&PackRef| u64::from(pack.segment) * SEGMENT_BYTES < size;
        let mut packs: Vec<PackRef> = kept.chain(new).filter(is_inside).copied().collect();
        packs.sort_by_key(|pack| pack.segment);
        Manifest { size, packs, verified_to: parent.verified_to, ..Manifest::default() }
    }

    /// The bytes of the volume that these segments cover.
    pub(super) fn ranges(&self) -> Vec<Range<u64>> {
        let bytes = |&n: &u32| u64::from(n) * SEGMENT_BYTES..(u64::from(n) + 1) * SEGMENT_BYTES;
        lock(&self.segments).keys().map(bytes).collect()
    }

    /// Bytes of the blocks that changed, and bytes that were sent.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        let add = |(changed, sent), new: &NewSegment| {
            (changed + new.changed_bytes, sent + new.uploaded_bytes)
        };
        lock(&self.segments).values().fold((0, 0), add)
    }
}

/// A failure, with the chunk whose view was lost if that is the cause.
struct UploadError(SnapshotError, Option<u64>);

impl From<SnapshotError> for UploadError {
    fn from(error: SnapshotError) -> Self {
        Self(error, None)
    }
}

/// What a batch of reads has found.
#[derive(Default)]
struct BatchChanges {
    frames: Vec<PackFrame>,
    zeros: Vec<usize>,
}

impl Upload<'_> {
    /// Reads every chunk. What is finished stays in `uploaded` after a failure.
    pub(crate) async fn run(&self, uploaded: &Uploaded) -> Result<(), SnapshotError> {
        let units = stream::iter(pieces(0..self.size, self.chunk_bytes.max(SEGMENT_BYTES))).map(Ok);
        units.try_for_each_concurrent(UNITS_AT_ONCE, |unit| self.unit(unit, uploaded)).boxed().await
    }

    /// Whole chunks in whole segments. Views differ, so all of a chunk must come from the same one.
    async fn unit(&self, unit: Range<u64>, uploaded: &Uploaded) -> Result<(), SnapshotError> {
        let mut chunks = BTreeMap::new();
        for chunk in unit.start / self.chunk_bytes..unit.end.div_ceil(self.chunk_bytes) {
            chunks.insert(chunk, self.source.open(chunk).await?);
        }
        loop {
            let mut segments: BTreeMap<u64, Vec<CandidateRange>> = BTreeMap::new();
            for &CandidateRange { ref range, hole } in chunks.values().flatten() {
                for range in pieces(range.start..range.end.min(self.size), SEGMENT_BYTES) {
                    let segment = range.start / SEGMENT_BYTES;
                    if !hole || !self.parent.packs_of(segment).is_empty() {
                        segments.entry(segment).or_default().push(CandidateRange { range, hole });
                    }
                }
            }
            // A longer parent has blocks beyond the end.
            let beyond = self.size..self.size.next_multiple_of(SEGMENT_BYTES).min(self.parent.size);
            if unit.end == self.size && !beyond.is_empty() {
                segments
                    .entry(self.size / SEGMENT_BYTES)
                    .or_default()
                    .push(CandidateRange { range: beyond, hole: true });
            }
            let rest = unit.end - unit.start;
            let share = rest / (segments.len() as u64 + 1);
            let rest = rest - share * segments.len() as u64;
            let work = stream::iter(segments).map(|(number, ranges)| self.segment(number, ranges));
            let finish = |new: Option<(u32, NewSegment)>| {
                self.progress.add(share);
                lock(&uploaded.segments).extend(new);
            };
            match work
                .buffer_unordered(SEGMENTS_AT_ONCE)
                .map_ok(finish)
                .try_collect::<()>()
                .boxed()
                .await
            {
                Ok(()) => break self.progress.add(rest),
                Err(UploadError(_, Some(lost))) => {
                    chunks.insert(lost, self.source.open(lost).await?);
                    let is_own = |n: u32| unit.contains(&(u64::from(n) * SEGMENT_BYTES));
                    lock(&uploaded.segments).retain(|segment, _| !is_own(*segment));
                }
                Err(UploadError(error, None)) => return Err(error),
            }
        }
        chunks.into_keys().for_each(|chunk| self.source.close(chunk));
        Ok(())
    }

    /// `None` if nothing has changed.
    async fn segment(
        &self,
        number: u64,
        candidates: Vec<CandidateRange>,
    ) -> Result<Option<(u32, NewSegment)>, UploadError> {
        let parent =
            Arc::new(self.repository.table(self.volume, self.parent.packs_of(number)).await?);
        let mut kept: Vec<Option<BlockPlace>> =
            (0..SEGMENT_BLOCKS).map(|n| parent.place(n)).collect();
        let surplus = self.surplus_packs(&parent, &kept);
        // Which packs are absorbed depends on the reads, so reserve as if every candidate had changed.
        let mut untouched = kept.clone();
        clear(&mut untouched, blocks_of(&candidates));
        let (holes, data): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|range| range.hole);
        let most = take_absorbed(&parent, &surplus, &mut untouched).len() as u64 * BLOCK_BYTES
            + data.iter().map(|data| data.range.end - data.range.start).sum::<u64>();
        drop(untouched);
        let _memory = PACK_MEMORY.acquire_many(narrow(most.min(SEGMENT_BYTES) >> 20) + 2).await;

        let reads =
            stream::iter(batches(&data)).map(|batch| self.batch(batch, Arc::clone(&parent)));
        let found: Vec<BatchChanges> =
            reads.buffered(BATCHES_AT_ONCE).try_collect().boxed().await?;
        let zeros = found.iter().flat_map(|batch| batch.zeros.iter().copied());
        let cleared = clear(&mut kept, blocks_of(&holes).chain(zeros));
        let mut frames: Vec<PackFrame> = found.into_iter().flat_map(|batch| batch.frames).collect();
        if cleared == 0 && frames.is_empty() {
            return Ok(None);
        }
        let mut present: Vec<bool> = kept.iter().map(Option::is_some).collect();
        let mut changed_bytes = 0;
        for &block in frames.iter().flat_map(|(entry, _)| &entry.blocks) {
            if let Some((kept, present)) =
                kept.get_mut(block as usize).zip(present.get_mut(block as usize))
            {
                (*kept, *present) = (None, true);
            }
            changed_bytes += BLOCK_BYTES;
        }
        let moved = take_absorbed(&parent, &surplus, &mut kept);
        frames.extend(self.absorb(&parent, moved).await?);

        let is_needed = |pack: u8| kept.iter().flatten().any(|place| place.pack == pack);
        let packs = (0..).zip(&parent.packs).filter(|(n, _)| is_needed(*n)).map(|(_, pack)| *pack);
        let mut new = NewSegment { packs: packs.collect(), changed_bytes, uploaded_bytes: 0 };
        if present.contains(&true) {
            let (pack, parts) = assemble((self.attempt, narrow(number)), frames, &present);
            self.repository.put(&pack.name.path(self.volume), parts.into_iter().collect()).await?;
            new.uploaded_bytes = u64::from(pack.frame_bytes) + u64::from(pack.index_bytes);
            new.packs.push(pack);
        }
        Ok(Some((narrow(number), new)))
    }

    /// The emptiest packs, if there are too many.
    fn surplus_packs(&self, parent: &SegmentTable, blocks: &[Option<BlockPlace>]) -> Vec<u8> {
        let mut packs: Vec<(usize, u8)> =
            (0..).take(parent.stored.len()).map(|pack| (live_in(pack, blocks), pack)).collect();
        packs.sort_unstable();
        let most = (MANIFEST_PACKS_MAX / self.size.div_ceil(SEGMENT_BYTES)).min(PACKS_MAX as u64);
        let most = narrow(most) as usize;
        let excess = if packs.len() >= most { packs.len() - most / 2 } else { 0 };
        packs.iter().take(excess).map(|&(_, pack)| pack).collect()
    }

    async fn absorb(
        &self,
        parent: &SegmentTable,
        mut blocks: Vec<(BlockPlace, usize)>,
    ) -> Result<Vec<PackFrame>, SnapshotError> {
        blocks.sort_unstable();
        let near = |place: BlockPlace| (place.pack, u64::from(place.frame) / READ_BYTES_MAX);
        let batches =
            blocks.chunk_by(|a, b| near(a.0) == near(b.0)).flat_map(|near| near.chunks(256));
        let batches: Vec<Vec<(BlockPlace, usize)>> = batches.map(<[_]>::to_vec).collect();
        let mut frames = Vec::new();
        for batch in batches {
            let numbers: Vec<usize> = batch.iter().map(|&(_, number)| number).collect();
            let content = self.repository.blocks(self.volume, parent, numbers.into_iter()).await?;
            let compress = move || {
                let blocks =
                    batch.iter().zip(content.as_chunks::<BLOCK>().0.iter().map(|block| &block[..]));
                let block = |(&(place, number), content): (&(BlockPlace, usize), _)| NewBlock {
                    number,
                    digest: place.digest,
                    content,
                };
                compress(&blocks.map(block).collect::<Vec<_>>())
            };
            frames.extend(compute(compress).await.map_err(cannot_compress)?);
        }
        Ok(frames)
    }

    async fn batch(
        &self,
        ranges: Vec<Range<u64>>,
        parent: Arc<SegmentTable>,
    ) -> Result<BatchChanges, UploadError> {
        let reads = stream::iter(ranges).map(|range| self.read(range)).buffered(READS_AT_ONCE);
        let read: Vec<(u64, Bytes)> = reads.try_collect().boxed().await?;
        let compare = move || {
            let (mut changed, mut zeros) = (Vec::new(), Vec::new());
            for (start, content) in &read {
                for (number, content) in
                    (block_of(*start)..).zip(content.as_chunks::<BLOCK>().0.iter())
                {
                    match (*content != [0; BLOCK]).then(|| digest(content)) {
                        same if same == parent.digest(number) => {}
                        Some(digest) => changed.push(NewBlock { number, digest, content }),
                        None => zeros.push(number),
                    }
                }
            }
            compress(&changed).map(|frames| BatchChanges { frames, zeros })
        };
        Ok(compute(compare).await.map_err(cannot_compress)?)
    }

    async fn read(&self, range: Range<u64>) -> Result<(u64, Bytes), UploadError> {
        match self.source.read(range.clone()).await {
            Ok(content) if content.len() as u64 == range.end - range.start => {
                Ok((range.start, content))
            }
            Ok(_) => Err(SnapshotError::Cut(format!("a short read at {}", range.start)).into()),
            Err(lost @ SnapshotError::ViewLost(_)) => {
                Err(UploadError(lost, Some(range.start / self.chunk_bytes)))
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn blocks_of(ranges: &[CandidateRange]) -> impl Iterator<Item = usize> {
    ranges.iter().flat_map(|one| block_of(one.range.start)..=block_of(one.range.end - 1))
}

/// Returns how many of them were stored.
fn clear(blocks: &mut [Option<BlockPlace>], numbers: impl Iterator<Item = usize>) -> usize {
    numbers.filter_map(|number| blocks.get_mut(number)?.take()).count()
}

fn live_in(pack: u8, blocks: &[Option<BlockPlace>]) -> usize {
    blocks.iter().flatten().filter(|place| place.pack == pack).count()
}

/// Takes out the blocks of surplus packs, and of those that are more than half dead.
fn take_absorbed(
    parent: &SegmentTable,
    surplus: &[u8],
    blocks: &mut [Option<BlockPlace>],
) -> Vec<(BlockPlace, usize)> {
    let absorbed: Vec<u8> = (0..)
        .zip(&parent.stored)
        .filter(|&(pack, &stored)| surplus.contains(&pack) || live_in(pack, blocks) * 2 < stored)
        .map(|(pack, _)| pack)
        .collect();
    let take = |(number, place): (usize, &mut Option<BlockPlace>)| {
        Some((place.take_if(|place| absorbed.contains(&place.pack))?, number))
    };
    blocks.iter_mut().enumerate().filter_map(take).collect()
}

/// Reads of at most 1 MiB together.
fn batches(data: &[CandidateRange]) -> Vec<Vec<Range<u64>>> {
    let (mut batches, mut room): (Vec<Vec<Range<u64>>>, u64) = (Vec::new(), 0);
    for piece in data.iter().flat_map(|data| pieces(data.range.clone(), READ_BYTES_MAX)) {
        let length = piece.end - piece.start;
        match batches.last_mut().filter(|_| length <= room) {
            Some(batch) => batch.push(piece),
            None => {
                batches.push(vec![piece]);
                room = READ_BYTES_MAX;
            }
        }
        room -= length;
    }
    batches
}

fn cannot_compress(error: std::io::Error) -> SnapshotError {
    SnapshotError::Cut(format!("cannot compress: {error}"))
}
