//! The two steps by which the number of a volume's replicas crosses the line between two and three.

use super::*;
use ashlar_controlplane_core::state::modify::VolumeChange;

/// Returns what the first chunk then wants and needs.
fn modify(zone: &mut Zone, change: VolumeChange) -> (u8, u8) {
    zone.apply(ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change })
        .answer
        .unwrap();
    (zone.config(0).copies_wanted, zone.config(0).copies_min)
}

fn first_step(zone: &mut Zone, copies: u32) -> (u8, u8) {
    modify(zone, VolumeChange { copies: Some(copies), ..Default::default() })
}

fn second_step(zone: &mut Zone, epochs_ago: u64) -> (u8, u8) {
    let second_step_at = Some(zone.config(0).epoch.0 - epochs_ago);
    modify(zone, VolumeChange { second_step_at, ..Default::default() })
}

#[test]
fn the_minimum_falls_only_when_no_third_replica_exists_and_rises_only_when_all_are_filled() {
    let mut zone = Zone::with_volume();
    assert_eq!(first_step(&mut zone, 1), (2, 2));
    assert_eq!(zone.config(0).copies_min_ahead(), 1, "a cut must expect the second step");
    let mut left = Vec::new();
    for index in 0..4 {
        assert_eq!(second_step(&mut zone, 0), (2, 2));
        let replica = zone.config(index).secondaries().next().unwrap();
        zone.change(index, ChangeKind::Release { replica }).unwrap();
        zone.change(index, ChangeKind::Retire { replica }).ok();
        left.push((chunk(index), replica));
    }
    assert_eq!(second_step(&mut zone, 0), (2, 2), "the released replicas are not erased");
    zone.apply(ZoneAction::Forget { replicas: left.clone() }).answer.unwrap();
    assert_eq!(second_step(&mut zone, 1), (2, 2), "the leader has seen an older configuration");
    assert_eq!(second_step(&mut zone, 0), (1, 1));

    assert_eq!(first_step(&mut zone, 3), (3, 1));
    for (index, (_, gone)) in (0..).zip(left) {
        assert_eq!(second_step(&mut zone, 0), (3, 1));
        let proposer = zone.config(index).primary;
        zone.change(index, ChangeKind::AddLearner { proposer, node: gone.node }).unwrap();
        let replica = zone.config(index).learners[0];
        zone.change(index, ChangeKind::PromoteLearner { proposer, replica, durable: FILLED })
            .unwrap();
    }
    assert_eq!(second_step(&mut zone, 0), (3, 2));
}
