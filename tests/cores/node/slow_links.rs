//! Slow but lossless links: no write is sent twice, and no replica is considered slow because of them.

use crate::zone::node::*;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, Network, PeerRefusal};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch,
    Lsn, NodeId, RequestId,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

/// Positions of the writes that a node is sent.
fn mirrored(sent: &Sent, to: u32) -> Vec<u64> {
    let mirror = |(node, message): &(NodeId, DataMessage)| match message {
        DataMessage::Mirror { lsn, .. } if node.0 == to => Some(lsn.counter),
        _ => None,
    };
    sent.iter().filter_map(mirror).collect()
}

/// Advances time; both secondaries beat, because beats never queue behind data.
fn pass(node: &mut TestNode, millis: u64) -> Sent {
    let mut sent = vec![];
    for _ in 0..millis / 100 {
        for peer in [2, 3] {
            sent.extend(node.peer_says(peer, beat()));
        }
        sent.extend(node.tick_after(Duration::from_millis(100)));
    }
    sent
}

fn gap(node: &mut TestNode, peer: u32, last: Lsn) -> Sent {
    let refusal = PeerRefusal::Gap(last);
    node.peer_says(peer, DataMessage::PeerRefused { chunk: chunk(), refusal })
}

#[test]
fn a_write_that_takes_long_on_its_way_is_not_sent_again() {
    let mut node = serving(config(1));
    let sent = node.client_says(write(1, 1, block(0, 1)));
    assert_eq!(mirrored(&sent, 2), [1]);
    node.sync();
    let sent = pass(&mut node, 10_000);
    assert!(mirrored(&sent, 2).is_empty() && mirrored(&sent, 3).is_empty());
    node.ack(2, lsn(term(1, 1), 1));
    assert!(is_done(&node.ack(3, lsn(term(1, 1), 1)), 1));
}

#[test]
fn what_a_follower_lacks_is_sent_again_once_however_often_it_says_so() {
    let mut node = serving(config(1));
    let of = term(1, 1);
    for id in 1..=4 {
        node.client_says(write(id, 1, block(0, 1)));
    }
    node.sync();
    // The second write was lost, so each later one is refused.
    let asked = gap(&mut node, 3, lsn(of, 1));
    assert!(mirrored(&asked, 3).is_empty(), "the others may be on their way");
    let sent = lacks(&mut node, &asked, (3, Network::Primary), lsn(of, 1));
    assert_eq!(mirrored(&sent, 3), [2, 3, 4]);
    assert_eq!(mirrored(&sent, 2), [0; 0]);
    let again = gap(&mut node, 3, lsn(of, 1));
    assert!(mirrored(&again, 3).is_empty(), "this is about what was sent before");
    // It has read everything and still lacks the last write: only now does that prove a loss.
    assert_eq!(mirrored(&lacks(&mut node, &sent, (3, Network::Primary), lsn(of, 3)), 3), [4]);
}

#[test]
fn a_follower_that_is_connected_anew_is_sent_what_it_says_it_lacks() {
    let mut node = serving(config(1));
    let of = term(1, 1);
    for id in 1..=3 {
        node.client_says(write(id, 1, block(0, 1)));
    }
    let sent = node.link_up(3, 1);
    assert_eq!(mirrored(&lacks(&mut node, &sent, (3, Network::Primary), lsn(of, 2)), 3), [3]);
}

/// A learner answers every query with its position, even if nothing is missing.
#[test]
fn a_learner_is_not_sent_again_what_is_still_on_its_way() {
    let learning = ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        learners: vec![replica(3)],
        ..config(1)
    };
    let mut node = serving(learning);
    let base = Lsn::opening(term(1, 1));
    node.ack_of(3, base, Some(base));
    for id in 1..=3 {
        node.client_says(write(id, 1, block(0, 1)));
    }
    node.sync();
    node.ack(2, lsn(term(1, 1), 3));
    let sent = pass(&mut node, 700);
    node.client_says(write(4, 1, block(0, 1)));
    let sent = lacks(&mut node, &sent, (3, Network::Primary), lsn(term(1, 1), 3));
    assert!(mirrored(&sent, 3).is_empty(), "it had all that was sent before the question");
}

/// The maximum size of a frame.
fn large(at: u32) -> BlockData {
    let (range, count) = (BlockRange::new(at, 16), 16);
    let data = Bytes::from(vec![1; count * BLOCK_SIZE]);
    BlockData { range, sums: BlockChecksums::Full(vec![1; count].into()), data }
}

#[test]
fn nobody_is_slow_for_a_network_that_all_share() {
    let mut node = serving(config(1));
    // 64 MiB: eight seconds on a slow network.
    for id in 1..=1_024 {
        node.client_says(write(id, 1, large(0)));
    }
    node.sync();
    node.ack(2, lsn(term(1, 1), 1_024));
    let asked = confirmations(pass(&mut node, 600));
    pass(&mut node, 4_400);
    // The writes have arrived. A sync may take a moment, and an acknowledgement may need a retransmission.
    reads_done(&mut node, asked);
    pass(&mut node, 1_000);
    let asked = confirmations(pass(&mut node, 600));
    assert_eq!(node.proposed, []);
    // It received them long ago, so its disk is at fault.
    reads_done(&mut node, asked);
    pass(&mut node, 100);
    assert!(!node.proposed.is_empty());
}

/// Seconds until node 3 is proposed for removal. Each second it takes 2 MiB of 32, and node 2 the given number of
/// writes.
fn seconds_until_removal(writes_of_the_other: u64) -> Option<u64> {
    let mut node = serving(config(1));
    for id in 1..=512 {
        node.client_says(write(id, 1, large(0)));
    }
    node.sync();
    (1..16).find(|second| {
        node.ack(2, lsn(term(1, 1), (second * writes_of_the_other).min(512)));
        node.ack(3, lsn(term(1, 1), second * 32));
        pass(&mut node, 1_000);
        !node.proposed.is_empty()
    })
}

#[test]
fn a_secondary_is_not_slow_for_the_smaller_share_of_a_full_link() {
    assert_eq!(seconds_until_removal(40), None);
}

#[test]
fn a_secondary_is_slow_for_a_link_of_its_own_while_the_other_one_has_nothing_to_do() {
    assert_eq!(seconds_until_removal(512), Some(4));
}

/// Whether node 3 is proposed for removal within five seconds. Meanwhile it does not acknowledge a small write, answers
/// queries late by the given tenths of a second, and mirrors the given number of 64 KiB writes per second as primary of
/// another chunk.
fn is_removed_while_it_sends(writes_per_second: u64, tenths_late: usize) -> bool {
    let mut node = serving(config(1));
    node.client_says(write(1, 1, block(0, 1)));
    node.sync();
    node.ack(2, lsn(term(1, 1), 1));
    let (chunk, at) = (ChunkId { index: ChunkIndex(1), ..chunk() }, lsn(term(1, 1), 1));
    let mirror =
        DataMessage::Mirror { chunk, epoch: Epoch(1), lsn: at, committed: at, data: large(0) };
    let mut on_the_way = VecDeque::from(vec![Sent::new(); tenths_late]);
    for _second in 0..5 {
        (0..writes_per_second).for_each(|_| drop(node.peer_says(3, mirror.clone())));
        for _ in 0..10 {
            on_the_way.push_back(confirmations(pass(&mut node, 100)));
            reads_done(&mut node, on_the_way.pop_front().unwrap());
        }
    }
    !node.proposed.is_empty()
}

#[test]
fn a_secondary_is_not_slow_while_its_answers_wait_behind_its_own_writes() {
    assert!(!is_removed_while_it_sends(64, 50));
    assert!(is_removed_while_it_sends(19, 50), "10 Mbit/s are too slow");
}

#[test]
fn a_secondary_that_answers_later_questions_than_the_write_has_a_slow_disk() {
    assert!(is_removed_while_it_sends(64, 0));
    assert!(is_removed_while_it_sends(64, 10));
}

#[test]
fn the_last_writes_of_a_queue_have_waited_for_all_before_them() {
    let mut node = serving(config(1));
    for id in 1..=1_024 {
        node.client_says(write(id, 1, large(0)));
    }
    node.sync();
    node.ack(2, lsn(term(1, 1), 1_024));
    pass(&mut node, 5_000);
    // The client sends nothing more, and the queue drains.
    node.ack(3, lsn(term(1, 1), 1_000));
    pass(&mut node, 500);
    assert_eq!(node.proposed, []);
}

/// The answers to the queries among the sent messages.
fn confirmations(sent: Sent) -> Sent {
    let answer = |(to, message)| match message {
        DataMessage::Confirm { chunk, term, round, .. } => {
            Some((to, DataMessage::Confirmed { chunk, term, round }))
        }
        _ => None,
    };
    sent.into_iter().filter_map(answer).collect()
}

/// The reads that these answers complete.
fn reads_done(node: &mut TestNode, answers: Sent) -> Vec<u64> {
    let sent = answers.into_iter().flat_map(|(from, answer)| node.peer_says(from.0, answer));
    let done = |(_, message)| match message {
        DataMessage::ReadDone { id, .. } => Some(id.0),
        _ => None,
    };
    sent.filter_map(done).collect()
}

/// A client reads, and the store answers at once. Returns the answers that the secondaries will give.
fn read(node: &mut TestNode, id: u64) -> Sent {
    let range = BlockRange::new(0, 1);
    let mut sent =
        node.client_says(DataMessage::Read { id: RequestId(id), stamp: stamp(1), range });
    sent.extend(node.answer_reads(1));
    confirmations(sent)
}

/// Leases are useless on such a link: they expire before they arrive.
#[test]
fn a_read_is_answered_although_each_confirmation_comes_after_the_next_question() {
    let mut node = serving(config(1));
    let first = read(&mut node, 1);
    let mut later = confirmations(pass(&mut node, 500));
    later.extend(read(&mut node, 2));
    assert_eq!(reads_done(&mut node, first), [1], "the second one came after the question");
    assert_eq!(reads_done(&mut node, later), [0; 0], "and after these");
    let next = confirmations(pass(&mut node, 1_000));
    assert_eq!(reads_done(&mut node, next[..next.len() - 2].to_vec()), [2]);
}

#[test]
fn a_late_confirmation_stands_for_its_own_secondary_and_configuration_only() {
    let mut node = serving(config(1));
    let (of_2, of_3) = read(&mut node, 1).into_iter().partition(|(from, _)| from.0 == 2);
    pass(&mut node, 500);
    assert_eq!(reads_done(&mut node, of_2), [0; 0]);
    node.feed(order(ControlDown::Configs(vec![config(2)])));
    assert_eq!(reads_done(&mut node, of_3), [0; 0]);
}
