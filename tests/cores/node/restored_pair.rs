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

/// Node 1 restarts once more, and node 2 follows it.
fn follow_another_restart(node: &mut TestNode) {
    let held = node.core.durable(chunk()).unwrap().clone();
    let (chunk, epoch, term, base) = (chunk(), held.config.epoch, term(1, 4), held.last);
    node.peer_says(1, DataMessage::Collect { config: Box::new(held.config), term });
    node.peer_says(1, DataMessage::OpenTerm { chunk, epoch, term, base, overwrite: vec![] });
    node.sync();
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
fn terms_that_the_primary_opened_after_the_snapshot_count_too() {
    // Node 2 has opened (1, 2) and (1, 4), and has no write of either.
    for (start, counter, is_suspect) in [(2, 0, false), (2, 1, true), (3, 0, true), (4, 0, false)] {
        for mut node in restarted_pairs() {
            follow_another_restart(&mut node);
            adopt(&mut node, elected(2));
            node.link_up(3, 2);
            node.collected(3, term(7, 2), committed_to(lsn(term(1, start), counter)));
            assert_eq!(node.state() == ReplicaState::Suspect, is_suspect, "{start}, {counter}");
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
    let (opening, stale) = (ReplicaState::Opening, ReplicaState::Stale);
    for (written, is_slow, state) in [(1, false, opening), (1, true, opening), (0, false, stale)] {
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
            if is_slow {
                // It awaits no leases any more, so it answers the request and each of its retries.
                adopt(&mut pair, elected(3));
                wait(&mut pair, &[3]);
            }
            for _ in 0..8 {
                sent.extend(third.peer_says(2, beat()));
                sent.extend(third.sync());
                sent.extend(third.tick_after(Duration::from_millis(100)));
            }
            for _ in 0..20 {
                let mut answers: Sent =
                    sent.into_iter().flat_map(|one| relay(vec![one], 3, &mut pair)).collect();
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
fn an_elected_one_stops_if_a_follower_that_is_ahead_dies_while_leases_are_awaited() {
    let (mut node, _) = following();
    adopt(&mut node, elected(2));
    node.collected(3, term(7, 1), committed_to(lsn(term(1, 2), 0)));
    wait(&mut node, &[]);
    assert_eq!((node.state(), node.proposed), (ReplicaState::Stale, vec![]));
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

#[test]
fn a_learner_is_found_out_too_if_the_restored_secondary_was_elected_and_has_filled_it() {
    let (in_sync, learners) = (vec![replica(2)], vec![replica(4)]);
    let stale = vec![(replica(3), left(7))];
    let alone = ChunkConfig { epoch: Epoch(8), in_sync, learners, stale, ..elected(2) };
    let [mut primary, _] = restarted_pairs();
    adopt(&mut primary, alone.clone());
    wait(&mut primary, &[]);
    let (mut node, _) = TestNode::with(4, alone.clone());
    node.link_up(2, 2);
    let mut sent = primary.link_up(4, 1);
    while node.core.durable(chunk()).unwrap().last.term != term(7, 2) {
        assert!(primary.now.as_nanos() < 20_000_000_000, "no fill begins");
        let answers = relay(sent, 2, &mut node);
        sent = relay(answers, 4, &mut primary);
        sent.extend(primary.tick_after(Duration::from_millis(100)));
    }
    // Resume points are shared with each configuration.
    let next = ChunkConfig { epoch: Epoch(9), ..alone.clone() };
    relay(primary.feed(order(ControlDown::Configs(vec![next]))), 2, &mut node);
    let (epoch, in_sync, learners) = (Epoch(10), vec![replica(4)], vec![]);
    let primary = replica(4);
    adopt(&mut node, ChunkConfig { epoch, elected: epoch, primary, in_sync, learners, ..alone });
    wait(&mut node, &[]);
    node.link_up(3, 2);
    wait(&mut node, &[3]);
    node.collected(3, term(10, 1), committed_to(at(1)));
    assert_eq!(node.state(), ReplicaState::Stale);
}

#[test]
fn a_learner_does_not_take_the_end_of_a_term_for_a_committed_position() {
    // Nothing was restored: node 3 had one more write in flight than node 2 when all crashed.
    let held = ChunkConfig { learners: vec![replica(4)], ..elected(2) };
    let (mut node, _) = TestNode::with(4, held);
    for (from, elected, end) in [(2, 7, at(0)), (3, 8, at(1))] {
        let history = History { committed: end, ..committed_to(lsn(term(1, 2), 0)) };
        let (chunk, epoch, term) = (chunk(), Epoch(0), term(elected, 2));
        node.peer_says(from, DataMessage::Collected { chunk, epoch, term, history });
    }
    assert_ne!(node.state(), ReplicaState::Suspect);
}

#[test]
fn a_term_that_was_skipped_counts_only_against_a_replica_that_has_joined_unseen() {
    // The roles are reversed: node 2 was never restored. Its primary started twice, so (1, 2) was never opened.
    let (mut node, _) = TestNode::new(2, 2, following().0.crash());
    node.link_up(1, 4);
    follow_another_restart(&mut node);
    let (chunk, opened) = (chunk(), Lsn::opening(term(1, 4)));
    node.peer_says(1, DataMessage::Committed { chunk, epoch: Epoch(1), lsn: opened });
    // Nodes 1 and 3 are restored, and open that term.
    node.link_up(3, 2);
    node.peer_says(3, DataMessage::Adopt { config: Box::new(elected(3)) });
    node.peer_says(3, DataMessage::Committed { chunk, epoch: Epoch(0), lsn: lsn(term(1, 2), 0) });
    assert_eq!(node.state(), ReplicaState::Following);
}

#[test]
fn a_node_without_a_replica_makes_none_suspect() {
    for mut node in restarted_pairs() {
        node.link_up(9, 1);
        node.peer_says(9, DataMessage::Committed { chunk: chunk(), epoch: Epoch(0), lsn: at(1) });
        assert_eq!(node.state(), ReplicaState::Following);
    }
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
