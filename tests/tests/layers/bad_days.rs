//! Layers beside lost nodes, salvages and interrupted commands.

use super::*;

#[test]
fn a_clone_shows_that_its_parent_is_stuck_and_its_own_writes_are_backed_up() {
    let cluster = zone();
    cluster.line("volume create p --size 4MiB --copies 1 --wait");
    VolumeLoad::attach(&cluster, "p").write(load::whole(0..2), 1, 1);
    cluster.line("snapshot create p --local --name s");
    let node = cluster.chunks("p")[0]["primary"].as_str().unwrap().to_owned();
    cluster.line(&format!("dev stop {node}"));
    cluster.await_health("ZONE_CHUNKS_STUCK", true);
    cluster.line("volume clone --linked p@s c");
    VolumeLoad::attach(&cluster, "c").write(load::whole(0..1), 1, 2);
    assert!(cluster.ashlar(&["volume", "health", "c"]).1.contains("its parent"));
    assert!(cluster.line("snapshot create c --from-any-committed --name part").contains("partial"));
    cluster.line(&format!("dev start {node}"));
    cluster.wait_whole(WITHIN);
    cluster.line("snapshot create c --name all");
    assert_has(
        &cluster,
        "c@all",
        &[blocks(0..1, 2), blocks(1..2, 1)].into_iter().flatten().collect(),
    );
}

#[test]
fn a_half_reverted_volume_gets_no_snapshot() {
    let cluster = zone();
    cluster.line("volume create v --size 4MiB --wait");
    let revert = v1::AttachVolumeRequest {
        volume: "v".into(),
        client_name: "unfinished `ashlar volume revert".into(),
        client_token: "t".into(),
        ..Default::default()
    };
    ashlar_admin::connect::ZoneClient::of(cluster.members())
        .with_timeout(WITHIN)
        .ask("attach", &revert)
        .unwrap();
    cluster.refuses("snapshot create v", "--from-any-committed");
    for line in [
        "snapshot create v --local",
        "attach v --read-only",
        "attach v --force",
        "detach v --force",
    ] {
        cluster.refuses(line, "reverted in part");
    }
    cluster.await_health("ZONE_REVERTS", true);
}

#[test]
fn a_last_replica_is_read_while_a_deleted_snapshot_waits_for_its_merge() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let load = image(&cluster, "v");
    cluster.line("snapshot create v --local --name s");
    cluster.line("dev stop node-2 node-3");
    wait::until("the last replicas", WITHIN, || {
        cluster.chunks("v").iter().all(|chunk| chunk["in_sync"][1].is_null()).then_some(())
    });
    cluster.line("snapshot delete v@s");
    (0..20).for_each(|_| load.assert_content());
}

#[test]
fn a_salvaged_volume_gets_no_clone_until_it_is_acknowledged() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create v --size 4MiB --wait");
    let load = VolumeLoad::attach(&cluster, "v");
    load.write(load::whole(0..1), 1, 1);
    cluster.line("dev stop node-3");
    load.write(load::whole(0..1), 1, 2);
    detach(&cluster, "v", load);
    cluster.line("dev kill node-1 node-2");
    cluster.line("dev start node-3");
    wait::until_ok("the salvage", WITHIN, || {
        // The node that died last may still have had the other removed.
        let chunks = cluster.chunks("v");
        let in_sync = chunks[0]["in_sync"].as_array().unwrap();
        let mut salvage = vec!["volume", "salvage", "v"];
        salvage.extend(in_sync.iter().flat_map(|node| ["--fenced", node.as_str().unwrap()]));
        let (code, _, error) = cluster.ashlar(&salvage);
        if code == 0 { Ok(()) } else { Err(error) }
    });
    for node in ["node-1", "node-2"] {
        std::fs::remove_dir_all(cluster.folder().join("data").join(node)).unwrap();
        cluster.line(&format!("dev start {node}"));
    }
    wait::until("the rebuild", WITHIN, || cluster.chunks("v")[0]["in_sync"][2].as_str().map(drop));
    cluster.line("snapshot create v --local --name s");
    assert_eq!(cluster.json("snapshot show v@s")["grade"], "unproven");
    cluster.refuses("volume clone --linked v@s c", "--acknowledge");
    cluster.line("volume salvage v --acknowledge");
    cluster.line("volume clone --linked v@s c");
}

#[test]
fn clones_leave_the_layers_that_a_revert_needs() {
    let cluster = zone();
    cluster.line("volume create v --size 1MiB --wait");
    cluster.line("snapshot create v --local --name s");
    (0..45).for_each(|nth| drop(cluster.line(&format!("volume clone --linked v c{nth}"))));
    cluster.refuses("volume clone --linked v c", "clone one snapshot many times");
    cluster.line("volume revert v@s");
}

#[test]
fn a_trimmed_clone_is_exported_sparse_and_its_deleted_parent_says_why_it_stays() {
    use std::os::unix::fs::MetadataExt;
    let cluster = zone();
    cluster.line("volume create p --size 16MiB --wait");
    VolumeLoad::attach(&cluster, "p").write(load::whole(0..2), 1, 1);
    cluster.line("volume clone --linked p c");
    let load = VolumeLoad::attach(&cluster, "c");
    load.discard(1..16);
    detach(&cluster, "c", load);
    let file = cluster.folder().join("image");
    cluster.line(&format!("volume export c {}", file.display()));
    assert!(file.metadata().unwrap().blocks() * 512 < 2 * MIB);
    assert_has(&cluster, "c", &blocks(0..1, 1));
    cluster.line("volume clone --linked p d --wait");
    cluster.line("volume delete p --force");
    assert!(cluster.line("volume list --deleted").contains("its linked clones (2)"));
}
