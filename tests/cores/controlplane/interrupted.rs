//! Which nodes count as lost, and what is planned while many are.

use super::*;
use ashlar_controlplane_core::liveness::interruption::lost_nodes;
use ashlar_controlplane_core::state::command::RemovalEvidence;
use ashlar_types::message::cluster::RemovalReason;

const SILENT: PathState = PathState::Silent { millis: 1_000 };

fn lost(zone: &Zone) -> Vec<u32> {
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let lost = lost_nodes(zone.now, &zone.state, &zone.seen, &verdicts);
    lost.iter().flatten().map(|node| node.0).collect()
}

#[test]
fn the_dead_and_those_that_half_of_their_peers_miss_are_lost_others_are_not() {
    let mut zone = Zone::with_volume();
    assert_eq!(lost(&zone), []);
    zone.stop(1);
    zone.run(3_000);
    assert_eq!(lost(&zone), [], "only the control plane has lost it");
    zone.probe(1, [ProbeResult::Refused; 2]);
    assert_eq!(lost(&zone), [1]);
    // Nodes 2 and 3 are partitioned from 4: two of three votes against 4, one against each of them.
    zone.down.extend([(2, 4, SILENT), (3, 4, SILENT), (4, 2, SILENT), (4, 3, SILENT)]);
    zone.run(600);
    assert_eq!(lost(&zone), [1, 4]);
    zone.seen = Observations::new(zone.now);
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let unknown = lost_nodes(zone.now, &zone.state, &zone.seen, &verdicts);
    assert_eq!(unknown, None, "the leader has just begun to listen");
}

/// After a leader change each node reports all its replicas, and its heartbeats queue behind the reports.
#[test]
fn nodes_that_say_anything_are_not_lost_and_vote_once_they_are_heard() {
    let mut zone = Zone::with_volume();
    zone.seen = Observations::new(zone.now);
    zone.beating.clear();
    (1..=4).for_each(|node| zone.seen.on_connected(zone.now, NodeId(node)));
    for _ in 0..30 {
        zone.run(100);
        // The last node is gone, but its stream is still open.
        (1..=3).for_each(|node| zone.seen.on_stream_message(zone.now, NodeId(node)));
        assert_eq!(lost(&zone), []);
    }
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    assert!((1..=3).all(|node| verdicts[&NodeId(node)].is_usable()), "{verdicts:?}");
    assert!(!verdicts[&NodeId(4)].is_dead(), "its peers have had no say: {verdicts:?}");
    zone.beating = [1, 2, 3].into();
    zone.down.extend([1, 2, 3].map(|node| (node, 4, SILENT)));
    zone.beat();
    assert_eq!(lost(&zone), [4]);
}

#[test]
fn a_leader_that_hears_none_of_its_open_streams_calls_nobody_dead() {
    let mut zone = Zone::with_volume();
    zone.beating.clear();
    zone.run(3_000);
    assert_eq!(lost(&zone), []);
    (1..=4).for_each(|node| zone.stop(node));
    assert_eq!(lost(&zone), [1, 2, 3, 4], "their streams have ended, too");
}

#[test]
fn a_node_that_holds_nothing_is_no_loss() {
    let mut zone = Zone::new();
    zone.stop(1);
    zone.probe(1, [ProbeResult::Refused; 2]);
    assert_eq!(lost(&zone), []);
}

#[test]
fn a_search_waits_for_the_end_of_a_large_interruption_unless_one_copy_is_left() {
    let mut zone = Zone::with_volume();
    zone.search = SearchBudget::of_urgent(1);
    let replica = zone.config(0).secondaries().next().unwrap();
    let reason = RemovalReason::Silent { millis: 1_000 };
    zone.propose(0, Change::RemoveSecondary { replica, reason });
    zone.execute();
    zone.propose(0, Change::SeekLearner);
    let plan = zone.execute();
    assert!(plan.refused[0].1.contains("large interruption"), "{plan:?}");
    let replica = zone.config(0).secondaries().next().unwrap();
    zone.stop(replica.node.0);
    zone.probe(replica.node.0, [ProbeResult::Refused; 2]);
    zone.propose(0, Change::RemoveSecondary { replica, reason });
    zone.execute();
    zone.propose(0, Change::SeekLearner);
    zone.execute();
    assert_eq!(zone.config(0).learners.len(), 1);
}

/// Both are alive, so neither is removed: writes wait for a third replica.
#[test]
fn a_search_does_not_wait_while_the_last_two_in_sync_do_not_reach_each_other() {
    let mut zone = Zone::with_volume();
    zone.search = SearchBudget::of_urgent(1);
    let proposer = zone.config(0).primary;
    let secondaries: Vec<ReplicaId> = zone.config(0).secondaries().collect();
    let (replica, evidence) = (secondaries[0], RemovalEvidence::Unreachable {});
    zone.change(0, ChangeKind::RemoveSecondary { proposer, replica, evidence }).unwrap();
    let (one, other) = (proposer.node.0, secondaries[1].node.0);
    zone.down.extend([(one, other, SILENT), (other, one, SILENT)]);
    zone.run(300);
    zone.propose(0, Change::SeekLearner);
    zone.execute();
    assert_eq!(zone.config(0).learners.len(), 1);
}
