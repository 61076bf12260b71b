//! The explanations for missing replicas, from the loss to the last block.

use super::*;
use ashlar_controlplane_core::describe::remirror::{Remirror, RemirrorContext, RemirrorState};
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::state::command::{RemovalEvidence, StoreLocation};
use ashlar_types::message::cluster::RemovalReason;
use std::ops::Bound;
use std::time::Duration;

/// The explanation for the first chunk, and the bytes that its learners have received.
fn told(zone: &Zone) -> (Option<Remirror>, u64) {
    let (remirror, copied, _left) = told_with_estimate(zone);
    (remirror, copied)
}

/// Likewise, with the estimated time left.
fn told_with_estimate(zone: &Zone) -> (Option<Remirror>, u64, Option<Duration>) {
    let (now, state, seen) = (zone.now, &zone.state, &zone.seen);
    let verdicts = evaluate_nodes(zone.now, state, seen);
    let space = ZoneSpace::of(state, seen, &verdicts);
    let (verdicts, space, search) = (&verdicts, &space, zone.search);
    let known =
        RemirrorContext { now, state, seen, verdicts, space, search, interrupted_for: None };
    let config = zone.config(0);
    let is_listed = state.configs_unrestored(Bound::Unbounded).any(|one| one.chunk == config.chunk);
    let remirror = known.remirror(&config);
    assert_eq!(is_listed, remirror.is_some());
    let left = remirror.as_ref().and_then(|remirror| known.left(&config, remirror.state));
    (remirror, known.copied_bytes(&config), left)
}

#[test]
fn a_missing_copy_has_its_cause_whom_it_waits_for_and_its_progress_until_it_is_in_sync() {
    let mut zone = Zone::with_volume();
    assert_eq!(told(&zone), (None, 0));
    let config = zone.config(0);
    let (proposer, lost) = (config.primary, config.secondaries().next().unwrap());
    let is_free = |node: &NodeId| config.replicas().all(|replica| replica.node != *node);
    let other = zone.state.nodes().map(|record| record.node).find(is_free).unwrap();
    zone.stop(lost.node.0);
    zone.probe(lost.node.0, failures::REFUSED);
    let evidence = RemovalEvidence::NodeDead {};
    zone.change(0, ChangeKind::RemoveSecondary { proposer, replica: lost, evidence }).unwrap();
    let since = zone.seen.unrestored_since(chunk(0));
    let waits = told(&zone).0.unwrap();
    assert_eq!(waits.cause, format!("2 of 3 replicas are in sync: {} is dead", lost.node));
    assert_eq!(waits.blocked_on, [lost.node]);
    assert!(waits.next_action.contains("readopt_window_seconds"), "{waits:?}");
    assert_eq!(waits.state, RemirrorState::Waiting);
    zone.search = SearchBudget::of_urgent(1);
    let waits = told(&zone).0.unwrap();
    assert!(waits.next_action.contains("large interruption"), "{waits:?}");
    assert_eq!(waits.state, RemirrorState::Parked);
    zone.seen.on_heartbeat(zone.now, other, beat_of(other.0, 1 << 30));
    zone.search = SearchBudget::FULL;
    assert!(told(&zone).0.unwrap().next_action.contains("place explain"));

    zone.run(3_000);
    let place = StoreLocation { node: other, store: StoreId(other.0.into()) };
    zone.change(0, ChangeKind::AddLearnerOn { proposer, place }).unwrap();
    let learner = zone.config(0).learners[0];
    zone.report(0, learner, ReplicaState::Filling { blocks_done: 5 });
    let (fills, copied) = told(&zone);
    let next = format!("{} is copying data to {other}", proposer.node);
    let fills = fills.unwrap();
    assert_eq!((fills.state, fills.next_action), (RemirrorState::Filling, next));
    assert_eq!(copied, 5 * 4096);
    zone.report(0, learner, ReplicaState::Filling { blocks_done: u32::MAX });
    assert_eq!(told(&zone).1, zone.state.bytes_of(chunk(0)));
    assert_eq!(zone.seen.unrestored_since(chunk(0)), since, "it is the same lack");
    let durable = FILLED;
    zone.change(0, ChangeKind::PromoteLearner { proposer, replica: learner, durable }).unwrap();
    assert_eq!(told(&zone), (None, 0));
}

#[test]
fn a_chunk_that_searches_says_that_it_may_pause() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let (proposer, lost) = (config.primary, config.secondaries().next().unwrap());
    zone.stop(lost.node.0);
    zone.probe(lost.node.0, failures::REFUSED);
    let evidence = RemovalEvidence::NodeDead {};
    zone.change(0, ChangeKind::RemoveSecondary { proposer, replica: lost, evidence }).unwrap();
    zone.run(61_000);
    let readopt_window = Duration::from_secs(60);
    let beat = Heartbeat { readopt_window, ..beat_of(proposer.node.0, 0) };
    zone.seen.on_heartbeat(zone.now, proposer.node, beat);
    let searches = told(&zone).0.unwrap();
    assert_eq!(searches.state, RemirrorState::Searching);
    assert!(searches.next_action.ends_with("pauses for up to a minute"), "{searches:?}");
}

#[test]
fn no_failover_to_a_suspect_replica_is_promised() {
    use ashlar_controlplane_core::describe::{ChunkHealth, health};
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    config.secondaries().for_each(|other| zone.report(0, other, ReplicaState::Suspect));
    zone.stop(config.primary.node.0);
    zone.probe(config.primary.node.0, failures::REFUSED);
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let ChunkHealth::Stuck(stuck) = health(&config, &zone.state, &zone.seen, &verdicts) else {
        panic!("the chunk is not stuck");
    };
    assert!(stuck.next_action.starts_with("bring the primary back"), "{stuck:?}");
    assert_eq!(stuck.blocked_on, [config.primary.node]);
}

#[test]
fn a_node_that_is_away_is_waited_for_as_long_as_its_copies_primary_says() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let (proposer, lost) = (config.primary, config.secondaries().next().unwrap());
    zone.stop(lost.node.0);
    zone.probe(lost.node.0, failures::REFUSED);
    let evidence = RemovalEvidence::NodeDead {};
    zone.change(0, ChangeKind::RemoveSecondary { proposer, replica: lost, evidence }).unwrap();
    let told_after = |zone: &mut Zone, millis: u64| {
        zone.run(millis);
        let readopt_window = Duration::from_secs(60);
        let beat = Heartbeat { readopt_window, ..beat_of(proposer.node.0, 0) };
        zone.seen.on_heartbeat(zone.now, proposer.node, beat);
        let (remirror, _copied, left) = told_with_estimate(zone);
        (remirror.unwrap().state, left.map(|left| left.as_secs()))
    };
    assert_eq!(told_after(&mut zone, 9_900), (RemirrorState::Waiting, Some(50)));
    assert_eq!(told_after(&mut zone, 51_000), (RemirrorState::Searching, None));
}

#[test]
fn it_is_said_that_writes_wait_because_no_node_has_room_for_another_copy() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let proposer = config.primary;
    for lost in config.secondaries() {
        zone.stop(lost.node.0);
        zone.probe(lost.node.0, failures::REFUSED);
        let evidence = RemovalEvidence::NodeDead {};
        zone.change(0, ChangeKind::RemoveSecondary { proposer, replica: lost, evidence }).unwrap();
    }
    let is_free = |node: &NodeId| config.replicas().all(|replica| replica.node != *node);
    let other = zone.state.nodes().map(|record| record.node).find(is_free).unwrap();
    let waits = told(&zone).0.unwrap();
    assert_eq!(waits.cause, "writes are blocked: 1 in sync, 2 needed to write");
    assert!(waits.next_action.contains("resyncs a stale replica"), "{waits:?}");
    assert_eq!(waits.state, RemirrorState::Searching);
    zone.seen.on_heartbeat(zone.now, other, beat_of(other.0, 1 << 30));
    let waits = told(&zone).0.unwrap();
    assert!(waits.next_action.starts_with("no other node can take a replica"), "{waits:?}");
    assert_eq!((waits.state, waits.blocked_on.len()), (RemirrorState::Parked, 2));
    // Room would not help a primary that was restored from a snapshot.
    for state in [ReplicaState::Stale, ReplicaState::Suspect] {
        zone.report(0, proposer, state);
        let waits = told(&zone).0.unwrap();
        assert!(waits.next_action.contains("ashlar volume salvage"), "{waits:?}");
    }
}

#[test]
fn a_replica_of_a_failed_disk_is_not_parked_if_another_disk_of_its_node_can_take_it() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let lost = config.secondaries().next().unwrap();
    let spare = (1..=4).find(|node| config.replicas().all(|r| r.node.0 != *node)).unwrap();
    zone.stop(spare);
    zone.probe(spare, failures::REFUSED);
    let node = NodeRecord { stores: vec![StoreId(77)], ..record(lost.node.0) };
    zone.apply(ZoneAction::RegisterNode { node }).answer.unwrap();
    zone.propose(0, Change::RemoveSecondary { replica: lost, reason: RemovalReason::ReportedGone });
    zone.execute();
    zone.run(300);
    let searches = told(&zone).0.unwrap();
    let next =
        format!("{} rebuilds the replica on another disk of {};", config.primary.node, lost.node);
    assert_eq!(searches.state, RemirrorState::Searching);
    assert!(searches.next_action.starts_with(&next), "{searches:?}");
    zone.propose(0, Change::SeekLearner);
    zone.execute();
    assert_eq!(zone.config(0).learners[0].store, StoreId(77));
}
