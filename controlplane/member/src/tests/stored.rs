//! What the metadata store does not keep is in the snapshots and in the log.

use super::*;
use ashlar_env::meta::{KeyValue, MetaBatch, MetaError, MetaOp};

/// A store that has reached its limit.
#[derive(Debug)]
pub(super) struct Full(pub(super) Arc<MemStore>);

impl MetaStore for Full {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MetaError> {
        self.0.get(key)
    }

    fn scan_prefix(&self, prefix: &[u8]) -> Result<Vec<KeyValue>, MetaError> {
        self.0.scan_prefix(prefix)
    }

    fn commit(&self, batch: MetaBatch) -> Result<(), MetaError> {
        if batch.ops.iter().any(|op| matches!(op, MetaOp::Put(..))) {
            return Err(MetaError::Full { size: 2, limit: 1 });
        }
        self.0.commit(batch)
    }

    fn applied_index(&self) -> Result<u64, MetaError> {
        self.0.applied_index()
    }

    fn flush(&self) -> Result<(), MetaError> {
        self.0.flush()
    }
}

/// Creates volumes, with members that crash and start in between; gives how many chunks a store has in the end.
fn grow(world: &mut World, volumes: u32) -> usize {
    for round in 0..volumes {
        world.create(&format!("v{round}")).unwrap();
        let victim = 1 + u64::from(round % 3);
        world.crash(victim);
        world.settle();
        world.start(victim);
        world.settle();
    }
    (1..=3).for_each(|id| world.crash(id));
    world.wire.clear();
    (1..=3).for_each(|id| world.start(id));
    world.settle();
    let applied = |world: &World, id| world.hosts[&id].member.as_ref().unwrap().applied_index();
    world.until("all applied", |world| (2..=3).all(|id| applied(world, id) == applied(world, 1)));
    let state = |id| world.hosts[&id].member.as_ref().unwrap().state();
    assert_eq!(state(1).volumes().count(), volumes as usize);
    assert!(state(1) == state(2) && state(2) == state(3));
    world.hosts[&1].meta.scan_prefix(&[3]).unwrap().len()
}

#[test]
fn a_state_that_is_too_large_for_the_metadata_store_outlives_crashes() {
    let mut world = World::new(60);
    world.compact_after = 20;
    world.settle();
    assert_eq!(grow(&mut world, 20), 0, "what the store had is of the past");
}

#[test]
fn a_full_metadata_store_ends_no_member() {
    let mut world = World::new(61);
    world.compact_after = 20;
    world.settle();
    world.full = true;
    (1..=3).for_each(|id| world.crash(id));
    (1..=3).for_each(|id| world.start(id));
    world.settle();
    assert_eq!(grow(&mut world, 6), 0);
}

#[test]
fn members_without_space_for_a_snapshot_go_on_and_write_it_when_there_is_some() {
    let mut world = large(66, 20);
    world.hosts.values().for_each(|host| host.snapshots.set_capacity(Some(100)));
    (0..20).for_each(|number| drop(world.create(&format!("w{number}")).unwrap()));
    assert!(leader(&world).log_entries() > 30);
    let is_unfinished = |name: &String| name.starts_with("unfinished");
    for host in world.hosts.values() {
        assert!(!ashlar_env::disk::Disk::list(&host.snapshots).unwrap().iter().any(is_unfinished));
        host.snapshots.set_capacity(None);
    }
    (0..220).for_each(|_| world.tick());
    assert!(leader(&world).log_entries() < 25);
}

fn leader(world: &World) -> &Member {
    world.hosts[&world.serving().unwrap()].member.as_ref().unwrap()
}

/// The store keeps memory for each change until the process ends.
#[test]
fn a_small_state_that_has_changed_often_leaves_the_metadata_store_and_outlives_a_crash() {
    let mut world = World::new(65);
    world.compact_after = 20;
    world.settle();
    world.create("data").unwrap();
    let is_stored = |world: &World| leader(world).storage().is_stored();
    assert!(is_stored(&world));
    let mut rounds = 0;
    while is_stored(&world) {
        let request = v1::AttachVolumeRequest {
            volume: "data".into(),
            client_name: "client".into(),
            client_token: format!("{rounds}"),
            force: true,
            ..Default::default()
        };
        world.ask(&Request::AttachVolume(request)).unwrap();
        rounds += 1;
        assert!(rounds < 2_000);
    }
    let generation = |world: &World| {
        leader(world).state().volumes().map(|volume| volume.generation).collect::<Vec<_>>()
    };
    let before = generation(&world);
    (1..=3).for_each(|id| world.crash(id));
    world.wire.clear();
    (1..=3).for_each(|id| world.start(id));
    world.settle();
    assert_eq!(generation(&world), before);
}

/// Three members, and more volumes than the metadata store keeps.
fn large(seed: u64, compact_after: usize) -> World {
    let mut world = World::new(seed);
    world.compact_after = compact_after;
    (1..=3).for_each(|id| world.crash(id));
    (1..=3).for_each(|id| world.start(id));
    world.settle();
    (0..20).for_each(|number| drop(world.create(&format!("v{number}")).unwrap()));
    world.settle();
    world
}

#[test]
fn a_member_that_has_ended_in_order_has_its_large_state_again_at_once() {
    let mut world = large(62, 1_000);
    let member = world.hosts.get_mut(&1).unwrap().member.as_mut().unwrap();
    member.close().unwrap();
    let (applied, state) = (member.applied_index(), member.state().clone());
    world.crash(1);
    world.start(1);
    let member = world.hosts[&1].member.as_ref().unwrap();
    assert_eq!(member.applied_index(), applied);
    assert!(*member.state() == state);
}

#[test]
fn few_entries_that_change_much_of_a_large_state_lead_to_a_snapshot() {
    let mut world = large(64, 200);
    let create = v1::CreateVolumeRequest {
        name: "wide".into(),
        size_bytes: 4_096 * MIB,
        client_token: "wide".into(),
        ..Default::default()
    };
    world.ask(&Request::CreateVolume(create)).unwrap();
    let look = |world: &World| {
        let member = world.hosts[&1].member.as_ref().unwrap();
        (member.storage().changes(), member.log_entries())
    };
    let mut last = look(&world);
    for round in 0..200 {
        let Request::AttachVolume(plain) = attach("wide", &format!("a{round}")) else { panic!() };
        let forced = v1::AttachVolumeRequest { force: true, ..plain };
        world.until("it is attached", |world| {
            world.ask(&Request::AttachVolume(forced.clone())).is_ok()
        });
        let next = look(&world);
        if next.0 < last.0 {
            assert!(last.1 < 180, "there were {} entries", last.1);
            return;
        }
        last = next;
    }
    panic!("{last:?}: no snapshot");
}
