//! The judgement of a cut, from the reports of real secondaries on nodes 2 and 3. Their primary is silent.

use crate::zone::node::{TestNode, block, chunk, config, lsn, mirror, order, replica, term};
use crate::zone::store_of;
use crate::zone::worker::ViewedNode;
use ashlar_client_core::cut::{ChunkGrade, ChunkReadPlan, CutBasis, CutEvidence, CutReport};
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::cut::{CutId, ViewNeed};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, Epoch, Lsn, NodeId, StoreId};
use std::collections::BTreeMap;
use std::time::Duration;

fn secondary(number: u32) -> ViewedNode {
    let (mut node, term) = (TestNode::with(number, config(1)).0, term(1, 1));
    node.peer_says(1, DataMessage::Collect { config: Box::new(config(1)), term });
    let (chunk, epoch) = (chunk(), Epoch(1));
    node.peer_says(
        1,
        DataMessage::OpenTerm { chunk, epoch, term, base: Lsn::ZERO, overwrite: vec![] },
    );
    let mut viewed = ViewedNode::new(node);
    commit(&mut viewed, 0);
    viewed
}

/// The write with this number goes to the block with this number.
fn mirror_write(viewed: &mut ViewedNode, number: u8) {
    viewed
        .node
        .peer_says(1, mirror(1, lsn(term(1, 1), number.into()), block(number.into(), number)));
    viewed.node.sync();
}

fn commit(viewed: &mut ViewedNode, number: u64) {
    viewed.node.peer_says(
        1,
        DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: lsn(term(1, 1), number) },
    );
}

/// A zone of this many nodes, some of which have answered.
struct Judged {
    zone: BTreeMap<NodeId, Vec<StoreId>>,
    reports: BTreeMap<NodeId, CutReport>,
    map: Option<Vec<ChunkConfig>>,
    parent: Option<CutBasis>,
}

impl Judged {
    fn new(
        nodes: u32,
        reports: impl IntoIterator<Item = (u32, CutReport)>,
        map: Option<ChunkConfig>,
    ) -> Self {
        Self {
            zone: (1..=nodes).map(|node| (NodeId(node), vec![store_of(node)])).collect(),
            reports: reports.into_iter().map(|(node, report)| (NodeId(node), report)).collect(),
            map: map.map(|config| vec![config]),
            parent: None,
        }
    }

    fn evidence(&self) -> CutEvidence<'_> {
        CutEvidence {
            zone: &self.zone,
            reports: &self.reports,
            map: self.map.as_deref(),
            parent: self.parent.as_ref(),
        }
    }

    fn plan(&self) -> ChunkReadPlan {
        self.evidence().plan(chunk().index)
    }

    /// The grade, and the nodes to read from.
    fn verdict(&self) -> (ChunkGrade, Vec<u32>) {
        let plan = self.plan();
        (plan.grade, plan.views.iter().map(|view| view.basis.source.0).collect())
    }

    fn report(&mut self, node: u32) -> &mut CutReport {
        self.reports.get_mut(&NodeId(node)).unwrap()
    }
}

fn without_2() -> ChunkConfig {
    ChunkConfig {
        in_sync: vec![replica(1), replica(3)],
        stale: vec![(replica(2), Default::default())],
        ..config(2)
    }
}

#[test]
fn one_intact_view_and_the_map_prove_a_cut_without_a_primary() {
    let report = secondary(2).cut(1, None);
    let mut judged = Judged::new(3, [(2, report)], Some(config(1)));
    assert_eq!(judged.verdict(), (ChunkGrade::Proven, vec![2]));
    judged.report(2).was_in_time = false;
    assert_eq!(
        judged.verdict().0,
        ChunkGrade::Unproven,
        "it may have writes that were submitted later"
    );
    judged.reports.clear();
    assert_eq!(judged.verdict(), (ChunkGrade::Missing, vec![]));
}

#[test]
fn a_hold_that_has_let_a_write_through_proves_nothing() {
    let (mut late, mut other) = (secondary(2), secondary(3));
    late.hold(1, None);
    late.node.tick_after(Duration::from_millis(50));
    mirror_write(&mut late, 1);
    let late = late.release(1);
    assert_eq!(
        Judged::new(3, [(2, late.clone())], Some(config(1))).verdict().0,
        ChunkGrade::Unproven
    );
    let judged = Judged::new(3, [(2, late), (3, other.cut(1, None))], Some(config(1)));
    assert_eq!(judged.verdict(), (ChunkGrade::Proven, vec![3]));
}

#[test]
fn a_replica_that_may_have_been_removed_unawares_is_not_proven() {
    let alone = || [(2, secondary(2).cut(1, None))];
    assert_eq!(Judged::new(3, alone(), None).verdict().0, ChunkGrade::Unproven);
    assert_eq!(Judged::new(3, alone(), Some(config(2))).verdict().0, ChunkGrade::Unproven);
    assert_eq!(Judged::new(3, alone(), Some(without_2())).verdict().0, ChunkGrade::Stale);
    let mut informed = secondary(3);
    informed.feed(order(ControlDown::Configs(vec![without_2()])));
    let both = alone().into_iter().chain([(3, informed.cut(1, None))]);
    let why = "the silent primary may have served reads alone";
    assert_eq!(Judged::new(3, both, None).verdict(), (ChunkGrade::Unproven, vec![3]), "{why}");
}

#[test]
fn a_change_of_other_replicas_breaks_no_cut_but_leaving_and_returning_does() {
    let learning = ChunkConfig { stale: vec![], learners: vec![replica(2)], ..without_2() };
    let elected = ChunkConfig { primary: replica(3), elected: Epoch(3), ..config(3) };
    for (number, configs, grade) in [
        (3, vec![without_2(), config(3)], ChunkGrade::Proven),
        (2, vec![learning, config(3)], ChunkGrade::Unproven),
        (2, vec![elected], ChunkGrade::Unproven),
    ] {
        let (mut viewed, map) = (secondary(number), configs.last().cloned());
        viewed.hold(1, None);
        viewed.feed(order(ControlDown::Configs(configs)));
        assert_eq!(Judged::new(9, [(number, viewed.release(1))], map).verdict().0, grade);
    }
}

#[test]
fn without_a_control_plane_the_size_is_proven_if_too_few_nodes_to_acknowledge_are_unheard() {
    let both =
        |nodes| Judged::new(nodes, [2, 3].map(|node| (node, secondary(node).cut(1, None))), None);
    assert!(both(3).evidence().is_size_proven());
    let doubts: [fn(&mut Judged); 4] = [
        |judged| drop(judged.zone.insert(NodeId(4), vec![])),
        |judged| judged.report(3).node.peers.push(NodeId(4)),
        |judged| judged.report(3).node.has_lost_data = true,
        |judged| judged.zone.get_mut(&NodeId(3)).unwrap().push(StoreId(99)),
    ];
    for doubt in doubts {
        let mut judged = both(3);
        doubt(&mut judged);
        assert!(!judged.evidence().is_size_proven());
    }
}

#[test]
fn all_replicas_prove_their_chunk_but_not_that_the_volume_has_not_grown() {
    let primary = ViewedNode::new(TestNode::with(1, config(1)).0).cut(1, None);
    let reports = [(1, primary), (2, secondary(2).cut(1, None)), (3, secondary(3).cut(1, None))];
    let judged = Judged::new(9, reports, None);
    assert_eq!(
        (judged.verdict().0, judged.evidence().is_size_proven()),
        (ChunkGrade::Proven, false)
    );
}

#[test]
fn a_view_behind_a_committed_position_is_not_read_and_the_longest_history_is() {
    let (mut behind, mut ahead) = (secondary(2), secondary(3));
    mirror_write(&mut ahead, 1);
    let unproven = Judged::new(9, [(2, behind.cut(1, None)), (3, ahead.cut(1, None))], None);
    assert_eq!(unproven.verdict(), (ChunkGrade::Unproven, vec![3]));
    commit(&mut ahead, 1);
    let restored =
        Judged::new(3, [(2, behind.cut(2, None)), (3, ahead.cut(2, None))], Some(config(1)));
    assert_eq!(restored.verdict(), (ChunkGrade::Proven, vec![3]));
}

/// Cuts while only `ahead` has write 1, and reads node 2. At the next cut only node 3 is reached. Returns the
/// blocks that are candidates.
fn candidates_at_another_replica(ahead: usize, map: Option<ChunkConfig>) -> Vec<(u32, u32, bool)> {
    let mut nodes = [secondary(2), secondary(3)];
    mirror_write(&mut nodes[ahead], 1);
    let first = Judged::new(9, (2..).zip(nodes.iter_mut().map(|node| node.cut(1, None))), map);
    let read = first.plan().views.swap_remove(0).basis;
    assert_eq!(read.source, NodeId(2));
    let basis = CutBasis { cut: CutId(1), chunks: [(chunk().index, read)].into() };
    let other = &mut nodes[1];
    let mut second = Judged::new(9, [(3, other.cut(2, Some(1)))], Some(config(1)));
    second.parent = CutBasis::decode(&basis.encode());
    second.plan().need_at(NodeId(3)).into_iter().for_each(|need| other.narrow(2, need));
    other.list(2)
}

#[test]
fn writes_that_only_one_replica_had_at_the_parents_cut_are_candidates() {
    assert_eq!(candidates_at_another_replica(1, Some(config(1))), [(1, 1, false)]);
    assert_eq!(candidates_at_another_replica(0, Some(config(1))), [(1, 1, true)]);
    assert_eq!(
        candidates_at_another_replica(0, None),
        [(0, 16, true)],
        "unproven views may differ anywhere"
    );
}

#[test]
fn an_unchanged_chunk_needs_no_view_and_a_restarted_replica_all_of_it() {
    let mut viewed = secondary(2);
    let read = Judged::new(3, [(2, viewed.cut(1, None))], Some(config(1)))
        .plan()
        .views
        .swap_remove(0)
        .basis;
    let parent = CutBasis { cut: CutId(1), chunks: [(chunk().index, read)].into() };
    let need = |viewed: &mut ViewedNode| {
        let judged = Judged::new(3, [(2, viewed.cut(2, Some(1)))], Some(config(1)));
        Judged { parent: Some(parent.clone()), ..judged }.plan().need_at(NodeId(2))
    };
    assert_eq!(need(&mut viewed), Some(ViewNeed::Nothing));
    assert_eq!(need(&mut ViewedNode::new(TestNode::new(2, 2, viewed.node.crash()).0)), None);
    // The volume has grown within the chunk, or only beyond it.
    for (grown, is_kept) in [(8..16, false), (16..32, true), (8..8, true)] {
        let mut parent = parent.clone();
        parent.forget(grown, 16);
        assert_eq!(parent.chunks.contains_key(&chunk().index), is_kept);
    }
    let bytes = parent.encode();
    assert!((0..bytes.len()).all(|end| CutBasis::decode(&bytes[..end]).is_none()));
}
