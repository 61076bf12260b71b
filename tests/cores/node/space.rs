//! A store on a full file system: writes that need space get no position, while trims, reads and overwrites continue
//! (design.md section 8).

use crate::zone::node::*;
use ashlar_node_core::{NodeInput, Record};
use ashlar_types::message::cluster::{Change, ControlDown};
use ashlar_types::message::data::{DataMessage, History, NotReady, Refusal};
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkConfig, Epoch, Generation, Lsn, NodeId, RequestId,
    StaleInfo, StartNumber, StoreId,
};
use bytes::Bytes;
use std::time::Duration;

const CAPACITY: u64 = 1 << 30;

fn reports_space(node: &mut TestNode, used_bytes: u64) {
    let capacity_bytes = CAPACITY;
    let store = StoreId(u128::from(node.number));
    node.feed(NodeInput::Space { store, capacity_bytes, used_bytes });
}

fn says_short(node: &mut TestNode, peer: u32, short: bool) {
    // Another store of the peer is always short of space, which must not affect this chunk.
    let mut short_of_space = vec![StoreId(77)];
    short_of_space.extend(short.then_some(StoreId(u128::from(peer))));
    node.peer_says(
        peer,
        DataMessage::Beat {
            number: 1,
            adopted: vec![],
            short_of_space,
            has_control: false,
            behind_millis: 0,
        },
    );
}

fn mirrored(sent: &[(NodeId, DataMessage)]) -> Vec<u64> {
    let mirror = |(to, message): &(NodeId, DataMessage)| match message {
        DataMessage::Mirror { lsn, .. } if *to == NodeId(2) => Some(lsn.counter),
        _ => None,
    };
    sent.iter().filter_map(mirror).collect()
}

fn trim(id: u64, at: u32) -> DataMessage {
    write(id, 1, BlockData::holes(BlockRange::new(at, 1)))
}

#[test]
fn writes_wait_for_the_own_store_while_trims_and_reads_pass_them() {
    let mut node = serving(config(1));
    reports_space(&mut node, CAPACITY + 1);
    assert!(mirrored(&node.client_says(write(1, 1, block(0, 1)))).is_empty());
    assert!(mirrored(&node.client_says(write(2, 1, block(1, 1)))).is_empty());
    assert_eq!(mirrored(&node.client_says(trim(3, 2))), [1], "it passes what waits");
    let range = BlockRange::new(0, 1);
    node.client_says(DataMessage::Read { id: RequestId(4), stamp: stamp(1), range });
    assert_eq!(node.reads.len(), 1, "so does a read");
    node.sync();
    node.ack(2, lsn(term(1, 1), 1));
    assert!(is_done(&node.ack(3, lsn(term(1, 1), 1)), 3));
    node.tick_after(Duration::from_millis(100));
    assert_eq!(
        node.journal.iter().filter(|r| matches!(r, Record::Write { .. })).count(),
        1,
        "still no room"
    );
    reports_space(&mut node, CAPACITY);
    let sent = node.tick_after(Duration::from_millis(100));
    assert_eq!(mirrored(&sent), [2, 3], "in the order in which they came");
}

#[test]
fn a_store_that_is_filled_to_what_it_promised_takes_writes() {
    let mut node = serving(config(1));
    reports_space(&mut node, CAPACITY);
    assert_eq!(mirrored(&node.client_says(write(1, 1, block(0, 1)))), [1]);
}

#[test]
fn first_writes_wait_at_the_write_limit_of_any_replica() {
    let mut node = serving(config(1));
    let peer_names = |node: &mut TestNode, number, short_of_space| {
        let (adopted, has_control, behind_millis) = (vec![], false, 0);
        node.peer_says(
            2,
            DataMessage::Beat { number, adopted, short_of_space, has_control, behind_millis },
        );
        mirrored(&node.tick_after(Duration::from_millis(50)))
    };
    node.feed(NodeInput::WriteLimit(Some(95)));
    reports_space(&mut node, CAPACITY / 100 * 96);
    assert!(mirrored(&node.client_says(write(1, 1, block(0, 1)))).is_empty());
    node.feed(NodeInput::WriteLimit(Some(98)));
    assert!(peer_names(&mut node, 1_000, vec![StoreId(!2)]).is_empty());
    assert_eq!(peer_names(&mut node, 1_001, vec![]), [1]);
}

fn refused(sent: &[(NodeId, DataMessage)]) -> Vec<u64> {
    let id = |(_, message): &(NodeId, DataMessage)| match message {
        DataMessage::Refused { id, refusal: Refusal::NotReady(NotReady::QueueFull) } => Some(id.0),
        _ => None,
    };
    sent.iter().filter_map(id).collect()
}

/// The store answers the one status query that is open: only this block has content.
fn status_answered(node: &mut TestNode, written: u32) -> Vec<(NodeId, DataMessage)> {
    let (ticket, range) = node.reads.pop().unwrap();
    assert_eq!(node.reads, []);
    let sums =
        BlockChecksums::Mixed(range.blocks().map(|at| (at == written).then_some(0)).collect());
    let content = Some(BlockData { range, sums, data: Bytes::new() });
    node.feed(NodeInput::BlocksRead { ticket, content })
}

/// A chunk of four parts, with a secondary whose store is full.
fn with_full_secondary() -> TestNode {
    let mut node = serving(ChunkConfig { blocks: 1_024, ..config(1) });
    says_short(&mut node, 2, true);
    node
}

#[test]
fn writes_over_what_has_content_go_on_and_those_that_need_room_are_refused() {
    let mut node = with_full_secondary();
    for (id, at) in [(1, 300), (2, 7), (3, 600)] {
        assert_eq!(node.client_says(write(id, 1, block(at, 1))), []);
    }
    node.tick_after(Duration::from_millis(50));
    node.tick_after(Duration::from_millis(50));
    let sent = status_answered(&mut node, 9);
    assert_eq!((mirrored(&sent), refused(&sent)), (vec![1], vec![1, 3]));
    assert_eq!(mirrored(&node.client_says(write(4, 1, block(8, 1)))), [2], "known from then on");
    assert_eq!(refused(&node.client_says(write(5, 1, block(300, 1)))), [5]);
    says_short(&mut node, 2, false);
    assert_eq!(mirrored(&node.client_says(write(6, 1, block(300, 1)))), [3]);
}

#[test]
fn a_part_needs_room_again_once_it_is_trimmed() {
    let mut node = with_full_secondary();
    node.client_says(write(1, 1, block(7, 1)));
    node.tick_after(Duration::from_millis(50));
    assert_eq!(mirrored(&status_answered(&mut node, 9)), [1]);
    node.client_says(trim(2, 7));
    assert_eq!(node.client_says(write(3, 1, block(8, 1))), [], "that may have been its last block");
    node.tick_after(Duration::from_millis(50));
    assert_eq!(mirrored(&status_answered(&mut node, 9)), [3]);
    node.client_says(write(4, 1, BlockData::holes(BlockRange::new(0, 256))));
    assert_eq!(refused(&node.client_says(write(5, 1, block(8, 1)))), [5]);
}

#[test]
fn a_survey_says_nothing_of_a_part_that_was_trimmed_since_it_was_asked_for() {
    let mut node = with_full_secondary();
    node.client_says(write(1, 1, block(7, 1)));
    node.tick_after(Duration::from_millis(50));
    node.client_says(trim(2, 9));
    assert_eq!(status_answered(&mut node, 9), []);
    node.tick_after(Duration::from_millis(50));
    assert_eq!(refused(&status_answered(&mut node, 300)), [1]);
}

#[test]
fn a_learner_takes_no_content_while_its_store_is_full() {
    let [learning, _] = without_2_in_sync();
    let (mut node, _) = TestNode::with(2, learning.clone());
    let (base, learner_start) = (Lsn::opening(term(1, 1)), StartNumber(1));
    node.peer_says(1, DataMessage::OpenLearner { config: Box::new(learning), base, learner_start });
    node.sync();
    let mut taken_at = |used_bytes| {
        reports_space(&mut node, used_bytes);
        let (chunk, epoch, data) = (chunk(), Epoch(2), block(1, 1));
        let copy =
            DataMessage::Copy { chunk, epoch, read_at: base, learner_start, number: 1, data };
        node.peer_says(1, copy);
        node.peer_says(1, mirror(2, base.next(), block(0, 1)));
        node.journal.iter().filter_map(Record::content).count()
    };
    assert_eq!(taken_at(CAPACITY + 1), 0);
    assert_eq!(taken_at(CAPACITY + 1), 1, "a write that comes again uncommitted is waited for");
    assert_eq!(taken_at(CAPACITY), 2);
}

#[test]
fn peers_hear_at_once_that_a_store_is_full() {
    let mut node = serving(config(1));
    let (capacity_bytes, used_bytes) = (CAPACITY, CAPACITY + 1);
    let sent = node.feed(NodeInput::Space { store: StoreId(1), capacity_bytes, used_bytes });
    let says_so = |m: &DataMessage| matches!(m, DataMessage::Beat { short_of_space, .. } if short_of_space == &[StoreId(1)]);
    assert!(is_sent(&sent, 2, says_so));
}

#[test]
fn a_beat_that_was_overtaken_does_not_take_back_that_a_store_is_full() {
    let mut node = with_full_secondary();
    let DataMessage::Beat { adopted, short_of_space, has_control, behind_millis, .. } = beat()
    else {
        unreachable!()
    };
    let earlier =
        DataMessage::Beat { number: 0, adopted, short_of_space, has_control, behind_millis };
    node.peer_says(2, earlier.clone());
    assert!(mirrored(&node.client_says(write(1, 1, block(0, 1)))).is_empty());
    // A second later, a beat with a lower number must come from a new process.
    node.now = node.now + Duration::from_secs(1);
    node.peer_says(2, earlier);
    assert_eq!(mirrored(&node.tick_after(Duration::from_millis(50))), [1]);
}

#[test]
fn a_process_that_has_just_started_is_believed_that_its_store_is_full() {
    let mut node = serving(config(1));
    let says = |number, short_of_space| DataMessage::Beat {
        number,
        adopted: vec![],
        short_of_space,
        has_control: false,
        behind_millis: 0,
    };
    node.peer_says(2, says(50_000, vec![]));
    node.peer_says(2, says(1, vec![StoreId(2)]));
    assert!(mirrored(&node.client_says(write(1, 1, block(0, 1)))).is_empty());
}

/// [`with_full_secondary`], whose primary knows that the chunk is empty.
fn full_and_empty() -> TestNode {
    let mut node = with_full_secondary();
    node.client_says(write(1, 1, block(7, 1)));
    node.tick_after(Duration::from_millis(50));
    assert_eq!(refused(&node.answer_reads(0)), [1]);
    node
}

#[test]
fn a_write_that_is_wrong_in_any_case_is_told_that_and_not_to_wait_for_space() {
    let mut node = full_and_empty();
    let refusal = |sent: Vec<(NodeId, DataMessage)>| match sent.as_slice() {
        [(_, DataMessage::Refused { refusal, .. })] => refusal.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal(node.client_says(write(2, 1, block(5_000, 1)))), Refusal::BadRequest);
    let current = Generation(2);
    let taken = ChunkConfig { blocks: 1_024, generation: current, ..config(2) };
    node.feed(order(ControlDown::Configs(vec![taken])));
    let fenced = node.client_says(write(3, 1, block(7, 1)));
    assert_eq!(refusal(fenced), Refusal::WrongGeneration { current });
}

#[test]
fn a_write_is_kept_while_it_waits_for_replicas_too_so_that_the_chunk_is_urgent() {
    let mut node = full_and_empty();
    for _ in 0..25 {
        node.tick_after(Duration::from_millis(100));
    }
    assert_eq!(refused(&node.client_says(write(2, 1, block(7, 1)))), []);
    assert_eq!(node.core.backlogs().map(|(_, backlog)| backlog.waiting).sum::<usize>(), 1);
}

#[test]
fn writes_wait_for_the_store_of_every_replica_that_they_need_and_no_other() {
    let stale = ChunkConfig {
        blocks: 512,
        in_sync: vec![replica(1), replica(2)],
        stale: vec![(replica(3), Default::default())],
        ..config(1)
    };
    let mut node = serving(stale);
    says_short(&mut node, 3, true);
    assert_eq!(mirrored(&node.client_says(write(1, 1, block(0, 1)))), [1], "it is not waited for");
    says_short(&mut node, 2, true);
    assert!(mirrored(&node.client_says(write(2, 1, block(256, 1)))).is_empty());
    says_short(&mut node, 2, false);
    assert_eq!(mirrored(&node.tick_after(Duration::from_millis(100))), [2]);
}

fn is_sent(sent: &[(NodeId, DataMessage)], to: u32, is: fn(&DataMessage) -> bool) -> bool {
    sent.iter().any(|(node, message)| node.0 == to && is(message))
}

/// Node 3 is a learner that has opened its fill, at the start of the term.
fn filling_3() -> (TestNode, Lsn) {
    let filling = ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        learners: vec![replica(3)],
        ..config(1)
    };
    let mut node = serving(filling);
    node.tick_after(Duration::from_millis(100));
    let base = Lsn::opening(term(1, 1));
    node.ack_of(3, base, Some(base));
    assert!(!node.reads.is_empty(), "its pieces are read");
    (node, base)
}

/// Writes without space would block everything else that its store has to journal.
#[test]
fn a_learner_whose_store_is_full_is_sent_nothing() {
    let (mut node, base) = filling_3();
    node.reads.clear();
    says_short(&mut node, 3, true);
    node.tick_after(Duration::from_millis(100));
    let sent = node.client_says(write(1, 1, block(0, 1)));
    assert!(is_sent(&sent, 2, |m| matches!(m, DataMessage::Mirror { .. })));
    assert!(!is_sent(&sent, 3, |m| matches!(m, DataMessage::Mirror { .. })));
    let opens = |m: &DataMessage| {
        matches!(m, DataMessage::OpenLearner { .. } | DataMessage::Collect { .. })
    };
    let mut sent = node.tick_after(Duration::from_millis(300));
    sent.extend(node.sync());
    assert!(!is_sent(&sent, 3, opens), "no other fill begins");
    assert_eq!(node.reads, [], "no piece is read for it");
    says_short(&mut node, 3, false);
    node.tick_after(Duration::from_millis(300));
    node.sync();
    let has = History { last: base, ..History::default() };
    assert!(is_sent(&node.collected(3, term(1, 1), has), 3, opens), "there is room again");
}

/// Advances by whole seconds while node 3 keeps reporting a full store; returns the proposals.
fn stays_full(node: &mut TestNode, seconds: u32) -> Vec<Change> {
    node.proposed.clear();
    for _ in 0..seconds * 2 {
        node.peer_says(2, beat());
        says_short(node, 3, true);
        node.tick_after(Duration::from_millis(500));
    }
    std::mem::take(&mut node.proposed)
}

#[test]
fn a_learner_whose_store_stays_full_makes_way_for_another_home() {
    let (mut node, _) = filling_3();
    assert_eq!(stays_full(&mut node, 590), [], "space may still be freed");
    let without = Change::RemoveLearner { replica: replica(3) };
    assert!(stays_full(&mut node, 20).contains(&without));
    let stale = vec![(replica(3), StaleInfo { last_in_sync: Epoch(1), suspect: true })];
    let in_sync = vec![replica(1), replica(2)];
    let left = ChunkConfig { in_sync, stale, ..config(2) };
    node.feed(order(ControlDown::Configs(vec![left])));
    let proposed = stays_full(&mut node, 20);
    assert_eq!(proposed.first(), Some(&Change::SeekLearner));
    // No other node has space: it is readopted, and its old content is erased.
    assert!(proposed.contains(&Change::ReadoptStale { replica: replica(3) }), "{proposed:?}");
}
