//! Once `health` says ok, so does a group of the volumes, and the incidents add up.

use super::world::{World, entries, require, text};

pub(super) fn check(world: &mut World) -> Result<(), String> {
    let ids: Vec<_> =
        world.live_volumes().into_iter().map(|at| world.volumes[at].id.clone()).collect();
    if !ids.is_empty() {
        world.ask(&format!("group set all {} --share-nodes", ids.join(" ")))?;
        let group = world.ask("group health all")?;
        require(entries(&group["volumes"]).len() == ids.len(), || {
            format!("the group lacks a volume: {group}")
        })?;
    }
    for listed in world.list("incident list", "incidents")? {
        let one = world.ask(&format!("incident show {}", text(&listed["id"])))?;
        let volumes = entries(&one["volumes"]);
        let stuck = volumes.iter().filter(|volume| volume["stuck_millis"] != 0).count();
        require(one["affected_volumes"] == volumes.len() && one["stuck_volumes"] == stuck, || {
            format!("this does not add up: {one}")
        })?;
    }
    Ok(())
}
