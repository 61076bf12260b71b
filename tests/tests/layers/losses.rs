//! Layers after the loss of disks and of single blocks.

use super::*;
use std::os::unix::fs::FileExt;

/// Salvages a volume once the zone has noticed that the disks of its in-sync replicas were replaced.
fn salvage(cluster: &Cluster, volume: &str) {
    wait::until_ok("the salvage", WITHIN / 4, || {
        let (code, _, error) = cluster.ashlar(&["volume", "salvage", volume]);
        if code == 0 { Ok(()) } else { Err(error) }
    });
    cluster.line(&format!("volume salvage {volume} --acknowledge"));
}

/// Makes the replicas of node-3 stale, runs `meanwhile`, and then leaves only those replicas.
fn lose_all_since(cluster: &Cluster, volumes: &[&str], meanwhile: impl FnOnce()) {
    cluster.line("dev stop node-3");
    wait::until("the replicas of node-3 to be stale", WITHIN, || {
        volumes.iter().all(|volume| cluster.chunks(volume)[0]["in_sync"][2].is_null()).then_some(())
    });
    meanwhile();
    cluster.line("dev kill node-1 node-2");
    for node in ["node-1", "node-2"] {
        std::fs::remove_dir_all(cluster.folder().join("data").join(node)).unwrap();
    }
    cluster.line("dev start node-1 node-2 node-3");
}

fn three_nodes_with_an_image() -> Cluster {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume delete demo --force --wait");
    cluster.line("volume create image --size 4MiB --wait");
    VolumeLoad::attach(&cluster, "image").write(load::whole(0..2), 1, 1);
    cluster
}

#[test]
fn a_salvage_that_loses_a_flattening_marks_the_snapshots_that_needed_it() {
    let cluster = three_nodes_with_an_image();
    for clone in ["early", "late"] {
        cluster.line(&format!("volume clone --linked image {clone} --wait"));
        cluster.line(&format!("snapshot create {clone} --local --name good"));
    }
    cluster.line("volume flatten early");
    lose_all_since(&cluster, &["image", "early", "late"], || {
        drop(cluster.line("volume flatten late"))
    });
    ["image", "early", "late"].into_iter().for_each(|volume| salvage(&cluster, volume));
    cluster.wait_whole(WITHIN);

    cluster.refuses("volume revert late@good", "salvage");
    cluster.refuses_soon("volume clone --linked late@good copy", "salvage");
    cluster.await_health("late has local snapshots that were lost", true);
    cluster.line("volume revert early@good");
    assert_has(&cluster, "early", &blocks(0..2, 1));
    cluster.line("snapshot delete late@good");
    cluster.await_health("ZONE_LAYERS", false);
}

#[test]
fn the_deleted_parent_of_a_clone_is_salvaged_by_its_id() {
    let cluster = three_nodes_with_an_image();
    let parent = cluster.json("volume show image")["id"].as_str().unwrap().to_owned();
    cluster.line("volume clone --linked image vm --wait");
    lose_all_since(&cluster, &["image", "vm"], || {
        drop(cluster.line("volume delete image --force"))
    });
    salvage(&cluster, "vm");
    cluster.await_health(&parent, true);
    salvage(&cluster, &parent);
    cluster.wait_whole(WITHIN);
    assert_has(&cluster, "vm", &blocks(0..2, 1));
}

/// The offsets in a store's data file of the table of a small chunk, and of the mask of its second lane.
fn table_and_mask(data: &std::fs::File) -> Option<[u64; 2]> {
    let block = |offset| {
        let mut block = [0; 4096];
        data.read_exact_at(&mut block, offset).ok().map(|()| block)
    };
    // The first MiB was trimmed.
    let is_mask = |block: [u8; 4096]| block[..32] == [0xff; 32] && block[32..] == [0; 4064];
    let mut slots = (0..data.metadata().unwrap().len() / MIB).map(|slot| slot * MIB);
    let table = slots.find(|slot| block(slot + 3 * BLOCK).is_some_and(is_mask))?;
    Some([table, table + 3 * BLOCK])
}

#[test]
fn a_damaged_table_and_a_damaged_mask_of_a_single_replica_cost_no_data() {
    let cluster = zone();
    cluster.line("volume create v --size 4MiB --copies 1 --wait");
    let load = VolumeLoad::attach(&cluster, "v");
    load.write(load::whole(0..3), 1, 1);
    cluster.line("snapshot create v --local --name s");
    load.write(load::whole(1..2), 1, 2);
    load.discard(0..1);
    detach(&cluster, "v", load);
    let wanted = [blocks(1..2, 2), blocks(2..3, 1)].into_iter().flatten().collect();
    let node = cluster.chunks("v")[0]["primary"].as_str().unwrap().to_owned();
    let restart = |while_stopped: &dyn Fn()| {
        cluster.line(&format!("dev stop {node}"));
        wait::until("the node to end", WITHIN, || cluster.pid(&node).is_none().then_some(()));
        while_stopped();
        cluster.line(&format!("dev start {node}"));
        cluster.wait_whole(WITHIN);
    };
    let path = cluster.folder().join(format!("data/{node}/store/data"));
    let data = std::fs::File::options().read(true).write(true).open(path).unwrap();
    // A start empties the journal, whose replay would mend the damage.
    restart(&|| {});
    let originals = wait::until("the mask to be in place", WITHIN, || table_and_mask(&data));
    let damage = |offsets: &[u64]| {
        offsets.iter().for_each(|offset| data.write_all_at(b"x", offset + 4000).unwrap())
    };
    restart(&|| damage(&originals));

    cluster.line("snapshot create v --from-any-committed --name damaged");
    assert!(versions(&cluster, "snapshot export --accept-doubts v@damaged") == wanted);
    assert_has(&cluster, "v", &wanted);
    // The originals were rewritten, so now the copies can be lost.
    restart(&|| damage(&[originals[0] + BLOCK, originals[1] + 56 * BLOCK]));
    assert_has(&cluster, "v", &wanted);
    cluster.line("volume revert v@s");
    assert_has(&cluster, "v", &blocks(0..3, 1));
}
