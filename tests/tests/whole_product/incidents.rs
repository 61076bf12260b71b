//! Once `health` says ok, so does a group of the volumes, and the incidents add up.

use super::world::{World, entries, require, text};

const DRILL: &str = r#"about = "a restart"
stall-max = "30s"
step = [{ at = "1s", fault = "kill", of = "node:1", for = "1s" }]"#;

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

/// A network change, a drill and poison. They need a healthy zone, so they come before the steps at random.
pub(super) fn disturb(world: &mut World) {
    world.until(|world| {
        // A stalled host looks like harm.
        world.ask("network change --resume").ok();
        world.ask("network change --nodes 1 --accept-problems --watch 10s --tolerate 5s --apply true --undo true")
    });
    world.must("config set drills.fault_seconds_max 60");
    let file = world.path("drill.toml");
    std::fs::write(&file, DRILL).unwrap();
    world.until(|world| {
        let ids = world
            .list("volume list", "volumes")?
            .iter()
            .map(|one| format!(" --volumes {}", text(&one["id"])))
            .collect::<String>();
        world
            .ask(&format!(
                "chaos drill --backend installed --file {file} --nodes 1 --minutes 5{ids}"
            ))
            .map(drop)
            .or_else(|why| {
                // A drill rightly spares a node that has the only replica of a chunk.
                let is_spared = |it: &super::model::Volume| {
                    it.replicas == [1]
                        && why.contains(&format!(
                            "0 of the 1 replicas that writes to volume {} need",
                            it.name
                        ))
                };
                require(world.volumes.iter().any(is_spared), || why.clone())
            })
    });
    world.must("config set drills.fault_seconds_max 0");

    if !ashlar_tests::binary::takes_poison() {
        return;
    }
    world.cluster.poison("command bad-name");
    world.cluster.refuses_soon("volume create bad-name --size 1MiB --copies 1", "POISONED");
    world.cluster.poison("");
    crate::poison::release_all(&world.cluster);
}
