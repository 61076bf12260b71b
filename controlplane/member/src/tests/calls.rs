//! When a call starts, and the revision that its reply is based on.

use super::*;

#[test]
fn a_call_that_waited_past_its_deadline_changes_nothing() {
    let mut world = World::new(30);
    world.settle();
    let leader = world.serving().unwrap();
    let create = v1::CreateVolumeRequest {
        name: "late".into(),
        size_bytes: 256 * MIB,
        ..Default::default()
    };
    let call = world.call(leader, Request::CreateVolume(create), 0);
    let error = world.answers.remove(&call).unwrap().unwrap_err();
    assert_eq!(error.reason, Reason::DeadlineExceeded);
    for _ in 0..10 {
        world.tick();
    }
    assert_eq!(world.hosts[&leader].member.as_ref().unwrap().state().volumes().count(), 0);
}

#[test]
fn a_deletion_repeated_with_its_token_says_what_is_left_to_erase() {
    let mut world = World::new(31);
    world.settle();
    world.create("v").unwrap();
    world.settle();
    let delete = Request::DeleteVolume(v1::DeleteVolumeRequest {
        volume: "v".into(),
        client_token: "t".into(),
        ..Default::default()
    });
    let left = |world: &mut World| match world.ask(&delete) {
        Ok(Reply::DeleteVolume(reply)) => reply.erasing_replicas,
        other => panic!("{other:?}"),
    };
    assert_eq!(left(&mut world), 12, "three replicas of four chunks");
    world.until("everything is erased", |world| left(world) == 0);
}

#[test]
fn the_zones_clock_goes_on_after_a_leader_whose_clock_was_years_ahead() {
    let mut world = World::new(32);
    world.settle();
    let clock = |world: &World| {
        let leader = world.serving().unwrap();
        world.hosts[&leader].member.as_ref().unwrap().state().clock_millis()
    };
    world.wall_ahead = 10 * 365 * 24 * 3_600_000;
    world.create("doubted").unwrap();
    assert!(clock(&world) < world.wall_ahead, "it may be right again in a moment");
    world.until("the leader believes its clock", |world| {
        world.millis += 61 * 60 * 1_000;
        world.settle();
        clock(world) > world.wall_ahead
    });
    world.wall_ahead = 0;
    world.create("first").unwrap();
    let (before, began) = (clock(&world), world.millis);
    for _ in 0..100 {
        world.tick();
    }
    world.create("second").unwrap();
    let (passed, counted) = (world.millis - began, clock(&world) - before);
    assert!(counted + 1_000 > passed && counted <= passed, "{counted} of {passed} ms");
}
