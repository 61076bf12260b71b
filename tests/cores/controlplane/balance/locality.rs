//! Replicas that follow the host of their client.

use super::*;

fn on(zone: &Zone, node: u32) -> usize {
    zone.state.replicas_on(NodeId(node))
}

/// `settle` checks that no chunk loses a replica or a rack.
#[test]
fn each_chunk_moves_once_to_a_client_that_asks_whichever_replica_shares_its_rack() {
    for rack in ["x", "y", "new"] {
        let mut zone =
            Zone::of([in_rack(1, "x"), in_rack(2, "y"), in_rack(3, "z"), in_rack(4, rack)]);
        fill(&mut zone, 10, CHUNK, Some(&[1, 2, 3]));
        zone.attach_beside(4, false);
        zone.run(60_000);
        assert_eq!(settle(&mut zone), 0, "it has not asked");
        zone.attach_beside(4, true);
        assert_eq!(settle(&mut zone), 0, "it may leave soon");
        zone.run(60_000);
        assert_eq!((settle(&mut zone), on(&zone, 4)), (10, 10), "{rack}");
        assert_eq!(racks_of(&zone), [3; 10]);
    }
}

#[test]
fn a_single_replica_fills_its_node_to_a_limit_and_stays_against_balance_but_not_against_a_drain() {
    let mut zone = Zone::new();
    fill(&mut zone, 28, 4 * CHUNK, Some(&[1]));
    settle(&mut zone);
    zone.attach_beside(2, true);
    zone.run(60_000);
    settle(&mut zone);
    assert_eq!(on(&zone, 2), 25, "four fifths of 32");
    assert!(shares(&zone).is_empty(), "no moves are announced that never come");
    mark(&mut zone, 2, false).unwrap();
    settle(&mut zone);
    assert_eq!(on(&zone, 2), 0);
}

#[test]
fn nothing_follows_a_dead_client() {
    let mut zone = Zone::new();
    fill(&mut zone, 10, CHUNK, Some(&[1, 2, 3]));
    zone.attach_beside(4, true);
    zone.run(60_000);
    zone.seen.hosts.forget_silent(zone.now);
    assert_eq!(settle(&mut zone), 0);
    zone.seen.hosts.forget_silent(zone.now + std::time::Duration::from_secs(600));
    assert_eq!(zone.seen.hosts.of(volume_id(1), &zone.state), None);
}

#[test]
fn a_small_local_volume_hides_no_moves_for_balance() {
    let mut zone = Zone::new();
    fill(&mut zone, 1, CHUNK, None);
    fill(&mut zone, 60, CHUNK, Some(&[1]));
    zone.attach_beside(1, true);
    assert!(shares(&zone)[&NodeId(1)].due_out > 0);
}

#[test]
fn the_only_replica_with_a_view_outlives_its_move_until_the_upload_ends() {
    use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent};
    let mut zone = Zone::new();
    fill(&mut zone, 2, CHUNK, Some(&[1]));
    let id = volume_id(1).to_string();
    let bytes = [&[10, u8::try_from(id.len()).unwrap()], id.as_bytes()].concat();
    let change = OperationChange { kind: "snapshot-create".into(), bytes, ..Default::default() };
    zone.apply(ZoneAction::Operate { token: None, change }).answer.unwrap();
    let number = zone.state.operations().next().unwrap().number;
    zone.attach_beside(2, true);
    zone.run(60_000);
    for (event, left) in [(OperationEvent::Claim, 2), (OperationEvent::Done, 0)] {
        let change = OperationChange { attempt: 1, ..OperationChange::of(event, number) };
        zone.apply(ZoneAction::Operate { token: None, change }).answer.unwrap();
        settle(&mut zone);
        assert_eq!((on(&zone, 1), on(&zone, 2)), (left, 2));
    }
}
