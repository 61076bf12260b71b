//! Two volumes in memory that can be cut. Each write of a block has a stamp of its own.

use crate::SnapshotError;
use crate::access::ZoneAccess;
use crate::cut::{CutRequest, GroupCut, VolumeCut};
use crate::repository::{BLOCK, BLOCK_BYTES, lock};
use crate::source::{CandidateRange, UploadSource};
use crate::take::VolumeCutter;
use ashlar_client::control::ControlPlane;
use ashlar_client_core::cut::{ChunkGrade, CutFacts};
use ashlar_proto::v1::{self, DoubtKind};
use ashlar_types::VolumeId;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

pub(super) const SIZE: u64 = 200 << 20;

/// The stamps of the blocks that are no holes.
pub(super) type Content = BTreeMap<u64, u32>;

pub(super) fn volume(number: usize) -> VolumeId {
    VolumeId { zone: "a".parse().unwrap(), uuid: number as u128 }
}

pub(super) fn access() -> ZoneAccess {
    let describe = |n| v1::SnapshotVolume {
        id: volume(n).to_string(),
        name: format!("v{n}"),
        ..Default::default()
    };
    ZoneAccess {
        zone: "a".to_owned(),
        volumes: (0..2).map(describe).collect(),
        ..Default::default()
    }
}

/// It ends in its own CRC32C, so the CRC of every whole block is the same.
pub(super) fn block(stamp: u32) -> Vec<u8> {
    let mut block = stamp.to_le_bytes().repeat(BLOCK / 4 - 1);
    block.extend(crc32c::crc32c(&block).to_le_bytes());
    block
}

pub(super) struct Volumes(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    now: [Content; 2],
    stamp: u32,
    cuts: Vec<[Content; 2]>,
    chunk_bytes: u64,
    /// When the first cut was.
    epoch_millis: u64,
    /// A block, and how many of its reads lose their view.
    fragile: (u64, usize),
    lost_chunk: Option<u64>,
    stalled: Option<u64>,
}

impl Volumes {
    /// By the seed, chunks are smaller than a segment, equal to one, or larger.
    pub(super) fn new(seed: u64) -> Self {
        let chunk_bytes = [16 << 20, 128 << 20, 64 << 20][(seed % 3) as usize];
        Self(Arc::new(Mutex::new(State {
            chunk_bytes,
            epoch_millis: crate::unix_millis(),
            ..Default::default()
        })))
    }

    pub(super) fn write(&self, number: usize, blocks: impl IntoIterator<Item = u64>) {
        let state = &mut *lock(&self.0);
        for block in blocks {
            state.stamp += 1;
            state.now[number].insert(block, state.stamp);
        }
    }

    pub(super) fn trim(&self, number: usize, blocks: Range<u64>) {
        lock(&self.0).now[number].retain(|block, _| !blocks.contains(block));
    }

    pub(super) fn lose_views(&self, block: u64, views: usize) {
        lock(&self.0).fragile = (block, views);
    }

    /// Reads of this block take ten minutes.
    pub(super) fn stall(&self, block: Option<u64>) {
        lock(&self.0).stalled = block;
    }

    pub(super) fn lose_chunk(&self, block: u64) {
        let mut state = lock(&self.0);
        state.lost_chunk = Some(block * BLOCK_BYTES / state.chunk_bytes);
    }

    pub(super) fn cuts(&self) -> usize {
        lock(&self.0).cuts.len()
    }

    pub(super) fn at(&self, number: usize, unix_millis: u64) -> Content {
        let state = lock(&self.0);
        state.cuts[usize::try_from(unix_millis - state.epoch_millis).unwrap()][number].clone()
    }
}

impl VolumeCutter for Volumes {
    fn cut<'a>(
        &'a self,
        _: &'a ZoneAccess,
        _: Option<&'a ControlPlane>,
        requests: &'a [CutRequest],
    ) -> BoxFuture<'a, Result<GroupCut, SnapshotError>> {
        let state = &mut *lock(&self.0);
        let (cut, chunk_bytes) = (state.cuts.len(), state.chunk_bytes);
        state.cuts.push(state.now.clone());
        let one = |request: &CutRequest| {
            let number = usize::try_from(request.volume.uuid).unwrap();
            let mut content = state.now[number].clone();
            content.retain(|block, _| Some(block * BLOCK_BYTES / chunk_bytes) != state.lost_chunk);
            let basis = request.parent_basis.as_deref().and_then(|basis| basis.try_into().ok());
            let parent = basis.map(|basis| state.cuts[usize::from_le_bytes(basis)][number].clone());
            let source =
                View { state: Arc::clone(&self.0), cut, content, parent, opened: Mutex::default() };
            let missing = |chunk| v1::DoubtfulRange {
                offset: chunk * chunk_bytes,
                length: chunk_bytes,
                kind: DoubtKind::Missing.into(),
                as_of_unix_millis: 0,
            };
            VolumeCut {
                volume: request.volume,
                size: SIZE,
                chunk_bytes,
                unreadable: Default::default(),
                least_size: SIZE,
                facts: CutFacts {
                    worst_chunk: state
                        .lost_chunk
                        .map_or(ChunkGrade::Proven, |_| ChunkGrade::Missing),
                    is_extent_proven: true,
                    is_at_risk: false,
                    has_lost_blocks: false,
                },
                doubts: state.lost_chunk.map(missing).into_iter().collect(),
                source: Box::new(source),
            }
        };
        let time = UNIX_EPOCH + Duration::from_millis(state.epoch_millis + cut as u64);
        let cut =
            GroupCut { time, pause: Duration::ZERO, volumes: requests.iter().map(one).collect() };
        Box::pin(async { Ok(cut) })
    }
}

struct View {
    state: Arc<Mutex<State>>,
    cut: usize,
    content: Content,
    /// `None`: every block is a candidate.
    parent: Option<Content>,
    opened: Mutex<Vec<u64>>,
}

impl UploadSource for View {
    fn open(&self, chunk: u64) -> BoxFuture<'_, Result<Vec<CandidateRange>, SnapshotError>> {
        let mut opened = lock(&self.opened);
        opened.push(chunk);
        let has_view = opened.iter().filter(|other| **other == chunk).count() <= 2;
        let blocks = lock(&self.state).chunk_bytes / BLOCK_BYTES;
        let blocks = chunk * blocks..((chunk + 1) * blocks).min(SIZE / BLOCK_BYTES);
        let span = |blocks: Range<u64>, hole| CandidateRange {
            range: blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES,
            hole,
        };
        let both = self
            .parent
            .iter()
            .chain([&self.content])
            .flat_map(|content| content.range(blocks.clone()));
        let (mut candidates, mut covered) = (Vec::new(), blocks.start);
        for block in both.map(|(block, _)| *block).collect::<BTreeSet<u64>>() {
            match &self.parent {
                None => candidates.push(span(covered..block, true)),
                // Marks may include blocks that have not changed.
                Some(parent)
                    if parent.get(&block) == self.content.get(&block) && block % 5 != 0 =>
                {
                    continue;
                }
                Some(_) => {}
            }
            // A trimmed block may also have to be read.
            candidates
                .push(span(block..block + 1, !self.content.contains_key(&block) && block % 2 == 0));
            covered = block + 1;
        }
        candidates.extend(self.parent.is_none().then(|| span(covered..blocks.end, true)));
        Box::pin(async move {
            has_view.then_some(candidates).ok_or(SnapshotError::ViewLost("both".into()))
        })
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SnapshotError>> {
        Box::pin(async move {
            let blocks = range.start / BLOCK_BYTES..range.end / BLOCK_BYTES;
            if lock(&self.state).stalled.is_some_and(|block| blocks.contains(&block)) {
                tokio::time::sleep(Duration::from_secs(600)).await;
            }
            if blocks.contains(&lock(&self.state).fragile.0) {
                // Other chunks finish meanwhile.
                tokio::time::sleep(Duration::from_secs(1)).await;
                let views = &mut lock(&self.state).fragile.1;
                if let Some(left) = views.checked_sub(1) {
                    *views = left;
                    return Err(SnapshotError::ViewLost("one".into()));
                }
            }
            let read =
                |number| self.content.get(&number).map_or(vec![0; BLOCK], |stamp| block(*stamp));
            Ok(blocks.map(read).collect::<Vec<_>>().concat().into())
        })
    }

    fn close(&self, _: u64) {}

    fn basis(&self) -> Vec<u8> {
        self.cut.to_le_bytes().into()
    }
}
