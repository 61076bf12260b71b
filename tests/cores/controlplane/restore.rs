//! The committed rules of restores, and the state that snapshots depend on.

use super::*;
use ashlar_controlplane_core::plan::salvage_plan::{SalvageRequest, plan_salvage};
use ashlar_controlplane_core::state::command::{ChunkSalvage, RemovalEvidence, StoreLocation};
use ashlar_controlplane_core::state::restore::{RestoreChange, RestoreRecord, RestoreRefusal};

/// Volume 1 is being restored, with its bitmap in chunk 3.
fn restoring() -> Zone {
    let placed = Zone::with_volume();
    let volume = placed.state.volume(volume_id(1)).unwrap();
    let placement =
        (0..4).map(|index| placed.config(index).in_sync.into_iter().map(place).collect());
    let restore =
        RestoreRecord { source: "snap".into(), size_bytes: 3 * 64 * MIB, ..Default::default() };
    let mut zone = Zone::new();
    let create = ZoneAction::CreateLimitedVolume {
        token: None,
        volume: volume.id,
        name: "v".into(),
        geometry: Geometry::new(restore.size_bytes + 4_096, 64 * MIB).unwrap(),
        copies_wanted: 3,
        copies_min: 2,
        placement: ashlar_controlplane_core::state::command::Placement(placement.collect()),
        error_after: ErrorAfter { millis: 0 },
        change: None,
        restore: Some(restore),
    };
    zone.apply(create).answer.unwrap();
    zone
}

fn place(replica: ReplicaId) -> StoreLocation {
    StoreLocation { node: replica.node, store: replica.store }
}

fn remove_secondary(zone: &mut Zone, index: u32) -> ReplicaId {
    let config = zone.config(index);
    let (replica, evidence) = (config.secondaries().next().unwrap(), RemovalEvidence::NodeDead {});
    zone.change(index, ChangeKind::RemoveSecondary { proposer: config.primary, replica, evidence })
        .unwrap();
    replica
}

/// What a filler and then a client are answered.
fn attach(zone: &mut Zone) -> [Result<(), CommandRefusal>; 2] {
    let (volume, client_name) = (volume_id(1), "c".into());
    let client = ZoneAction::Attach { token: None, volume, client_name, force: false };
    [ZoneAction::AttachFiller { token: None, volume }, client]
        .map(|action| zone.apply(action).answer.map(drop))
}

fn prepare(zone: &mut Zone, generation: u64) -> bool {
    let change = RestoreChange { generation, finished: false };
    zone.apply(ZoneAction::AdvanceRestore { volume: volume_id(1), change }).answer.is_ok()
}

#[test]
fn only_the_latest_filler_prepares_a_volume_for_clients() {
    let mut zone = restoring();
    for _ in 0..2 {
        assert_eq!(
            attach(&mut zone),
            [Ok(()), Err(CommandRefusal::Restore(RestoreRefusal::Unprepared))]
        );
    }
    assert!(!prepare(&mut zone, 1) && prepare(&mut zone, 2));
    assert_eq!(attach(&mut zone), [Ok(()), Ok(())]);
    assert!(matches!(attach(&mut zone)[0], Err(CommandRefusal::Attached { .. })));
}

#[test]
fn after_a_salvage_of_the_bitmap_nothing_is_fetched_until_the_risk_is_acknowledged() {
    for (index, is_stopped) in [(2, false), (3, true)] {
        let (mut zone, volume) = (restoring(), volume_id(1));
        assert!(prepare(&mut zone, 0));
        let primary = remove_secondary(&mut zone, index);
        let config = zone.config(index);
        let chunks = [ChunkSalvage {
            chunk: chunk(index),
            epoch: config.epoch,
            primary,
            confirmed: Vec::new(),
        }]
        .into();
        let fenced = config.in_sync.into_iter().map(place).collect();
        zone.apply(ZoneAction::Salvage { token: None, volume, chunks, fenced, by: "me".into() })
            .answer
            .unwrap();
        if is_stopped {
            let refused = Err(CommandRefusal::Restore(RestoreRefusal::BitmapAtRisk));
            assert_eq!(attach(&mut zone), [refused.clone(), refused]);
            zone.apply(ZoneAction::AcknowledgeSalvage { token: None, volume }).answer.unwrap();
        }
        assert_eq!(attach(&mut zone), [Ok(()), Ok(())]);
    }
}

#[test]
fn a_salvage_takes_no_replica_that_has_left_before_the_bitmap_could_be_written() {
    // Below level 5, the zone does not record when the bitmap was written.
    let cases = [(4, "created"), (4, "prepared"), (5, "created"), (5, "attached"), (5, "prepared")];
    for (level, left_after) in cases {
        let mut zone = restoring();
        zone.apply(ZoneAction::RaiseLevel { to: level.into() }).answer.unwrap();
        let reached = |zone: &mut Zone, step| {
            if step == left_after {
                remove_secondary(zone, 3);
            }
        };
        reached(&mut zone, "created");
        assert_eq!(attach(&mut zone)[0], Ok(()));
        reached(&mut zone, "attached");
        assert!(prepare(&mut zone, 1));
        reached(&mut zone, "prepared");
        assert!(prepare(&mut zone, 1), "a repeated report changes nothing");
        let lost: Vec<NodeId> = zone.config(3).in_sync.iter().map(|one| one.node).collect();
        for node in &lost {
            zone.stop(node.0);
            zone.probe(node.0, [ProbeResult::Refused; 2]);
        }
        zone.run(900);
        let (chunks, fenced_nodes) = ([chunk(3).index].into(), lost.into_iter().collect());
        let request = SalvageRequest { chunks, fenced_nodes, ..Default::default() };
        let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
        let volume = zone.state.volume(volume_id(1)).unwrap();
        let plan = plan_salvage(volume, &request, &zone.state, &zone.seen, &verdicts).unwrap();
        assert!(plan.blocked().is_some(), "its node has not reported the replica: {plan:?}");
        zone.report(3, zone.config(3).stale[0].0, ReplicaState::Stale);
        let volume = zone.state.volume(volume_id(1)).unwrap();
        let plan = plan_salvage(volume, &request, &zone.state, &zone.seen, &verdicts).unwrap();
        assert_eq!(plan.blocked().is_none(), left_after == "prepared", "{left_after}: {plan:?}");
    }
}

#[test]
fn a_volume_is_on_its_last_replica_once_a_chunk_has_one_in_sync() {
    let mut zone = Zone::with_volume();
    let found = [(); 2].map(|()| {
        remove_secondary(&mut zone, 1);
        zone.state.is_on_last_replica(zone.state.volume(volume_id(1)).unwrap())
    });
    assert_eq!(found, [false, true]);
}

#[test]
fn a_volume_keeps_its_name_while_it_is_restored() {
    let rename = ZoneAction::RenameVolume { token: None, volume: volume_id(1), name: "w".into() };
    let refusal = restoring().apply(rename).answer.unwrap_err();
    assert!(refusal.to_string().contains("is being restored"), "{refusal}");
}
