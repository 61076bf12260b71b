//! A node limits the first writes in flight to each store, so that a store that fills up still has a slot for each of
//! them (design.md section 8).

use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_types::message::cluster::{Change, ControlDown};
use ashlar_types::message::data::{DataMessage, History, RequestFence};
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch, Lsn, NodeId,
    RequestId, StartNumber,
};
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

/// Number of single-part writes that get a position at once.
const AT_ONCE: usize = 13;

fn chunk_of(index: u32) -> ChunkId {
    ChunkId { index: ChunkIndex(index), ..chunk() }
}

fn config_of(index: u32, secondaries: [u32; 2]) -> ChunkConfig {
    let in_sync = [1].into_iter().chain(secondaries).map(replica).collect();
    ChunkConfig { chunk: chunk_of(index), blocks: 64 * 256, in_sync, ..config(1) }
}

fn ack(node: &mut TestNode, peer: u32, index: u32, counter: u64) -> Sent {
    let (chunk, epoch, start) = (chunk_of(index), Epoch(1), StartNumber(1));
    let lsn = Lsn { counter, ..Lsn::opening(term(1, 1)) };
    let mut sent =
        node.peer_says(peer, DataMessage::MirrorAck { chunk, epoch, lsn, start, fill: None });
    sent.extend(node.feed(NodeInput::BatchEnd));
    sent
}

/// Node 1 serves a chunk for each pair of secondaries.
fn serving_all(pairs: &[[u32; 2]]) -> TestNode {
    let mut node = serving(config_of(0, *pairs.first().unwrap()));
    for (index, pair) in (0..).zip(pairs).skip(1) {
        node.feed(order(ControlDown::Configs(vec![config_of(index, *pair)])));
        node.sync();
        for peer in pair {
            let (chunk, history) = (chunk_of(index), History::default());
            let answer =
                DataMessage::Collected { chunk, epoch: Epoch(1), term: term(1, 1), history };
            node.peer_says(*peer, answer);
        }
        node.sync();
        for peer in pair {
            ack(&mut node, *peer, index, 0);
        }
    }
    assert_eq!(node.core.unserved(), 0);
    node
}

fn submit(node: &mut TestNode, index: u32, data: BlockData) -> Sent {
    let id = RequestId(u64::from(index) << 32 | u64::from(data.range.first));
    let stamp = RequestFence { chunk: chunk_of(index), ..stamp(1) };
    node.client_says(DataMessage::Write { id, stamp, data })
}

/// Writes a block to each of these parts; returns how many of the writes get a position.
fn write_parts(node: &mut TestNode, index: u32, parts: Range<u32>) -> usize {
    parts.map(|part| begun(&submit(node, index, block(part * 256, 1))).len()).sum()
}

/// The chunks of the writes that are mirrored, to two secondaries each.
fn begun(sent: &Sent) -> Vec<u32> {
    let chunks = sent.iter().filter_map(|(_, message)| match message {
        DataMessage::Mirror { chunk, .. } => Some(chunk.index.0),
        _ => None,
    });
    chunks.step_by(2).collect()
}

#[test]
fn first_writes_of_all_chunks_share_a_limit_and_other_writes_pass_them() {
    let mut node = serving_all(&[[2, 3], [2, 3]]);
    assert_eq!(write_parts(&mut node, 0, 0..10), 10);
    assert_eq!(write_parts(&mut node, 1, 0..10), AT_ONCE - 10);
    assert_eq!(begun(&submit(&mut node, 1, block(1, 1))), [1], "its part has a write");
    let trim = BlockData::holes(BlockRange::new(20 * 256, 256));
    assert_eq!(begun(&submit(&mut node, 1, trim)), [1]);
    assert_eq!(node.core.slots_to_keep(), 3 * 16);
}

#[test]
fn each_store_has_to_answer_before_more_follow() {
    let mut node = serving_all(&[[2, 3], [2, 3]]);
    write_parts(&mut node, 0, 0..13);
    assert_eq!(write_parts(&mut node, 1, 0..30), 0);
    // The chunk at the head of the queue may start two more.
    assert_eq!(begun(&node.sync()), [1, 1]);
    assert_eq!(begun(&ack(&mut node, 2, 0, 13)), []);
    assert_eq!(begun(&ack(&mut node, 3, 0, 13)).len(), 13);
}

#[test]
fn chunks_that_have_waited_go_before_the_chunk_that_has_made_room() {
    let mut node = serving_all(&[[2, 3], [2, 3]]);
    write_parts(&mut node, 0, 0..13);
    write_parts(&mut node, 1, 0..30);
    write_parts(&mut node, 0, 13..30);
    let mut sent = ack(&mut node, 2, 0, 13);
    sent.extend(ack(&mut node, 3, 0, 13));
    sent.extend(node.sync());
    assert_eq!(begun(&sent).first(), Some(&1));
    assert!(begun(&sent).contains(&0), "in turns");
}

#[test]
fn a_store_that_hangs_holds_up_no_first_writes_to_others() {
    let mut node = serving_all(&[[2, 3], [2, 4]]);
    write_parts(&mut node, 0, 0..30);
    node.sync();
    ack(&mut node, 2, 0, 13);
    assert!(write_parts(&mut node, 1, 0..30) >= AT_ONCE - 2);
}

#[test]
fn chunks_that_wait_behind_a_slow_store_propose_its_removal_as_well() {
    let mut node = serving_all(&[[2, 3], [2, 3], [2, 3], [2, 4]]);
    write_parts(&mut node, 0, 0..13);
    write_parts(&mut node, 1, 0..2);
    write_parts(&mut node, 2, 0..2);
    node.sync();
    node.sync();
    ack(&mut node, 2, 0, 13);
    ack(&mut node, 2, 1, 2);
    for _ in 0..11 {
        assert_eq!(node.proposed, []);
        for peer in 2..=4 {
            node.peer_says(peer, beat());
        }
        node.tick_after(Duration::from_millis(95));
    }
    let is_of_3 = |change: &Change| matches!(change, Change::RemoveSecondary { replica, .. } if replica.node.0 == 3);
    assert!(node.proposed.iter().all(is_of_3));
    assert_eq!(node.proposed.len(), 3, "one of them has no write in flight");
}

/// Advances by tenths of a second, in which the secondaries receive everything and acknowledge nothing.
fn pass_while_questions_are_answered(node: &mut TestNode, tenths: u32) {
    for _ in 0..tenths {
        for peer in 2..=4 {
            node.peer_says(peer, beat());
        }
        for (to, message) in node.tick_after(Duration::from_millis(100)) {
            if let DataMessage::Confirm { chunk, term, round, .. } = message {
                node.peer_says(to.0, DataMessage::Confirmed { chunk, term, round });
            }
        }
    }
}

#[test]
fn of_two_disks_that_hang_the_one_is_left_that_a_waiting_chunk_has() {
    let mut node = serving_all(&[[2, 3], [2, 4]]);
    write_parts(&mut node, 0, 0..15);
    node.sync();
    assert_eq!(write_parts(&mut node, 1, 0..1), 0);
    pass_while_questions_are_answered(&mut node, 12);
    let [Change::RemoveSecondary { replica: left, .. }, ..] = node.proposed.as_slice() else {
        panic!("{:?}", node.proposed)
    };
    assert_eq!(*left, replica(2));
}

#[test]
fn when_all_disks_stall_chunks_that_wait_propose_nothing() {
    let mut node = serving_all(&[[2, 3], [2, 4], [3, 4]]);
    write_parts(&mut node, 0, 0..7);
    write_parts(&mut node, 1, 0..6);
    assert_eq!(write_parts(&mut node, 2, 0..1), 0);
    pass_while_questions_are_answered(&mut node, 30);
    assert_eq!(node.proposed, []);
}

#[test]
fn a_chunk_leaves_its_primary_whose_disk_hangs_beside_one_of_another_chunk() {
    let mut node = serving_all(&[[2, 3], [3, 4]]);
    write_parts(&mut node, 0, 0..15);
    ack(&mut node, 3, 0, 13);
    ack(&mut node, 3, 0, 15);
    assert_eq!(write_parts(&mut node, 1, 0..1), 0);
    pass_while_questions_are_answered(&mut node, 60);
    assert!(matches!(node.proposed.first(), Some(Change::StepDown { .. })), "{:?}", node.proposed);
}

#[test]
fn a_primary_that_is_replaced_gives_its_share_back() {
    let mut node = serving_all(&[[2, 3], [2, 3]]);
    write_parts(&mut node, 0, 0..13);
    write_parts(&mut node, 1, 0..5);
    let (epoch, primary) = (Epoch(2), replica(2));
    let next = ChunkConfig { epoch, elected: epoch, primary, ..config_of(0, [2, 3]) };
    node.feed(order(ControlDown::Configs(vec![next])));
    assert_eq!(begun(&node.feed(NodeInput::BatchEnd)), [1; 5]);
}

#[test]
fn writes_to_parts_that_had_content_before_the_term_go_on_once_the_store_has_said_so() {
    let mut node = serving_all(&[[2, 3]]);
    assert_eq!(write_parts(&mut node, 0, 0..32), AT_ONCE);
    node.tick_after(Duration::from_millis(50));
    let mut sent = vec![];
    for (ticket, range) in std::mem::take(&mut node.reads) {
        let sums = BlockChecksums::Mixed(
            range.blocks().map(|block| (block % 256 == 9).then_some(0)).collect(),
        );
        let content = Some(BlockData { range, sums, data: Bytes::new() });
        sent.extend(node.feed(NodeInput::BlocksRead { ticket, content }));
    }
    assert_eq!(begun(&sent).len(), 32 - AT_ONCE);
}

#[test]
fn a_contained_volume_takes_nothing_in_and_keeps_no_other_waiting() {
    let mut node = serving_all(&[[2, 3], [2, 3]]);
    assert_eq!(write_parts(&mut node, 0, 0..20), AT_ONCE);
    node.feed(NodeInput::Contain([chunk().volume].into()));
    assert_eq!(write_parts(&mut node, 1, 0..1), 0);
    assert!(!node.core.must_reconnect(&[].into()));
    ack(&mut node, 2, 0, 1);
    assert!(node.core.must_reconnect(&[].into()), "a message is missing from that connection");
    let newer = ChunkConfig { epoch: Epoch(2), ..config_of(0, [2, 3]) };
    node.feed(order(ControlDown::Configs(vec![newer.clone()])));
    assert_ne!(node.core.config(chunk_of(0)), Some(&newer));

    node.feed(NodeInput::Contain([].into()));
    assert_eq!(node.core.config(chunk_of(0)), Some(&newer));
    node.feed(NodeInput::BatchEnd);
    assert_eq!(write_parts(&mut node, 1, 0..20), AT_ONCE);
}
