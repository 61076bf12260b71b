//! A rename keeps the id and the project, and is refused while a client relies on the name.

use super::*;

#[test]
fn a_rename_frees_the_old_name_and_is_repeated_by_its_token_after_an_election() {
    let mut world = World::settled(331);
    world.create("v").unwrap();
    let id = ask!(world, GetVolume { volume: "v" }).unwrap().volume.unwrap().id;
    let trial = ask!(world, RenameVolume { volume: "v", name: "x", dry_run: true }).unwrap();
    assert_eq!(trial.volume.unwrap().name, "x");
    ask!(world, RenameVolume { volume: "v", name: "w", client_token: "t" }).unwrap();
    world.replace_leader(None);
    ask!(world, CreateVolume { name: "v", size_bytes: MIB }).unwrap();
    let again = ask!(world, RenameVolume { volume: "v", name: "w", client_token: "t" }).unwrap();
    assert_eq!(again.volume.unwrap().id, id);
    assert_eq!(ask!(world, GetVolume { volume: "w" }).unwrap().volume.unwrap().id, id);
    assert_ne!(ask!(world, GetVolume { volume: "v" }).unwrap().volume.unwrap().id, id);
    ask!(world, RenameVolume { volume: &id, name: "w" }).unwrap();
}

#[test]
fn a_rename_is_refused_for_a_name_that_is_taken_or_foreign_and_for_a_volume_in_use() {
    let mut world = World::settled(332);
    for name in ["v", "taken", "shop.db", "published"] {
        ask!(world, CreateVolume { name: name, size_bytes: MIB }).unwrap();
    }
    world.create("attached").unwrap();
    world.attach("attached", "t").unwrap();
    ask!(world, PublishVolume { volume: "published", client_name: "pod" }).unwrap();
    for (volume, name, reason) in [
        ("v", "taken", Reason::VolumeExists),
        ("v", "", Reason::InvalidParameter),
        ("v", "vol-1", Reason::InvalidParameter),
        ("v", "shop.v", Reason::InvalidParameter),
        ("shop.db", "bank.db", Reason::InvalidParameter),
        ("shop.db", "db", Reason::InvalidParameter),
        ("attached", "free", Reason::VolumeInUse),
        ("published", "free", Reason::VolumeInUse),
    ] {
        let refusal = ask!(world, RenameVolume { volume: volume, name: name }).unwrap_err();
        assert_eq!(refusal.reason, reason, "{volume} to {name:?}");
    }
}

#[test]
fn of_two_concurrent_renames_to_one_name_only_the_first_succeeds() {
    let mut world = World::settled(333);
    for name in ["first", "second"] {
        ask!(world, CreateVolume { name: name, size_bytes: MIB }).unwrap();
    }
    let first = v1::RenameVolumeRequest {
        volume: "first".into(),
        name: "wanted".into(),
        ..Default::default()
    };
    world.call(world.serving().unwrap(), Request::RenameVolume(first), 5_000);
    let second = ask!(world, RenameVolume { volume: "second", name: "wanted" });
    assert_eq!(second.unwrap_err().reason, Reason::VolumeExists);
    ask!(world, GetVolume { volume: "second" }).unwrap();
}
