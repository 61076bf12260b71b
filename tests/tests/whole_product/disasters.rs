//! Losses of members and nodes, and their recovery as the manual has it (docs/operate/recovery.md).

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::Value;

use super::judge::{check_snapshots, judge, read_snapshots};
use super::model::State;
use super::volumes;
use super::world::{NODES, WITHIN, World, entries, require, text};

pub(super) fn back_up(world: &mut World) -> Option<()> {
    let name = world.new_name("backup");
    let file = world.path(&name);
    world.must(&format!("controlplane backup {file}"));
    world.backup = Some((file, world.members.clone()));
    Some(())
}

fn wipe(world: &World, process: &str) {
    fs::remove_dir_all(world.path(&format!("data/{process}"))).unwrap();
}

/// Kills all members, and goes on with one after `ashlar controlplane VERB`. `known` are the members in its state.
fn recover(
    world: &mut World,
    verb: &str,
    known: &[String],
    prepare: fn(&World, &str),
) -> Option<()> {
    let survivor = world.pick(&world.members.clone())?;
    // A member that was down or paused stays behind.
    world.forget_faults(&world.members.clone());
    world.dev("kill", &world.members);
    prepare(world, &survivor);
    let lost = known.iter().filter(|member| **member != survivor);
    let lost: String = lost.map(|member| member.replace("member-", " --lost ")).collect();
    let config = world.path(&format!("config/{survivor}.toml"));
    world.must(&format!("controlplane {verb} --config {config}{lost}"));
    world.members = vec![survivor];
    world.dev("start", &world.members);
    world.is_rescued = true;
    // The model does not know whether the zone remembers these deletions.
    for index in world.volumes_that(|it| it.state == State::InBin) {
        let volume = &mut world.volumes[index];
        volume.state = if volume.may_expire { State::Purged } else { State::Live };
    }
    judge(world)
}

pub(super) fn rescue(world: &mut World) -> Option<()> {
    let members = Some(world.members.clone()).filter(|members| members.len() > 1)?;
    recover(world, "rescue", &members, |_, _| ())
}

pub(super) fn restore_control_plane(world: &mut World) -> Option<()> {
    let (file, members) = world.backup.clone()?;
    let linked = super::layers::link(world);
    recover(world, &format!("restore {file}"), &members, wipe)?;
    linked.into_iter().for_each(|linked| super::layers::revert_and_flatten(world, linked));
    Some(())
}

/// Gives every volume three replicas, so that none is lost with two nodes.
fn replicate_all(world: &mut World) {
    world.mend_faults();
    volumes::end_drain(world);
    for index in world.volumes_that(|it| it.state == State::InBin) {
        volumes::purge(world, index);
    }
    for index in world.volumes_that(|it| it.state == State::Live && it.replicas != [3]) {
        volumes::set_replicas(world, index, 3);
    }
    judge(world);
}

/// A node goes back to a copy of its folder, and forgets writes that it has acknowledged.
pub(super) fn restore_node(world: &mut World) -> Option<()> {
    let node = world.pick(&NODES)?;
    replicate_all(world);
    let (folder, copy) = (world.path(&format!("data/{node}")), world.path("copy"));
    world.dev("kill", &[node]);
    world.run(Command::new("cp").args(["-a", &folder, &copy])).unwrap();
    world.dev("start", &[node]);
    world.cluster.wait_whole(WITHIN);
    world.live_volumes().into_iter().for_each(|index| volumes::write_to(world, index));
    world.dev("kill", &[node]);
    wipe(world, node);
    fs::rename(copy, folder).unwrap();
    world.dev("start", &[node]);
    judge(world)
}

fn in_sync(chunk: &Value) -> Vec<String> {
    entries(&chunk["in_sync"]).iter().map(text).collect()
}

fn await_nodes(world: &mut World, nodes: &[String], state: &str) {
    world.until(|world| {
        let all = world.list("node list", "nodes")?;
        let is_so = |node: &String| all.iter().any(|it| it["id"] == **node && it["state"] == state);
        require(nodes.iter().all(is_so), || format!("{nodes:?} are not {state}"))
    });
}

/// One node misses some writes, and then two others are lost for good.
pub(super) fn salvage(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_volume()?;
    replicate_all(world);
    let mut lost = in_sync(&world.must(&format!("volume status {id}"))["chunks"][0]);
    let stale = [lost.pop()?];
    world.dev("kill", &stale);
    (0..3).for_each(|_| volumes::write_to(world, index));
    // From now on no `consistent` snapshot may lack these writes.
    world.until(|world| check_snapshots(world).and_then(|()| read_snapshots(world)));
    world.volumes_that(|it| it.keep.is_some()).into_iter().for_each(|index| {
        world.volumes[index].settled = world.volumes[index].now();
    });
    world.dev("kill", &lost);
    await_nodes(world, &lost, "dead");
    world.dev("start", &stale);
    await_nodes(world, &stale, "up");
    let salvaged = world.live_volumes().into_iter().filter(|it| salvage_volume(world, *it, &lost));
    let salvaged: Vec<usize> = salvaged.collect();
    lost.iter().for_each(|node| wipe(world, node));
    world.dev("start", &lost);
    salvaged.into_iter().for_each(|index| accept_loss(world, index));
    judge(world)
}

/// Returns whether the volume needed it.
fn salvage_volume(world: &mut World, index: usize, lost: &[String]) -> bool {
    let id = world.volumes[index].id.clone();
    let is_salvaged = world.until(|world| {
        let chunks = world.list(&format!("volume status {id}"), "chunks")?;
        let is_lost = |nodes: &Vec<String>| nodes.iter().all(|node| lost.contains(node));
        let fenced: BTreeSet<String> =
            chunks.iter().map(in_sync).filter(is_lost).flatten().collect();
        if !fenced.is_empty() {
            let options: String = fenced.iter().map(|node| format!(" --fenced {node}")).collect();
            eprintln!("  ashlar volume salvage {id}{options}");
            world.ask(&format!("volume salvage {id}{options}"))?;
        }
        Ok(world.ask(&format!("volume show {id}"))?["chunks_at_risk"] != 0)
    });
    if is_salvaged {
        volumes::release(world, index);
    }
    is_salvaged
}

/// Blocks in the ranges at risk may have gone back, and no others.
fn accept_loss(world: &mut World, index: usize) {
    let id = world.volumes[index].id.clone();
    let risks = world.must(&format!("volume show {id}"))["at_risk"].clone();
    let found = world.until(|world| volumes::read(world, index));
    let volume = &world.volumes[index];
    for at in found.strange_blocks(&volume.history[volume.now()..]) {
        let is_at_risk = entries(&risks).iter().any(|risk| {
            let [offset, length] =
                ["offset_bytes", "length_bytes"].map(|it| risk[it].as_u64().unwrap());
            (offset..offset + length).contains(&at)
        });
        assert!(is_at_risk, "{id} has lost the block at {at}, which is not at risk");
    }
    assert_eq!(found.strange_blocks(&volume.history), [0; 0], "{id} never had these blocks");
    // Until the loss is acknowledged, no snapshot with it is `consistent`.
    world.until(read_snapshots);
    world.volumes[index].change(|image| image.blocks = found.blocks);
    world.must(&format!("volume salvage {id} --acknowledge"));
}
