//! A node is added to a zone of real processes under load: replicas move to it until all nodes are equally full, and no
//! acknowledged write is lost.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{needs, wait};
use serde_json::Value;

/// Blocks of a chunk of the smallest size that the command line takes, 64 MiB.
const CHUNK_BLOCKS: u64 = 16 << 10;
/// Chunks of the volume: 5 GiB with three replicas, a little under a quarter of four times 16 GiB.
const CHUNKS: u64 = 80;
const WITHIN: Duration = Duration::from_secs(240);

/// How full nodes are, in hundredths of a percent.
fn levels(nodes: &[Value]) -> Vec<u64> {
    let number = |node: &Value, field: &str| node[field].as_u64().unwrap();
    let level =
        |node| number(node, "promised_bytes") * 10_000 / number(node, "capacity_bytes").max(1);
    nodes.iter().map(level).collect()
}

/// The nodes once they are equally full, or `None` if a chunk lacked a replica meanwhile.
fn fill_alike(cluster: &Cluster) -> Option<Vec<Value>> {
    let (mut is_whole, mut is_told) = (true, false);
    let nodes = wait::until("all nodes to be filled alike", WITHIN, || {
        let status = cluster.status()?;
        is_whole &= status["chunks"]["degraded"] == 0;
        let nodes = status["nodes"].as_array()?.clone();
        let at_rest = nodes.iter().all(|node| node["balance"].is_null() && node["state"] == "up");
        is_told |= !nodes.iter().all(|node| node["balance"].is_null());
        let levels = levels(&nodes);
        let spread = levels.iter().max()? - levels.iter().min()?;
        (at_rest && spread <= 1_000).then_some(nodes)
    });
    assert!(is_told, "the status says what moves");
    is_whole.then_some(nodes)
}

/// Fills the empty node 5 to the level of the others; returns all nodes. Every replica is in sync elsewhere before it
/// leaves. A node that stalls for a second also loses replicas: a loaded host may cause that once, but not every time.
fn fill_node_5(cluster: &Cluster) -> Vec<Value> {
    for _ in 0..3 {
        if let Some(nodes) = fill_alike(cluster) {
            return nodes;
        }
        // While replicas are missing, too few in-sync ones might remain.
        cluster.wait_whole(WITHIN);
        cluster.must(&["node", "drain", "node-5", "--wait"]);
        cluster.must(&["node", "drain", "node-5", "--cancel"]);
    }
    panic!("chunks lack replicas whenever nodes are filled alike");
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_added_under_load_is_filled_until_all_are_filled_alike() {
    if !needs::has_all("balance", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--nodes", "5"]);
    cluster.wait_whole(WITHIN);
    // As if it had not been added yet: it holds no replica, not even of the demo volume.
    cluster.must(&["node", "drain", "node-5", "--wait"]);
    cluster.must(&["dev", "stop", "node-5"]);
    cluster.must(&["node", "drain", "node-5", "--cancel"]);
    wait::until("the zone to know that it is away", WITHIN, || {
        let nodes = cluster.status()?["nodes"].as_array()?.clone();
        nodes.iter().any(|node| node["id"] == "node-5" && node["state"] != "up").then_some(())
    });
    cluster.must(&["volume", "create", "spread", "--size", "5GiB", "--chunk-size", "64MiB"]);
    cluster.must(&["attach", "spread"]);
    let file = cluster.fuse_file("spread");
    let writer = Writer::start_apart(&file, CHUNKS, CHUNK_BLOCKS);
    wait::until("the writer to write", WITHIN, || (writer.count() > 400).then_some(()));

    let began = Instant::now();
    let before = writer.count();
    cluster.must(&["dev", "start", "node-5"]);
    let nodes = fill_node_5(&cluster);
    let took = began.elapsed();
    let added = nodes.iter().find(|node| node["id"] == "node-5").unwrap();
    assert!(added["replicas"].as_u64().unwrap() >= 20, "{added:#}");
    cluster.wait_whole(WITHIN);
    let written = writer.count() - before;
    assert!(written > 0, "writes went on");
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    writer::assert_there(&file, &seen);
    eprintln!(
        "balanced in {} ms: {:?}, {written} writes meanwhile, the longest {} ms",
        took.as_millis(),
        levels(&nodes),
        seen.longest_since(began).as_millis()
    );
}
