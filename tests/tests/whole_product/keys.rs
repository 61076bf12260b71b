//! The rotation of the master key. Earlier keys stay beside it, as the manual says, for what backups and copies return.

use std::fs;

use super::model::State;
use super::volumes;
use super::world::{World, require};

/// Afterwards the new key alone opens every volume and snapshot, and gives the same content.
pub(super) fn rotate(world: &mut World) -> Option<()> {
    let index = world.pick(&world.volumes_that(|it| it.state == State::Live && it.is_encrypted))?;
    volumes::write_to(world, index);
    // What a copy or a backup has brought back follows the last rotation first.
    world.must("key rotate");
    let new = world.must("key rotate --prepare")["fingerprint"].clone();
    let (alone, id) = (world.path("alone.key"), world.volumes[index].id.clone());
    fs::copy(world.path("volume.key.next"), &alone).unwrap();
    // A snapshot that was being uploaded needs another round.
    world.until(|world| {
        world.ask("key rotate")?;
        world.ask(&format!("--key-file {alone} key check"))?;
        let needed = world.ask(&format!("volume show {id}"))?["master_key"].clone();
        require(needed == new, || format!("{id} needs {needed}, not {new}"))
    });
    volumes::write_to(world, index);
    volumes::release(world, index);
    let found =
        world.until(|world| world.export(&format!("--key-file {alone} volume export {id}")));
    found.assert_is(world.volumes[index].image(), &format!("{id} under its new master key"));
    Some(())
}
