//! Two stores that were restored together open a term of their own, which outranks the writes that they have forgotten.
//! Node 1 was primary and node 2 its secondary. Node 3 was not in sync then, and has joined since.

use super::fills::relay;
use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{Change, ControlDown, ReplicaState};
use ashlar_types::message::data::{DataMessage, History};
use ashlar_types::{ChunkConfig, Epoch, Lsn, StaleInfo};
use std::time::Duration;

/// A position in the term during which the snapshots were taken, at position 0.
fn at(counter: u64) -> Lsn {
    lsn(term(1, 1), counter)
}

fn committed_to(lsn: Lsn) -> History {
    History { last: lsn, committed: lsn, uncommitted: vec![] }
}

fn left(last_in_sync: u64) -> StaleInfo {
    StaleInfo { last_in_sync: Epoch(last_in_sync), suspect: false }
}

fn adopt(node: &mut TestNode, config: ChunkConfig) {
    node.feed(order(ControlDown::Configs(vec![config])));
    node.sync();
}

/// Two seconds pass, in which only these peers are alive.
fn wait(node: &mut TestNode, peers: &[u32]) {
    for _ in 0..20 {
        for peer in peers {
            node.peer_says(*peer, beat());
        }
        node.tick_after(Duration::from_millis(100));
        node.sync();
    }
}

/// Node 2 has restarted, and followed the restarted node 1 into its term. Node 3 is stale, or a learner.
fn restarted_pairs() -> [TestNode; 2] {
    let pair = ChunkConfig { in_sync: vec![replica(1), replica(2)], ..config(3) };
    let with_stale = ChunkConfig { stale: vec![(replica(3), left(1))], ..pair.clone() };
    [with_stale, ChunkConfig { learners: vec![replica(3)], ..pair }].map(|held| {
        let (mut node, _) = TestNode::new(2, 2, following().0.crash());
        node.feed(NodeInput::Level(FeatureLevel(3)));
        let (chunk, epoch, term) = (chunk(), held.epoch, term(1, 2));
        node.link_up(1, 2);
        node.peer_says(1, DataMessage::Collect { config: Box::new(held), term });
        node.sync();
        let (base, overwrite) = (at(0), vec![]);
        node.peer_says(1, DataMessage::OpenTerm { chunk, epoch, term, base, overwrite });
        node.peer_says(1, DataMessage::Committed { chunk, epoch, lsn: base });
        node.sync();
        assert_eq!(node.core.durable(chunk).unwrap().last, Lsn::opening(term));
        node
    })
}

/// Node 1 has found out that it was restored, and has been replaced.
fn elected(primary: u32) -> ChunkConfig {
    let in_sync = vec![replica(2), replica(3)];
    ChunkConfig { primary: replica(primary), elected: Epoch(7), in_sync, ..config(7) }
}

#[test]
fn an_elected_one_is_suspect_if_an_in_sync_replica_has_committed_more_in_the_term_that_it_left() {
    // The second has followed the pair, and the third was itself restored.
    let cases = [(at(1), true), (lsn(term(1, 2), 0), false), (at(0), false)];
    for (committed, is_suspect) in cases {
        for mut node in restarted_pairs() {
            adopt(&mut node, elected(2));
            node.link_up(3, 2);
            node.collected(3, term(7, 2), committed_to(committed));
            assert_eq!(node.state() == ReplicaState::Suspect, is_suspect, "{committed}");
        }
    }
}

#[test]
fn a_follower_is_suspect_if_a_term_is_opened_on_more_of_the_term_that_it_left() {
    for (base, state) in [(at(1), ReplicaState::Suspect), (at(0), ReplicaState::Following)] {
        for mut node in restarted_pairs() {
            let (chunk, epoch, term, overwrite) = (chunk(), Epoch(7), term(7, 2), vec![]);
            node.link_up(3, 2);
            node.peer_says(3, DataMessage::Collect { config: Box::new(elected(3)), term });
            node.peer_says(3, DataMessage::OpenTerm { chunk, epoch, term, base, overwrite });
            assert_eq!(node.state(), state);
        }
    }
}

#[test]
fn the_one_that_has_joined_gives_way_to_a_later_term_only_after_it_has_told_its_position() {
    for (written, state) in [(1, ReplicaState::Opening), (0, ReplicaState::Stale)] {
        for mut pair in restarted_pairs() {
            let (chunk, epoch) = (chunk(), Epoch(3));
            pair.peer_says(1, DataMessage::Committed { chunk, epoch, lsn: lsn(term(1, 2), 0) });
            let (mut third, _) = TestNode::with(3, config(1));
            let (epoch, term, base, overwrite) = (Epoch(1), term(1, 1), Lsn::ZERO, vec![]);
            third.peer_says(1, DataMessage::Collect { config: Box::new(config(1)), term });
            third.peer_says(1, DataMessage::OpenTerm { chunk, epoch, term, base, overwrite });
            if written == 1 {
                third.peer_says(1, mirror(1, at(1), block(0, 1)));
            }
            third.peer_says(1, DataMessage::Committed { chunk, epoch, lsn: at(written) });
            pair.link_up(3, 1);
            third.link_up(2, 2);
            let mut sent = third.feed(order(ControlDown::Configs(vec![elected(3)])));
            for _ in 0..20 {
                let mut answers = relay(sent, 3, &mut pair);
                answers.extend(pair.tick_after(Duration::from_millis(100)));
                sent = relay(answers, 2, &mut third);
                sent.extend(third.tick_after(Duration::from_millis(100)));
            }
            assert_eq!(
                (third.state(), pair.state() == ReplicaState::Suspect),
                (state, written == 1)
            );
        }
    }
}

#[test]
fn a_learner_that_was_filled_from_a_restored_primary_is_found_out_too() {
    let held = ChunkConfig {
        in_sync: vec![replica(1)],
        learners: vec![replica(2)],
        stale: vec![(replica(3), left(1))],
        ..config(3)
    };
    let (mut node, _) = TestNode::with(2, held.clone());
    // What it sends before it has a connection is lost.
    let (mut primary, _) = TestNode::new(1, 2, serving(held).crash());
    wait(&mut primary, &[]);
    node.link_up(1, 2);
    let mut sent = primary.link_up(2, 1);
    while node.core.durable(chunk()).unwrap().last.term != term(1, 2) {
        assert!(primary.now.as_nanos() < 20_000_000_000, "no fill begins");
        let answers = relay(sent, 1, &mut node);
        sent = relay(answers, 2, &mut primary);
        sent.extend(primary.tick_after(Duration::from_millis(100)));
    }
    adopt(&mut node, elected(2));
    assert_eq!(node.state(), ReplicaState::Opening);
    node.collected(3, term(7, 1), committed_to(at(1)));
    assert_eq!(node.state(), ReplicaState::Suspect);
}

/// Node 3 returns to a primary that serves alone. Returns whether it is taken back, and the primary.
fn returns(mut node: TestNode, start: u64, committed: Lsn) -> (bool, TestNode) {
    wait(&mut node, &[]);
    node.link_up(3, 2);
    wait(&mut node, &[3]);
    node.collected(3, term(7, start), committed_to(committed));
    wait(&mut node, &[3]);
    let is_taken = node.proposed.iter().any(|change| matches!(change, Change::ReadoptStale { .. }));
    assert_eq!(node.state(), if is_taken { ReplicaState::Serving } else { ReplicaState::Stale });
    (is_taken, node)
}

#[test]
fn a_replica_that_returns_later_stops_the_chunk_even_across_a_restart() {
    let (in_sync, stale) = (vec![replica(2)], vec![(replica(3), left(7))]);
    let alone = ChunkConfig { epoch: Epoch(8), in_sync, stale, ..elected(2) };
    for (committed, is_ahead) in [(at(1), true), (lsn(term(1, 2), 0), false)] {
        for mut node in restarted_pairs() {
            adopt(&mut node, alone.clone());
            let (is_taken, node) = returns(node, 2, committed);
            assert_eq!(is_taken, !is_ahead);
            let mut found = following().0.crash();
            node.journal.iter().for_each(|record| found.apply(record));
            assert_eq!(returns(TestNode::new(2, 3, found).0, 3, committed).0, !is_ahead);
        }
    }
}
