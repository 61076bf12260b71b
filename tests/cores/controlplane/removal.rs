//! Removal of a node: what blocks it, and what happens to its remaining data.

use super::drain::{mark, round};
use super::*;
use ashlar_controlplane_core::state::command::StoreLocation;
use ashlar_controlplane_core::state::removal::RemovalObstacle;
use std::fmt::Debug;

fn check(zone: &Zone, node: u32) -> Result<(), CommandRefusal> {
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    ashlar_controlplane_core::liveness::removable::check(NodeId(node), &zone.state, &verdicts)
}

fn remove(zone: &mut Zone, node: u32, start: u64) -> Result<CommandResult, CommandRefusal> {
    let (node, start) = (NodeId(node), StartNumber(start));
    zone.apply(ZoneAction::RemoveNode { token: None, node, start }).answer
}

fn kept_by<T: Debug>(result: Result<T, CommandRefusal>) -> Vec<RemovalObstacle> {
    match result {
        Err(CommandRefusal::NodeNeeded { obstacles, .. }) => obstacles,
        other => panic!("{other:?}"),
    }
}

fn dies(zone: &mut Zone, node: u32) {
    zone.stop(node);
    zone.probe(node, [ProbeResult::Refused; 2]);
}

fn register(zone: &mut Zone, node: u32, store: u128) -> Result<CommandResult, CommandRefusal> {
    let node = NodeRecord { stores: [StoreId(store)].into(), ..record(node) };
    zone.apply(ZoneAction::RegisterNode { node }).answer
}

#[test]
fn a_node_is_removed_once_it_is_dead_and_holds_nothing() {
    let mut zone = Zone::with_volume();
    let holds = RemovalObstacle::Holds { copies: 3, volumes: ["v".into()].into() };
    let kept = kept_by(check(&zone, 1));
    assert_eq!(kept[0], holds);
    assert!(matches!(kept[1..], [RemovalObstacle::Lives { .. }]), "{kept:?}");
    // A leader's mistake cannot remove it either.
    assert_eq!(kept_by(remove(&mut zone, 1, 1)), [holds]);
    mark(&mut zone, 1, false).unwrap();
    let is_empty = (0..60).any(|_| {
        round(&mut zone);
        zone.state.replicas_on(NodeId(1)) == 0
    });
    assert!(is_empty);
    let kept = kept_by(check(&zone, 1));
    assert!(matches!(kept[..], [RemovalObstacle::Lives { .. }]), "{kept:?}");
    dies(&mut zone, 1);
    assert_eq!(check(&zone, 1), Ok(()));
    assert_eq!(
        kept_by(remove(&mut zone, 1, 2)),
        [RemovalObstacle::Returned],
        "another process is up"
    );
    remove(&mut zone, 1, 1).unwrap();
    assert!(zone.state.node(NodeId(1)).is_none() && !zone.state.is_draining(NodeId(1)));
    assert_eq!(remove(&mut zone, 1, 1), Err(CommandRefusal::UnknownNode(NodeId(1))));
    assert_eq!(zone.state.fenced_nodes(), 0, "no write is at risk for it after a rescue");
}

#[test]
fn what_a_removed_node_still_has_never_counts_again() {
    let mut zone = Zone::with_volume();
    // Its disk was replaced, and the volume was deleted later: the old disk still holds its replicas.
    register(&mut zone, 1, 77).unwrap();
    let delete = ZoneAction::DeleteVolume { token: None, volume: volume_id(1), force: false };
    zone.apply(delete).answer.unwrap();
    let on_it = |zone: &Zone| zone.state.erasures().filter(|(_, r)| r.node == NodeId(1)).count();
    assert_eq!(on_it(&zone), 3);
    dies(&mut zone, 1);
    remove(&mut zone, 1, 1).unwrap();
    assert_eq!(on_it(&zone), 0, "no node is left to erase it");
    for (by, store) in [(1, 1), (1, 77), (9, 1), (9, 77)] {
        let refused = CommandRefusal::NodeRemoved { node: NodeId(by), store: StoreId(store) };
        assert_eq!(register(&mut zone, by, store), Err(refused));
    }
    // With an empty store it is a new node. The former node's stores are still rejected.
    register(&mut zone, 1, 78).unwrap();
    let refused = CommandRefusal::NodeRemoved { node: NodeId(1), store: StoreId(1) };
    assert_eq!(register(&mut zone, 1, 1), Err(refused));
    assert_eq!(zone.state.fenced_nodes(), 0, "the new node was not declared fenced");
}

#[test]
fn a_store_that_was_stated_to_be_fenced_still_counts_when_its_node_is_removed() {
    let mut zone = Zone::with_volume();
    register(&mut zone, 5, 5).unwrap();
    let fenced = StoreLocation { node: NodeId(5), store: StoreId(50) };
    zone.state.force_revoked(fenced);
    remove(&mut zone, 5, 1).unwrap();
    assert_eq!(zone.state.fenced_nodes(), 1);
}

#[test]
fn no_node_is_removed_while_others_may_know_of_copies_on_it() {
    let mut zone = Zone::with_volume();
    register(&mut zone, 5, 5).unwrap();
    let left = (1, "127.0.0.1:1".into());
    zone.state.rescue(&ashlar_controlplane_core::state::rescue::RescueDeclaration {
        left,
        ..Default::default()
    });
    assert_eq!(kept_by(remove(&mut zone, 5, 1)), [RemovalObstacle::Unsettled { chunks: 4 }]);
}
