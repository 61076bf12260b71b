//! Reads a snapshot: its content, its differences from another, and all of it to check it.

use super::catalog::CatalogEntry;
use super::manifest::Manifest;
use super::table::SegmentTable;
use super::{BLOCK, BLOCK_BYTES, READ_BYTES_MAX, Repository, SEGMENT_BLOCKS, SEGMENT_BYTES};
use super::{compute, digest, lock};
use crate::SnapshotError;
use crate::progress::WorkProgress;
use crate::source::CandidateRange;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use tokio::sync::OnceCell;

/// Tables that a reader keeps, of half a MiB each.
const TABLES_KEPT: usize = 8;
/// Segments in a page of differences.
const PAGE_SEGMENTS: usize = 16;
/// Requests in flight of a verification.
const READS_AT_ONCE: usize = 8;

type SharedLoad<V> = Arc<OnceCell<Arc<V>>>;

/// The last few values that were loaded. Callers that want the same one share its load.
#[derive(Debug)]
pub(crate) struct RecentValues<K, V>(Mutex<VecDeque<(K, SharedLoad<V>)>>, usize);

impl<K: PartialEq, V> RecentValues<K, V> {
    pub(crate) fn new(kept: usize) -> Self {
        Self(Mutex::default(), kept)
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }

    pub(crate) fn remove(&self, key: &K) {
        lock(&self.0).retain(|(other, _)| other != key);
    }

    pub(crate) async fn get(
        &self,
        key: K,
        load: impl Future<Output = Result<V, SnapshotError>>,
    ) -> Result<Arc<V>, SnapshotError> {
        let cell = {
            let mut recent = lock(&self.0);
            let found = recent.iter().position(|(other, _)| *other == key);
            let cell =
                found.and_then(|at| recent.remove(at)).map(|(_, cell)| cell).unwrap_or_default();
            recent.push_front((key, Arc::clone(&cell)));
            recent.truncate(self.1);
            cell
        };
        cell.get_or_try_init(|| async { load.await.map(Arc::new) }).await.cloned()
    }
}

/// An open snapshot. It holds no pin: after a purge its reads fail.
#[derive(Debug)]
pub(crate) struct SnapshotReader {
    repository: Arc<Repository>,
    pub(crate) volume: VolumeId,
    pub(crate) manifest: Manifest,
    tables: RecentValues<u64, SegmentTable>,
}

/// The position of a byte's block in its segment.
pub(super) fn block_of(offset: u64) -> usize {
    super::pack::narrow(offset % SEGMENT_BYTES / BLOCK_BYTES) as usize
}

/// Cuts a range at the multiples of `size`.
pub(crate) fn pieces(range: Range<u64>, size: u64) -> impl Iterator<Item = Range<u64>> + Send {
    let Range { start, end } = range;
    let pieces = (start / size..end.div_ceil(size))
        .map(move |n| (n * size).max(start)..((n + 1) * size).min(end));
    pieces.filter(|piece| !piece.is_empty())
}

impl SnapshotReader {
    pub(crate) async fn open(
        repository: &Arc<Repository>,
        volume: VolumeId,
        entry: &CatalogEntry,
    ) -> Result<Self, SnapshotError> {
        Ok(Self::over(repository, volume, repository.manifest(volume, entry).await?))
    }

    pub(crate) fn over(repository: &Arc<Repository>, volume: VolumeId, manifest: Manifest) -> Self {
        let tables = RecentValues::new(TABLES_KEPT);
        Self { repository: Arc::clone(repository), volume, manifest, tables }
    }

    async fn table(&self, segment: u64) -> Result<Arc<SegmentTable>, SnapshotError> {
        let load = self.repository.table(self.volume, self.manifest.packs_of(segment));
        self.tables.get(segment, load).await
    }

    /// Whole blocks; `None` if all are holes.
    pub(crate) async fn read(&self, range: Range<u64>) -> Result<Option<Bytes>, SnapshotError> {
        let (mut content, mut has_data) = (Vec::new(), false);
        for piece in pieces(range, SEGMENT_BYTES) {
            let table = self.table(piece.start / SEGMENT_BYTES).await?;
            let blocks = block_of(piece.start)..block_of(piece.end - 1) + 1;
            has_data |= blocks.clone().any(|block| table.place(block).is_some());
            let read = self.repository.blocks(self.volume, &table, blocks).await?;
            if content.is_empty() {
                content = read;
            } else {
                content.extend(read);
            }
        }
        Ok(has_data.then(|| content.into()))
    }

    /// Whether the segment of this byte has any data, by the manifest alone.
    pub(crate) fn has_packs_at(&self, offset: u64) -> bool {
        !self.manifest.packs_of(offset / SEGMENT_BYTES).is_empty()
    }

    /// Whether any block of a range within one segment is stored.
    pub(crate) async fn has_data_in(&self, range: Range<u64>) -> Result<bool, SnapshotError> {
        let table = self.table(range.start / SEGMENT_BYTES).await?;
        Ok((block_of(range.start)..=block_of(range.end - 1))
            .any(|block| table.place(block).is_some()))
    }

    /// Compares whole blocks within one segment with the snapshot, by its indexes alone. Returns the range from the first
    /// block that differs to the last.
    pub(crate) async fn differing(
        &self,
        offset: u64,
        content: Bytes,
    ) -> Result<Option<Range<u64>>, SnapshotError> {
        let table = self.table(offset / SEGMENT_BYTES).await?;
        let compare = move || {
            let blocks = (offset..).step_by(BLOCK).zip(content.as_chunks::<BLOCK>().0.iter());
            let mut differing = blocks.filter_map(|(at, block)| {
                let present = (*block != [0; BLOCK]).then(|| digest(block));
                (present != table.digest(block_of(at))).then_some(at)
            });
            let first = differing.next()?;
            Some(first..differing.last().unwrap_or(first) + BLOCK_BYTES)
        };
        Ok(compute(compare).await)
    }

    /// The segments from this one on that may differ from `base`, by the manifests alone.
    fn segments<'a>(&'a self, base: Option<&'a Self>, from: u64) -> impl Iterator<Item = u64> + 'a {
        let next = move |from| {
            let in_base = base.and_then(|base| base.manifest.next_segment(from));
            self.manifest.next_segment(from).into_iter().chain(in_base).min()
        };
        let is_same = move |segment| {
            base.is_some_and(|base| {
                base.volume == self.volume
                    && base.manifest.packs_of(segment) == self.manifest.packs_of(segment)
            })
        };
        std::iter::successors(next(from), move |segment| next(segment + 1))
            .take_while(|segment| segment * SEGMENT_BYTES < self.manifest.size)
            .filter(move |&segment| !is_same(segment))
    }

    /// A page of the ranges that differ from `base`, or from zeros.
    pub(crate) async fn diff(
        &self,
        base: Option<&Self>,
        offset: u64,
        coarse: bool,
    ) -> Result<v1::DiffSnapshotsResponse, SnapshotError> {
        let mut segments = self.segments(base, offset / SEGMENT_BYTES);
        let mut ranges = Vec::new();
        if coarse {
            for start in segments.map(|segment| segment * SEGMENT_BYTES) {
                let end = self.manifest.size.min(start + SEGMENT_BYTES);
                extend(&mut ranges, start.max(offset)..end, false);
            }
            return Ok(v1::DiffSnapshotsResponse { ranges, next_offset: 0 });
        }
        let page: Vec<u64> = segments.by_ref().take(PAGE_SEGMENTS).collect();
        let next_offset = segments.next().map_or(0, |segment| segment * SEGMENT_BYTES);
        let mut parts =
            stream::iter(page).map(|n| self.diff_segment(base, n)).buffered(READS_AT_ONCE);
        while let Some(part) = parts.try_next().await? {
            for range in part {
                extend(
                    &mut ranges,
                    range.offset.max(offset)..range.offset + range.length,
                    range.hole,
                );
            }
        }
        Ok(v1::DiffSnapshotsResponse { ranges, next_offset })
    }

    /// Whether any block from this offset on holds data.
    pub(crate) async fn has_data_from(&self, offset: u64) -> Result<bool, SnapshotError> {
        // Every segment with packs has data, so a second page cannot follow an empty one.
        Ok(!self.diff(None, offset, false).await?.ranges.is_empty())
    }

    /// What an upload must read of a segment to make this snapshot from `base`.
    pub(crate) async fn candidates(
        &self,
        base: Option<&Self>,
        segment: u64,
    ) -> Result<Vec<CandidateRange>, SnapshotError> {
        let candidate = |one: v1::ChangedRange| CandidateRange {
            range: one.offset..one.offset + one.length,
            hole: one.hole,
        };
        Ok(self.diff_segment(base, segment).await?.into_iter().map(candidate).collect())
    }

    /// Reads a candidate that is no hole.
    pub(crate) fn read_data(
        &self,
        range: Range<u64>,
    ) -> BoxFuture<'_, Result<Bytes, SnapshotError>> {
        Box::pin(async { Ok(self.read(range).await?.unwrap_or_default()) })
    }

    async fn diff_segment(
        &self,
        base: Option<&Self>,
        segment: u64,
    ) -> Result<Vec<v1::ChangedRange>, SnapshotError> {
        let mut ranges = Vec::new();
        if self.manifest.packs_of(segment)
            == base.map_or(&[][..], |base| base.manifest.packs_of(segment))
            && base.is_none_or(|base| base.volume == self.volume)
        {
            return Ok(ranges);
        }
        let own = self.table(segment).await?;
        let other = match base {
            Some(base) => base.table(segment).await?,
            None => Arc::default(),
        };
        let offsets = (segment * SEGMENT_BYTES..self.manifest.size).step_by(BLOCK);
        for (block, offset) in (0..SEGMENT_BLOCKS).zip(offsets) {
            if own.digest(block) != other.digest(block) {
                extend(&mut ranges, offset..offset + BLOCK_BYTES, own.digest(block).is_none());
            }
        }
        Ok(ranges)
    }

    /// Reads and checks every block.
    pub(crate) async fn verify(&self, progress: &WorkProgress) -> Result<(), SnapshotError> {
        self.repository.check_versions(self.volume).await?;
        self.verify_segments(&self.segments(None, 0).collect::<Vec<_>>(), progress).await
    }

    pub(super) async fn verify_segments(
        &self,
        segments: &[u64],
        progress: &WorkProgress,
    ) -> Result<(), SnapshotError> {
        let range = |n: u64| n * SEGMENT_BYTES..self.manifest.size.min((n + 1) * SEGMENT_BYTES);
        progress.begin("verify", segments.iter().map(|&n| range(n).end - range(n).start).sum());
        let reads = segments.iter().flat_map(|&segment| pieces(range(segment), READ_BYTES_MAX));
        let check = |piece: Range<u64>| async move {
            self.read(piece.clone()).await?;
            progress.add(piece.end - piece.start);
            Ok(())
        };
        stream::iter(reads).map(Ok).try_for_each_concurrent(READS_AT_ONCE, check).boxed().await
    }

    /// Reads and checks about this many bytes of data, going round the volume from where the last snapshot stopped.
    /// Returns where the next one starts.
    pub(crate) async fn verify_some(
        &self,
        budget: u64,
        progress: &WorkProgress,
    ) -> Result<u64, SnapshotError> {
        let (size, mut left) = (self.manifest.size, budget);
        let from = self.manifest.verified_to.min(size) / READ_BYTES_MAX * READ_BYTES_MAX;
        progress.begin("verify", budget.min(size));
        for part in [from..size, 0..from].into_iter().flat_map(|side| pieces(side, SEGMENT_BYTES)) {
            if self.manifest.packs_of(part.start / SEGMENT_BYTES).is_empty() {
                continue;
            }
            let (table, mut reads) = (self.table(part.start / SEGMENT_BYTES).await?, Vec::new());
            let mut next = None;
            for piece in pieces(part, READ_BYTES_MAX) {
                if left == 0 {
                    next = Some(piece.start);
                    break;
                }
                let blocks = block_of(piece.start)..=block_of(piece.end - 1);
                let bytes =
                    blocks.filter_map(|block| table.place(block)).count() as u64 * BLOCK_BYTES;
                left = left.saturating_sub(bytes);
                reads.extend((bytes > 0).then_some((piece, bytes)));
            }
            let check =
                |(piece, bytes)| async move { self.read(piece).await.map(|_| progress.add(bytes)) };
            stream::iter(reads)
                .map(Ok)
                .try_for_each_concurrent(READS_AT_ONCE, check)
                .boxed()
                .await?;
            if let Some(next) = next {
                return Ok(next);
            }
        }
        Ok(from)
    }
}

/// Appends a range, joined to the last one if it continues it.
fn extend(ranges: &mut Vec<v1::ChangedRange>, range: Range<u64>, hole: bool) {
    let length = range.end.saturating_sub(range.start);
    match ranges.last_mut() {
        _ if length == 0 => {}
        Some(last) if last.hole == hole && last.offset + last.length == range.start => {
            last.length += length
        }
        _ => ranges.push(v1::ChangedRange { offset: range.start, length, hole }),
    }
}
