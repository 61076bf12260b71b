//! The verbs of backups, used on a local snapshot.

use ashlar_env::rng::Rng;

use super::world::World;
use super::{layers, volumes};

/// Takes a local snapshot and writes on, then exports the snapshot, and sometimes restores it as a new volume.
pub(super) fn read_local(world: &mut World) -> Option<()> {
    let (index, _) = world.pick_volume()?;
    layers::renew(world, index);
    // A volume that is being restored has none.
    let Some((id, image)) = world.volumes[index].local.clone() else { return Some(()) };
    volumes::write_to(world, index);
    // A snapshot that is taken during a salvage is not proven consistent.
    let export = format!("snapshot export {id} --accept-doubts");
    world.until(|world| world.export(&export)).assert_is(&image, &id);
    if world.rng.chance(1, 2) {
        let (name, is_encrypted) = (world.new_name("back"), world.volumes[index].is_encrypted);
        volumes::add(
            world,
            &format!("snapshot restore {id} {name} --accept-doubts"),
            &name,
            image,
            is_encrypted,
        );
    }
    Some(())
}
