//! Unreadable blocks are repaired by an ordered write of committed content, or reported as lost.
//!
//! Each test fails when its rule is removed.

use crate::zone::node::*;
use ashlar_node_core::{NodeInput, Record};
use ashlar_types::message::cluster::{ControlDown, ReplicaState};
use ashlar_types::message::data::{
    DataMessage, History, Network, PeerRefusal, Refusal, Uncommitted,
};
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkConfig, Epoch, Lsn, NodeId, RequestId,
};
use bytes::Bytes;
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

/// Longer than the retry interval of a query.
const RETRY: Duration = Duration::from_millis(250);

/// The store answers: reads that touch a bad block fail, all others return bytes of 9.
fn answer(node: &mut TestNode, bad: &[u32]) -> Sent {
    let mut sent = vec![];
    for _ in 0..64 {
        let reads = std::mem::take(&mut node.reads);
        if reads.is_empty() {
            return sent;
        }
        for (ticket, range) in reads {
            let readable = !range.blocks().any(|block| bad.contains(&block));
            let content = readable.then(|| filled(range, 9));
            sent.extend(node.feed(NodeInput::BlocksRead { ticket, content }));
        }
    }
    panic!("it reads for ever");
}

fn filled(range: BlockRange, fill: u8) -> BlockData {
    let count = range.count as usize;
    let data = Bytes::from(vec![fill; count * ashlar_types::BLOCK_SIZE]);
    BlockData { range, sums: BlockChecksums::Full(vec![u32::from(fill); count].into()), data }
}

fn read(id: u64, first: u32, count: u32) -> DataMessage {
    let range = BlockRange::new(first, count);
    DataMessage::Read { id: RequestId(id), stamp: stamp(1), range }
}

fn recalls(sent: &Sent) -> Vec<(u32, Lsn, BlockRange)> {
    let recall = |(to, message): &(NodeId, DataMessage)| match message {
        DataMessage::Recall { at, range, .. } => Some((to.0, *at, *range)),
        _ => None,
    };
    sent.iter().filter_map(recall).collect()
}

fn recalled(at: Lsn, first: u32, fill: u8) -> DataMessage {
    let data = filled(BlockRange::new(first, 1), fill);
    DataMessage::Recalled { chunk: chunk(), at, data }
}

fn damaged(first: u32, count: u32) -> DataMessage {
    let refusal = PeerRefusal::Damaged(BlockRange::new(first, count));
    DataMessage::PeerRefused { chunk: chunk(), refusal }
}

fn unreadable(sent: &Sent) -> Option<BlockRange> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::Refused { refusal: Refusal::Unreadable(range), .. } => Some(*range),
        _ => None,
    })
}

fn read_done(sent: &Sent) -> bool {
    sent.iter().any(|(_, message)| matches!(message, DataMessage::ReadDone { .. }))
}

/// Position, blocks and first byte of the newest write in the journal.
fn newest_write(node: &TestNode) -> (Lsn, BlockRange, u8) {
    let write = node.journal.iter().rev().find_map(|record| match record {
        Record::Write { lsn, data, .. } => Some((*lsn, data.range, data.data.first().copied()?)),
        _ => None,
    });
    write.unwrap()
}

fn writes(node: &TestNode) -> usize {
    node.journal.iter().filter(|record| matches!(record, Record::Write { .. })).count()
}

/// All replicas have the writes up to `counter`; reads are confirmed.
fn settle(node: &mut TestNode, counter: u64) -> Sent {
    let at = lsn(term(1, 1), counter);
    let mut sent = node.sync();
    sent.extend(node.ack(2, at));
    sent.extend(node.ack(3, at));
    for round in 1..=12 {
        for peer in [2, 3] {
            let (chunk, term) = (chunk(), term(1, 1));
            sent.extend(node.peer_says(peer, DataMessage::Confirmed { chunk, term, round }));
        }
    }
    sent
}

#[test]
fn a_block_that_cannot_be_read_is_recalled_written_anew_and_the_read_answered() {
    let mut node = serving(config(1));
    node.client_says(read(1, 0, 8));
    let sent = answer(&mut node, &[5]);
    let at = Lsn::opening(term(1, 1));
    assert_eq!(recalls(&sent), [(2, at, BlockRange::new(5, 1))], "only what is damaged");
    let sent = node.peer_says(2, recalled(at, 5, 9));
    assert_eq!(newest_write(&node), (lsn(term(1, 1), 1), BlockRange::new(5, 1), 9));
    let mirrors = sent.iter().filter(|(_, m)| matches!(m, DataMessage::Mirror { .. })).count();
    assert_eq!(mirrors, 2, "an ordered write like any other");
    answer(&mut node, &[]);
    let sent = settle(&mut node, 1);
    assert!(read_done(&sent) && unreadable(&sent).is_none());
}

#[test]
fn a_read_is_not_answered_before_the_repair_is_committed() {
    let mut node = serving(config(1));
    node.client_says(read(1, 5, 1));
    answer(&mut node, &[5]);
    node.peer_says(2, recalled(Lsn::opening(term(1, 1)), 5, 9));
    assert!(!read_done(&answer(&mut node, &[])));
    assert!(!read_done(&settle(&mut node, 0)), "shown before every replica has it");
    assert!(read_done(&settle(&mut node, 1)));
}

#[test]
fn no_write_over_a_block_gets_a_position_while_it_is_repaired_and_all_others_do() {
    let mut node = serving(config(1));
    node.client_says(read(1, 5, 1));
    answer(&mut node, &[5]);
    node.client_says(write(2, 1, block(5, 7)));
    assert_eq!(writes(&node), 0, "the repair would undo it");
    node.client_says(write(3, 1, block(6, 7)));
    assert_eq!(newest_write(&node), (lsn(term(1, 1), 1), BlockRange::new(6, 1), 7));
    node.peer_says(2, recalled(Lsn::opening(term(1, 1)), 5, 9));
    assert_eq!(writes(&node), 3, "it goes on behind the repair");
    assert_eq!(newest_write(&node), (lsn(term(1, 1), 3), BlockRange::new(5, 1), 7));
}

#[test]
fn a_secondary_is_asked_only_when_every_write_over_the_block_is_committed() {
    let mut node = serving(config(1));
    node.client_says(write(1, 1, block(5, 7)));
    node.client_says(write(2, 1, block(6, 7)));
    node.client_says(read(3, 5, 1));
    let sent = answer(&mut node, &[5]);
    assert!(recalls(&sent).is_empty(), "the secondary may not have the write yet");
    let sent = settle(&mut node, 1);
    assert_eq!(recalls(&sent), [(2, lsn(term(1, 1), 1), BlockRange::new(5, 1))]);
}

#[test]
fn a_block_under_one_repair_keeps_no_reads_of_another_waiting() {
    let mut node = serving(config(1));
    node.client_says(read(1, 5, 1));
    node.client_says(read(2, 9, 1));
    answer(&mut node, &[5, 9]);
    node.peer_says(2, recalled(Lsn::opening(term(1, 1)), 5, 9));
    let sent = answer(&mut node, &[9]);
    let asked = [(2, Lsn::opening(term(1, 1)), BlockRange::new(9, 1))];
    assert_eq!(recalls(&sent), asked, "the second repair begins");
    assert!(read_done(&settle(&mut node, 1)), "block 5 can be read");
}

#[test]
fn an_answer_to_an_earlier_question_does_not_undo_a_later_write() {
    let mut node = serving(config(1));
    let first = Lsn::opening(term(1, 1));
    node.client_says(read(1, 5, 1));
    answer(&mut node, &[5]);
    // Node 2 does not answer: node 3 is asked.
    let (peer, network, refused) = (NodeId(2), Network::Primary, false);
    node.feed(NodeInput::LinkDown { node: peer, network, refused });
    let sent = node.tick_after(Duration::from_millis(250));
    assert_eq!(recalls(&sent), [(3, first, BlockRange::new(5, 1))]);
    node.peer_says(3, recalled(first, 5, 9));
    node.link_up(2, 1);
    node.client_says(write(2, 1, block(5, 7)));
    answer(&mut node, &[]);
    settle(&mut node, 2);
    // The block rots again; now node 2's first answer comes.
    node.client_says(read(3, 5, 1));
    let sent = answer(&mut node, &[5]);
    assert_eq!(recalls(&sent), [(2, lsn(term(1, 1), 2), BlockRange::new(5, 1))]);
    let before = writes(&node);
    node.peer_says(2, recalled(first, 5, 9));
    assert_eq!(writes(&node), before, "content from before the write was taken");
    node.peer_says(2, recalled(lsn(term(1, 1), 2), 5, 7));
    assert_eq!(newest_write(&node), (lsn(term(1, 1), 3), BlockRange::new(5, 1), 7));
}

#[test]
fn a_late_answer_repairs_a_block_while_others_are_written() {
    let mut node = serving(config(1));
    node.client_says(read(1, 5, 1));
    answer(&mut node, &[5]);
    node.client_says(write(2, 1, block(6, 7)));
    settle(&mut node, 1);
    assert_eq!(recalls(&node.tick_after(RETRY)).len(), 1, "it is asked again");
    node.peer_says(2, recalled(Lsn::opening(term(1, 1)), 5, 9));
    assert_eq!(newest_write(&node), (lsn(term(1, 1), 2), BlockRange::new(5, 1), 9));
}

#[test]
fn a_block_that_nobody_can_read_is_an_error_that_names_it_and_holds_nothing_up() {
    let mut node = serving(config(1));
    node.client_says(read(1, 4, 4));
    answer(&mut node, &[5]);
    node.client_says(write(2, 1, block(1, 7)));
    let sent = node.peer_says(2, damaged(5, 1));
    assert_eq!(recalls(&sent).first().map(|recall| recall.0), Some(3), "the next one is asked");
    let sent = node.peer_says(3, damaged(5, 1));
    assert_eq!(unreadable(&sent), None, "last looks at the own store are to come");
    let mut looks = 0;
    let lost = loop {
        assert!(node.reads.is_empty(), "not at once");
        node.tick_after(RETRY);
        looks += 1;
        if let Some(lost) = unreadable(&answer(&mut node, &[5])) {
            break lost;
        }
    };
    assert_eq!((looks, lost), (5, BlockRange::new(5, 1)));
    assert_eq!(newest_write(&node).1, BlockRange::new(1, 1), "writes go on");
    node.client_says(read(3, 6, 2));
    answer(&mut node, &[5]);
    assert!(read_done(&settle(&mut node, 1)), "its neighbours can be read");
    // A repeated read blocks nothing: all replicas are checked once more.
    node.client_says(read(4, 5, 1));
    answer(&mut node, &[5]);
    node.peer_says(2, damaged(5, 1));
    node.peer_says(3, damaged(5, 1));
    assert_eq!(unreadable(&answer(&mut node, &[5])), Some(BlockRange::new(5, 1)));
}

/// Seeds 60 and 628 of the simulation: the secondaries are down, and the error is transient.
#[test]
fn an_error_of_the_disk_that_passes_loses_no_block_when_nobody_else_has_it() {
    let alone = ChunkConfig { in_sync: vec![replica(1)], copies_min: 1, ..config(1) };
    let mut node = serving(alone);
    node.client_says(read(1, 5, 1));
    // The read, the read that starts the repair, and four retries; then the disk has recovered.
    let mut sent = answer(&mut node, &[5]);
    for _ in 0..4 {
        sent.extend(node.tick_after(RETRY));
        sent.extend(answer(&mut node, &[5]));
    }
    sent.extend(node.tick_after(RETRY));
    sent.extend(answer(&mut node, &[]));
    assert!(read_done(&sent) && unreadable(&sent).is_none(), "{sent:?}");
    assert_eq!(node.alarms.len(), 6, "it could not be read six times, and is not lost");
}

#[test]
fn a_read_that_fails_again_after_a_repair_ends() {
    let mut node = serving(config(1));
    node.client_says(read(1, 5, 1));
    answer(&mut node, &[5]);
    node.peer_says(2, recalled(Lsn::opening(term(1, 1)), 5, 9));
    assert_eq!(unreadable(&answer(&mut node, &[5])), Some(BlockRange::new(5, 1)));
}

#[test]
fn what_a_secondary_cannot_read_is_written_anew_with_the_content_here() {
    let mut node = serving(config(1));
    node.peer_says(3, damaged(4, 4));
    answer(&mut node, &[]);
    assert_eq!(newest_write(&node), (lsn(term(1, 1), 1), BlockRange::new(4, 4), 9));
    // Half of it is damaged here too: that half comes from the third replica.
    settle(&mut node, 1);
    node.peer_says(3, damaged(4, 4));
    let sent = answer(&mut node, &[6]);
    let written = |range| {
        node.journal.iter().any(
        |record| matches!(record, Record::Write { lsn, data, .. } if data.range == range && lsn.counter > 1),
    )
    };
    assert!(written(BlockRange::new(4, 2)));
    assert_eq!(recalls(&sent).first().map(|recall| recall.2), Some(BlockRange::new(6, 1)));
}

#[test]
fn only_an_in_sync_secondary_is_listened_to_and_only_inside_the_chunk() {
    let learning = ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        learners: vec![replica(4)],
        stale: vec![(replica(3), Default::default())],
        ..config(2)
    };
    let mut node = serving(learning);
    node.reads.clear();
    node.peer_says(4, damaged(4, 4));
    node.peer_says(2, damaged(14, 4));
    node.peer_says(2, damaged(3, 0));
    assert!(node.reads.is_empty());
}

#[test]
fn a_fill_that_meets_an_unreadable_block_begins_again_after_its_repair() {
    let learning = ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        learners: vec![replica(4)],
        stale: vec![(replica(3), Default::default())],
        ..config(2)
    };
    let mut node = serving(learning);
    let at = Lsn::opening(term(1, 1));
    node.ack_of(4, at, Some(at));
    let sent = answer(&mut node, &[5]);
    assert_eq!(recalls(&sent), [(2, at, BlockRange::new(5, 1))]);
    node.peer_says(2, recalled(at, 5, 9));
    answer(&mut node, &[]);
    node.sync();
    node.ack(2, lsn(term(1, 1), 1));
    node.tick_after(Duration::from_millis(100));
    let sent = node.collected(4, term(1, 1), History { last: at, ..History::default() });
    let opened =
        |(to, m): &(NodeId, DataMessage)| to.0 == 4 && matches!(m, DataMessage::OpenLearner { .. });
    assert!(sent.iter().any(opened), "{sent:?}");
}

#[test]
fn a_secondary_gives_content_only_in_sync_and_not_before_it_has_the_position_asked_for() {
    let (mut node, of) = following();
    node.peer_says(1, mirror(1, lsn(of, 1), block(5, 9)));
    node.sync();
    let recall = |epoch, at| DataMessage::Recall {
        chunk: chunk(),
        epoch: Epoch(epoch),
        at,
        range: BlockRange::new(5, 1),
    };
    for at in [lsn(of, 2), Lsn::opening(term(1, 2))] {
        let sent = node.peer_says(1, recall(1, at));
        assert!(matches!(refusal(&sent), Some(PeerRefusal::Gap(_))), "asked at {at}");
    }
    assert!(refusal(&node.peer_says(1, recall(2, lsn(of, 1)))).is_some());
    assert!(node.reads.is_empty());
    assert!(node.peer_says(1, recall(1, lsn(of, 1))).is_empty());
    let sent = answer(&mut node, &[]);
    assert!(matches!(sent.as_slice(), [(NodeId(1), DataMessage::Recalled { .. })]), "{sent:?}");
    node.peer_says(1, recall(1, lsn(of, 1)));
    let sent = answer(&mut node, &[5]);
    assert!(matches!(refusal(&sent), Some(PeerRefusal::Damaged(_))));
    let learning = ChunkConfig {
        in_sync: vec![replica(1), replica(3)],
        learners: vec![replica(2)],
        ..config(2)
    };
    node.feed(order(ControlDown::Configs(vec![learning])));
    assert!(refusal(&node.peer_says(1, recall(2, lsn(of, 1)))).is_some(), "it is being filled");
}

/// A restarted node 1 that has to overwrite block 5, whose content it cannot read.
fn opening() -> (TestNode, Sent) {
    let mut node = serving(config(1));
    node.client_says(write(1, 1, block(5, 1)));
    node.sync();
    let (mut node, _) = TestNode::new(1, 2, node.crash());
    let of = term(1, 2);
    node.link_up(2, 1);
    node.link_up(3, 1);
    node.sync();
    for peer in [2, 3] {
        let last = Lsn::opening(term(1, 1));
        node.collected(peer, of, History { last, ..History::default() });
    }
    node.sync();
    for peer in [2, 3] {
        node.ack(peer, Lsn::opening(of));
    }
    let sent = answer(&mut node, &[5]);
    (node, sent)
}

fn fetches(sent: &Sent) -> Vec<u32> {
    let fetch = |(_, m): &&(NodeId, DataMessage)| matches!(m, DataMessage::Fetch { .. });
    sent.iter().filter(fetch).map(|(to, _)| to.0).collect()
}

#[test]
fn an_opening_takes_what_it_cannot_read_from_a_member() {
    let (mut node, sent) = opening();
    let of = term(1, 2);
    assert_eq!(fetches(&sent), [2]);
    let fetched = |term| DataMessage::Fetched { chunk: chunk(), term, data: block(5, 9) };
    node.peer_says(3, fetched(of));
    assert_eq!(writes(&node), 0, "node 3 was not asked");
    assert_eq!(fetches(&node.peer_says(2, damaged(5, 1))), [3], "the next one is");
    node.peer_says(3, fetched(of));
    assert_eq!(newest_write(&node), (lsn(of, 1), BlockRange::new(5, 1), 9));
    node.sync();
    for peer in [2, 3] {
        node.ack(peer, lsn(of, 1));
    }
    assert_eq!(node.state(), ReplicaState::Serving);
}

#[test]
fn an_opening_takes_an_answer_that_comes_while_its_own_disk_is_asked_again() {
    let (mut node, _) = opening();
    node.tick_after(Duration::from_millis(250));
    let of = term(1, 2);
    node.peer_says(2, DataMessage::Fetched { chunk: chunk(), term: of, data: block(5, 9) });
    assert_eq!(newest_write(&node), (lsn(of, 1), BlockRange::new(5, 1), 9));
    assert!(fetches(&answer(&mut node, &[5])).is_empty(), "that read is of no use any more");
}

#[test]
fn an_opening_that_nobody_can_help_asks_again_and_does_not_serve() {
    let (mut node, _) = opening();
    node.peer_says(2, damaged(5, 1));
    node.peer_says(3, damaged(5, 1));
    node.tick_after(Duration::from_millis(250));
    assert_eq!(node.state(), ReplicaState::Opening);
    assert_eq!(fetches(&answer(&mut node, &[5])), [2]);
}

/// Seed 30663 of the simulation: no other replica is in sync, and the disk fails briefly.
#[test]
fn an_opening_that_has_nobody_to_ask_reads_its_own_disk_again() {
    let alone = ChunkConfig { in_sync: vec![replica(1)], copies_min: 1, ..config(1) };
    let mut node = serving(alone);
    node.client_says(write(1, 1, block(5, 1)));
    let (mut node, _) = TestNode::new(1, 2, node.crash());
    node.sync();
    node.tick_after(Duration::from_secs(1));
    node.sync();
    answer(&mut node, &[5]);
    assert_eq!(node.state(), ReplicaState::Opening);
    node.tick_after(RETRY);
    answer(&mut node, &[]);
    node.sync();
    assert_eq!(node.state(), ReplicaState::Serving);
}

/// Otherwise the whole chunk could never be read or written again.
#[test]
fn an_opening_that_nobody_can_ever_help_goes_on_without_the_block() {
    let alone = ChunkConfig { in_sync: vec![replica(1)], copies_min: 1, ..config(1) };
    let mut node = serving(alone);
    node.client_says(write(1, 1, block(5, 1)));
    node.client_says(write(2, 1, block(9, 1)));
    let (mut node, _) = TestNode::new(1, 2, node.crash());
    for _ in 0..20 {
        node.sync();
        node.tick_after(RETRY);
        answer(&mut node, &[5]);
    }
    assert_eq!(node.state(), ReplicaState::Serving);
    assert_eq!(newest_write(&node).1, BlockRange::new(9, 1));
    node.client_says(write(3, 1, block(5, 7)));
    assert!(is_done(&node.sync(), 3));
}

#[test]
fn a_write_that_only_one_secondary_has_and_cannot_read_is_dropped() {
    let elected = ChunkConfig {
        elected: Epoch(2),
        primary: replica(2),
        in_sync: vec![replica(2), replica(3)],
        stale: vec![(replica(1), Default::default())],
        ..config(2)
    };
    let (mut node, of) = following();
    node.feed(order(ControlDown::Configs(vec![elected])));
    node.sync();
    node.tick_after(Duration::from_secs(1));
    let ours = term(2, 1);
    let uncommitted = vec![Uncommitted { lsn: lsn(of, 1), range: BlockRange::new(4, 1) }];
    let longer = History { last: lsn(of, 1), committed: Lsn::ZERO, uncommitted };
    node.collected(3, ours, longer);
    node.sync();
    node.peer_says(3, damaged(4, 1));
    let opened = |record: &Record| match record {
        Record::OpenTerm { term, overwrite, .. } if *term == ours => Some(overwrite.clone()),
        _ => None,
    };
    let overwritten: Vec<_> = node.journal.iter().filter_map(opened).collect();
    assert_eq!(overwritten, [vec![BlockRange::new(4, 1)]], "all get the same content there");
}
