//! Snapshots of volumes that are stuck, or about to be.

use super::*;
use ashlar_tests::needs;
use ashlar_tests::netns::Netns;

/// Kills these nodes, each after the zone has given up on the one before.
fn kill_nodes(cluster: &Cluster, nodes: &[&str]) {
    for node in nodes {
        cluster.must(&["dev", "kill", node]);
        wait::until(&format!("{node} to be dead"), WITHIN, || {
            let nodes = cluster.status()?["nodes"].as_array()?.clone();
            nodes.iter().any(|one| one["id"] == *node && one["state"] == "dead").then_some(())
        });
    }
}

#[test]
fn the_last_replica_is_protected_unasked_and_read_without_a_control_plane() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    json(&cluster, "volume delete demo --force");
    let db = volume(&cluster, "db", "128MiB");
    db.write(whole(63..65), 2, 1);
    kill_nodes(&cluster, &["node-1", "node-2"]);
    let protective = wait::until("a protective snapshot", WITHIN, || listed(&cluster, "db").pop());
    assert_eq!(
        (&protective["schedule"], &protective["grade"]),
        (&"protective".into(), &"consistent".into())
    );
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(63..65, 1));

    cluster.must(&["dev", "kill", "member-1"]);
    let direct = format!("--repository {}", cluster.folder().join("snapshots").display());
    assert!(
        refused(&cluster, &format!("snapshot create db {direct}"), 2)
            .contains("--from-any-committed")
    );
    // For all that the third knows, the two silent nodes hold a later part of the volume.
    let last = take(&cluster, &format!("db --from-any-committed --name last {direct}"));
    assert!(last["grade"] == "unproven" && last["doubts"][0]["kind"] == "unproven", "{last}");
    assert!(
        refused(&cluster, &format!("snapshot export {direct} db@last -"), 4)
            .contains("--accept-doubts")
    );
    assert_eq!(
        versions(&cluster, &format!("snapshot export {direct} --accept-doubts db@last")),
        blocks(63..65, 1)
    );
}

#[test]
fn lost_chunks_go_back_to_the_newest_snapshot() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    json(&cluster, "volume create db --size 256MiB --copies 1 --wait");
    let db = VolumeLoad::attach(&cluster, "db");
    let write =
        |version| db.write((0..4).flat_map(|chunk| whole(chunk * 64..chunk * 64 + 1)), 4, version);
    write(1);
    let taken = take(&cluster, "db")["taken_unix_millis"].clone();
    write(2);
    let homes: Vec<Value> =
        cluster.chunks("db").iter().map(|chunk| chunk["primary"].clone()).collect();
    let lost = homes[1].as_str().unwrap();
    kill_nodes(&cluster, &[lost]);
    let said = refused(&cluster, &format!("volume salvage db --fenced {lost}"), 4);
    assert!(said.contains("the newest snapshot is from"), "{said}");

    let rest = take(&cluster, "db --from-any-committed --name rest");
    assert_eq!(rest["grade"], "partial");
    let doubts = rest["doubts"].as_array().unwrap();
    assert!(
        doubts
            .iter()
            .any(|doubt| doubt["kind"] == "missing" && doubt["as_of_unix_millis"] == taken)
    );
    assert!(
        refused(&cluster, "volume create saved --from-snapshot db@rest", 4)
            .contains("--accept-doubts")
    );
    let said = cluster.must(&[
        "volume",
        "create",
        "saved",
        "--from-snapshot",
        "db@rest",
        "--accept-doubts",
        "--wait",
    ]);
    assert!(said.contains("went back to"), "{said}");
    let chunk = |(index, home): (u64, &Value)| {
        blocks(index * 64..index * 64 + 1, if home == lost { 1 } else { 2 })
    };
    assert_eq!(
        versions(&cluster, "volume export saved"),
        (0..).zip(&homes).flat_map(chunk).collect()
    );
}

#[test]
fn a_replica_behind_the_replication_network_is_read_through_a_peer() {
    if !needs::has_all("relay", needs::NETWORK) {
        return;
    }
    let cluster = Cluster::start_in(Some(Netns::new()), &["--no-mount", "--members", "1"]);
    let image = cluster.folder().join("image");
    let words = (0..256_u64).flat_map(|block| (block << 8 | 1).to_le_bytes().repeat(512));
    fs::write(&image, words.collect::<Vec<u8>>()).unwrap();
    json(&cluster, &format!("volume import {} --name db --copies 1 --raw", image.display()));
    let home = json(
        &cluster,
        &format!("node show {}", cluster.chunks("db")[0]["primary"].as_str().unwrap()),
    );
    let (host, port) = home["primary_address"].as_str().unwrap().split_once(':').unwrap();
    cluster.netns().nft(&format!(
        "table inet cut {{ chain input {{ type filter hook input priority 0; ip daddr {host} tcp dport {port} drop; }}; }}"
    ));
    assert_eq!(take(&cluster, "db --from-any-committed")["grade"], "consistent");
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(0..1, 1));
}

#[test]
fn a_block_that_the_last_replica_cannot_read_is_a_doubt_and_is_not_inherited() {
    use std::os::unix::fs::FileExt;
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "1"]);
    json(&cluster, "volume create db --size 64MiB --copies 1 --wait");
    let db = VolumeLoad::attach(&cluster, "db");
    let data = cluster.folder().join("data/node-1/store/data");
    let data = fs::OpenOptions::new().read(true).write(true).open(data).unwrap();
    let content = (300u64 << 8 | 1).to_le_bytes().repeat(512);
    // This much at once is dropped from the node's memory, unless its store was just created.
    let place = wait::until("a snapshot to meet the damage", WITHIN, || {
        db.write(whole(0..4), 1, 1);
        let mut block = vec![0; 4096];
        let place = (0..32_768)
            .map(|nth| nth * BLOCK)
            .find(|at| data.read_exact_at(&mut block, *at).is_ok() && block == content)?;
        data.write_all_at(b"damage", place).unwrap();
        (cluster.answer(&["snapshot", "create", "db", "--full"]).0 != 0).then_some(place)
    });
    let taken = take(&cluster, "db --from-any-committed --full --name last");
    let doubts = taken["doubts"].as_array().unwrap();
    assert!(taken["grade"] == "partial" && doubts.len() == 1, "{taken}");
    assert!(doubts[0]["offset"] == 300 * BLOCK && doubts[0]["length"] == BLOCK, "{taken}");
    let mut rest = blocks(0..4, 1);
    rest.remove(&300);
    assert_eq!(versions(&cluster, "snapshot export db@last --accept-doubts"), rest);
    // The block is readable again, although no write has marked it.
    data.write_all_at(&content, place).unwrap();
    assert_eq!(take(&cluster, "db")["grade"], "consistent");
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(0..4, 1));
}
