//! How pending erasures are reported to operators.

use super::*;
use ashlar_types::ReplicaId;

fn erasing(world: &mut World) -> (u32, Option<u64>) {
    match world.ask(&Request::GetStatus(v1::GetStatusRequest::default())).unwrap() {
        Reply::GetStatus(status) => (status.erasing_replicas, status.erasing_stalled_millis),
        other => panic!("{other:?}"),
    }
}

/// Node 1 ends, and comes back with an empty disk in the place of the old one.
fn replace_disk(world: &mut World) {
    world.dies(NodeId(1));
    let is_dead = |world: &mut World| {
        let request = Request::ListNodes(v1::ListNodesRequest::default());
        let Ok(Reply::ListNodes(list)) = world.ask(&request) else { return false };
        list.nodes[0].state() == v1::NodeState::Dead
    };
    world.until("it is dead", is_dead);
    let leader = world.serving().unwrap();
    let (session, stores) = (SessionKey(9_999), vec![StoreId(77)]);
    let registration = Registration { stores, ..registration(1) };
    world.feed(leader, MemberInput::NodeOpened { session, registration });
}

fn delete(world: &mut World, volume: &str) {
    let request = v1::DeleteVolumeRequest { volume: volume.into(), ..Default::default() };
    world.ask(&Request::DeleteVolume(request)).unwrap();
}

#[test]
fn nobody_waits_for_a_replaced_disk_to_erase_what_it_held() {
    let mut world = World::new(61);
    world.settle();
    world.create("v").unwrap();
    replace_disk(&mut world);
    let leader = world.serving().unwrap();
    delete(&mut world, "v");
    world.until("the others have erased it", |world| erasing(world) == (0, Some(0)));
    let state = world.hosts[&leader].member.as_ref().unwrap().state();
    let kept: Vec<ReplicaId> = state.erasures().map(|(_, replica)| replica).collect();
    let is_away = |replica: &ReplicaId| replica.node == NodeId(1) && replica.store == StoreId(1);
    assert!(!kept.is_empty() && kept.iter().all(is_away), "it may come back: {kept:?}");
}

#[test]
fn a_replaced_disk_that_would_have_to_erase_too_much_is_given_up_and_refused() {
    let mut world = World::new(62);
    world.settle();
    let names: Vec<String> = (0..10).map(|number| format!("v{number}")).collect();
    names.iter().for_each(|name| drop(world.create(name).unwrap()));
    replace_disk(&mut world);
    names.iter().for_each(|name| delete(&mut world, name));
    world.until("nothing is left to erase", |world| {
        let leader = world.serving().and_then(|id| world.hosts[&id].member.as_ref());
        leader.is_some_and(|leader| leader.state().erasures().len() == 0)
    });
    let leader = world.serving().unwrap();
    let refused = world.refusal_of(leader, registration(1)).unwrap();
    assert_eq!(refused.reason, Reason::StoreRevoked, "{refused}");
}

#[test]
fn what_lacks_only_the_room_of_deleted_volumes_is_to_be_asked_for_again() {
    let mut world = World::new(63);
    world.settle();
    world.create("kept").unwrap();
    world.create("v").unwrap();
    let requests = || {
        let (client_token, size_bytes) = (String::from("t"), 512 * MIB);
        let (name, volume) = (String::from("new"), String::from("kept"));
        let create = v1::CreateVolumeRequest { name, size_bytes, ..Default::default() };
        let grow = v1::GrowVolumeRequest { volume, size_bytes, ..Default::default() };
        let drain = v1::DrainNodeRequest { node: 1, client_token, ..Default::default() };
        [Request::CreateVolume(create), Request::GrowVolume(grow), Request::DrainNode(drain)]
    };
    let are_to_be_repeated = |world: &mut World| {
        (0..20).for_each(|_| world.tick());
        requests().map(|request| world.refusal(request).awaits_reclaim())
    };
    // As much as there is.
    world.used_bytes = 8 << 30;
    assert_eq!(are_to_be_repeated(&mut world), [false; 3]);
    delete(&mut world, "v");
    assert_eq!(are_to_be_repeated(&mut world), [true; 3]);
    world.used_bytes = 0;
    (0..20).for_each(|_| world.tick());
    for request in requests() {
        world.ask(&request).unwrap();
    }
}

/// A zone whose nodes have confirmed an erasure, and are still full.
fn freeing_zone() -> World {
    let mut world = World::new(64);
    world.settle();
    world.create("v").unwrap();
    world.used_bytes = 8 << 30;
    delete(&mut world, "v");
    world
}

/// Whether a new volume waits for space after so many seconds, in which the used space changes by these bytes in turn.
fn is_awaited_after(world: &mut World, seconds: u64, changes: &[i64]) -> bool {
    for (_second, change) in (0..seconds).zip(changes.iter().cycle()) {
        world.used_bytes = world.used_bytes.strict_add_signed(*change);
        (0..1_000 / TICK_MILLIS).for_each(|_| world.tick());
    }
    let (name, size_bytes) = (String::from("new"), 512 * MIB);
    let create = v1::CreateVolumeRequest { name, size_bytes, ..Default::default() };
    world.refusal(Request::CreateVolume(create)).awaits_reclaim()
}

#[test]
fn the_room_of_a_deleted_volume_is_awaited_while_nodes_free_it_also_after_a_pause() {
    let mut world = freeing_zone();
    let awaited = [-4096, 0, -4096].map(|change| is_awaited_after(&mut world, 15, &[change]));
    assert_eq!(awaited, [true, false, true]);
}

#[test]
fn the_writes_and_trims_of_other_volumes_do_not_prolong_that_wait() {
    assert!(!is_awaited_after(&mut freeing_zone(), 15, &[4096, -4096]));
}

#[test]
fn a_new_leader_awaits_that_room_too() {
    let mut world = freeing_zone();
    assert!(is_awaited_after(&mut world, 15, &[-4096]));
    world.crash(world.serving().unwrap());
    assert!(is_awaited_after(&mut world, 5, &[-4096]));
}
