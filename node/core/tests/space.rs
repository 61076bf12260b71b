//! A store on a full file system: writes that need space get no position, while trims, reads and overwrites continue
//! (design.md section 8).

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common::*;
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

fn reports_space(hands: &mut Hands, used_bytes: u64) {
    let capacity_bytes = CAPACITY;
    let store = StoreId(u128::from(hands.node));
    hands.feed(NodeInput::Space { store, capacity_bytes, used_bytes });
}

fn says_short(hands: &mut Hands, peer: u32, short: bool) {
    // Another store of the peer is always short of space, which must not affect this chunk.
    let mut short_of_space = vec![StoreId(77)];
    short_of_space.extend(short.then_some(StoreId(u128::from(peer))));
    hands.peer_says(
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
    let mut hands = serving(config(1));
    reports_space(&mut hands, CAPACITY + 1);
    assert!(mirrored(&hands.client_says(write(1, 1, block(0, 1)))).is_empty());
    assert!(mirrored(&hands.client_says(write(2, 1, block(1, 1)))).is_empty());
    assert_eq!(mirrored(&hands.client_says(trim(3, 2))), [1], "it passes what waits");
    let range = BlockRange::new(0, 1);
    hands.client_says(DataMessage::Read { id: RequestId(4), stamp: stamp(1), range });
    assert_eq!(hands.reads.len(), 1, "so does a read");
    hands.sync();
    hands.ack(2, lsn(term(1, 1), 1));
    assert!(is_done(&hands.ack(3, lsn(term(1, 1), 1)), 3));
    hands.tick_after(Duration::from_millis(100));
    assert_eq!(
        hands.journal.iter().filter(|r| matches!(r, Record::Write { .. })).count(),
        1,
        "still no room"
    );
    reports_space(&mut hands, CAPACITY);
    let sent = hands.tick_after(Duration::from_millis(100));
    assert_eq!(mirrored(&sent), [2, 3], "in the order in which they came");
}

#[test]
fn a_store_that_is_filled_to_what_it_promised_takes_writes() {
    let mut hands = serving(config(1));
    reports_space(&mut hands, CAPACITY);
    assert_eq!(mirrored(&hands.client_says(write(1, 1, block(0, 1)))), [1]);
}

fn refused(sent: &[(NodeId, DataMessage)]) -> Vec<u64> {
    let id = |(_, message): &(NodeId, DataMessage)| match message {
        DataMessage::Refused { id, refusal: Refusal::NotReady(NotReady::QueueFull) } => Some(id.0),
        _ => None,
    };
    sent.iter().filter_map(id).collect()
}

/// The store answers the one status query that is open: only this block has content.
fn status_answered(hands: &mut Hands, written: u32) -> Vec<(NodeId, DataMessage)> {
    let (ticket, range) = hands.reads.pop().unwrap();
    assert_eq!(hands.reads, []);
    let sums =
        BlockChecksums::Mixed(range.blocks().map(|at| (at == written).then_some(0)).collect());
    let content = Some(BlockData { range, sums, data: Bytes::new() });
    hands.feed(NodeInput::BlocksRead { ticket, content })
}

/// A chunk of four parts, with a secondary whose store is full.
fn with_full_secondary() -> Hands {
    let mut hands = serving(ChunkConfig { blocks: 1_024, ..config(1) });
    says_short(&mut hands, 2, true);
    hands
}

#[test]
fn writes_over_what_has_content_go_on_and_those_that_need_room_are_refused() {
    let mut hands = with_full_secondary();
    for (id, at) in [(1, 300), (2, 7), (3, 600)] {
        assert_eq!(hands.client_says(write(id, 1, block(at, 1))), []);
    }
    hands.tick_after(Duration::from_millis(50));
    hands.tick_after(Duration::from_millis(50));
    let sent = status_answered(&mut hands, 9);
    assert_eq!((mirrored(&sent), refused(&sent)), (vec![1], vec![1, 3]));
    assert_eq!(mirrored(&hands.client_says(write(4, 1, block(8, 1)))), [2], "known from then on");
    assert_eq!(refused(&hands.client_says(write(5, 1, block(300, 1)))), [5]);
    says_short(&mut hands, 2, false);
    assert_eq!(mirrored(&hands.client_says(write(6, 1, block(300, 1)))), [3]);
}

#[test]
fn a_part_needs_room_again_once_it_is_trimmed() {
    let mut hands = with_full_secondary();
    hands.client_says(write(1, 1, block(7, 1)));
    hands.tick_after(Duration::from_millis(50));
    assert_eq!(mirrored(&status_answered(&mut hands, 9)), [1]);
    hands.client_says(trim(2, 7));
    assert_eq!(
        hands.client_says(write(3, 1, block(8, 1))),
        [],
        "that may have been its last block"
    );
    hands.tick_after(Duration::from_millis(50));
    assert_eq!(mirrored(&status_answered(&mut hands, 9)), [3]);
    hands.client_says(write(4, 1, BlockData::holes(BlockRange::new(0, 256))));
    assert_eq!(refused(&hands.client_says(write(5, 1, block(8, 1)))), [5]);
}

#[test]
fn a_survey_says_nothing_of_a_part_that_was_trimmed_since_it_was_asked_for() {
    let mut hands = with_full_secondary();
    hands.client_says(write(1, 1, block(7, 1)));
    hands.tick_after(Duration::from_millis(50));
    hands.client_says(trim(2, 9));
    assert_eq!(status_answered(&mut hands, 9), []);
    hands.tick_after(Duration::from_millis(50));
    assert_eq!(refused(&status_answered(&mut hands, 300)), [1]);
}

#[test]
fn a_learner_takes_no_content_while_its_store_is_full() {
    let [learning, _] = without_2_in_sync();
    let (mut hands, _) = Hands::with(2, learning.clone());
    let (base, learner_start) = (Lsn::opening(term(1, 1)), StartNumber(1));
    hands
        .peer_says(1, DataMessage::OpenLearner { config: Box::new(learning), base, learner_start });
    hands.sync();
    let mut taken_at = |used_bytes| {
        reports_space(&mut hands, used_bytes);
        let (chunk, epoch, data) = (chunk(), Epoch(2), block(1, 1));
        let copy =
            DataMessage::Copy { chunk, epoch, read_at: base, learner_start, number: 1, data };
        hands.peer_says(1, copy);
        hands.peer_says(1, mirror(2, base.next(), block(0, 1)));
        hands.journal.iter().filter_map(Record::content).count()
    };
    assert_eq!(taken_at(CAPACITY + 1), 0);
    assert_eq!(taken_at(CAPACITY + 1), 1, "a write that comes again uncommitted is waited for");
    assert_eq!(taken_at(CAPACITY), 2);
}

#[test]
fn peers_hear_at_once_that_a_store_is_full() {
    let mut hands = serving(config(1));
    let (capacity_bytes, used_bytes) = (CAPACITY, CAPACITY + 1);
    let sent = hands.feed(NodeInput::Space { store: StoreId(1), capacity_bytes, used_bytes });
    let says_so = |m: &DataMessage| matches!(m, DataMessage::Beat { short_of_space, .. } if short_of_space == &[StoreId(1)]);
    assert!(is_sent(&sent, 2, says_so));
}

#[test]
fn a_beat_that_was_overtaken_does_not_take_back_that_a_store_is_full() {
    let mut hands = with_full_secondary();
    let DataMessage::Beat { adopted, short_of_space, has_control, behind_millis, .. } = beat()
    else {
        unreachable!()
    };
    let earlier =
        DataMessage::Beat { number: 0, adopted, short_of_space, has_control, behind_millis };
    hands.peer_says(2, earlier.clone());
    assert!(mirrored(&hands.client_says(write(1, 1, block(0, 1)))).is_empty());
    // A second later, a beat with a lower number must come from a new process.
    hands.now = hands.now + Duration::from_secs(1);
    hands.peer_says(2, earlier);
    assert_eq!(mirrored(&hands.tick_after(Duration::from_millis(50))), [1]);
}

#[test]
fn a_process_that_has_just_started_is_believed_that_its_store_is_full() {
    let mut hands = serving(config(1));
    let says = |number, short_of_space| DataMessage::Beat {
        number,
        adopted: vec![],
        short_of_space,
        has_control: false,
        behind_millis: 0,
    };
    hands.peer_says(2, says(50_000, vec![]));
    hands.peer_says(2, says(1, vec![StoreId(2)]));
    assert!(mirrored(&hands.client_says(write(1, 1, block(0, 1)))).is_empty());
}

/// [`with_full_secondary`], whose primary knows that the chunk is empty.
fn full_and_empty() -> Hands {
    let mut hands = with_full_secondary();
    hands.client_says(write(1, 1, block(7, 1)));
    hands.tick_after(Duration::from_millis(50));
    assert_eq!(refused(&hands.answer_reads(0)), [1]);
    hands
}

#[test]
fn a_write_that_is_wrong_in_any_case_is_told_that_and_not_to_wait_for_space() {
    let mut hands = full_and_empty();
    let refusal = |sent: Vec<(NodeId, DataMessage)>| match sent.as_slice() {
        [(_, DataMessage::Refused { refusal, .. })] => refusal.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(refusal(hands.client_says(write(2, 1, block(5_000, 1)))), Refusal::BadRequest);
    let current = Generation(2);
    let taken = ChunkConfig { blocks: 1_024, generation: current, ..config(2) };
    hands.feed(order(ControlDown::Configs(vec![taken])));
    let fenced = hands.client_says(write(3, 1, block(7, 1)));
    assert_eq!(refusal(fenced), Refusal::WrongGeneration { current });
}

#[test]
fn a_write_is_kept_while_it_waits_for_replicas_too_so_that_the_chunk_is_urgent() {
    let mut hands = full_and_empty();
    for _ in 0..25 {
        hands.tick_after(Duration::from_millis(100));
    }
    assert_eq!(refused(&hands.client_says(write(2, 1, block(7, 1)))), []);
    assert_eq!(hands.core.backlogs().map(|(_, backlog)| backlog.waiting).sum::<usize>(), 1);
}

#[test]
fn writes_wait_for_the_store_of_every_replica_that_they_need_and_no_other() {
    let stale = ChunkConfig {
        blocks: 512,
        in_sync: vec![replica(1), replica(2)],
        stale: vec![(replica(3), Default::default())],
        ..config(1)
    };
    let mut hands = serving(stale);
    says_short(&mut hands, 3, true);
    assert_eq!(mirrored(&hands.client_says(write(1, 1, block(0, 1)))), [1], "it is not waited for");
    says_short(&mut hands, 2, true);
    assert!(mirrored(&hands.client_says(write(2, 1, block(256, 1)))).is_empty());
    says_short(&mut hands, 2, false);
    assert_eq!(mirrored(&hands.tick_after(Duration::from_millis(100))), [2]);
}

fn is_sent(sent: &[(NodeId, DataMessage)], to: u32, is: fn(&DataMessage) -> bool) -> bool {
    sent.iter().any(|(node, message)| node.0 == to && is(message))
}

/// Node 3 is a learner that has opened its fill, at the start of the term.
fn filling_3() -> (Hands, Lsn) {
    let filling = ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        learners: vec![replica(3)],
        ..config(1)
    };
    let mut hands = serving(filling);
    hands.tick_after(Duration::from_millis(100));
    let base = Lsn::opening(term(1, 1));
    hands.ack_of(3, base, Some(base));
    assert!(!hands.reads.is_empty(), "its pieces are read");
    (hands, base)
}

/// Writes without space would block everything else that its store has to journal.
#[test]
fn a_learner_whose_store_is_full_is_sent_nothing() {
    let (mut hands, base) = filling_3();
    hands.reads.clear();
    says_short(&mut hands, 3, true);
    hands.tick_after(Duration::from_millis(100));
    let sent = hands.client_says(write(1, 1, block(0, 1)));
    assert!(is_sent(&sent, 2, |m| matches!(m, DataMessage::Mirror { .. })));
    assert!(!is_sent(&sent, 3, |m| matches!(m, DataMessage::Mirror { .. })));
    let opens = |m: &DataMessage| {
        matches!(m, DataMessage::OpenLearner { .. } | DataMessage::Collect { .. })
    };
    let mut sent = hands.tick_after(Duration::from_millis(300));
    sent.extend(hands.sync());
    assert!(!is_sent(&sent, 3, opens), "no other fill begins");
    assert_eq!(hands.reads, [], "no piece is read for it");
    says_short(&mut hands, 3, false);
    hands.tick_after(Duration::from_millis(300));
    hands.sync();
    let has = History { last: base, ..History::default() };
    assert!(is_sent(&hands.collected(3, term(1, 1), has), 3, opens), "there is room again");
}

/// Advances by whole seconds while node 3 keeps reporting a full store; returns the proposals.
fn stays_full(hands: &mut Hands, seconds: u32) -> Vec<Change> {
    hands.proposed.clear();
    for _ in 0..seconds * 2 {
        hands.peer_says(2, beat());
        says_short(hands, 3, true);
        hands.tick_after(Duration::from_millis(500));
    }
    std::mem::take(&mut hands.proposed)
}

#[test]
fn a_learner_whose_store_stays_full_makes_way_for_another_home() {
    let (mut hands, _) = filling_3();
    assert_eq!(stays_full(&mut hands, 590), [], "space may still be freed");
    let without = Change::RemoveLearner { replica: replica(3) };
    assert!(stays_full(&mut hands, 20).contains(&without));
    let stale = vec![(replica(3), StaleInfo { last_in_sync: Epoch(1), suspect: true })];
    let in_sync = vec![replica(1), replica(2)];
    let left = ChunkConfig { in_sync, stale, ..config(2) };
    hands.feed(order(ControlDown::Configs(vec![left])));
    let proposed = stays_full(&mut hands, 20);
    assert_eq!(proposed.first(), Some(&Change::SeekLearner));
    // No other node has space: it is readopted, and its old content is erased.
    assert!(proposed.contains(&Change::ReadoptStale { replica: replica(3) }), "{proposed:?}");
}
