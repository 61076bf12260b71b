//! The explanation for a chunk that takes no writes.

use super::failures::REFUSED;
use super::*;
use ashlar_controlplane_core::describe::{ChunkHealth, StuckReason, health};

/// The explanation for a chunk with only its primary in sync and no learner.
fn alone(zone: &Zone) -> StuckReason {
    let config = zone.config(0);
    let config = ChunkConfig { in_sync: [config.primary].into(), ..config };
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let ChunkHealth::Stuck(stuck) = health(&config, &zone.state, &zone.seen, &verdicts) else {
        panic!("not stuck")
    };
    stuck
}

#[test]
fn a_chunk_that_has_no_other_replica_says_whom_it_waits_for() {
    let mut zone = Zone::with_volume();
    let primary = zone.config(0).primary.node;
    let stuck = alone(&zone);
    assert_eq!(stuck.blocked_on, [primary]);
    assert!(stuck.next_action.contains("a node with free space"), "{stuck:?}");
    let others: Vec<NodeId> =
        zone.state.nodes().map(|n| n.node).filter(|n| *n != primary).collect();
    for node in &others {
        zone.stop(node.0);
        zone.probe(node.0, REFUSED);
    }
    let stuck = alone(&zone);
    assert_eq!(stuck.blocked_on, others);
    assert!(stuck.cause.contains("no other node is up"), "{stuck:?}");
}
