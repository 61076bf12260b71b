//! An orchestrator gives a volume to another node. It stays published there, so that backups and rescues meet that.

use std::fs;

use super::world::World;
use crate::containers::Plugin;

pub(super) fn move_pod(world: &mut World, index: usize) {
    let (id, socket) = (world.volumes[index].id.clone(), world.path("csi.sock"));
    let driver = Plugin::spawn(world.command(&format!("csi --socket {socket}")), socket.into());
    // The orchestrator's own record.
    let record = world.path(&format!("{id}.node"));
    let old = fs::read_to_string(&record).unwrap_or_else(|_| "node".to_owned());
    let (new, allow) = (format!("{old}+"), |node: &str| driver.allow(node, driver.stage(&id, "")));
    world.until(|_| driver.fence(&old, &id).and_then(|_| allow(&new)).map_err(|it| it.to_string()));
    assert!(allow(&old).is_err(), "it is published to two nodes");
    fs::write(record, new).unwrap();
}
