//! A returning replica receives only what it missed, or everything if that is unknown.

use crate::zone::node::*;
use ashlar_node_core::{NodeInput, NodeTiming};
use ashlar_types::message::cluster::{Change, ControlDown};
use ashlar_types::message::data::{DataMessage, History, Network, PeerRefusal, Uncommitted};
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkConfig, Epoch, Incarnation, Lsn, NodeId, ReplicaId,
    StaleInfo, StartNumber,
};
use bytes::Bytes;
use std::time::Duration;

/// Pieces of four blocks, so that the chunk has several.
fn small_pieces() {
    TIMING.set(Some(NodeTiming { copy_blocks: 4, ..NodeTiming::default() }));
}

fn without_3(epoch: u64) -> ChunkConfig {
    let info = StaleInfo { last_in_sync: Epoch(epoch - 1), suspect: false };
    ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        stale: vec![(replica(3), info)],
        ..config(epoch)
    }
}

fn filling(epoch: u64, learner: ReplicaId) -> ChunkConfig {
    let in_sync = vec![replica(1), replica(2)];
    ChunkConfig { in_sync, learners: vec![learner], ..config(epoch) }
}

fn adopts(node: &mut TestNode, config: ChunkConfig) {
    node.feed(order(ControlDown::Configs(vec![config])));
    node.sync();
}

/// Client writes, committed by the first two replicas.
fn written(node: &mut TestNode, epoch: u64, blocks: &[u32]) {
    for at in blocks {
        node.client_says(write(u64::from(*at), epoch, block(*at, 1)));
        node.sync();
        let last = node.core.durable(chunk()).unwrap().last;
        node.ack(2, last);
    }
}

/// The ranges read for the learner after it has reported `history` and opened its fill.
fn copied(node: &mut TestNode, history: History) -> Vec<BlockRange> {
    node.reads.clear();
    node.tick_after(Duration::from_millis(250));
    node.sync();
    node.collected(3, term(1, 1), history);
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    node.ack_of(3, base, Some(base));
    node.reads.iter().map(|(_, range)| *range).collect()
}

fn history(last: Lsn, uncommitted: &[u32]) -> History {
    let entry = |at: &u32| Uncommitted { lsn: last, range: BlockRange::new(*at, 1) };
    let uncommitted = uncommitted.iter().map(entry).collect();
    History { last, committed: Lsn::ZERO, uncommitted }
}

/// Node 3 has acknowledged the first write, and is removed while the second one is in flight.
fn node_3_leaves(node: &mut TestNode) -> Lsn {
    let first = lsn(term(1, 1), 1);
    written(node, 1, &[0]);
    node.ack(3, first);
    written(node, 1, &[5]);
    adopts(node, without_3(2));
    written(node, 2, &[13]);
    first
}

#[test]
fn a_replica_that_returns_is_filled_with_what_was_written_meanwhile() {
    small_pieces();
    let mut node = serving(config(1));
    let has = node_3_leaves(&mut node);
    adopts(&mut node, filling(3, replica(3)));
    let lacks = [5, 13].map(|at| BlockRange::new(at, 1));
    assert_eq!(copied(&mut node, history(has, &[])), lacks);
}

#[test]
fn what_a_replica_does_not_know_to_be_committed_is_copied_too() {
    small_pieces();
    let mut node = serving(config(1));
    let has = node_3_leaves(&mut node);
    adopts(&mut node, filling(3, replica(3)));
    let lacks = [5, 9, 13].map(|at| BlockRange::new(at, 1));
    assert_eq!(copied(&mut node, history(has, &[9])), lacks);
}

#[test]
fn a_replica_that_has_less_than_it_acknowledged_is_filled_with_everything() {
    small_pieces();
    let mut node = serving(config(1));
    node_3_leaves(&mut node);
    adopts(&mut node, filling(3, replica(3)));
    let all = [BlockRange::new(0, 16)];
    assert_eq!(copied(&mut node, history(Lsn::opening(term(1, 1)), &[])), all);
}

#[test]
fn a_former_primary_lacks_what_was_written_since_it_was_replaced() {
    small_pieces();
    let info = StaleInfo { last_in_sync: Epoch(1), suspect: false };
    let elected = |epoch, learners: Vec<ReplicaId>| ChunkConfig {
        elected: Epoch(2),
        in_sync: vec![replica(1), replica(2)],
        stale: if learners.is_empty() { vec![(replica(3), info)] } else { vec![] },
        learners,
        ..config(epoch)
    };
    let (mut node, _) = TestNode::with(1, elected(2, vec![]));
    let of = term(2, 1);
    node.tick_after(Duration::from_secs(1));
    node.collected(2, of, History::default());
    node.sync();
    node.ack(2, Lsn::opening(of));
    written(&mut node, 2, &[1]);
    adopts(&mut node, elected(3, vec![replica(3)]));
    node.reads.clear();
    node.tick_after(Duration::from_millis(250));
    node.sync();
    // It had a write in flight when it died.
    node.collected(3, of, history(lsn(term(1, 1), 7), &[14]));
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    node.ack_of(3, base, Some(base));
    let read: Vec<BlockRange> = node.reads.iter().map(|(_, range)| *range).collect();
    assert_eq!(read, [BlockRange::new(1, 1), BlockRange::new(14, 1)]);
}

#[test]
fn a_primary_that_has_started_anew_does_not_know_what_was_written_before() {
    small_pieces();
    let info = StaleInfo { last_in_sync: Epoch(1), suspect: false };
    let without = ChunkConfig {
        elected: Epoch(2),
        in_sync: vec![replica(1), replica(2)],
        stale: vec![(replica(3), info)],
        ..config(2)
    };
    let (mut node, _) = TestNode::with(1, without.clone());
    node.tick_after(Duration::from_secs(1));
    node.collected(2, term(2, 1), History::default());
    node.sync();
    node.ack(2, Lsn::opening(term(2, 1)));
    written(&mut node, 2, &[1]);
    let (mut node, _) = TestNode::new(1, 2, node.crash());
    (2..=4).for_each(|peer| drop(node.link_up(peer, 1)));
    let of = term(2, 2);
    let last = lsn(term(2, 1), 1);
    node.sync();
    node.collected(2, of, History { last, committed: last, ..History::default() });
    node.sync();
    node.answer_reads(1);
    node.sync();
    node.ack(2, lsn(of, 1));
    let learning =
        ChunkConfig { stale: vec![], learners: vec![replica(3)], epoch: Epoch(3), ..without };
    adopts(&mut node, learning);
    node.reads.clear();
    node.tick_after(Duration::from_millis(250));
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    node.ack_of(3, base, Some(base));
    let read: Vec<BlockRange> = node.reads.iter().map(|(_, range)| *range).collect();
    assert_eq!(read, [BlockRange::new(0, 16)]);
}

/// A new replica whose fill has three of four pieces acknowledged; the third one, at block 8, is outstanding.
fn three_of_four_copied(node: &mut TestNode) -> Lsn {
    let fresh = ReplicaId { incarnation: Incarnation(2), ..replica(3) };
    adopts(node, filling(2, fresh));
    node.tick_after(Duration::from_millis(50));
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    node.ack_of(3, base, Some(base));
    // The status query finds data everywhere.
    for (ticket, range) in std::mem::take(&mut node.reads) {
        let sums = BlockChecksums::Mixed(range.blocks().map(|_| Some(0)).collect());
        let content = Some(BlockData { range, sums, data: Bytes::new() });
        node.feed(NodeInput::BlocksRead { ticket, content });
    }
    let left = node.reads.iter().position(|(_, range)| range.first == 8).unwrap();
    let left = node.reads.remove(left);
    let copies = node.answer_reads(1);
    node.reads.push(left);
    for (_, message) in copies {
        if let DataMessage::Copy { number, .. } = message {
            let (chunk, learner_start) = (chunk(), StartNumber(1));
            let done = DataMessage::CopyAck { chunk, term: term(1, 1), learner_start, number };
            node.peer_says(3, done);
        }
    }
    base
}

#[test]
fn a_fill_that_is_cut_off_goes_on_where_it_was() {
    small_pieces();
    let mut node = serving(config(1));
    let base = three_of_four_copied(&mut node);
    // The last piece cannot be read here; node 2 has it.
    let (ticket, _) = node.reads.pop().unwrap();
    node.feed(NodeInput::BlocksRead { ticket, content: None });
    node.answer_reads(1);
    node.sync();
    let last = node.core.durable(chunk()).unwrap().last;
    node.ack(2, last);
    assert_eq!(copied_by(&mut node, 1, history(base, &[])), [BlockRange::new(8, 4)]);
}

/// A learner always reports the ranges that differed before its first fill, even to the primary that has already copied
/// them.
#[test]
fn what_differed_when_a_replica_left_is_copied_once() {
    small_pieces();
    let mut node = serving(config(1));
    let last = three_of_four_copied(&mut node);
    let (ticket, _) = node.reads.pop().unwrap();
    node.feed(NodeInput::BlocksRead { ticket, content: None });
    node.answer_reads(1);
    node.sync();
    let repaired = node.core.durable(chunk()).unwrap().last;
    node.ack(2, repaired);
    let differed = Uncommitted { lsn: Lsn::ZERO, range: BlockRange::new(0, 4) };
    let uncommitted = vec![History::KNOWS_FILLS, differed];
    let history = History { last, committed: Lsn::ZERO, uncommitted };
    assert_eq!(copied_by(&mut node, 1, history), [BlockRange::new(8, 4)]);
}

/// Copies advance no position, so a store's loss of the last ones would go undetected.
#[test]
fn another_process_of_a_learner_gets_all_copies_again() {
    small_pieces();
    let mut node = serving(config(1));
    let base = three_of_four_copied(&mut node);
    node.link_up(3, 2);
    node.sync();
    assert_eq!(copied_by(&mut node, 2, history(base, &[])), [BlockRange::new(0, 16)]);
}

/// Like [`copied`], for another process of the learner.
fn copied_by(node: &mut TestNode, start: u64, history: History) -> Vec<BlockRange> {
    node.reads.clear();
    node.tick_after(Duration::from_millis(250));
    node.sync();
    node.collected(3, term(1, 1), history);
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    let epoch = node.core.config(chunk()).unwrap().epoch;
    let start = StartNumber(start);
    let ack = DataMessage::MirrorAck { chunk: chunk(), epoch, lsn: base, start, fill: Some(base) };
    node.peer_says(3, ack);
    node.reads.iter().map(|(_, range)| *range).collect()
}

#[test]
fn a_node_that_stands_still_is_not_filled_before_it_answers() {
    let mut node = serving(config(1));
    written(&mut node, 1, &[0]);
    node.ack(3, lsn(term(1, 1), 1));
    // Its connection stays open, because its kernel is still running.
    let beats = |node: &mut TestNode, millis: u64, peers: &[u32]| {
        for _ in 0..millis / 100 {
            peers.iter().for_each(|peer| drop(node.peer_says(*peer, beat())));
            node.tick_after(Duration::from_millis(100));
        }
    };
    beats(&mut node, 1_200, &[2]);
    assert!(matches!(node.proposed.last(), Some(Change::RemoveSecondary { .. })));
    adopts(&mut node, without_3(2));
    node.proposed.clear();
    beats(&mut node, 2_000, &[2]);
    assert_eq!(node.proposed, [], "it would be taken back and given up, again and again");
    beats(&mut node, 200, &[2, 3]);
    assert_eq!(node.proposed.first(), Some(&Change::ReadoptStale { replica: replica(3) }));
}

/// Node 3 left first, node 2 after it; writes wait.
fn alone(epoch: u64, learners: Vec<ReplicaId>) -> ChunkConfig {
    let left =
        |node, epoch| (replica(node), StaleInfo { last_in_sync: Epoch(epoch), suspect: false });
    let mut stale = vec![left(3, 1), left(2, 2)];
    stale.retain(|(replica, _)| !learners.contains(replica));
    ChunkConfig { in_sync: vec![replica(1)], learners, stale, ..config(epoch) }
}

/// Advances by whole seconds while these peers beat; returns the proposals.
fn seconds_of(node: &mut TestNode, seconds: u64, peers: &[u32]) -> Vec<Change> {
    ticks_of(node, Duration::from_millis(100), seconds, peers)
}

fn ticks_of(node: &mut TestNode, tick: Duration, seconds: u64, peers: &[u32]) -> Vec<Change> {
    node.proposed.clear();
    let end = node.now + Duration::from_secs(seconds);
    while node.now < end {
        peers.iter().for_each(|peer| drop(node.peer_says(*peer, beat())));
        node.tick_after(tick);
    }
    std::mem::take(&mut node.proposed)
}

#[test]
fn who_left_last_is_taken_back_first_and_makes_way_if_its_disk_says_nothing() {
    let mut node = serving(config(1));
    adopts(&mut node, without_3(2));
    adopts(&mut node, alone(3, vec![]));
    let taken_back = |node| Change::ReadoptStale { replica: replica(node) };
    let proposed = seconds_of(&mut node, 1, &[2, 3]);
    assert_eq!(proposed.first(), Some(&taken_back(2)), "it lacks less");
    adopts(&mut node, alone(4, vec![replica(2)]));
    let without = Change::RemoveLearner { replica: replica(2) };
    assert!(!seconds_of(&mut node, 4, &[2, 3]).contains(&without), "disks may be slow");
    assert!(!seconds_of(&mut node, 10, &[2]).contains(&without), "no other replica is available");
    assert!(seconds_of(&mut node, 2, &[2, 3]).contains(&without));
    adopts(&mut node, alone(5, vec![]));
    assert_eq!(seconds_of(&mut node, 1, &[2, 3]).first(), Some(&taken_back(3)));
}

/// Node 3 is making progress with a full fill of a large chunk.
fn much_to_copy() -> TestNode {
    small_pieces();
    let large = |config| ChunkConfig { blocks: 8_192, ..config };
    let mut node = serving(large(config(1)));
    adopts(&mut node, large(without_3(2)));
    let everything = BlockData::holes(BlockRange::new(0, 8_192));
    node.client_says(write(1, 2, everything));
    node.sync();
    node.ack(2, lsn(term(1, 1), 1));
    adopts(&mut node, large(alone(3, vec![])));
    adopts(&mut node, large(alone(4, vec![replica(3)])));
    copied(&mut node, history(Lsn::opening(term(1, 1)), &[]));
    // The status query finds data everywhere.
    for (ticket, range) in std::mem::take(&mut node.reads) {
        let sums = BlockChecksums::Mixed(range.blocks().map(|_| Some(0)).collect());
        let content = Some(BlockData { range, sums, data: Bytes::new() });
        node.feed(NodeInput::BlocksRead { ticket, content });
    }
    node
}

/// Advances by whole seconds, in each of which node 3 acknowledges some copies.
fn copies_go_on(node: &mut TestNode, seconds: u64, peers: &[u32]) -> Vec<Change> {
    let mut proposed = vec![];
    for _ in 0..seconds {
        for (_, message) in node.answer_reads(1) {
            if let DataMessage::Copy { number, .. } = message {
                let (chunk, learner_start) = (chunk(), StartNumber(1));
                let done = DataMessage::CopyAck { chunk, term: term(1, 1), learner_start, number };
                node.peer_says(3, done);
            }
        }
        proposed.extend(seconds_of(node, 1, peers));
    }
    proposed
}

#[test]
fn a_learner_with_much_to_get_makes_way_for_one_that_lacks_next_to_nothing() {
    let mut node = much_to_copy();
    let without = Change::RemoveLearner { replica: replica(3) };
    assert!(!copies_go_on(&mut node, 10, &[3]).contains(&without), "no other replica is available");
    assert!(copies_go_on(&mut node, 1, &[2, 3]).contains(&without));
}

/// Node 3 has left without acknowledging anything.
fn node_3_is_away() -> TestNode {
    small_pieces();
    let mut node = serving(config(1));
    written(&mut node, 1, &[0]);
    adopts(&mut node, without_3(2));
    node
}

/// Dropping it would discard the last replica that could be put in sync if this disk fails permanently.
#[test]
fn a_learner_is_not_given_up_for_a_disk_here_that_says_nothing() {
    let mut node = node_3_is_away();
    adopts(&mut node, alone(3, vec![]));
    adopts(&mut node, alone(4, vec![replica(3)]));
    let all = [BlockRange::new(0, 16)];
    assert_eq!(copied(&mut node, history(Lsn::ZERO, &[])), all, "it is asked for, and not read");
    let without = Change::RemoveLearner { replica: replica(3) };
    assert!(!seconds_of(&mut node, 12, &[2, 3]).contains(&without));
}

/// Other fills are waiting for its turn, and its primary later resumes where it stopped.
#[test]
fn a_learner_whose_disk_says_nothing_does_not_keep_its_place() {
    let mut node = node_3_is_away();
    adopts(&mut node, filling(3, replica(3)));
    assert_eq!(copied(&mut node, history(Lsn::ZERO, &[])), [BlockRange::new(0, 16)]);
    node.answer_reads(1);
    let mut opened_after = |seconds: u64| {
        let mut sent = vec![];
        for _ in 0..seconds * 10 {
            [2, 3].iter().for_each(|peer| drop(node.peer_says(*peer, beat())));
            sent.extend(node.tick_after(Duration::from_millis(100)));
            sent.extend(node.sync());
        }
        sent.iter().any(|(_, message)| {
            matches!(message, DataMessage::OpenLearner { .. } | DataMessage::Collect { .. })
        })
    };
    assert!(!opened_after(9), "it is waited for");
    assert!(opened_after(13));
}

#[test]
fn a_learner_that_answers_nothing_is_given_up_for_another_home() {
    let mut node = serving(config(1));
    adopts(&mut node, filling(3, replica(3)));
    let without = Change::RemoveLearner { replica: replica(3) };
    assert!(!seconds_of(&mut node, 590, &[2, 3]).contains(&without), "its disk may recover");
    assert!(seconds_of(&mut node, 20, &[2, 3]).contains(&without));
}

/// One of two replicas is left; the other one's node is alive, but its disk is not.
#[test]
fn a_single_copy_does_not_wait_as_long_and_looks_elsewhere_first() {
    let two = |epoch, learners: Vec<ReplicaId>| ChunkConfig {
        in_sync: vec![replica(1)],
        stale: match learners.is_empty() {
            true => vec![(replica(2), StaleInfo { last_in_sync: Epoch(1), suspect: true })],
            false => vec![],
        },
        learners,
        copies_wanted: 2,
        copies_min: 1,
        ..config(epoch)
    };
    let mut node = serving(two(2, vec![replica(2)]));
    let without = Change::RemoveLearner { replica: replica(2) };
    assert!(!seconds_of(&mut node, 50, &[2]).contains(&without));
    assert!(seconds_of(&mut node, 15, &[2]).contains(&without));
    adopts(&mut node, two(3, vec![]));
    let proposed = seconds_of(&mut node, 10, &[2]);
    assert_eq!(proposed.first(), Some(&Change::SeekLearner), "not the same disk again");
    let taken_back = Change::ReadoptStale { replica: replica(2) };
    assert!(proposed.contains(&taken_back), "there is no other home");
}

/// The end of an unanswered fill does not count as an answer.
#[test]
fn a_silent_learner_makes_way_however_often_its_fill_has_ended() {
    let node = serving(alone(3, vec![]));
    let (mut node, _) = TestNode::new(1, 2, node.crash());
    (2..=4).for_each(|peer| drop(node.link_up(peer, 1)));
    node.sync();
    (2..=3).for_each(|peer| drop(node.collected(peer, term(1, 2), Default::default())));
    let tick = Duration::from_millis(70);
    for (epoch, learner) in [(4, 2), (5, 3)] {
        adopts(&mut node, alone(epoch, vec![replica(learner)]));
        let proposed = ticks_of(&mut node, tick, 60, &[2, 3]);
        let without = Change::RemoveLearner { replica: replica(learner) };
        assert!(proposed.contains(&without), "node {learner}: {proposed:?}");
    }
}

#[test]
fn a_pause_of_the_primary_is_no_silence_of_its_learner() {
    let mut node = serving(alone(3, vec![]));
    adopts(&mut node, alone(4, vec![replica(2)]));
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    copied_to(&mut node, 2, base);
    node.tick_after(Duration::from_millis(50));
    node.proposed.clear();
    node.tick_after(Duration::from_secs(6));
    assert_eq!(node.proposed, [], "its answers may wait to be read");
}

/// A learner has opened its fill at that base, and is sent the first copy.
fn copied_to(node: &mut TestNode, learner: u32, base: Lsn) {
    node.tick_after(Duration::from_millis(50));
    node.collected(learner, term(1, 1), history(base, &[]));
    node.sync();
    node.ack_of(learner, base, Some(base));
    node.answer_reads(1);
}

/// The refusal concerns a former replica on that node, whose removal the node had not heard of.
#[test]
fn a_learner_is_gone_only_if_its_node_says_so_for_a_while() {
    let says_gone = |node: &mut TestNode| {
        let refusal = PeerRefusal::NotHeld;
        node.peer_says(3, DataMessage::PeerRefused { chunk: chunk(), refusal });
    };
    let mut node = serving(config(1));
    let fresh = ReplicaId { incarnation: Incarnation(3), ..replica(3) };
    adopts(&mut node, filling(3, fresh));
    says_gone(&mut node);
    assert_eq!(seconds_of(&mut node, 2, &[2, 3]), []);
    says_gone(&mut node);
    let without = Change::RemoveLearner { replica: fresh };
    assert_eq!(seconds_of(&mut node, 1, &[2, 3]).first(), Some(&without));
}

/// Node 3 is filled while two replicas are in sync. It lacks one block of many, or all.
fn third_replica_is_filled(lacks_all: bool) -> TestNode {
    small_pieces();
    let large = |config| ChunkConfig { blocks: 8_192, ..config };
    let mut node = serving(large(config(1)));
    adopts(&mut node, large(without_3(2)));
    written(&mut node, 2, &[5]);
    adopts(&mut node, large(filling(3, replica(3))));
    let last = if lacks_all { Lsn::ZERO } else { Lsn::opening(term(1, 1)) };
    seconds_of(&mut node, 1, &[2, 3]);
    if lacks_all {
        node.collected(3, term(1, 1), history(last, &[]));
    } else {
        copied(&mut node, history(last, &[]));
    }
    node
}

#[test]
fn a_learner_that_has_much_is_waited_for_when_its_node_is_cut_off_but_not_for_ever() {
    let given_up = Change::RemoveLearner { replica: replica(3) };
    let mut node = third_replica_is_filled(false);
    assert!(!seconds_of(&mut node, 25, &[2]).contains(&given_up));
    assert!(seconds_of(&mut node, 10, &[2]).contains(&given_up));
    let mut node = third_replica_is_filled(true);
    assert!(seconds_of(&mut node, 3, &[2]).contains(&given_up), "it has nothing to lose");
}

#[test]
fn a_learner_whose_process_has_ended_is_not_waited_for() {
    let mut node = third_replica_is_filled(false);
    for network in [Network::Primary, Network::Replication] {
        node.feed(NodeInput::LinkDown { node: NodeId(3), network, refused: true });
    }
    let given_up = Change::RemoveLearner { replica: replica(3) };
    assert!(seconds_of(&mut node, 3, &[2]).contains(&given_up));
}

#[test]
fn a_learner_whose_host_has_restarted_is_not_waited_for_a_second_time() {
    for start in [1, 2] {
        let mut node = third_replica_is_filled(false);
        let Some((_, DataMessage::Copy { number, learner_start, .. })) = node.answer_reads(1).pop()
        else {
            unreachable!("the block that it lacks is sent")
        };
        // Another write keeps the fill from ending.
        written(&mut node, 3, &[9]);
        let (chunk, term) = (chunk(), term(1, 1));
        node.peer_says(3, DataMessage::CopyAck { chunk, term, learner_start, number });
        let given_up = Change::RemoveLearner { replica: replica(3) };
        assert!(!seconds_of(&mut node, 5, &[2]).contains(&given_up));
        node.link_up(3, start);
        seconds_of(&mut node, 1, &[2, 3]);
        copied(&mut node, history(lsn(term, 1), &[]));
        assert_eq!(seconds_of(&mut node, 3, &[2]).contains(&given_up), start == 2, "{start}");
    }
}

#[test]
fn a_learner_that_is_cut_off_makes_way_for_a_replica_that_is_back() {
    let mut node = third_replica_is_filled(false);
    let stale = vec![(replica(4), StaleInfo { last_in_sync: Epoch(1), suspect: false })];
    adopts(&mut node, ChunkConfig { blocks: 8_192, stale, ..filling(4, replica(3)) });
    let given_up = Change::RemoveLearner { replica: replica(3) };
    assert!(!seconds_of(&mut node, 5, &[2]).contains(&given_up));
    node.link_up(4, 1);
    assert!(seconds_of(&mut node, 3, &[2, 4]).contains(&given_up));
}
