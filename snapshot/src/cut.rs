//! Takes a cut: views of some volumes on their nodes, all at one moment (design.md section 14).
//!
//! This file runs the attempts. `ashlar_client_core::cut` judges each, and `cut/views.rs` reads the result. It needs no
//! primary, no client and no control plane.

mod connection;
mod links;
mod unreadable;
mod views;

use crate::SnapshotError;
use crate::source::UploadSource;
use ashlar_client::control::{ControlError, ControlPlane, VolumeMap};
use ashlar_client_core::cut::{
    ChunkGrade, ChunkReadPlan, CutBasis, CutEvidence, CutFacts, CutGrade, CutReport,
};
use ashlar_env::rng::{Rng, SecureRng};
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::layers::parse_local_snapshot_id;
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::message::cut::{CUT_VOLUMES_MAX, CutBody, CutId};
use ashlar_types::{BLOCK_SIZE, ChunkIndex, Geometry, NodeId, VolumeId};
use connection::{NodeCallError, WorkerConnection};
use futures::future::join_all;
use links::ZoneLinks;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use views::ViewedLayers;
use views::{OpenViews, VolumeViews};

/// For each attempt, in milliseconds: the wait for connections, the length of the hold, and the wait for its answers.
/// The first attempts do without nodes that are slow or need a relay. The last ones wait beyond the hold: that of an idle
/// or stuck chunk stays intact.
const ATTEMPTS: [(u64, u32, u64); 6] = [
    (300, 40, 20),
    (100, 80, 40),
    (3_000, 160, 80),
    (100, 320, 160),
    (100, 320, 1_000),
    (100, 320, 1_000),
];
/// After these attempts, no further one begins later than [`RETRIES_WITHIN`].
const ATTEMPTS_MIN: usize = 3;
const RETRIES_WITHIN: Duration = Duration::from_secs(5);
const RETRY: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(50), max: Duration::from_millis(500) };
/// Timeout for a map, and for a node's answers about the cut.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// A volume to cut.
#[derive(Clone, Debug)]
pub(crate) struct CutRequest {
    pub(crate) volume: VolumeId,
    /// [`UploadSource::basis`] of the parent snapshot, if there is one. If it is empty, everything is compared.
    pub(crate) parent_basis: Option<Vec<u8>>,
    pub(crate) parent_size: u64,
}

/// Some volumes at one moment. Their views last until all sources are dropped.
pub(crate) struct GroupCut {
    pub(crate) time: SystemTime,
    /// How long writes were held.
    pub(crate) pause: Duration,
    /// In the order of the requests.
    pub(crate) volumes: Vec<VolumeCut>,
}

/// One volume of a cut.
pub(crate) struct VolumeCut {
    pub(crate) volume: VolumeId,
    /// All stored bytes. Without a control plane, all chunks that were found, whole.
    pub(crate) size: u64,
    pub(crate) chunk_bytes: u64,
    /// The size that the volume has unless there is data beyond it.
    pub(crate) least_size: u64,
    pub(crate) facts: CutFacts,
    /// In order. An empty one at the end says that the volume may have been longer.
    pub(crate) doubts: Vec<v1::DoubtfulRange>,
    pub(crate) source: Box<dyn UploadSource>,
    /// What the source finds while it is read.
    pub(crate) unreadable: Arc<unreadable::UnreadableBlocks>,
}

/// A volume to cut, with what is known of it beforehand.
struct WantedVolume {
    volume: VolumeId,
    has_parent: bool,
    parent: Option<CutBasis>,
    parent_size: u64,
    known: Option<Geometry>,
    /// A finished restore may have left a chunk beyond the known size.
    known_chunks: u32,
    base: Option<(VolumeId, u64)>,
}

/// A judged cut of one volume.
struct VolumePlan {
    geometry: Geometry,
    chunks: Vec<ChunkReadPlan>,
    least_size: u64,
    facts: CutFacts,
    doubts: Vec<v1::DoubtfulRange>,
    /// The chunks of which each node has a view.
    viewed: BTreeMap<NodeId, Vec<ChunkIndex>>,
    layers: ViewedLayers,
}

/// One attempt. Dropping it ends its views.
struct CutAttempt {
    views: Arc<OpenViews>,
    time: SystemTime,
    pause: Duration,
    /// The nodes that were asked, each with whether it held in time.
    nodes: Vec<(Arc<WorkerConnection>, bool)>,
    refusal: Option<String>,
}

/// Cuts volumes of one zone at one moment. Retries for some seconds until all are consistent, and then returns what
/// there is, with its grade.
///
/// # Errors
/// If nothing of a volume can be read, a volume does not exist, or nodes refuse the cut.
pub(crate) async fn take(
    access: &v1::GetSnapshotAccessResponse,
    control: Option<&ControlPlane>,
    volumes: &[CutRequest],
) -> Result<GroupCut, SnapshotError> {
    if !FeatureLevel(access.feature_level).allows(Feature::Snapshots) {
        let why = "snapshots need feature level 3; run `ashlar upgrade finalize`";
        return Err(SnapshotError::Cut(why.to_owned()));
    }
    if volumes.len() > CUT_VOLUMES_MAX {
        let why = format!("a group has at most {CUT_VOLUMES_MAX} volumes");
        return Err(SnapshotError::Cut(why));
    }
    let links = Arc::new(ZoneLinks::new(access)?);
    let wanted: Vec<WantedVolume> =
        volumes.iter().map(|request| WantedVolume::new(request, access)).collect();
    let (deadline, mut backoff) = (Instant::now() + RETRIES_WITHIN, Backoff::new(RETRY));
    for (timing, number) in ATTEMPTS.into_iter().zip(1..) {
        let attempt = CutAttempt::hold(&links, &wanted, timing).await;
        let plans =
            join_all(wanted.iter().map(|wanted| attempt.judge(&links, control, wanted))).await;
        let plans: Result<Vec<VolumePlan>, SnapshotError> = plans.into_iter().collect();
        let is_consistent = |plan: &VolumePlan| plan.facts.grade() == CutGrade::Consistent;
        let is_last =
            number == ATTEMPTS.len() || (number >= ATTEMPTS_MIN && Instant::now() >= deadline);
        match (plans, attempt.refusal.clone()) {
            (Err(error @ SnapshotError::Control(_)), _) => return Err(error),
            (Ok(plans), _) if plans.iter().all(is_consistent) => {
                return Ok(attempt.keep(&wanted, plans).await);
            }
            _ if !is_last => {}
            // Its replicas are not missing.
            (_, Some(refusal)) => return Err(SnapshotError::Cut(refusal)),
            (plans, None) => return Ok(attempt.keep(&wanted, plans?).await),
        }
        tracing::debug!(attempt = number, "the cut is not proven; retrying");
        drop(attempt);
        sleep(backoff.next_wait(SecureRng.next_u64())).await;
    }
    unreachable!("the last attempt returns")
}

impl WantedVolume {
    fn new(request: &CutRequest, access: &v1::GetSnapshotAccessResponse) -> Self {
        let id = request.volume.to_string();
        let known = access.volumes.iter().find(|volume| volume.id == id);
        Self {
            volume: request.volume,
            has_parent: request.parent_basis.is_some(),
            parent: request.parent_basis.as_deref().and_then(CutBasis::decode),
            parent_size: request.parent_size,
            known_chunks: known.map_or(0, |volume| volume.chunks),
            base: known.and_then(|volume| parse_local_snapshot_id(&volume.linked_to)),
            known: known
                .and_then(|volume| Geometry::new(volume.stored_bytes, volume.chunk_bytes).ok()),
        }
    }

    /// The geometry at the cut. Nodes do not know where a volume ends within its last chunk.
    fn geometry(&self, map: Option<&VolumeMap>, evidence: &CutEvidence<'_>) -> Option<Geometry> {
        let known = self.known.map_or(0, Geometry::size_bytes);
        if let Some(VolumeMap { geometry, configs, .. }) = map {
            // The map's size leaves out the bitmap of a restore.
            let stored = known.min(configs.len() as u64 * geometry.chunk_bytes());
            return Geometry::new(geometry.size_bytes().max(stored), geometry.chunk_bytes()).ok();
        }
        let last = evidence.last_chunk()?;
        let chunk_bytes = u64::from(last.layout().visible_blocks()) * BLOCK_SIZE as u64;
        let chunks = known.div_ceil(chunk_bytes.max(1)).max(u64::from(last.chunk.index.0) + 1);
        Geometry::new(chunks.checked_mul(chunk_bytes)?, chunk_bytes).ok()
    }

    fn plan(&self, map: Option<&VolumeMap>, evidence: &CutEvidence<'_>) -> Option<VolumePlan> {
        let geometry = self.geometry(map, evidence)?;
        // Writes beyond the parent's end may be older than the marks.
        let mut parent = self.parent.clone();
        if let Some(parent) = &mut parent {
            parent.forget(self.parent_size..geometry.size_bytes(), geometry.chunk_bytes());
        }
        let known = self.known.filter(|known| {
            map.is_none() && known.chunk_count().max(self.known_chunks) >= geometry.chunk_count()
        });
        let least_size = known.unwrap_or(geometry).size_bytes();
        Some(VolumePlan::new(
            geometry,
            least_size,
            &CutEvidence { parent: parent.as_ref(), ..*evidence },
        ))
    }
}

impl CutAttempt {
    /// Holds the volumes on all nodes that can be reached, and releases them.
    async fn hold(
        links: &Arc<ZoneLinks>,
        wanted: &[WantedVolume],
        (connect_millis, millis, answer_millis): (u64, u32, u64),
    ) -> Self {
        let connections = links.connect_all(Duration::from_millis(connect_millis)).await;
        let cut = CutId(SecureRng.next_u128());
        let views = OpenViews::new(
            Arc::clone(links),
            cut,
            connections.iter().map(|known| known.node).collect(),
        );
        let parent_cut = |wanted: &WantedVolume| wanted.parent.as_ref().map(|parent| parent.cut);
        let volumes = wanted.iter().map(|wanted| (wanted.volume, parent_cut(wanted))).collect();
        let (hold, begun) = (CutBody::Hold { volumes, millis }, Instant::now());
        let until = begun + Duration::from_millis(answer_millis);
        let answers = connections
            .iter()
            .map(|connection| timeout_at(until, connection.call(cut, hold.clone())));
        let answers = join_all(answers).await;
        // This is the moment of the cut. Answers that arrive later do not count.
        let (time, pause) =
            (SystemTime::now(), begun.elapsed().min(Duration::from_millis(millis.into())));
        let (mut nodes, mut refusal) = (Vec::new(), None);
        for (connection, answer) in connections.into_iter().zip(answers) {
            connection.tell(cut, CutBody::Release);
            if let Ok(Err(NodeCallError::Refused(reason))) = &answer {
                refusal = Some(format!("{} refuses the cut: {reason}", connection.node));
            }
            nodes.push((connection, matches!(answer, Ok(Ok(CutBody::Done)))));
        }
        Self { views, time, pause, nodes, refusal }
    }

    /// What a node has of a volume; `None` if it is silent.
    async fn describe(
        &self,
        connection: &WorkerConnection,
        volume: VolumeId,
        was_in_time: bool,
    ) -> Option<CutReport> {
        let mut report =
            CutReport { was_in_time, is_relayed: connection.is_relayed, ..CutReport::default() };
        let mut next = Some(ChunkIndex(0));
        while let Some(from) = next {
            let answer = connection.call_within(
                ANSWER_WITHIN,
                self.views.cut,
                CutBody::Describe { volume, from },
            );
            let Ok(CutBody::Described { node, replicas, next: rest }) = answer.await else {
                return None;
            };
            report.node = node;
            report
                .replicas
                .extend(replicas.into_iter().map(|replica| (replica.config.chunk.index, replica)));
            next = rest;
            if next.is_some_and(|next| next <= from) {
                return None;
            }
        }
        Some(report)
    }

    async fn judge(
        &self,
        links: &ZoneLinks,
        control: Option<&ControlPlane>,
        wanted: &WantedVolume,
    ) -> Result<VolumePlan, SnapshotError> {
        let volume = wanted.volume;
        let reports = self.nodes.iter().map(async |(connection, was_in_time)| {
            Some((connection.node, self.describe(connection, volume, *was_in_time).await?))
        });
        // The map first, so that the nodes have had time to adopt it.
        let map = read_map(control, volume).await?;
        let reports: BTreeMap<NodeId, CutReport> =
            join_all(reports).await.into_iter().flatten().collect();
        let evidence = CutEvidence {
            zone: &links.stores,
            reports: &reports,
            map: map.as_ref().map(|map| &map.configs[..]),
            parent: None,
        };
        let plan = wanted.plan(map.as_ref(), &evidence);
        plan.filter(|plan| plan.chunks.iter().any(|chunk| chunk.grade != ChunkGrade::Missing))
            .ok_or_else(|| {
                SnapshotError::Cut(format!(
                    "no replica of {volume} can be read{}",
                    links.failures()
                ))
            })
    }

    /// Narrows the views to what will be read, and closes the others.
    async fn keep(self, wanted: &[WantedVolume], plans: Vec<VolumePlan>) -> GroupCut {
        let mut volumes = Vec::new();
        for (wanted, plan) in wanted.iter().zip(plans) {
            let VolumePlan { geometry, chunks, least_size, facts, doubts, viewed, layers } = plan;
            let source = VolumeViews::new(
                Arc::clone(&self.views),
                (wanted.volume, geometry),
                wanted.has_parent,
                chunks,
                ViewedLayers { base: wanted.base, ..layers },
            );
            join_all(viewed.iter().map(|(node, chunks)| source.narrow(*node, chunks))).await;
            let (size, chunk_bytes) = (geometry.size_bytes(), geometry.chunk_bytes());
            volumes.push(VolumeCut {
                volume: wanted.volume,
                size,
                chunk_bytes,
                least_size,
                facts,
                doubts,
                unreadable: Arc::clone(&source.unreadable),
                source: Box::new(source),
            });
        }
        GroupCut { time: self.time, pause: self.pause, volumes }
    }
}

fn layers_in(evidence: &CutEvidence<'_>) -> ViewedLayers {
    let replicas = evidence.reports.values().flat_map(|report| report.replicas.values());
    let layouts = replicas.filter_map(|it| {
        let layout = it.config.layout();
        Some(((it.replica.node, it.config.chunk.index), (layout.lanes()?, layout.has_base())))
    });
    ViewedLayers { lanes: layouts.collect(), ..Default::default() }
}

/// The base of a clone with this geometry. It holds no write of the parent.
async fn base(
    links: &Arc<ZoneLinks>,
    (volume, snapshot): (VolumeId, u64),
    geometry: Geometry,
) -> Result<Box<VolumeViews>, SnapshotError> {
    let parent = Some(CutBasis { cut: CutId::UNMARKED, ..Default::default() });
    let wanted = WantedVolume {
        known_chunks: 0,
        volume,
        has_parent: false,
        parent,
        parent_size: 0,
        known: Some(geometry),
        base: None,
    };
    let attempt = CutAttempt::hold(links, std::slice::from_ref(&wanted), (300, 0, 1_000)).await;
    let VolumePlan { chunks, viewed, layers, .. } = attempt.judge(links, None, &wanted).await?;
    let layers = ViewedLayers { snapshot: Some(snapshot), ..layers };
    let views = VolumeViews::new(attempt.views, (volume, geometry), false, chunks, layers);
    join_all(viewed.iter().map(|(node, chunks)| views.narrow(*node, chunks))).await;
    Ok(Box::new(views))
}

/// The volume's map; `None` if the control plane does not answer.
async fn read_map(
    control: Option<&ControlPlane>,
    volume: VolumeId,
) -> Result<Option<VolumeMap>, ControlError> {
    let Some(mut control) = control.cloned() else { return Ok(None) };
    match timeout(ANSWER_WITHIN, control.map(&volume.to_string(), &[], ANSWER_WITHIN)).await {
        Ok(Ok(answer)) => Ok(Some(answer.map)),
        Ok(Err(error)) if error.reason() == Some(Reason::VolumeNotFound) => Err(error),
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}

impl VolumePlan {
    fn new(geometry: Geometry, least_size: u64, evidence: &CutEvidence<'_>) -> Self {
        let (size, chunk_bytes) = (geometry.size_bytes(), geometry.chunk_bytes());
        let doubt = |offset: u64, length: u64, kind: v1::DoubtKind| v1::DoubtfulRange {
            offset,
            length: length.min(size.saturating_sub(offset)),
            kind: kind.into(),
            ..Default::default()
        };
        let (mut chunks, mut doubts) = (Vec::new(), Vec::new());
        for index in (0..geometry.chunk_count()).map(ChunkIndex) {
            let (plan, start) = (evidence.plan(index), u64::from(index.0) * chunk_bytes);
            match plan.grade {
                ChunkGrade::Proven => {
                    let view =
                        |node| evidence.reports.get(&node)?.replicas.get(&index)?.view.as_ref();
                    let views = plan.views.iter().filter_map(|chosen| view(chosen.basis.source));
                    doubts.extend(views.flat_map(|view| &view.uncommitted).map(|range| {
                        let bytes = views::bytes_of(start, *range);
                        doubt(bytes.start, bytes.end - bytes.start, v1::DoubtKind::Uncommitted)
                    }));
                }
                ChunkGrade::Unproven => {
                    doubts.push(doubt(start, chunk_bytes, v1::DoubtKind::Unproven))
                }
                ChunkGrade::Stale => doubts.push(doubt(start, chunk_bytes, v1::DoubtKind::Stale)),
                ChunkGrade::Missing => {
                    doubts.push(doubt(start, chunk_bytes, v1::DoubtKind::Missing))
                }
            }
            chunks.push(plan);
        }
        let facts = CutFacts {
            worst_chunk: chunks
                .iter()
                .map(|chunk| chunk.grade)
                .max()
                .unwrap_or(ChunkGrade::Missing),
            is_extent_proven: evidence.is_size_proven(),
            is_at_risk: false,
            has_lost_blocks: false,
        };
        doubts.extend((!facts.is_extent_proven).then(|| doubt(size, 0, v1::DoubtKind::Unproven)));
        doubts.sort_by_key(|doubt| doubt.offset);
        doubts.dedup_by(|next, last| {
            let joins = next.kind == last.kind && next.offset <= last.offset + last.length;
            if joins {
                last.length = last.length.max(next.offset + next.length - last.offset);
            }
            joins
        });
        let viewed = evidence
            .reports
            .iter()
            .map(|(node, report)| (*node, report.replicas.keys().copied().collect()));
        Self {
            geometry,
            chunks,
            least_size,
            facts,
            doubts,
            viewed: viewed.collect(),
            layers: layers_in(evidence),
        }
    }
}
