//! Local snapshots, reverts and linked clones. They go with other steps, so that those meet layered volumes.

use super::model::{Image, State};
use super::volumes;
use super::world::{World, text};

/// Deletes a volume's local snapshots, which merges its layers under the steps that follow.
pub(super) fn forget(world: &mut World, index: usize) {
    let list = format!("snapshot list --local {}", world.volumes[index].id);
    for old in world.until(|world| world.list(&list, "snapshots")) {
        world
            .must_unless(&format!("snapshot delete {}", text(&old["id"])), &["SNAPSHOT_NOT_FOUND"]);
    }
    world.volumes[index].local = None;
}

pub(super) fn renew(world: &mut World, index: usize) {
    forget(world, index);
    let line = format!("snapshot create --local {}", world.volumes[index].id);
    let taken = world.must_unless(&line, &["is being restored"]);
    let volume = &mut world.volumes[index];
    volume.local = taken.map(|taken| (text(&taken["snapshots"][0]["id"]), volume.image().clone()));
}

/// A linked clone that no backup of the control plane knows. Returns its parent and itself.
pub(super) fn link(world: &mut World) -> Option<(usize, usize)> {
    let parent = *world.volumes_that(|it| it.state == State::Live && it.local.is_some()).first()?;
    let ((id, image), name) = (world.volumes[parent].local.clone()?, world.new_name("linked"));
    let line = format!("volume clone --linked {id} {name}");
    volumes::add(world, &line, &name, image, world.volumes[parent].is_encrypted);
    let clone = world.volumes.len() - 1;
    volumes::write_to(world, clone);
    Some((parent, clone))
}

/// Reverts the parent and undoes that, and flattens the clone.
pub(super) fn revert_and_flatten(world: &mut World, (parent, clone): (usize, usize)) {
    let assert_content = |world: &mut World, index| {
        let found: Image = world.until(|world| volumes::read(world, index));
        found.assert_is(world.volumes[index].image(), &world.volumes[index].name);
    };
    let (mut id, old) = world.volumes[parent].local.clone().unwrap();
    volumes::release(world, parent);
    for wanted in [old, world.volumes[parent].image().clone()] {
        world.volumes[parent].change(|image| image.blocks = wanted.blocks);
        id = text(&world.must(&format!("volume revert {id}"))["undo"]["id"]);
        assert_content(world, parent);
    }
    world.must(&format!("volume flatten {}", world.volumes[clone].id));
    assert_content(world, clone);
    volumes::purge(world, clone);
}
