//! Sending over a network of known bandwidth: data has a ceiling, and small messages never queue behind it.

use crate::zone::node::*;
use ashlar_node_core::{NodeInput, NodeTiming};
use ashlar_types::message::cluster::{Change, ControlDown, PeerAddress, RemovalReason};
use ashlar_types::message::data::{DataMessage, History, Network, RequestFence};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch,
    Lsn, NodeId, RequestId, StartNumber, Time,
};
use bytes::Bytes;
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

const TICK: Duration = Duration::from_millis(50);
/// 80 Mbit/s, of which data may take 8 MB a second.
const CAPACITY: u64 = 10_000_000;

/// A serving primary on such a network.
fn on_a_network_with_a_ceiling() -> TestNode {
    TIMING.set(Some(NodeTiming { primary_bytes_per_second: CAPACITY, ..NodeTiming::default() }));
    serving(config(1))
}

fn content(range: BlockRange) -> BlockData {
    let count = range.count as usize;
    let data = Bytes::from(vec![1; count * BLOCK_SIZE]);
    BlockData { range, sums: BlockChecksums::Full(vec![1; count].into()), data }
}

/// 64 KiB.
fn large() -> BlockData {
    content(BlockRange::new(0, 16))
}

fn write_many(node: &mut TestNode, count: u64) -> Sent {
    let mut sent: Sent =
        (1..=count).flat_map(|id| node.client_says(write(id, 1, large()))).collect();
    sent.extend(node.sync());
    sent
}

/// Advances time by one tick; both secondaries beat.
fn tick(node: &mut TestNode) -> Sent {
    let mut sent = node.tick_after(TICK);
    for peer in [2, 3] {
        sent.extend(node.peer_says(peer, beat()));
    }
    sent
}

fn ticks(node: &mut TestNode, count: usize) -> Sent {
    (0..count).flat_map(|_| tick(node)).collect()
}

fn bytes(sent: &Sent) -> usize {
    sent.iter().map(|(_, message)| message.content_bytes()).sum()
}

/// Positions of the writes that a node is sent.
fn mirrored(sent: &Sent, to: u32) -> Vec<u64> {
    let mirror = |(node, message): &(NodeId, DataMessage)| match message {
        DataMessage::Mirror { lsn, .. } if node.0 == to => Some(lsn.counter),
        _ => None,
    };
    sent.iter().filter_map(mirror).collect()
}

#[test]
fn data_takes_four_fifths_of_a_network_and_no_more_in_any_second() {
    let mut node = on_a_network_with_a_ceiling();
    let mut left: Vec<(Time, usize)> = vec![(node.now, bytes(&write_many(&mut node, 600)))];
    for _ in 0..60 {
        let sent = tick(&mut node);
        left.push((node.now, bytes(&sent)));
    }
    let within = |begin: Time| {
        let second = left.iter().filter(|(at, _)| *at >= begin && at.since(begin).as_secs() < 1);
        second.map(|(_, bytes)| bytes).sum::<usize>()
    };
    let most = left.iter().map(|(begin, _)| within(*begin)).max().unwrap();
    assert!(most <= 8_000_000, "{most} bytes in a second");
    let all: usize = left.iter().map(|(_, bytes)| bytes).sum();
    assert!(all >= 21_000_000, "{all} bytes in three seconds, although more waits");
}

#[test]
fn the_nodes_of_a_host_share_its_ceiling_as_drives_come_and_go() {
    TIMING.set(Some(NodeTiming {
        primary_bytes_per_second: CAPACITY,
        shares_networks: true,
        ..NodeTiming::default()
    }));
    let mut node = serving(config(1));
    write_many(&mut node, 600);
    for drives in [4, 12, 2] {
        // Four hosts.
        let peer = |number: u32| PeerAddress {
            node: NodeId(number),
            store: replica(number).store,
            primary_address: format!("10.1.0.{}:{number}", number % 4),
            replication_address: format!("10.2.0.{number}:1"),
        };
        node.feed(order(ControlDown::Peers((1..=4 * drives).map(peer).collect())));
        let of_host = bytes(&ticks(&mut node, 20)) * drives as usize;
        assert!((5_000_000..=8_000_000).contains(&of_host), "{drives} drives send {of_host} bytes");
    }
}

#[test]
fn what_is_small_waits_behind_data_of_its_own_chunk_alone() {
    let mut node = on_a_network_with_a_ceiling();
    // Node 2 is primary of another chunk, and opens its term while writes to it are queued.
    let chunk = ChunkId { index: ChunkIndex(1), ..chunk() };
    let other = ChunkConfig { chunk, primary: replica(2), ..config(1) };
    node.feed(order(ControlDown::Configs(vec![other.clone()])));
    node.sync();
    let mut sent = write_many(&mut node, 40);
    assert!(mirrored(&sent, 2).len() < 40, "nothing waits");
    let collect = DataMessage::Collect { config: Box::new(other), term: term(1, 1) };
    let mut answers = node.peer_says(2, collect);
    answers.extend(node.sync());
    let is_answer = |message: &DataMessage| matches!(message, DataMessage::Collected { .. });
    assert!(answers.iter().any(|(to, message)| to.0 == 2 && is_answer(message)));
    sent.extend(answers);
    // After half a second without an answer, node 2 is asked how far it has read. That covers everything sent before.
    sent.extend(ticks(&mut node, 20));
    let question = sent
        .iter()
        .position(|(to, message)| to.0 == 2 && matches!(message, DataMessage::Confirm { .. }));
    let before: Sent = sent.drain(..question.unwrap()).collect();
    assert_eq!(mirrored(&before, 2), (1..=40).collect::<Vec<_>>());
}

#[test]
fn what_waits_for_a_connection_that_breaks_is_lost_with_it() {
    let mut node = on_a_network_with_a_ceiling();
    let first = mirrored(&write_many(&mut node, 40), 3);
    let mut sent = node.link_up(3, 1);
    sent.extend(ticks(&mut node, 4));
    assert_eq!(mirrored(&sent, 3), [0; 0], "it has not said what it lacks");
    assert!(!mirrored(&sent, 2).is_empty());
    let last = lsn(term(1, 1), *first.last().unwrap());
    let mut again = lacks(&mut node, &sent, (3, Network::Primary), last);
    again.extend(ticks(&mut node, 20));
    assert_eq!(mirrored(&again, 3), (last.counter + 1..=40).collect::<Vec<_>>());
}

#[test]
fn another_configuration_does_not_wait_behind_data_of_the_former_one() {
    let mut node = on_a_network_with_a_ceiling();
    assert!(mirrored(&write_many(&mut node, 40), 3).len() < 40, "nothing waits");
    let mut sent = node.feed(order(ControlDown::Configs(vec![config(2)])));
    let is_told = |(to, message): &(NodeId, DataMessage)| {
        to.0 == 3 && matches!(message, DataMessage::Adopt { .. })
    };
    assert!(sent.iter().any(is_told));
    sent.extend(ticks(&mut node, 4));
    assert_eq!(mirrored(&sent, 3), [0; 0], "it would refuse what was written before");
}

/// Node 2 makes everything that it receives durable; node 3 acknowledges nothing.
fn only_node_2_answers(node: &mut TestNode, count: usize) {
    for _ in 0..count {
        if let Some(last) = mirrored(&tick(node), 2).last() {
            node.ack(2, lsn(term(1, 1), *last));
        }
    }
}

#[test]
fn nobody_is_slow_while_data_waits_here_for_its_turn() {
    let mut node = on_a_network_with_a_ceiling();
    // Twice 39 MB: ten seconds.
    write_many(&mut node, 600);
    only_node_2_answers(&mut node, 190);
    assert_eq!(node.proposed, []);
    only_node_2_answers(&mut node, 200);
    assert!(!node.proposed.is_empty(), "all has left long ago");
}

/// Node 1 is also primary of another chunk, with enough writes to queue data for ten seconds.
fn another_chunk_is_written(node: &mut TestNode) {
    let chunk = ChunkId { index: ChunkIndex(1), ..chunk() };
    node.feed(order(ControlDown::Configs(vec![ChunkConfig { chunk, ..config(1) }])));
    node.sync();
    let (epoch, term) = (Epoch(1), term(1, 1));
    for peer in [2, 3] {
        let history = History::default();
        node.peer_says(peer, DataMessage::Collected { chunk, epoch, term, history });
    }
    node.sync();
    for peer in [2, 3] {
        let (lsn, start, fill) = (Lsn::opening(term), StartNumber(1), None);
        node.peer_says(peer, DataMessage::MirrorAck { chunk, epoch, lsn, start, fill });
    }
    let stamp = RequestFence { chunk, ..stamp(1) };
    for id in 1..=600 {
        node.client_says(DataMessage::Write { id: RequestId(id), stamp, data: large() });
    }
    node.sync();
}

#[test]
fn a_replica_whose_disk_hangs_is_slow_while_data_of_other_chunks_waits_for_its_node() {
    let mut node = on_a_network_with_a_ceiling();
    another_chunk_is_written(&mut node);
    node.client_says(write(1_000, 1, block(0, 1)));
    node.sync();
    assert!(mirrored(&tick(&mut node), 3).contains(&1), "each chunk has its turn");
    node.ack(2, lsn(term(1, 1), 1));
    // One second, plus the time that 39 MB may take on a slow network.
    ticks(&mut node, 130);
    assert!(!mirrored(&tick(&mut node), 3).is_empty(), "nothing waits");
    let is_slow = |change: &Change| match change {
        Change::RemoveSecondary { replica: slow, reason: RemovalReason::Slow { .. } } => {
            *slow == replica(3)
        }
        _ => false,
    };
    assert!(node.proposed.iter().any(is_slow), "{:?}", node.proposed);
}

/// The store answers every read, and all blocks have data.
fn answer_reads_with_data(node: &mut TestNode) -> Sent {
    let mut sent = vec![];
    for (ticket, range) in std::mem::take(&mut node.reads) {
        sent.extend(node.feed(NodeInput::BlocksRead { ticket, content: Some(content(range)) }));
    }
    sent
}

#[test]
fn a_learner_is_sent_copies_while_writes_wait_for_room() {
    let timing =
        NodeTiming { copy_blocks: 4, primary_bytes_per_second: CAPACITY, ..NodeTiming::default() };
    TIMING.set(Some(timing));
    let in_sync = vec![replica(1), replica(2)];
    let mut node = serving(ChunkConfig { in_sync, learners: vec![replica(3)], ..config(1) });
    another_chunk_is_written(&mut node);
    let base = Lsn::opening(term(1, 1));
    node.ack_of(3, base, Some(base));
    // First the store reports which blocks have data.
    let mut sent = answer_reads_with_data(&mut node);
    sent.extend(answer_reads_with_data(&mut node));
    sent.extend(tick(&mut node));
    let is_copy = |message: &DataMessage| matches!(message, DataMessage::Copy { .. });
    let copies = sent.iter().filter(|(to, message)| to.0 == 3 && is_copy(message));
    assert_eq!(copies.count(), 4);
    assert!(!mirrored(&tick(&mut node), 3).is_empty(), "nothing waits");
}

#[test]
fn content_that_a_primary_asks_for_again_while_it_waits_is_sent_once() {
    // 64 KiB exceed the allowed burst.
    let timing = NodeTiming { primary_bytes_per_second: CAPACITY / 8, ..NodeTiming::default() };
    TIMING.set(Some(timing));
    let (chunk, epoch, term, range) = (chunk(), Epoch(1), term(1, 1), BlockRange::new(0, 16));
    let recall = DataMessage::Recall { chunk, epoch, at: Lsn::opening(term), range };
    for question in [DataMessage::Fetch { chunk, epoch, term, range }, recall] {
        let (mut node, _) = following();
        let mut sent = vec![];
        for _ in 0..20 {
            sent.extend(node.peer_says(1, question.clone()));
            sent.extend(answer_reads_with_data(&mut node));
        }
        (0..40).for_each(|_| sent.extend(node.tick_after(TICK)));
        let answers = sent.iter().filter(|(to, message)| to.0 == 1 && message.content_bytes() > 0);
        assert_eq!(answers.count(), 2, "one left at once");
    }
}

#[test]
fn a_node_tells_what_it_sends_over_a_network_whose_capacity_it_knows() {
    let mut node = on_a_network_with_a_ceiling();
    write_many(&mut node, 600);
    ticks(&mut node, 60);
    let (primary, replication) =
        (node.last_heartbeat.primary_use, node.last_heartbeat.replication_use);
    let primary = primary.unwrap();
    assert_eq!((primary.ceiling_bytes_per_second, replication), (8_000_000, None));
    assert!((7_000_000..=8_000_000).contains(&primary.bytes_per_second), "{primary:?}");
}
