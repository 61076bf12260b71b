//! Reads a cut from its views, and keeps them alive meanwhile.

mod layers;

use super::ANSWER_WITHIN;
use super::connection::NodeCallError;
use super::links::ZoneLinks;
use super::unreadable::UnreadableBlocks;
use crate::SnapshotError;
use crate::source::{CandidateRange, UploadSource};
use ashlar_client_core::cut::{ChunkGrade, ChunkReadPlan, CutBasis};
use ashlar_env::rng::{Rng, SecureRng};
use ashlar_env::task::{Task, spawn_named};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::layers::Lanes;
use ashlar_types::limit::{IO_BLOCKS_MAX, IO_BYTES_MAX};
use ashlar_types::message::cut::{
    CUT_EXPIRES_AFTER, CutBody, CutId, CutRefusal, RELAYED_BLOCKS_MAX, ViewNeed,
};
use ashlar_types::{
    BLOCK_SIZE, BlockData, BlockRange, ChunkId, ChunkIndex, Geometry, NodeId, VolumeId,
};
use bytes::{BufMut, Bytes};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

const BLOCK_BYTES: u64 = BLOCK_SIZE as u64;
/// Interval between renewals: several may be lost.
const RENEW_EVERY: Duration = Duration::from_secs(CUT_EXPIRES_AFTER.as_secs() / 6);
/// Timeout for a read, which yields to clients and rebuilds.
const READ_WITHIN: Duration = Duration::from_secs(20);
const BUSY: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_secs(1) };
/// Relayed reads in flight.
const RELAYED_READS_MAX: usize = 8;
/// Views in one `Narrow`: it fits a frame, and occupies the node for milliseconds at most.
const NARROWED_MAX: usize = 128;

/// The views of one cut. Dropping this ends them.
pub(super) struct OpenViews {
    links: Arc<ZoneLinks>,
    pub(super) cut: CutId,
    nodes: Vec<NodeId>,
    relayed_reads: Semaphore,
    _renewals: Task<()>,
}

impl OpenViews {
    pub(super) fn new(links: Arc<ZoneLinks>, cut: CutId, nodes: Vec<NodeId>) -> Arc<Self> {
        let (renewed, zone) = (nodes.clone(), Arc::clone(&links));
        let renewals = spawn_named("cut-renew", async move {
            loop {
                sleep(RENEW_EVERY).await;
                join_all(
                    renewed.iter().map(|node| zone.call(*node, RENEW_EVERY, cut, CutBody::Renew)),
                )
                .await;
            }
        });
        let relayed_reads = Semaphore::new(RELAYED_READS_MAX);
        Arc::new(Self { links, cut, nodes, relayed_reads, _renewals: renewals.abort_on_drop() })
    }

    fn tell(&self, node: NodeId, body: CutBody) {
        if let Some(connection) = self.links.open(node) {
            connection.tell(self.cut, body);
        }
    }

    async fn read(&self, node: NodeId, body: CutBody) -> Result<CutBody, NodeCallError> {
        let (deadline, mut backoff) = (Instant::now() + READ_WITHIN, Backoff::new(BUSY));
        loop {
            match self.links.call(node, READ_WITHIN, self.cut, body.clone()).await {
                Err(NodeCallError::Refused(CutRefusal::Busy)) if Instant::now() < deadline => {}
                answer => return answer,
            }
            sleep(backoff.next_wait(SecureRng.next_u64())).await;
        }
    }
}

impl Drop for OpenViews {
    fn drop(&mut self) {
        self.nodes.iter().for_each(|node| self.tell(*node, CutBody::End));
    }
}

/// What is needed to read layered chunks.
#[derive(Debug, Default)]
pub(super) struct ViewedLayers {
    /// The replicas that have layers, each with whether it has a base.
    pub(super) lanes: BTreeMap<(NodeId, ChunkIndex), (Lanes, bool)>,
    /// The local snapshot to read, instead of the head.
    pub(super) snapshot: Option<u64>,
    /// Of a linked clone: its parent and snapshot.
    pub(super) base: Option<(VolumeId, u64)>,
}

/// The views of one volume.
pub(super) struct VolumeViews {
    views: Arc<OpenViews>,
    volume: VolumeId,
    geometry: Geometry,
    has_parent: bool,
    chunks: Vec<ChunkReadPlan>,
    opened: Mutex<BTreeMap<ChunkIndex, OpenedChunk>>,
    layers: ViewedLayers,
    base: tokio::sync::OnceCell<Box<Self>>,
    pub(super) unreadable: Arc<UnreadableBlocks>,
}

#[derive(Default)]
struct OpenedChunk {
    /// The nodes whose views were opened; the last is being read.
    tried: Vec<NodeId>,
    /// Why they were given up.
    errors: BTreeMap<NodeId, String>,
    /// If the view that is being read has layers.
    layout: Option<Arc<layers::PreservedLayout>>,
}

/// The bytes of a volume that blocks of the chunk at `start` cover.
pub(super) fn bytes_of(start: u64, range: BlockRange) -> Range<u64> {
    start + u64::from(range.first) * BLOCK_BYTES..start + u64::from(range.end()) * BLOCK_BYTES
}

impl VolumeViews {
    pub(super) fn new(
        views: Arc<OpenViews>,
        (volume, geometry): (VolumeId, Geometry),
        has_parent: bool,
        chunks: Vec<ChunkReadPlan>,
        layers: ViewedLayers,
    ) -> Self {
        let (opened, unreadable, base) = Default::default();
        Self { views, volume, geometry, has_parent, chunks, opened, layers, base, unreadable }
    }

    /// Tells a node what is needed of its views. If that fails, they only preserve and list more.
    pub(super) async fn narrow(&self, node: NodeId, chunks: &[ChunkIndex]) {
        let need = |index: &ChunkIndex| {
            let plan = self.chunks.get(index.0 as usize);
            Some((*index, plan.map_or(Some(ViewNeed::Nothing), |plan| plan.need_at(node))?))
        };
        let needs: Vec<_> = chunks.iter().filter_map(need).collect();
        for views in needs.chunks(NARROWED_MAX) {
            let Some(connection) = self.views.links.open(node) else { return };
            let body = CutBody::Narrow { volume: self.volume, views: views.to_vec() };
            connection.call_within(ANSWER_WITHIN, self.views.cut, body).await.ok();
        }
    }

    fn opened(&self) -> MutexGuard<'_, BTreeMap<ChunkIndex, OpenedChunk>> {
        self.opened.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn plan(&self, chunk: u64) -> Result<(ChunkIndex, &ChunkReadPlan), SnapshotError> {
        let plan = u32::try_from(chunk)
            .ok()
            .and_then(|at| Some((ChunkIndex(at), self.chunks.get(at as usize)?)));
        plan.ok_or_else(|| SnapshotError::Cut(format!("{} has no chunk {chunk}", self.volume)))
    }

    /// Notes why a view is given up, and returns the error with the reasons of all views of its chunk.
    fn lost(&self, index: ChunkIndex, failure: Option<(NodeId, NodeCallError)>) -> SnapshotError {
        let mut opened = self.opened();
        let errors = &mut opened.entry(index).or_default().errors;
        errors.extend(failure.map(|(node, error)| (node, error.to_string())));
        let reasons: String =
            errors.iter().map(|(node, error)| format!("; {node}: {error}")).collect();
        SnapshotError::ViewLost(format!(
            "chunk {} of {} cannot be read as it was at the cut{reasons}",
            index.0, self.volume
        ))
    }

    /// Moves on to the next view of a chunk.
    fn next_view(&self, index: ChunkIndex, plan: &ChunkReadPlan) -> Option<NodeId> {
        let mut opened = self.opened();
        let tried = &mut opened.entry(index).or_default().tried;
        let left =
            plan.views.iter().map(|view| view.basis.source).filter(|node| !tried.contains(node));
        let node = left.min_by_key(|node| self.views.links.has_failed(*node))?;
        tried.push(node);
        Some(node)
    }

    async fn candidates(&self, chunk: u64) -> Result<Vec<CandidateRange>, SnapshotError> {
        let (index, plan) = self.plan(chunk)?;
        let runs = loop {
            if plan.grade == ChunkGrade::Missing && self.layers.snapshot.is_none() {
                break vec![(BlockRange::new(0, self.geometry.chunk_blocks()), true)];
            }
            let node = self.next_view(index, plan);
            if plan.is_unchanged() {
                break Vec::new();
            }
            let node = node.ok_or_else(|| self.lost(index, None))?;
            let (id, mut layout) = (ChunkId { volume: self.volume, index }, None);
            let runs = match self.layers.lanes.get(&(node, index)) {
                Some(lanes) => match self.layout(node, id, *lanes).await {
                    Ok(found) => Ok(layout.insert(self.open_base(chunk, found).await?).runs()),
                    Err(error) => Err(error),
                },
                None if self.layers.snapshot.is_some() => {
                    Err(NodeCallError::Refused(CutRefusal::Unreadable))
                }
                None => self.list(node, id, BlockRange::new(0, self.geometry.chunk_blocks())).await,
            };
            self.opened().entry(index).or_default().layout = layout;
            match runs {
                Ok(runs) => break runs,
                Err(error) => {
                    tracing::debug!(error = %self.lost(index, Some((node, error))), "a view is lost")
                }
            }
        };
        let (start, size) = (chunk * self.geometry.chunk_bytes(), self.geometry.size_bytes());
        let candidates =
            runs.into_iter().filter(|(_, hole)| self.has_parent || !hole).map(|(run, hole)| {
                let range = bytes_of(start, run);
                CandidateRange { range: range.start..range.end.min(size), hole }
            });
        Ok(candidates.filter(|candidate| !candidate.range.is_empty()).collect())
    }

    /// The runs that a view preserves, each with whether it is a hole.
    async fn list(
        &self,
        node: NodeId,
        chunk: ChunkId,
        lane: BlockRange,
    ) -> Result<Vec<(BlockRange, bool)>, NodeCallError> {
        let (mut all, mut next) = (Vec::<(BlockRange, bool)>::new(), Some(lane.first));
        while let Some(from) = next {
            let CutBody::Listed { runs, next: rest } =
                self.views.read(node, CutBody::List { chunk, from }).await?
            else {
                return Err(NodeCallError::Unexpected);
            };
            for (run, is_hole) in runs {
                let end = all.last().map_or(lane.first, |(last, _)| last.end());
                if run.count == 0 || run.first < end || run.end() > lane.end() {
                    return Err(NodeCallError::Unexpected);
                }
                match all.last_mut() {
                    Some((last, was_hole)) if end == run.first && *was_hole == is_hole => {
                        last.count += run.count
                    }
                    _apart => all.push((run, is_hole)),
                }
            }
            next = rest;
            if next.is_some_and(|next| next <= from) {
                return Err(NodeCallError::Unexpected);
            }
        }
        Ok(all)
    }

    async fn content(&self, range: Range<u64>) -> Result<Bytes, SnapshotError> {
        let chunk_bytes = self.geometry.chunk_bytes();
        let (index, plan) = self.plan(range.start / chunk_bytes)?;
        let blocks = |bytes: u64| {
            u32::try_from(bytes / BLOCK_BYTES).ok().filter(|_| bytes.is_multiple_of(BLOCK_BYTES))
        };
        let length =
            range.end.checked_sub(range.start).filter(|length| *length <= IO_BYTES_MAX as u64);
        let tried =
            self.opened().get(&index).map(|opened| opened.tried.clone()).unwrap_or_default();
        let (Some(first), Some(count), Some(&node)) =
            (blocks(range.start % chunk_bytes), length.and_then(blocks), tried.last())
        else {
            return Err(SnapshotError::Cut(format!(
                "bytes {range:?} are not blocks of an open chunk"
            )));
        };
        let (chunk, blocks) =
            (ChunkId { volume: self.volume, index }, BlockRange::new(first, count));
        let layout = self.opened().get(&index).and_then(|opened| opened.layout.clone());
        let view = (node, tried.len() == plan.views.len());
        match layout {
            Some(layout) => self.read_layers(view, chunk, &layout, blocks).await,
            None => self.read_view(view, chunk, blocks).await,
        }
    }

    async fn read_view(
        &self,
        (node, is_last): (NodeId, bool),
        chunk: ChunkId,
        blocks: BlockRange,
    ) -> Result<Bytes, SnapshotError> {
        let read = match self.read_blocks(node, chunk, blocks).await {
            Err(NodeCallError::Refused(CutRefusal::Unreadable)) if is_last => {
                self.read_around_damage(node, chunk, blocks).await
            }
            read => read.map(|parts| flatten(&parts)),
        };
        read.map_err(|error| self.lost(chunk.index, Some((node, error))))
    }

    /// Reads block by block, with zeros for those that may be given up.
    async fn read_around_damage(
        &self,
        node: NodeId,
        chunk: ChunkId,
        blocks: BlockRange,
    ) -> Result<Bytes, NodeCallError> {
        let (mut all, start) = (Vec::new(), u64::from(chunk.index.0) * self.geometry.chunk_bytes());
        for block in blocks.pieces(1) {
            match self.read_blocks(node, chunk, block).await {
                Ok(parts) => all.put(flatten(&parts)),
                Err(error @ NodeCallError::Refused(CutRefusal::Unreadable)) => {
                    // A view that is lost as a whole refuses with the same word, but a list too. A new cut mends that.
                    self.views.read(node, CutBody::List { chunk, from: block.first }).await?;
                    let seen = Lanes { visible: self.geometry.chunk_blocks() }.seen(block);
                    if !self.unreadable.give_up(bytes_of(start, seen).start) {
                        return Err(error);
                    }
                    all.put_bytes(0, BLOCK_SIZE);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(all.into())
    }

    async fn read_blocks(
        &self,
        node: NodeId,
        chunk: ChunkId,
        range: BlockRange,
    ) -> Result<Vec<BlockData>, NodeCallError> {
        let (_permit, blocks_max) = if self.views.links.connect(node).await?.is_relayed {
            (self.views.relayed_reads.acquire().await.ok(), RELAYED_BLOCKS_MAX)
        } else {
            (None, IO_BLOCKS_MAX)
        };
        let mut parts = Vec::new();
        for range in range.pieces(blocks_max) {
            match self.views.read(node, CutBody::Read { chunk, range }).await? {
                CutBody::Content { data } if data.range == range => parts.push(data),
                _other => return Err(NodeCallError::Unexpected),
            }
        }
        Ok(parts)
    }
}

/// The bytes of consecutive ranges, with zeros for holes.
fn flatten(parts: &[BlockData]) -> Bytes {
    let length = parts.iter().map(|part| part.range.count as usize * BLOCK_SIZE).sum();
    if let [whole] = parts
        && whole.data.len() == length
    {
        return whole.data.clone();
    }
    let mut all = Vec::with_capacity(length);
    for (_, block) in parts.iter().flat_map(BlockData::iter) {
        match block {
            Some((_, bytes)) => all.put(bytes),
            None => all.put_bytes(0, BLOCK_SIZE),
        }
    }
    all.into()
}

impl UploadSource for VolumeViews {
    fn open(&self, chunk: u64) -> BoxFuture<'_, Result<Vec<CandidateRange>, SnapshotError>> {
        self.candidates(chunk).boxed()
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SnapshotError>> {
        self.content(range).boxed()
    }

    fn close(&self, chunk: u64) {
        let Some((index, plan)) = self.plan(chunk).ok().filter(|(_, plan)| !plan.is_unchanged())
        else {
            return;
        };
        self.opened().entry(index).and_modify(|opened| opened.layout = None);
        self.base.get().inspect(|base| base.close(chunk));
        for view in &plan.views {
            let views = vec![(index, ViewNeed::Nothing)];
            self.views.tell(view.basis.source, CutBody::Narrow { volume: self.volume, views });
        }
    }

    fn basis(&self) -> Vec<u8> {
        let read = |(index, opened): (&ChunkIndex, &OpenedChunk)| {
            // The next snapshot must compare all of such a chunk, or it would inherit the zeros without the doubt.
            let start = u64::from(index.0) * self.geometry.chunk_bytes();
            if self.unreadable.has_any_in(start..start + self.geometry.chunk_bytes()) {
                return None;
            }
            let views = &self.chunks.get(index.0 as usize)?.views;
            let view = views.iter().find(|view| opened.tried.last() == Some(&view.basis.source))?;
            Some((*index, view.basis.clone()))
        };
        CutBasis { cut: self.views.cut, chunks: self.opened().iter().filter_map(read).collect() }
            .encode()
    }
}
