//! The control plane's part when a primary may have been restored from a snapshot.

use super::*;
use ashlar_controlplane_core::describe::{ChunkHealth, health};
use ashlar_controlplane_core::state::command::RemovalEvidence;

fn remove(zone: &mut Zone, replica: ReplicaId) {
    let (proposer, evidence) = (zone.config(0).primary, RemovalEvidence::NodeDead {});
    zone.change(0, ChangeKind::RemoveSecondary { proposer, replica, evidence }).unwrap();
}

#[test]
fn a_sole_primary_that_lacks_committed_writes_is_named_with_the_way_out() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    config.secondaries().for_each(|replica| remove(&mut zone, replica));
    zone.report(0, config.primary, ReplicaState::Stale);
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let found = health(&zone.config(0), &zone.state, &zone.seen, &verdicts);
    let ChunkHealth::Stuck(why) = found else { panic!("{found:?}") };
    assert!(why.cause.contains("snapshot") && why.next_action.contains("salvage"), "{why:?}");
}

#[test]
fn a_stale_replica_that_its_primary_holds_is_retired_only_if_its_node_is_drained() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let (proposer, stale) = (config.primary, config.in_sync[2]);
    remove(&mut zone, stale);
    let node = (1..=4).map(NodeId).find(|node| config.replicas().all(|r| r.node != *node)).unwrap();
    zone.change(0, ChangeKind::AddLearner { proposer, node }).unwrap();
    let replica = zone.config(0).learners[0];
    zone.change(0, ChangeKind::PromoteLearner { proposer, replica, durable: FILLED }).unwrap();
    for replica in zone.config(0).in_sync {
        zone.report(0, replica, ReplicaState::Following);
    }
    let retire = ChangeKind::Retire { replica: stale };
    let retires = |zone: &Zone| zone.plan().changes.iter().any(|change| change.kind == retire);
    assert!(!retires(&zone));
    zone.apply(ZoneAction::Drain { token: None, node: stale.node, cancel: false }).answer.unwrap();
    assert!(retires(&zone));
}
