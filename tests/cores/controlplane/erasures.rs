//! Erase orders, and what happens when nodes confirm them.

use super::*;
use ashlar_controlplane_core::state::command::{CHANGES_PER_COMMAND_MAX, StoreLocation};
use ashlar_controlplane_core::testing::looks;
use std::ops::Bound;

/// All at once would not fit into a log entry, and would be proposed again for ever.
#[test]
fn very_many_confirmed_erasures_are_forgotten_one_part_after_the_other() {
    let mut zone = Zone::with_volume();
    let replica = zone.config(0).primary;
    let erased = |index| ChunkId { volume: volume_id(9), index: ChunkIndex(index) };
    let report = |index| ReplicaReport {
        chunk: erased(index),
        replica,
        adopted: Epoch(0),
        generation: Generation(0),
        state: ReplicaState::Gone,
    };
    let count = u32::try_from(CHANGES_PER_COMMAND_MAX).unwrap() + 1;
    for index in 0..count {
        zone.state.force_erasure(erased(index), replica);
    }
    let reports = (0..count).map(report).collect();
    assert!(zone.seen.on_reports(&zone.state, replica.node, reports));
    let first = zone.plan().erased;
    assert_eq!(first.len(), CHANGES_PER_COMMAND_MAX);
    for (chunk, replica) in &first {
        zone.seen.forget_report(*chunk, *replica);
    }
    zone.apply(ZoneAction::Forget { replicas: first }).answer.unwrap();
    assert_eq!(zone.plan().erased, [(erased(count - 1), replica)]);
}

#[test]
fn what_was_to_be_erased_on_a_disk_that_was_replaced_is_not_looked_at_again_and_again() {
    let mut zone = Zone::with_volume();
    let replica = zone.config(0).primary;
    for index in (0..1_000).map(ChunkIndex) {
        zone.state.force_erasure(ChunkId { volume: volume_id(9), index }, replica);
    }
    assert_eq!(zone.state.awaited_erasures().count(), 1_000);
    let node = NodeRecord { stores: [StoreId(77)].into(), ..record(replica.node.0) };
    zone.apply(ZoneAction::RegisterNode { node }).answer.unwrap();
    assert_eq!(looks(|| assert_eq!(zone.state.awaited_erasures().next(), None)), 0);
    let (chunk, other) = (chunk(0), zone.config(0).in_sync[1]);
    zone.state.force_erasure(chunk, other);
    let first = || assert_eq!(zone.state.awaited_erasures().next(), Some((chunk, other)));
    assert_eq!(looks(first), 1, "what can be erased is found without the others");
}

#[test]
fn what_a_node_is_to_erase_is_gone_through_in_parts_store_by_store() {
    let stores = [StoreId(1), StoreId(7), StoreId(9)];
    let mut zone = Zone::of([NodeRecord { stores: stores.into(), ..record(1) }]);
    let mut orders = BTreeSet::new();
    for (index, store) in (0..100).map(ChunkIndex).zip(stores.into_iter().cycle()) {
        let replica = ReplicaId { node: NodeId(1), store, ..ReplicaId::default() };
        let chunk = ChunkId { volume: volume_id(9), index };
        zone.state.force_erasure(chunk, replica);
        orders.insert((chunk, replica));
    }
    let (mut from, mut found) = (Bound::Unbounded, Vec::new());
    for _ in 0..10 {
        let rest = || zone.state.awaited_erasures_on(NodeId(1), from).take(10);
        assert_eq!(looks(|| found.extend(rest())), 10);
        from = Bound::Excluded(*found.last().unwrap());
    }
    assert_eq!(zone.state.awaited_erasures_on(NodeId(1), from).next(), None);
    assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), orders);
}

/// A replaced disk never confirms anything. Each replaced full node leaves 250,000 orders behind.
#[test]
fn replaced_disks_are_given_up_when_too_much_was_to_be_erased_there() {
    let mut zone = Zone::with_volume();
    for (node, orders) in [(1_u32, 300), (2, 500)] {
        let store = StoreId(node.into());
        let replica = ReplicaId { node: NodeId(node), store, ..ReplicaId::default() };
        for index in (0..orders).map(ChunkIndex) {
            let chunk = ChunkId { volume: volume_id(9), index };
            zone.state.force_erasure(chunk, replica);
        }
        assert_eq!(zone.state.stores_to_abandon(0), [], "it is there, and will erase them");
        let node = NodeRecord { stores: [StoreId(77 + store.0)].into(), ..record(node) };
        zone.apply(ZoneAction::RegisterNode { node }).answer.unwrap();
    }
    assert_eq!(zone.state.stores_to_abandon(400), [], "configurations name them");
    let delete = ZoneAction::DeleteVolume { token: None, volume: volume_id(1), force: false };
    zone.apply(delete).answer.unwrap();
    assert_eq!(zone.state.stores_to_abandon(806), [], "they may come back");
    let place = |node: u32| StoreLocation { node: NodeId(node), store: StoreId(node.into()) };
    let stores = zone.state.stores_to_abandon(400);
    assert_eq!(stores, [place(2)]);
    // One of these has come back meanwhile.
    let stores = [place(2), place(3)].into();
    zone.apply(ZoneAction::GiveUpStores { stores }).answer.unwrap();
    let register = |zone: &mut Zone, node| zone.apply(ZoneAction::RegisterNode { node }).answer;
    register(&mut zone, record(3)).unwrap();
    let refused = CommandRefusal::NodeRemoved { node: NodeId(2), store: StoreId(2) };
    assert_eq!(register(&mut zone, record(2)), Err(refused));
    let replicas = zone.plan().erased;
    assert!(replicas.len() == 503 && replicas.iter().all(|(_, replica)| replica.node == NodeId(2)));
    zone.apply(ZoneAction::Forget { replicas }).answer.unwrap();
    assert_eq!((zone.plan().erased, zone.state.stores_to_abandon(400)), (vec![], vec![]));
}
