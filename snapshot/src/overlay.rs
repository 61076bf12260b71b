//! A cut in which some ranges come from a snapshot: those that no replica has any more, or that a restore has not
//! fetched yet.

use crate::SnapshotError;
use crate::repository::reader::{SnapshotReader, pieces};
use crate::repository::{READ_BYTES_MAX, SEGMENT_BYTES, lock};
use crate::source::{CandidateRange, UploadSource};
use ashlar_client::restore::{Bitmap, PART_BYTES};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

pub(crate) struct OverlaidSource {
    cut: Box<dyn UploadSource>,
    chunk_bytes: u64,
    snapshot: Arc<SnapshotReader>,
    /// In order; whole MiB or whole chunks, so that no read spans a boundary.
    ranges: Vec<Range<u64>>,
    /// The chunks of the bitmap, which were opened early. They cannot go on to another view.
    opened: Mutex<BTreeMap<u64, Option<Vec<CandidateRange>>>>,
}

impl OverlaidSource {
    pub(crate) fn new(
        cut: Box<dyn UploadSource>,
        chunk_bytes: u64,
        snapshot: Arc<SnapshotReader>,
        ranges: Vec<Range<u64>>,
    ) -> Self {
        Self { cut, chunk_bytes, snapshot, ranges, opened: Mutex::default() }
    }

    /// For a volume that is being restored from `snapshot`: its absent parts, by the bitmap in the same cut.
    pub(crate) async fn restoring(
        cut: Box<dyn UploadSource>,
        chunk_bytes: u64,
        snapshot: Arc<SnapshotReader>,
        (id, volume): (VolumeId, &v1::SnapshotVolume),
    ) -> Result<Self, SnapshotError> {
        let size = snapshot.manifest.size;
        let has_header = volume.stored_bytes >= Bitmap::header_location(size).end;
        let place = size..Bitmap::stored_bytes(size, has_header);
        let (mut bytes, mut opened) = (Vec::new(), BTreeMap::new());
        for part in pieces(place.clone(), chunk_bytes) {
            let candidates = cut.open(part.start / chunk_bytes).await?;
            for data in within(&candidates, &part).filter(|range| !range.hole) {
                for piece in pieces(data.range, READ_BYTES_MAX) {
                    bytes.resize(index(piece.start - place.start), 0);
                    bytes.extend_from_slice(&cut.read(piece).await?);
                }
            }
            opened.insert(part.start / chunk_bytes, Some(candidates));
        }
        let header = has_header.then(|| Bitmap::header(size, Some(id)));
        bytes.resize(index(place.end - place.start), 0);
        let bitmap = match Bitmap::from_stored(size, &bytes, header.as_deref()) {
            Some(bitmap) => bitmap,
            // The restore has finished, which a control plane that was restored from a backup does not know.
            None if bytes.iter().all(|byte| *byte == 0) => Bitmap::new(size, bytes),
            None => {
                let why = "the volume has grown since its restore, and the zone does not know its size yet";
                return Err(SnapshotError::Cut(why.to_owned()));
            }
        };
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for part in
            pieces(0..size, PART_BYTES).filter(|part| bitmap.is_absent(part.start / PART_BYTES))
        {
            match ranges.last_mut().filter(|last| last.end == part.start) {
                Some(last) => last.end = part.end,
                None => ranges.push(part),
            }
        }
        Ok(Self { opened: Mutex::new(opened), ..Self::new(cut, chunk_bytes, snapshot, ranges) })
    }

    /// The ranges that end after this offset.
    fn after(&self, offset: u64) -> &[Range<u64>] {
        self.ranges.split_at(self.ranges.partition_point(|range| range.end <= offset)).1
    }

    async fn candidates(&self, chunk: u64) -> Result<Vec<CandidateRange>, SnapshotError> {
        let early = lock(&self.opened).get_mut(&chunk).map(Option::take);
        let own = match early {
            Some(own) => {
                own.ok_or_else(|| SnapshotError::ViewLost("the bitmap's replica was lost".into()))?
            }
            None => self.cut.open(chunk).await?,
        };
        let (mut at, end) = (chunk * self.chunk_bytes, (chunk + 1) * self.chunk_bytes);
        let mut candidates = Vec::new();
        for range in self.after(at).iter().take_while(|range| range.start < end) {
            candidates.extend(within(&own, &(at..range.start)));
            for piece in pieces(range.start.max(at)..range.end.min(end), SEGMENT_BYTES) {
                let data = self.snapshot.candidates(None, piece.start / SEGMENT_BYTES).await?;
                let mut covered = piece.start;
                for data in within(&data, &piece) {
                    candidates
                        .push(CandidateRange { range: covered..data.range.start, hole: true });
                    covered = data.range.end;
                    candidates.push(data);
                }
                candidates.push(CandidateRange { range: covered..piece.end, hole: true });
            }
            at = range.end;
        }
        candidates.extend(within(&own, &(at..end)));
        Ok(candidates)
    }
}

impl UploadSource for OverlaidSource {
    fn open(&self, chunk: u64) -> BoxFuture<'_, Result<Vec<CandidateRange>, SnapshotError>> {
        Box::pin(self.candidates(chunk))
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SnapshotError>> {
        match self.after(range.start).first().is_some_and(|overlay| overlay.contains(&range.start))
        {
            true => self.snapshot.read_data(range),
            false => self.cut.read(range),
        }
    }

    fn close(&self, chunk: u64) {
        self.cut.close(chunk);
    }

    /// The snapshot is not what the replicas hold, so their marks say nothing about it.
    fn basis(&self) -> Vec<u8> {
        Vec::new()
    }
}

fn within<'a>(
    candidates: &'a [CandidateRange],
    range: &'a Range<u64>,
) -> impl Iterator<Item = CandidateRange> + 'a {
    let rest =
        candidates.split_at(candidates.partition_point(|one| one.range.end <= range.start)).1;
    let overlapping = rest.iter().take_while(|one| one.range.start < range.end);
    let clip = |one: &CandidateRange| CandidateRange {
        range: one.range.start.max(range.start)..one.range.end.min(range.end),
        hole: one.hole,
    };
    overlapping.map(clip).filter(|one| !one.range.is_empty())
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or_else(|_| unreachable!("a bitmap has a few MiB"))
}
