//! Judges a snapshot's cut of one volume from what the nodes report, and chooses the views to read (design.md
//! section 14).
//!
//! T is the moment at which the worker stops waiting for answers to `Hold`. A view is *proven* to have every write
//! acknowledged before T, and none submitted after it, if all of this holds:
//! - it was opened before T, and its hold was intact until `Release`;
//! - it reaches every position that a view opened before T knew to be committed;
//! - its replica is in sync at the newest epoch reported after T, which is the view's;
//! - no later epoch has committed a write. The control plane's map shows that. So do the nodes, if all in-sync
//!   replicas and learners of that epoch answer. One silent replica may have gone on alone: it cannot acknowledge a
//!   write, but it serves reads of the writes that were under way.

mod basis;
mod grade;
mod recut;
pub mod retention;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::message::cut::{NodeAtCut, ReplicaAtCut, ViewNeed, ViewState};
use ashlar_types::{ChunkConfig, ChunkIndex, NodeId, ReplicaId, StoreId};
use core::cmp::Reverse;

pub use basis::{ChunkBasis, CutBasis};
pub use grade::{CutFacts, CutGrade};
pub use recut::{CutFailure, RecutBudget};

/// Views kept per chunk: one to read, and one in case that is lost. Each costs its node a copy of what is overwritten.
const VIEWS_KEPT: usize = 2;

/// What a node has described of a volume after T.
#[derive(Clone, Debug, Default)]
pub struct CutReport {
    /// The node.
    pub node: NodeAtCut,
    /// Its replicas.
    pub replicas: BTreeMap<ChunkIndex, ReplicaAtCut>,
    /// Its answer to `Hold` arrived before T.
    pub was_in_time: bool,
    /// It is reached through a peer.
    pub is_relayed: bool,
}

/// All that is known of a cut of one volume.
#[derive(Clone, Copy, Debug)]
pub struct CutEvidence<'a> {
    /// The nodes of the zone with their stores, as last heard from the control plane.
    pub zone: &'a BTreeMap<NodeId, Vec<StoreId>>,
    /// The nodes that have answered.
    pub reports: &'a BTreeMap<NodeId, CutReport>,
    /// The configurations by chunk, from a linearizable read after T.
    pub map: Option<&'a [ChunkConfig]>,
    /// What the parent snapshot was read from.
    pub parent: Option<&'a CutBasis>,
}

/// How far a chunk's content can be trusted, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChunkGrade {
    /// It is what a power cut at T could have left.
    Proven,
    /// Its replica is in sync as far as anybody knows.
    Unproven,
    /// Its replica is known to have been left behind.
    Stale,
    /// No replica can be read.
    Missing,
}

/// How to read a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkReadPlan {
    /// The grade of each of the views.
    pub grade: ChunkGrade,
    /// The views to keep, best first.
    pub views: Vec<ChosenView>,
}

/// A view to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChosenView {
    /// Which of its blocks may differ from the parent; `None`: all.
    pub need: Option<ViewNeed>,
    /// What the next cut must know if this view is read.
    pub basis: ChunkBasis,
}

impl ChunkReadPlan {
    /// Whether the chunk is known to equal the parent, so that no view is read.
    #[must_use]
    pub fn is_unchanged(&self) -> bool {
        self.views.first().is_some_and(|view| view.need == Some(ViewNeed::Nothing))
    }

    /// What to tell a node of its view; `None`: it keeps all of it.
    #[must_use]
    pub fn need_at(&self, node: NodeId) -> Option<ViewNeed> {
        let view = self.views.iter().find(|view| view.basis.source == node);
        view.map_or(Some(ViewNeed::Nothing), |view| view.need.clone())
    }
}

impl CutEvidence<'_> {
    fn replicas(&self, index: ChunkIndex) -> impl Iterator<Item = (&CutReport, &ReplicaAtCut)> {
        self.reports.values().filter_map(move |report| Some((report, report.replicas.get(&index)?)))
    }

    /// The configuration of the last chunk that any node has.
    #[must_use]
    pub fn last_chunk(&self) -> Option<&ChunkConfig> {
        let lasts = self.reports.values().filter_map(|report| report.replicas.last_key_value());
        lasts.max_by_key(|(index, _)| **index).map(|(_, replica)| &replica.config)
    }

    /// Whether the volume cannot have acknowledged writes in chunks that nobody has reported.
    #[must_use]
    pub fn is_size_proven(&self) -> bool {
        self.map.is_some() || self.last_chunk().is_some_and(|config| self.are_few_unheard(config))
    }

    /// Whether a node has answered, and has all that it has stored of the chunk.
    fn is_heard(&self, node: NodeId, config: &ChunkConfig) -> bool {
        let Some(report) = self.reports.get(&node) else { return false };
        let named =
            config.replicas().filter(|replica| replica.node == node).map(|replica| replica.store);
        let mut stores = self.zone.get(&node).into_iter().flatten().copied().chain(named);
        !report.node.has_lost_data
            && stores.all(|store| report.node.stores.contains(&store))
            && report.replicas.get(&config.chunk.index).is_none_or(|replica| replica.is_sound)
    }

    /// Whether the other nodes are too few to have acknowledged a write alone.
    fn are_few_unheard(&self, config: &ChunkConfig) -> bool {
        // All nodes have nearly the same list, and comparing is cheaper than adding each.
        let mut lists: Vec<&Vec<NodeId>> =
            self.reports.values().map(|report| &report.node.peers).collect();
        lists.dedup();
        let named = config.in_sync.iter().chain(&config.learners).map(|replica| &replica.node);
        let nodes: BTreeSet<&NodeId> =
            lists.into_iter().flatten().chain(self.zone.keys()).chain(named).collect();
        nodes.into_iter().filter(|node| !self.is_heard(**node, config)).count()
            < config.copies_min_ahead().into()
    }

    /// Whether no epoch after this one, the newest reported, can have committed a write before T.
    fn is_newest(&self, config: &ChunkConfig, mapped: Option<&ChunkConfig>) -> bool {
        let has_answered = |named: &ReplicaId| {
            self.replicas(config.chunk.index)
                .any(|(_, found)| found.replica == *named && found.is_sound)
        };
        mapped.is_some_and(|mapped| mapped.epoch == config.epoch)
            || config.in_sync.iter().chain(&config.learners).all(has_answered)
    }

    /// The readable views of a chunk, each with its grade.
    fn graded(
        &self,
        index: ChunkIndex,
    ) -> Vec<(ChunkGrade, &CutReport, &ReplicaAtCut, &ViewState)> {
        let mapped = self.map.and_then(|map| map.get(index.0 as usize));
        let reported = self.replicas(index).map(|(_, replica)| &replica.config);
        let Some(newest) = reported.chain(mapped).max_by_key(|config| config.epoch) else {
            return Vec::new();
        };
        let is_newest = self.is_newest(newest, mapped);
        let views = || {
            self.replicas(index)
                .filter_map(|(report, found)| Some((report, found, found.view.as_ref()?)))
        };
        let in_time = views().filter(|(report, ..)| report.was_in_time);
        let committed = in_time.map(|(.., view)| view.committed).max().unwrap_or_default();
        let is_suspect = |replica| newest.is_stale(replica) && !newest.is_sound_stale(replica);
        let graded = views().filter(|(_, found, _)| !is_suspect(found.replica)).map(
            |(report, found, view)| {
                let is_current = view.is_in_sync
                    && newest.is_in_sync(found.replica)
                    && found.is_sound
                    && view.last >= committed;
                let is_proven =
                    report.was_in_time && view.is_intact && view.epoch == newest.epoch && is_newest;
                let grade = match (is_current, is_proven) {
                    (true, true) => ChunkGrade::Proven,
                    (true, false) => ChunkGrade::Unproven,
                    (false, _) => ChunkGrade::Stale,
                };
                (grade, report, found, view)
            },
        );
        graded.collect()
    }

    /// Grades a chunk, and chooses its views.
    #[must_use]
    pub fn plan(&self, index: ChunkIndex) -> ChunkReadPlan {
        let graded = self.graded(index);
        // Proven views are equally good. Of others, only those with the longest history are.
        let rank = |grade, view: &ViewState| {
            (grade, Reverse((grade != ChunkGrade::Proven).then_some(view.last)))
        };
        let Some(best) = graded.iter().map(|(grade, .., view)| rank(*grade, view)).min() else {
            return ChunkReadPlan { grade: ChunkGrade::Missing, views: Vec::new() };
        };
        let proven = graded.iter().filter(|(grade, ..)| *grade == ChunkGrade::Proven);
        let proven: Vec<_> = proven.map(|(.., found, view)| (found.replica.node, *view)).collect();
        let parent = self.parent.and_then(|parent| parent.chunks.get(&index));
        let mut views = Vec::new();
        for (_, report, found, view) in
            graded.iter().filter(|(grade, .., view)| rank(*grade, view) == best)
        {
            let node = found.replica.node;
            let need = parent.and_then(|parent| parent.need(node, view));
            let cost = need.as_ref().map_or(2, |need| u8::from(*need != ViewNeed::Nothing));
            // The primary also serves the client's reads. Odd chunks prefer the other secondary.
            let spread = if index.0.is_multiple_of(2) { node.0 } else { !node.0 };
            let order = (cost, report.is_relayed, found.config.primary.node == node, spread);
            views.push((order, ChosenView { need, basis: ChunkBasis::new(node, view, &proven) }));
        }
        views.sort_by_key(|(order, _)| *order);
        let views = views.into_iter().map(|(_, view)| view).take(VIEWS_KEPT).collect();
        let mut plan = ChunkReadPlan { grade: best.0, views };
        if plan.is_unchanged() {
            plan.views.truncate(1);
        }
        plan
    }
}
