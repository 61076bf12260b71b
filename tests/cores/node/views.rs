//! Holds, views and change marks of one node (design.md section 14).

mod pace;

use crate::zone::node::{
    CLIENT, TIMING, TestNode, acked, block, chunk, config, following, is_done, lsn, mirror, order,
    replica, serving, term, without_2_in_sync, write,
};
use crate::zone::store_of;
use crate::zone::worker::{HOLD_MILLIS, ViewedNode, fills, request};
use ashlar_client_core::cut::CutReport;
use ashlar_node_core::{ConnectionId, Endpoint, NodeInput, NodeTiming, SnapshotEffect};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::cut::{CUT_EXPIRES_AFTER, CutBody, CutMessage, CutRefusal, ViewNeed};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{BlockData, BlockRange, ChunkConfig, Lsn, NodeId};
use std::time::Duration;

const HOLD: Duration = Duration::from_millis(HOLD_MILLIS as u64);
const CHANGES: ViewNeed = ViewNeed::Changes { also: Vec::new() };

fn at(counter: u64) -> Lsn {
    lsn(term(1, 1), counter)
}

/// Node 2 as a secondary that has blocks 1 and 2, both committed.
fn secondary() -> ViewedNode {
    let mut viewed = ViewedNode::new(following().0);
    commit(&mut viewed, block(1, 11));
    commit(&mut viewed, block(2, 12));
    viewed
}

/// Mirrors the next write, and returns what is acknowledged.
fn next_write(viewed: &mut ViewedNode, data: BlockData) -> Option<Lsn> {
    let next = viewed.node.core.durable(chunk()).unwrap().last.next();
    viewed.node.peer_says(1, mirror(1, next, data));
    acked(&viewed.node.sync())
}

fn commit(viewed: &mut ViewedNode, data: BlockData) {
    let lsn = next_write(viewed, data).unwrap();
    viewed
        .node
        .peer_says(1, DataMessage::Committed { chunk: chunk(), epoch: config(1).epoch, lsn });
}

fn is_intact(report: &CutReport) -> bool {
    report.replicas[&chunk().index].view.as_ref().unwrap().is_intact
}

fn read(first: u32, count: u32) -> CutBody {
    CutBody::Read { chunk: chunk(), range: BlockRange::new(first, count) }
}

#[test]
fn a_held_secondary_acknowledges_nothing_beyond_its_view_until_the_release() {
    let mut viewed = secondary();
    viewed.hold(1, None);
    assert_eq!(next_write(&mut viewed, block(3, 13)), Some(at(2)));
    assert!(is_intact(&viewed.release(1)));
    assert_eq!(acked(&viewed.sent), Some(at(3)));
}

#[test]
fn a_held_primary_commits_nothing_beyond_its_view_until_the_release() {
    let mut viewed = ViewedNode::new(serving(config(1)));
    viewed.hold(1, None);
    viewed.node.client_says(write(7, 1, block(3, 13)));
    let sent = [viewed.node.sync(), viewed.node.ack(2, at(1)), viewed.node.ack(3, at(1))].concat();
    assert!(!is_done(&sent, 7));
    assert!(is_intact(&viewed.release(1)) && is_done(&viewed.sent, 7));
}

#[test]
fn a_hold_ends_by_itself_and_stays_intact_only_without_later_writes() {
    let (mut busy, mut idle) = (secondary(), secondary());
    busy.hold(1, None);
    next_write(&mut busy, block(3, 13));
    assert_eq!(acked(&busy.node.tick_after(HOLD)), Some(at(3)));
    assert!(!is_intact(&busy.release(1)));
    idle.hold(1, None);
    idle.node.tick_after(HOLD);
    assert!(is_intact(&idle.release(1)));
}

#[test]
fn a_hold_delays_no_new_term_and_is_broken_by_it() {
    let (mut viewed, new) = (secondary(), term(1, 2));
    viewed.hold(1, None);
    viewed.node.peer_says(1, DataMessage::Collect { config: Box::new(config(1)), term: new });
    let (chunk, epoch) = (chunk(), config(1).epoch);
    viewed.node.peer_says(
        1,
        DataMessage::OpenTerm { chunk, epoch, term: new, base: at(2), overwrite: vec![] },
    );
    assert_eq!(acked(&viewed.node.sync()), Some(Lsn::opening(new)));
    assert!(!is_intact(&viewed.release(1)));
}

#[test]
fn a_view_keeps_its_content_under_writes_and_trims_and_frees_its_space_at_the_end() {
    let mut viewed = secondary();
    viewed.cut(1, None);
    for data in [
        block(1, 21),
        block(1, 31),
        block(3, 23),
        BlockData::holes(BlockRange::new(2, 9)),
        block(2, 22),
    ] {
        commit(&mut viewed, data);
    }
    viewed.cut(2, None);
    commit(&mut viewed, block(1, 41));
    assert_eq!(viewed.read(1, 0, 5), Ok(vec![0, 11, 12, 0, 0]));
    assert_eq!(viewed.list(1), [(0, 1, true), (1, 2, false), (3, 13, true)]);
    assert_eq!(viewed.read(2, 0, 5), Ok(vec![0, 31, 22, 0, 0]));
    assert_eq!(viewed.scratch.len(), 3, "only first overwrites of data are saved");
    viewed.ask(1, CutBody::End).unwrap();
    viewed.narrow(2, ViewNeed::Nothing);
    assert!(viewed.scratch.is_empty());
    assert_eq!([1, 2].map(|cut| viewed.read(cut, 1, 1)), [const { Err(CutRefusal::NoView) }; 2]);
    commit(&mut viewed, block(2, 52));
    assert_eq!(viewed.node.snapshots, [], "without a view, a write has no effect on snapshots");
}

#[test]
fn a_read_waits_for_overwritten_blocks_that_are_still_being_read() {
    let mut viewed = secondary();
    viewed.cut(1, None);
    commit(&mut viewed, block(1, 21));
    viewed.receive(CLIENT, request(2, 1, read(1, 2)));
    viewed.run_effect(1);
    assert_eq!((viewed.node.snapshots.len(), viewed.answers.len()), (1, 0));
    viewed.run_effects();
    assert_eq!(fills(&viewed.answers[0].1.body), [11, 12]);
}

#[test]
fn a_view_that_cannot_be_saved_is_lost_and_the_write_is_acknowledged() {
    let short = NodeInput::Space { store: store_of(2), capacity_bytes: 1, used_bytes: 2 };
    for failure in 0..3 {
        let mut viewed = secondary();
        viewed.cut(1, None);
        viewed.is_scratch_full = failure == 0;
        assert_eq!(next_write(&mut viewed, block(1, 21)), Some(at(3)));
        if failure == 1 {
            viewed.feed(short.clone());
        }
        viewed.run_effects();
        if failure == 2 {
            viewed.feed(short.clone());
        }
        assert_eq!(viewed.read(1, 1, 1), Err(CutRefusal::NoScratchSpace), "{failure}");
        assert!(viewed.scratch.is_empty());
    }
}

#[test]
fn a_full_store_serves_a_view_that_nobody_overwrites() {
    let mut viewed = secondary();
    viewed.cut(1, None);
    viewed.feed(NodeInput::Space { store: store_of(2), capacity_bytes: 1, used_bytes: 2 });
    assert_eq!(viewed.read(1, 1, 2), Ok(vec![11, 12]));
}

#[test]
fn a_view_outlives_its_replica_becoming_stale_but_not_its_erasure() {
    let (mut viewed, [_, stale]) = (secondary(), without_2_in_sync());
    viewed.cut(1, None);
    viewed.feed(order(ControlDown::Configs(vec![stale])));
    assert_eq!(viewed.read(1, 1, 2), Ok(vec![11, 12]));
    viewed.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    assert_eq!(viewed.read(1, 1, 2), Err(CutRefusal::NoView));
}

#[test]
fn a_learner_has_no_view() {
    let (mut viewed, [learning, _]) = (secondary(), without_2_in_sync());
    viewed.feed(order(ControlDown::Configs(vec![learning])));
    assert_eq!(viewed.cut(1, None).replicas[&chunk().index].view, None);
}

#[test]
fn a_cut_lasts_while_it_is_renewed() {
    let mut viewed = secondary();
    viewed.cut(1, None);
    for _ in 0..3 {
        viewed.node.tick_after(CUT_EXPIRES_AFTER / 2);
        viewed.ask(1, CutBody::Renew).unwrap();
    }
    assert_eq!(viewed.read(1, 1, 1), Ok(vec![11]));
    viewed.node.tick_after(CUT_EXPIRES_AFTER);
    assert_eq!(viewed.read(1, 1, 1), Err(CutRefusal::NoView));
}

#[test]
fn a_narrowed_view_preserves_only_changes_and_refuses_the_rest() {
    let mut viewed = secondary();
    viewed.cut(1, None);
    viewed.narrow(1, ViewNeed::Nothing);
    commit(&mut viewed, block(2, 22));
    viewed.cut(2, Some(1));
    viewed.narrow(2, CHANGES);
    commit(&mut viewed, block(1, 21));
    assert_eq!(viewed.node.snapshots, []);
    assert_eq!(viewed.list(2), [(2, 1, false)]);
    assert_eq!(viewed.read(2, 1, 2), Err(CutRefusal::BadRequest));
}

#[test]
fn marks_outlast_any_number_of_cuts_that_never_became_snapshots() {
    let mut viewed = secondary();
    viewed.cut(1, None);
    for cut in 2..12 {
        viewed.ask(cut - 1, CutBody::End).unwrap();
        commit(&mut viewed, block(u32::try_from(cut).unwrap(), 9));
        viewed.cut(cut, Some(1));
    }
    viewed.narrow(11, CHANGES);
    assert_eq!(viewed.list(11), [(2, 10, false)]);
    let mut changed = |cut, parent| {
        viewed.cut(cut, Some(parent)).replicas[&chunk().index].view.clone().unwrap().has_changed
    };
    assert_eq!([changed(12, 11), changed(13, 1)], [Some(false), None]);
}

#[test]
fn requests_beyond_a_limit_are_refused() {
    let mut viewed = secondary();
    let hold = || CutBody::Hold { volumes: vec![(chunk().volume, None)], millis: u32::MAX };
    (1..=8).for_each(|cut| assert_eq!(viewed.ask(cut, hold()), Ok(CutBody::Done)));
    assert_eq!(
        [1, 9].map(|cut| viewed.ask(cut, hold())),
        [Err(CutRefusal::BadRequest), Err(CutRefusal::Busy)]
    );
    next_write(&mut viewed, block(3, 13));
    assert_eq!(acked(&viewed.node.tick_after(8 * HOLD)), Some(at(3)), "no hold is longer");
    for (first, count) in [(0, 0), (15, 2), (0, 257), (u32::MAX, u32::MAX)] {
        assert_eq!(viewed.read(1, first, count), Err(CutRefusal::BadRequest));
    }
    let beyond = viewed.ask(1, CutBody::List { chunk: chunk(), from: u32::MAX });
    assert_eq!(beyond, Ok(CutBody::Listed { runs: vec![], next: None }));
    viewed.feed(NodeInput::Level(FeatureLevel(2)));
    assert_eq!(viewed.ask(10, hold()), Err(CutRefusal::Level));
}

#[test]
fn a_node_relays_requests_to_a_peer_and_its_answers_back() {
    let mut relay = ViewedNode::new(TestNode::with(3, config(1)).0);
    let (mut target, worker) = (secondary(), Endpoint::Client(ConnectionId(77)));
    let peer = |node| Endpoint::Peer(NodeId(node), Network::Primary);
    let pass = |viewed: &mut ViewedNode, from, message: CutMessage| {
        viewed.receive(from, message);
        viewed.run_effects();
        viewed.answers.pop()
    };
    target.cut(1, None);
    let (to, relayed) = pass(&mut relay, worker, request(2, 1, read(1, 1))).unwrap();
    let (back, answer) = pass(&mut target, peer(3), relayed.clone()).unwrap();
    let (home, answer) = pass(&mut relay, peer(2), answer).unwrap();
    assert_eq!(([to, back, home], fills(&answer.body)), ([peer(2), peer(3), worker], vec![11]));
    assert_eq!(pass(&mut relay, peer(1), relayed), None, "nothing is relayed twice");
    let (_, unknown) = pass(&mut relay, worker, request(9, 1, CutBody::Renew)).unwrap();
    assert_eq!(unknown.body, CutBody::Refused { refusal: CutRefusal::Unreachable });
}

/// The reads of 1 MiB that a node begins in a second, if a worker always waits for some.
fn reads_in_a_second(config: ChunkConfig, mut each_tick: impl FnMut(&mut ViewedNode)) -> usize {
    let mut viewed = ViewedNode::new(TestNode::with(2, ChunkConfig { blocks: 256, ..config }).0);
    viewed.cut(1, None);
    each_tick(&mut viewed);
    (0..200).for_each(|_| viewed.receive(CLIENT, request(2, 1, read(0, 256))));
    let in_store = viewed
        .node
        .snapshots
        .iter()
        .filter(|(_, effect)| matches!(effect, SnapshotEffect::Read(..)));
    assert!(in_store.count() <= 2, "clients' reads wait behind these");
    for _ in 0..20 {
        each_tick(&mut viewed);
        viewed.node.tick_after(Duration::from_millis(50));
        viewed.run_effects();
    }
    viewed.answers.len()
}

#[test]
fn view_reads_yield_to_a_rebuild_and_keep_to_a_ceiling() {
    assert_eq!(reads_in_a_second(config(1), |_| {}), 200);
    let (chunk, epoch, learner_start) = (chunk(), config(1).epoch, term(1, 1).start);
    let copy = DataMessage::Copy {
        chunk,
        epoch,
        read_at: at(0),
        learner_start,
        number: 1,
        data: block(0, 1),
    };
    let beside_copies =
        reads_in_a_second(config(1), |viewed| drop(viewed.node.peer_says(1, copy.clone())));
    assert!((16..=36).contains(&beside_copies), "{beside_copies} MiB/s");
    TIMING.set(Some(NodeTiming { primary_bytes_per_second: 10 << 20, ..NodeTiming::default() }));
    let under_ceiling = reads_in_a_second(config(1), |_| {});
    assert!((4..=8).contains(&under_ceiling), "{under_ceiling} MiB/s");
}
