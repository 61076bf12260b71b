//! Deleted volumes come back from the recycle bin until their time is up.

use super::*;

#[test]
fn a_deleted_volume_is_hidden_and_fenced_comes_back_and_is_purged_in_time() {
    let mut world = World::settled(321);
    ask!(world, SetRecycleBin { keep_millis: 20_000_u64 }).unwrap();
    world.create("v").unwrap();
    let attached = generation(world.attach("v", "t"));
    assert_eq!(ask!(world, DeleteVolume { volume: "v" }).unwrap_err().reason, Reason::VolumeInUse);
    let id = ask!(world, DeleteVolume { volume: "v", force: true }).unwrap().volume_id;
    world.replace_leader(None);
    assert_eq!(world.attach(&id, "u").unwrap_err().reason, Reason::VolumeNotFound);
    assert_eq!(ask!(world, ListVolumes {}).unwrap().volumes, []);
    assert_eq!(ask!(world, ListDeletedVolumes {}).unwrap().volumes[0].name, "v");
    ask!(world, CreateVolume { name: "v", size_bytes: MIB }).unwrap();
    assert_eq!(
        ask!(world, UndeleteVolume { volume: &id }).unwrap_err().reason,
        Reason::VolumeExists
    );
    assert_eq!(
        ask!(world, DeleteVolume { volume: "v", purge: true }).unwrap().purge_unix_millis,
        0
    );
    let back = ask!(world, UndeleteVolume { volume: &id }).unwrap().volume.unwrap();
    assert_eq!((&*back.name, back.generation, back.attachment), ("v", attached + 1, None));
    world.pass(25);
    ask!(world, DeleteVolume { volume: "v" }).unwrap();
    let chunks = |world: &World| {
        world.hosts[&world.serving().unwrap()].member.as_ref().unwrap().state().total_chunk_count()
    };
    world.pass(19);
    assert_eq!(chunks(&world), 4);
    world.pass(2);
    assert_eq!((chunks(&world), ask!(world, ListDeletedVolumes {}).unwrap().volumes), (0, vec![]));
}

#[test]
fn a_purge_that_is_overtaken_by_an_undelete_deletes_nothing() {
    let mut world = World::settled(322);
    ask!(world, SetRecycleBin { keep_millis: 20_000_u64 }).unwrap();
    world.create("v").unwrap();
    let volume = ask!(world, DeleteVolume { volume: "v" }).unwrap().volume_id;
    let leader = world.serving().unwrap();
    let undelete = v1::UndeleteVolumeRequest { volume: volume.clone(), ..Default::default() };
    world.call(leader, Request::UndeleteVolume(undelete), 5_000);
    assert_eq!(
        ask!(world, DeleteVolume { volume: volume, purge: true }).unwrap_err().reason,
        Reason::VolumeNotFound
    );
    ask!(world, GetVolume { volume: "v" }).unwrap();
}
