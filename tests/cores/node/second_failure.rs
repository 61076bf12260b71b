//! The primary dies while another replica returns: the next primary knows what that replica missed.

use crate::zone::node::*;
use ashlar_node_core::NodeTiming;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, History, Uncommitted};
use ashlar_types::{
    BlockRange, ChunkConfig, Epoch, Lsn, NodeId, ReplicaId, StaleInfo, StartNumber, Term,
};
use std::time::Duration;

const ALL: [BlockRange; 1] = [BlockRange::new(0, 16)];

fn left(node: u32, epoch: u64) -> (ReplicaId, StaleInfo) {
    (replica(node), StaleInfo { last_in_sync: Epoch(epoch), suspect: false })
}

/// Node 3 has left.
fn without_3(epoch: u64) -> ChunkConfig {
    let in_sync = vec![replica(1), replica(2)];
    ChunkConfig { in_sync, stale: vec![left(3, 1)], ..config(epoch) }
}

/// It is back, and being filled.
fn with_3_again(epoch: u64) -> ChunkConfig {
    ChunkConfig { learners: vec![replica(3)], stale: vec![], ..without_3(epoch) }
}

/// Node 1 has died meanwhile.
fn without_1(epoch: u64) -> ChunkConfig {
    ChunkConfig {
        elected: Epoch(epoch),
        primary: replica(2),
        in_sync: vec![replica(2)],
        stale: vec![left(1, epoch - 1)],
        ..with_3_again(epoch)
    }
}

fn adopts(node: &mut TestNode, config: ChunkConfig) {
    node.feed(order(ControlDown::Configs(vec![config])));
    node.sync();
}

/// The ranges that node 2 reads for node 3, which reports `history`. Node 2 was a secondary under these configurations,
/// and under each a write covered one more piece.
fn copied(configs: &[ChunkConfig], history: History) -> Vec<BlockRange> {
    TIMING.set(Some(NodeTiming { copy_blocks: 4, ..NodeTiming::default() }));
    let (mut node, first) = following();
    node.peer_says(1, mirror(1, lsn(first, 1), block(0, 1)));
    node.sync();
    let (epoch, committed) = (Epoch(1), lsn(first, 1));
    node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch, lsn: committed });
    for (config, at) in configs.iter().zip(1..) {
        adopts(&mut node, config.clone());
        let data = block(u32::try_from(at).unwrap() * 4, 1);
        node.peer_says(1, mirror(config.epoch.0, lsn(first, at + 1), data));
        node.sync();
        // Otherwise the next term would rewrite it, and record it then.
        let (epoch, committed) = (config.epoch, lsn(first, at + 1));
        node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch, lsn: committed });
    }
    copied_once_elected(&mut node, configs.last().unwrap().epoch.0 + 1, history)
}

/// Node 1 dies, and node 2 is elected in its place.
fn copied_once_elected(node: &mut TestNode, epoch: u64, history: History) -> Vec<BlockRange> {
    adopts(node, without_1(epoch));
    let of = term(epoch, 1);
    for _ in 0..20 {
        node.tick_after(Duration::from_millis(250));
        node.sync();
        node.answer_reads(1);
        node.sync();
    }
    node.collected(3, of, history);
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    assert_eq!(base.term, of, "it has opened its term");
    node.ack_of(3, base, Some(base));
    node.reads.iter().map(|(_, range)| *range).collect()
}

fn says(last: Lsn, first: &[Uncommitted]) -> History {
    History { last, committed: Lsn::ZERO, uncommitted: first.to_vec() }
}

#[test]
fn it_is_filled_with_what_was_written_since_it_left() {
    let history = says(lsn(term(1, 1), 1), &[History::KNOWS_FILLS]);
    assert_eq!(
        copied(&[without_3(2), with_3_again(3)], history),
        [4, 8].map(|at| BlockRange::new(at, 1))
    );
}

#[test]
fn it_is_filled_with_everything_if_its_position_may_be_that_of_a_fill() {
    let history = says(lsn(term(1, 1), 3), &[]);
    assert_eq!(copied(&[without_3(2), with_3_again(3)], history), ALL);
}

#[test]
fn it_is_filled_with_everything_if_it_has_less_than_was_committed() {
    let history = says(Lsn::opening(term(1, 1)), &[History::KNOWS_FILLS]);
    assert_eq!(copied(&[without_3(2), with_3_again(3)], history), ALL);
}

/// Other replicas may have continued without the next primary meanwhile.
#[test]
fn it_is_filled_with_everything_if_a_configuration_was_not_seen() {
    let history = || says(lsn(term(1, 1), 1), &[History::KNOWS_FILLS]);
    assert_eq!(copied(&[without_3(3), with_3_again(4)], history()), ALL);
    assert_eq!(copied(&[without_3(2), with_3_again(4)], history()), ALL);
}

/// Only the primary reports what is committed; a fill does not.
#[test]
fn it_is_filled_with_everything_if_the_next_primary_did_not_know_what_was_committed() {
    let read = |is_told: bool| {
        TIMING.set(Some(NodeTiming { copy_blocks: 4, ..NodeTiming::default() }));
        let of = term(1, 1);
        let filled = ChunkConfig {
            in_sync: vec![replica(1), replica(3)],
            learners: vec![replica(2)],
            ..config(1)
        };
        let (mut node, _) = TestNode::with(2, filled.clone());
        let (config, base) = (Box::new(filled), lsn(of, 9));
        let learner_start = StartNumber(1);
        node.peer_says(1, DataMessage::OpenLearner { config, base, learner_start });
        node.sync();
        adopts(&mut node, crate::zone::node::config(2));
        if is_told {
            let epoch = Epoch(2);
            node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch, lsn: base });
        }
        adopts(&mut node, without_3(3));
        adopts(&mut node, with_3_again(4));
        copied_once_elected(&mut node, 5, says(base, &[History::KNOWS_FILLS]))
    };
    assert_eq!(read(false), ALL, "node 3 may have less than it acknowledged");
    assert_eq!(read(true), []);
}

/// Node 3 after its return: node 1 has started to fill it.
fn being_filled() -> TestNode {
    let (mut node, _) = TestNode::with(3, config(1));
    let of = term(1, 1);
    node.peer_says(1, DataMessage::Collect { config: Box::new(config(1)), term: of });
    let (epoch, base, overwrite) = (Epoch(1), Lsn::ZERO, vec![]);
    node.sync();
    node.peer_says(1, DataMessage::OpenTerm { chunk: chunk(), epoch, term: of, base, overwrite });
    node.sync();
    node.peer_says(1, mirror(1, lsn(of, 1), block(7, 1)));
    node.sync();
    adopts(&mut node, without_3(2));
    node.peer_says(
        1,
        DataMessage::OpenLearner {
            config: Box::new(with_3_again(3)),
            base: lsn(of, 9),
            learner_start: StartNumber(1),
        },
    );
    node.sync();
    node
}

/// What it reports to the primary of a term.
fn told(node: &mut TestNode, to: u32, config: ChunkConfig, of: Term) -> History {
    let collect = DataMessage::Collect { config: Box::new(config), term: of };
    let mut sent = node.peer_says(to, collect);
    sent.extend(node.sync());
    for _ in 0..20 {
        sent.extend(node.tick_after(Duration::from_millis(250)));
    }
    let collected = sent.into_iter().find_map(|(node, message)| match message {
        DataMessage::Collected { history, .. } if node == NodeId(to) => Some(history),
        _ => None,
    });
    collected.unwrap()
}

#[test]
fn a_learner_tells_another_primary_what_it_had_before_it_was_filled() {
    let mut node = being_filled();
    let of = term(1, 1);
    let history = told(&mut node, 1, with_3_again(3), of);
    assert_eq!(history.last, lsn(of, 9), "who fills it knows what it has sent");
    let history = told(&mut node, 2, without_1(4), term(4, 1));
    assert!(history.knows_fills());
    assert_eq!(history.last, lsn(of, 1));
    let differs: Vec<BlockRange> = history.uncommitted.iter().map(|entry| entry.range).collect();
    assert!(differs.contains(&BlockRange::new(7, 1)), "{differs:?}");
}

#[test]
fn a_learner_that_has_started_anew_does_not_know_what_it_had() {
    let node = being_filled();
    let (mut node, _) = TestNode::new(3, 2, node.crash());
    (1..=2).for_each(|peer| drop(node.link_up(peer, 1)));
    let history = told(&mut node, 2, without_1(4), term(4, 1));
    assert!(!history.knows_fills());
}

/// Node 1 has proposed the promotion of node 4 and restarts; node 2 has one more write than node 1.
#[test]
fn a_learner_that_may_be_in_sync_can_connect_again_while_a_term_is_opened() {
    let base = Lsn::opening(term(1, 1));
    let (mut node, _) = TestNode::new(1, 2, with_filled_learner().crash());
    (2..=4).for_each(|peer| drop(node.link_up(peer, 1)));
    let (of, last) = (term(1, 2), lsn(term(1, 1), 1));
    let uncommitted = vec![Uncommitted { lsn: last, range: BlockRange::new(0, 1) }];
    node.collected(4, of, says(base, &[]));
    node.collected(2, of, says(last, &uncommitted));
    node.sync();
    node.link_up(4, 1);
    node.peer_says(2, DataMessage::Fetched { chunk: chunk(), term: of, data: block(0, 3) });
    assert_eq!(node.core.durable(chunk()).unwrap().last, Lsn::opening(of), "the term is open");
}
