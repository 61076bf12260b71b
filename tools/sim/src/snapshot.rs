//! A snapshot worker that cuts the first volume again and again, and checks what it reads (design.md section 14).
//!
//! Nodes and the judgement of a cut are real. The worker has worse luck than a real one: it misses some nodes, reaches
//! others late or through a relay, often has no control plane, and abandons some snapshots. Rules:
//! - `wrong snapshot`: the parent with the candidates applied differs from what the replica held at the cut. Either a
//!   view has returned other content, or the candidates miss a change.
//! - `inconsistent cut`: a proven chunk, or any of a consistent snapshot, lacks a write acknowledged before the cut, or has
//!   one submitted after it. Or a consistent snapshot has a chunk that is missing or that a salvage has set back.

mod catalog;
mod shell;

use crate::checker::{BlockKey, CellVersions};
use crate::client::attached::FIRST;
use crate::faults::kinds::FaultKind;
use crate::node::blocks::{Block, Blocks};
use crate::run::InjectedBug;
use crate::world::{SimEvent, World};
use ashlar_client_core::cut::{
    ChosenView, ChunkGrade, ChunkReadPlan, CutBasis, CutEvidence, CutFacts, CutFailure, CutGrade,
    CutReport,
};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::cut::{CutBody, CutId, CutMessage};
use ashlar_types::{
    BlockRange, ChunkConfig, ChunkId, ChunkIndex, NodeId, RequestId, StoreId, Time, VolumeId,
};
use catalog::SimCatalog;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub(crate) use shell::SnapshotEvent;

const HOLD_MILLIS: u32 = 40;
/// Longest wait for answers to `Hold`: often beyond the hold.
const HELD_WITHIN: Duration = Duration::from_millis(150);
/// Timeout of any other step.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The number of every `Hold`.
const HOLD_ID: RequestId = RequestId(0);

/// The blocks with data of each chunk.
type SnapshotImage = BTreeMap<ChunkIndex, BTreeMap<u32, Block>>;

/// The worker.
#[derive(Debug)]
pub(crate) struct SimWorker {
    /// Its own, so that it does not change which faults occur.
    rng: SeededRng,
    until: Time,
    /// Numbers cuts, requests and timers. Only the newest timer counts.
    last: u64,
    timer: u64,
    parent: Option<(CutBasis, SnapshotImage)>,
    cut: SimCut,
    catalog: SimCatalog,
    wires: shell::WorkerWires,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CutStep {
    #[default]
    Idle,
    Holding,
    Describing,
    Narrowing,
    Reading(RequestId),
}

/// The snapshot in progress.
#[derive(Debug, Default)]
struct SimCut {
    id: CutId,
    volume: Option<VolumeId>,
    step: CutStep,
    /// For each node that is reached, the node to which requests are sent.
    routes: BTreeMap<NodeId, NodeId>,
    /// Answers that the step waits for.
    awaited: usize,
    in_time: Vec<NodeId>,
    reports: BTreeMap<NodeId, CutReport>,
    /// What each store held when its node opened the views.
    truth: BTreeMap<StoreId, Blocks>,
    /// The least and the highest versions that each block may have.
    bounds: BTreeMap<u64, (CellVersions, u64)>,
    /// The chunks still to read, each with the views that are left.
    plans: VecDeque<(ChunkIndex, ChunkReadPlan)>,
    /// Requests for the first of them that are still to be sent.
    requests: VecDeque<CutBody>,
    /// Known once it is judged.
    grade: Option<CutGrade>,
    basis: CutBasis,
    image: SnapshotImage,
}

impl SimWorker {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: SeededRng::stream(seed, "snapshots"),
            until: Time::ZERO,
            last: 0,
            timer: 0,
            parent: None,
            cut: SimCut::default(),
            catalog: SimCatalog::new(seed),
            wires: shell::WorkerWires::default(),
        }
    }

    fn draw(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.rng.below(u64::try_from(max.as_micros()).unwrap_or(u64::MAX)))
    }

    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

impl World {
    /// Takes snapshots while faults occur, if the seed has drawn that.
    pub(crate) fn schedule_snapshots(&mut self, storm: Duration) {
        if self.swarm.kinds.contains(FaultKind::Snapshots) {
            self.worker.until = self.now + storm;
            self.tally.count_injection(FaultKind::Snapshots.name());
            self.begin_step(CutStep::Idle, PAUSE_MAX);
        }
    }

    fn begin_step(&mut self, step: CutStep, within: Duration) {
        (self.worker.cut.step, self.worker.timer) = (step, self.worker.number());
        self.schedule_in(within, SimEvent::Snapshot(SnapshotEvent::Timer(self.worker.timer)));
    }

    /// A step has all its answers, or has timed out.
    fn end_step(&mut self) {
        match (self.worker.cut.step, self.worker.cut.volume) {
            (CutStep::Idle, _) | (_, None) => self.hold_volume(),
            (CutStep::Holding, Some(volume)) => self.release_volume(volume),
            (CutStep::Describing, Some(volume)) => self.judge_cut(volume),
            (CutStep::Narrowing, Some(volume)) => self.open_chunk(volume),
            (CutStep::Reading(_), Some(volume)) => self.lose_view(volume),
        }
    }

    fn ask_all(&mut self, body: &CutBody) {
        let id = if matches!(body, CutBody::Hold { .. }) {
            HOLD_ID
        } else {
            RequestId(self.worker.number())
        };
        self.worker.cut.awaited = self.worker.cut.routes.len();
        for node in self.worker.cut.routes.clone().into_keys() {
            self.ask_node(node, id, body.clone());
        }
    }

    fn hold_volume(&mut self) {
        let Some(volume) = self.volume().filter(|_| self.now < self.worker.until) else { return };
        let (nodes, worker): (Vec<NodeId>, _) =
            (self.nodes.keys().copied().collect(), &mut self.worker);
        worker.cut =
            SimCut { id: CutId(worker.number().into()), volume: Some(volume), ..SimCut::default() };
        let millis = u64::try_from(self.now.since(Time::ZERO).as_millis()).unwrap_or(u64::MAX);
        worker.catalog.begin(worker.cut.id.0, millis);
        for (node, other) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
            match worker.rng.below(8) {
                0 => None,
                1 => worker.cut.routes.insert(*node, *other),
                _ => worker.cut.routes.insert(*node, *node),
            };
        }
        let (parent, within) =
            (worker.parent.as_ref().map(|(basis, _)| basis.cut), worker.draw(HELD_WITHIN));
        self.ask_all(&CutBody::Hold { volumes: vec![(volume, parent)], millis: HOLD_MILLIS });
        self.begin_step(CutStep::Holding, within);
    }

    fn release_volume(&mut self, volume: VolumeId) {
        self.worker.cut.bounds = self.checker.bounds_of(FIRST).collect();
        self.ask_all(&CutBody::Release);
        self.ask_all(&CutBody::Describe { volume, from: ChunkIndex(0) });
        self.begin_step(CutStep::Describing, ANSWER_WITHIN);
    }

    fn judge_cut(&mut self, volume: VolumeId) {
        let map: Vec<ChunkConfig> = self
            .control
            .configs()
            .filter(|config| config.chunk.volume == volume)
            .cloned()
            .collect();
        // A real worker's read is linearizable: it gets no map from members that are behind.
        let is_current = map.iter().all(|config| {
            self.watch.config(config.chunk).is_none_or(|newest| newest.epoch <= config.epoch)
        });
        let nodes = self.control.state().into_iter().flat_map(|state| state.nodes());
        let zone = nodes.map(|record| (record.node, record.stores.to_vec())).collect();
        let is_at_risk =
            self.control.state().is_some_and(|state| state.at_risk(volume).next().is_some());
        let SimWorker { rng, parent, cut, .. } = &mut self.worker;
        let evidence = CutEvidence {
            zone: &zone,
            reports: &cut.reports,
            map: (rng.chance(1, 2) && is_current).then_some(&map[..]),
            parent: parent.as_ref().map(|(basis, _)| basis),
        };
        cut.plans = map
            .iter()
            .map(|config| (config.chunk.index, evidence.plan(config.chunk.index)))
            .collect();
        let worst_chunk =
            cut.plans.iter().map(|(_, plan)| plan.grade).max().unwrap_or(ChunkGrade::Missing);
        let is_extent_proven = evidence.is_size_proven();
        let grade =
            CutFacts { worst_chunk, is_extent_proven, is_at_risk, has_lost_blocks: false }.grade();
        (cut.grade, cut.basis.cut, cut.awaited) = (Some(grade), cut.id, cut.reports.len());
        if grade == CutGrade::Consistent && (is_at_risk || worst_chunk == ChunkGrade::Missing) {
            let detail =
                format!("cut {} is consistent, but lacks a chunk or has one at risk", cut.id.0);
            self.checker.violated(self.now, "inconsistent cut", detail);
        }
        for node in self.worker.cut.reports.keys().copied().collect::<Vec<_>>() {
            let needs = self
                .worker
                .cut
                .plans
                .iter()
                .filter_map(|(index, plan)| Some((*index, plan.need_at(node)?)));
            let (body, id) = (
                CutBody::Narrow { volume, views: needs.collect() },
                RequestId(self.worker.number()),
            );
            self.ask_node(node, id, body);
        }
        self.begin_step(CutStep::Narrowing, ANSWER_WITHIN);
    }

    /// The chunk and the view that are being read.
    fn current_view(&self) -> Option<(ChunkIndex, &ChunkReadPlan, Option<&ChosenView>)> {
        self.worker.cut.plans.front().map(|(index, plan)| (*index, plan, plan.views.first()))
    }

    /// Begins the next chunk from its parent's content, or ends the snapshot.
    fn open_chunk(&mut self, volume: VolumeId) {
        let Some((index, plan, _)) = self.current_view() else { return self.end_snapshot(true) };
        let (is_missing, is_unchanged) = (plan.grade == ChunkGrade::Missing, plan.is_unchanged());
        let SimWorker { parent, cut, .. } = &mut self.worker;
        let before =
            parent.as_ref().and_then(|(_, image)| image.get(&index)).filter(|_| !is_missing);
        cut.image.insert(index, before.cloned().unwrap_or_default());
        cut.requests.clear();
        if is_unchanged {
            self.tally.note("chunks known to be unchanged");
        } else if !is_missing {
            cut.requests.push_back(CutBody::List { chunk: ChunkId { volume, index }, from: 0 });
        }
        self.continue_chunk(volume);
    }

    fn continue_chunk(&mut self, volume: VolumeId) {
        let request = self.worker.cut.requests.pop_front();
        let node = self.current_view().and_then(|(.., view)| Some(view?.basis.source));
        if let Some((node, body)) = node.zip(request) {
            let id = RequestId(self.worker.number());
            self.ask_node(node, id, body);
            return self.begin_step(CutStep::Reading(id), 4 * ANSWER_WITHIN);
        }
        if let Some((index, ChunkReadPlan { grade, views })) = self.worker.cut.plans.pop_front()
            && let Some(ChosenView { basis, need }) = views.into_iter().next()
        {
            self.tally.add_to("chunks read by their marks", need.is_some().into());
            self.check_snapshot_chunk(ChunkId { volume, index }, basis.source, grade);
            self.worker.cut.basis.chunks.insert(index, basis);
        }
        // Through the queue, as a volume may have too many chunks for recursion.
        self.begin_step(CutStep::Narrowing, Duration::ZERO);
    }

    fn lose_view(&mut self, volume: VolumeId) {
        self.tally.note("views lost");
        match self.worker.cut.plans.front_mut().map(|(_, plan)| &mut plan.views) {
            Some(views) if views.len() > 1 => {
                views.remove(0);
                self.open_chunk(volume);
            }
            _none_left => self.end_snapshot(false),
        }
    }

    fn end_snapshot(&mut self, is_complete: bool) {
        self.ask_all(&CutBody::End);
        let SimCut { id, grade, basis, mut image, plans, .. } =
            core::mem::take(&mut self.worker.cut);
        if let Some(grade) = grade.filter(|_| is_complete && self.worker.rng.chance(3, 4)) {
            self.tally.note("snapshots published");
            self.worker.parent = CutBasis::decode(&basis.encode()).map(|basis| (basis, image));
            if let Err((rule, detail)) = self.worker.catalog.publish(id.0, grade) {
                self.checker.violated(self.now, rule, detail);
            }
        } else if self.worker.catalog.fail(if is_complete {
            CutFailure::Doubtful
        } else {
            CutFailure::ViewLost
        }) && self.worker.catalog.rng.chance(1, 2)
        {
            // A checkpoint: the next cut builds on the chunks that this one has finished.
            self.tally.note("checkpoints");
            plans.front().iter().for_each(|(unfinished, _)| drop(image.remove(unfinished)));
            let (basis, kept) = self.worker.parent.get_or_insert_default();
            for (index, blocks) in image {
                if kept.get(&index) != Some(&blocks) {
                    basis.forget(index.0.into()..u64::from(index.0) + 1, 1);
                    kept.insert(index, blocks);
                }
            }
        }
        let pause = self.worker.draw(PAUSE_MAX);
        self.begin_step(CutStep::Idle, pause);
    }

    fn on_cut_answer(&mut self, CutMessage { node, id, cut: of, body, .. }: CutMessage) {
        let cut = &mut self.worker.cut;
        let Some(volume) = cut.volume.filter(|_| of == cut.id) else { return };
        match (cut.step, body) {
            (CutStep::Holding, CutBody::Done) => cut.in_time.push(node),
            (CutStep::Describing, CutBody::Described { node: about, mut replicas, next: None }) => {
                for view in replicas.iter_mut().filter_map(|replica| replica.view.as_mut()) {
                    view.is_intact |= self.bug == InjectedBug::TrustHolds;
                }
                let replicas = replicas
                    .into_iter()
                    .map(|replica| (replica.config.chunk.index, replica))
                    .collect();
                let (was_in_time, is_relayed) =
                    (cut.in_time.contains(&node), cut.routes.get(&node) != Some(&node));
                cut.reports
                    .insert(node, CutReport { node: about, replicas, was_in_time, is_relayed });
            }
            (CutStep::Narrowing, CutBody::Done) if id != HOLD_ID && cut.awaited > 0 => {}
            (CutStep::Reading(asked), body) if asked == id => {
                return self.on_view_answer(volume, node, body);
            }
            _late => return,
        }
        cut.awaited -= 1;
        if cut.awaited == 0 {
            self.end_step();
        }
    }

    fn on_view_answer(&mut self, volume: VolumeId, node: NodeId, body: CutBody) {
        let Some((index, ..)) = self.current_view() else { unreachable!("a read of no chunk") };
        let (cut, chunk) = (&mut self.worker.cut, ChunkId { volume, index });
        let blocks = cut.image.entry(index).or_default();
        match body {
            CutBody::Listed { runs, next } => {
                for (run, is_hole) in runs {
                    blocks.extract_if(run.first..run.end(), |_, _| true).count();
                    let reads = run.pieces(IO_BLOCKS_MAX).filter(|_| !is_hole);
                    cut.requests
                        .extend(reads.map(|range: BlockRange| CutBody::Read { chunk, range }));
                }
                cut.requests.extend(next.map(|from| CutBody::List { chunk, from }));
            }
            CutBody::Content { data } => {
                blocks.extend(data.iter().filter_map(|(block, content)| Some((block, content?))));
                self.tally.add_to(
                    "view reads through a relay",
                    (cut.routes.get(&node) != Some(&node)).into(),
                );
            }
            _refused => return self.lose_view(volume),
        }
        self.continue_chunk(volume);
    }

    fn check_snapshot_chunk(&mut self, chunk: ChunkId, node: NodeId, grade: ChunkGrade) {
        let cut = &self.worker.cut;
        let found = cut.reports.get(&node).and_then(|report| report.replicas.get(&chunk.index));
        let (Some(found), Some(blocks)) = (found, cut.image.get(&chunk.index)) else {
            unreachable!("{chunk} was not read")
        };
        let sums: BTreeMap<u32, u32> =
            blocks.iter().map(|(block, (sum, _))| (*block, *sum)).collect();
        let is_intact = blocks.values().all(|(sum, bytes)| crc32c::crc32c(bytes) == *sum);
        if !is_intact
            || cut.truth.get(&found.replica.store).is_none_or(|truth| truth.sums(chunk) != sums)
        {
            let detail = format!("{chunk} is not what {node} held at cut {}", cut.id.0);
            return self.checker.violated(self.now, "wrong snapshot", detail);
        }
        // A restored disk looks intact (design.md 4.10), and an unaligned write may rest on a stale read (section 12).
        let is_exempt =
            self.snapshot.has_rolled_back(chunk, found.replica) || self.checker.clocks_apart;
        let client = &self.clients[FIRST].client;
        let is_claimed = grade == ChunkGrade::Proven || cut.grade == Some(CutGrade::Consistent);
        if !is_claimed || is_exempt || client.gone {
            return self.tally.note("chunks without proof");
        }
        self.tally.note("chunks proven");
        for (BlockKey { number, .. }, block) in client.blocks_of(chunk.index).zip(0..) {
            let (content, bounds) =
                (blocks.get(&block).map(|(_, bytes)| bytes), cut.bounds.get(&number));
            let Some((least, most)) = bounds.copied().or(content.map(|_| Default::default()))
            else {
                continue;
            };
            let versions = client.content().versions_of(number, &least, content);
            if !versions.is_some_and(|all| {
                all.iter().zip(least).all(|(version, least)| (least..=most).contains(version))
            }) {
                let detail = format!(
                    "block {number} at {node} has {versions:?}, not from {least:?} to {most}"
                );
                return self.checker.violated(self.now, "inconsistent cut", detail);
            }
        }
    }
}
