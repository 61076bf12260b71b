//! Determinism, and what outlives crashes, lost stores and changes of the leader.

use super::*;

#[test]
fn the_same_seed_gives_the_same_outputs() {
    let run = |seed| {
        let mut world = World::new(seed);
        world.loss_percent = 10;
        world.settle();
        world.create("v").unwrap();
        let leader = world.serving().unwrap();
        world.crash(leader);
        world.attach("v", "t").unwrap();
        world.start(leader);
        world.create("w").unwrap();
        world.trace
    };
    assert_eq!(run(11), run(11));
    assert_ne!(run(11), run(12));
}

#[test]
fn what_was_answered_outlives_crashes_of_one_and_of_all() {
    for (seed, apart) in (0..8).map(|seed| (seed, false)).chain((0..4).map(|seed| (seed, true))) {
        let mut world = World::new(seed);
        world.compact_after = 20;
        world.apart = apart;
        if apart {
            (1..=3).for_each(|id| world.crash(id));
            (1..=3).for_each(|id| world.start(id));
        }
        world.loss_percent = 5;
        world.settle();
        for round in 0..6_u64 {
            let name = format!("v{round}");
            world.create(&name).unwrap();
            assert_eq!(generation(world.attach(&name, &format!("a{round}"))), 1, "seed {seed}");
            if round % 3 == 2 {
                (1..=3).for_each(|id| world.crash(id));
                world.wire.clear();
                (1..=3).for_each(|id| world.start(id));
            } else {
                let victim = 1 + world.rng.below(3);
                world.crash(victim);
                world.settle();
                world.start(victim);
            }
            world.settle();
        }
        let list = world.ask(&Request::ListVolumes(v1::ListVolumesRequest::default())).unwrap();
        let Reply::ListVolumes(list) = list else { panic!("{list:?}") };
        assert_eq!(list.volumes.len(), 6, "seed {seed}");
        assert!(list.volumes.iter().all(|volume| volume.generation == 1));
        // All members come to the same state, by whatever way.
        world.until("all applied", |world| {
            let applied: BTreeSet<u64> = world
                .hosts
                .values()
                .map(|host| host.member.as_ref().unwrap().applied_index())
                .collect();
            applied.len() == 1
        });
        let states: Vec<_> =
            world.hosts.values().map(|host| host.member.as_ref().unwrap().state()).collect();
        assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "seed {seed}");
    }
}

#[test]
fn a_member_that_starts_again_has_every_kind_of_entry() {
    let mut world = World::new(6);
    world.settle();
    let request = Request::CreateVolume(v1::CreateVolumeRequest {
        name: "v".into(),
        size_bytes: 256 * MIB,
        client_token: "create".into(),
        error_after_millis: 20_000,
        ..Default::default()
    });
    world.ask(&request).unwrap();
    let drain = |cancel: bool, token: &str| {
        let client_token = token.into();
        Request::DrainNode(v1::DrainNodeRequest {
            node: 4,
            cancel,
            client_token,
            ..Default::default()
        })
    };
    world.ask(&drain(false, "drain")).unwrap();
    let state = |world: &World, id| world.hosts[&id].member.as_ref().unwrap().state().clone();
    let applied = |world: &World, id| world.hosts[&id].member.as_ref().unwrap().applied_index();
    for id in 1..=3 {
        world.until("all applied", |world| (1..=3).all(|m| applied(world, m) == applied(world, 1)));
        assert!(state(&world, id).is_draining(NodeId(4)));
        // Clean shutdown, so that it recovers from its metadata store and not from the log.
        world.hosts.get_mut(&id).unwrap().member.as_mut().unwrap().close().unwrap();
        world.crash(id);
        world.start(id);
        world.until("all applied", |world| (1..=3).all(|m| applied(world, m) == applied(world, 1)));
        let other = 1 + id % 3;
        assert!(state(&world, id) == state(&world, other), "member {id} differs from {other}");
    }
    let entries: Vec<_> = state(&world, 1).entries().map(|(key, _)| key[0]).collect();
    assert!(entries.contains(&12) && entries.contains(&13), "{entries:?}");
}

#[test]
fn a_lost_metadata_store_is_rebuilt_from_snapshot_and_log() {
    let mut world = World::new(5);
    world.compact_after = 10;
    for id in 1..=3 {
        world.crash(id);
        world.start(id);
    }
    world.settle();
    for round in 0..12 {
        world.create(&format!("v{round}")).unwrap();
    }
    let applied = world.hosts[&2].member.as_ref().unwrap().applied_index();
    let before = world.hosts[&2].member.as_ref().unwrap().state().clone();
    assert!(applied > 20);
    world.crash(2);
    world.hosts.get_mut(&2).unwrap().meta = Arc::new(MemStore::new());
    world.start(2);
    world.until("caught up", |world| {
        world.hosts[&2].member.as_ref().unwrap().applied_index() >= applied
    });
    let after = world.hosts[&2].member.as_ref().unwrap().state();
    assert!(before.volumes().all(|volume| after.volume(volume.id).is_some()));
}

#[test]
fn a_member_away_for_long_takes_over_a_snapshot() {
    let mut world = World::new(6);
    world.compact_after = 10;
    for id in 1..=3 {
        world.crash(id);
        world.start(id);
    }
    world.settle();
    let away = (1..=3).find(|id| Some(*id) != world.serving()).unwrap();
    world.crash(away);
    for round in 0..20 {
        world.create(&format!("v{round}")).unwrap();
    }
    world.start(away);
    world.until("caught up", |world| {
        world.hosts[&away].member.as_ref().unwrap().state().volumes().count() == 20
    });
}

#[test]
fn calls_at_a_follower_name_the_leader_and_calls_without_quorum_end_at_their_deadline() {
    let mut world = World::new(7);
    world.settle();
    let leader = world.serving().unwrap();
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    let get = Request::GetVolume(v1::GetVolumeRequest { volume: "v".into(), ..Default::default() });
    let call = world.call(follower, get, 1_000);
    let error = world.answers.remove(&call).unwrap().unwrap_err();
    assert_eq!(error.reason, Reason::NotLeader);
    assert_eq!(error.metadata["leader"], leader.to_string());
    for id in (1..=3).filter(|id| *id != leader) {
        world.crash(id);
    }
    let create = Request::CreateVolume(v1::CreateVolumeRequest {
        size_bytes: 256 * MIB,
        ..Default::default()
    });
    let call = world.call(leader, create, 200);
    world.until("an answer", |world| world.answers.contains_key(&call));
    let error = world.answers.remove(&call).unwrap().unwrap_err();
    assert_eq!(error.reason, Reason::DeadlineExceeded);
    world.until("it steps down", |world| !world.status(leader).is_leader);
}

#[test]
fn a_deleted_volume_is_erased_everywhere_even_across_a_leader_change() {
    let mut world = World::new(9);
    world.settle();
    world.create("v").unwrap();
    let delete = v1::DeleteVolumeRequest { volume: "v".into(), ..Default::default() };
    world.ask(&Request::DeleteVolume(delete)).unwrap();
    let leader = world.serving().unwrap();
    world.crash(leader);
    world.settle();
    world.until("all erased", |world| {
        let leader = world.serving();
        leader.is_some_and(|id| {
            world.hosts[&id].member.as_ref().unwrap().state().erasures().count() == 0
        })
    });
}
