//! Three hosts with a drive of each of two classes: a volume moves between them under load, and commands take hosts.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{needs, wait};

const WITHIN: Duration = Duration::from_secs(120);
const NODES: [&str; 6] = ["node-1", "node-2", "node-3", "node-4", "node-5", "node-6"];

fn is_on(cluster: &Cluster, volume: &str, nodes: &[&str]) -> bool {
    cluster.chunks(volume).iter().all(|chunk| {
        let in_sync = chunk["in_sync"].as_array().unwrap();
        in_sync.len() == 3 && in_sync.iter().all(|node| nodes.contains(&node.as_str().unwrap()))
    })
}

#[test]
fn a_volume_moves_to_another_class_under_load() {
    if !needs::has_all("classes", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--nodes", "6"]);
    cluster.line("dev stop attach-demo");
    cluster.line("volume delete demo --force");
    for (at, node) in NODES.iter().enumerate() {
        cluster.label(node, ["x", "y", "z"][at % 3], ["nvme", "hdd"][at / 3]);
    }
    for verb in ["stop", "start"] {
        cluster.line(&format!("dev {verb} {}", NODES.join(" ")));
    }
    cluster.wait_whole(WITHIN);
    cluster.refuses("volume create v --size 1GiB --class tape", "one of: hdd, nvme, any");
    cluster.refuses("volume create v --size 1GiB --copies 4", "4 replicas need 4 hosts");
    cluster.line("volume create v --size 128MiB --class nvme --wait");
    wait::until("the volume to be on its class", WITHIN, || {
        is_on(&cluster, "v", &NODES[..3]).then_some(())
    });
    cluster.line("attach v");
    let file = cluster.fuse_file("v");
    let writer = Writer::start_apart(&file, 8, 4 << 10);
    wait::until("the writer to write", WITHIN, || (writer.count() > 50).then_some(()));

    assert!(
        cluster
            .line("volume modify v --class hdd")
            .contains("moving to class hdd (2 of 2 chunks left)")
    );
    wait::until("the move to end", WITHIN, || is_on(&cluster, "v", &NODES[3..]).then_some(()));
    let before = writer.count();
    wait::until("writes to go on", WITHIN, || (writer.count() > before).then_some(()));
    writer::assert_there(&file, &writer.finish());
    assert_eq!(cluster.json("volume show v")["chunks_off_class"], 0);
    cluster.line("volume clone v w --wait");
    assert_eq!(cluster.json("volume show w")["class"], "hdd");
    let image = cluster.folder().join("image");
    std::fs::write(&image, [1; 4_096]).unwrap();
    cluster.line(&format!("volume import {} --name i --class hdd", image.display()));
    assert!(is_on(&cluster, "i", &NODES[3..]));
    let hdd = &cluster.json("capacity show")["zones"][0]["classes"][0];
    assert!(hdd["class"] == "hdd" && hdd["allocated_bytes"].as_u64() >= Some(768 << 20), "{hdd}");

    cluster.wait_whole(WITHIN);
    cluster.refuses_soon("node ok-to-stop node-1 --host y", "too few replicas");
    cluster.refuses_soon("node drain --host x", "no other node can take");
    cluster.refuses_soon("capacity whatif --lose-host x --class hdd", "add 1 host");
    cluster.line("capacity whatif --lose-host x --class nvme");
    let resting = cluster.json("node maintenance --host x");
    assert!(
        resting["nodes"][1]["id"] == "node-4" && resting["nodes"][1]["primaries"] == 0,
        "{resting}"
    );
}
