//! Zones that have promised three times their capacity (docs/operate/overcommit.md).
//!
//! A block in each MiB takes as much of a store as the whole MiB, so the stores fill quickly.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use ashlar_proto::v1;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, BLOCK, MIB, VolumeLoad};
use ashlar_tests::wait;

use crate::many_chunks::api::{self, Api};

const WITHIN: Duration = Duration::from_secs(100);
const STORE_MIBS: u64 = 256;
const CHUNK_MIBS: u64 = 8;
const NODES: [&str; 7] = ["node-1", "node-2", "node-3", "node-4", "node-5", "node-6", "node-7"];

fn zone(nodes: &[&str], readopt_seconds: u64) -> Cluster {
    let count = nodes.len().to_string();
    let cluster = Cluster::start(&["--no-mount", "--small", "--members", "1", "--nodes", &count]);
    cluster.line("volume delete demo --force --wait");
    nodes
        .iter()
        .for_each(|node| cluster.configure(node, "readopt_window_seconds", readopt_seconds));
    cluster.set_capacity(nodes, STORE_MIBS * MIB, WITHIN);
    cluster
}

fn create(name: &str, mibs: u64) -> String {
    format!("volume create {name} --size {mibs}MiB --chunk-size {CHUNK_MIBS}MiB --wait")
}

fn nodes(cluster: &Cluster) -> Vec<v1::Node> {
    let members = cluster.members();
    api::run(async { Api::new(&members).status().await }).nodes
}

fn copied_blocks(cluster: &Cluster) -> u64 {
    nodes(cluster).iter().map(|node| node.copied_bytes / BLOCK).sum()
}

/// A volume whose chunks are written evenly.
#[derive(Clone)]
struct ThinVolume {
    load: Arc<VolumeLoad>,
    chunks: u64,
}

impl ThinVolume {
    fn new(cluster: &Cluster, name: &str, mibs: u64) -> Self {
        cluster.line(&create(name, mibs));
        Self { load: VolumeLoad::attach(cluster, name).into(), chunks: mibs / CHUNK_MIBS }
    }

    fn write(&self, parts: Range<u64>, version: u8) {
        let mibs = parts.map(|nth| nth % self.chunks * CHUNK_MIBS + nth / self.chunks);
        self.load.write(load::last_blocks(mibs), 2, version);
    }

    /// Returns while these writes wait for space.
    fn overfill(&self, cluster: &Cluster, parts: Range<u64>) -> JoinHandle<()> {
        let own = self.clone();
        let writes =
            ashlar_env::task::spawn_thread("overfill", move || own.write(parts, 1)).unwrap();
        cluster.await_health("at the write limit", true);
        writes
    }
}

fn lose_a_node_at(percent: u64, survives: bool) {
    let cluster = zone(&NODES, 1);
    let (mibs, parts) = (7 * STORE_MIBS, 7 * STORE_MIBS * percent / 300);
    cluster.refuses(&create("v", mibs), "cannot hold");
    cluster.line("capacity overcommit 3");
    let volume = ThinVolume::new(&cluster, "v", mibs);
    cluster.refuses(&create("w", CHUNK_MIBS), "at most 300 %");
    cluster.refuses("capacity overcommit 1", "are promised");
    let waiting = (percent == 100).then(|| volume.overfill(&cluster, 0..parts));
    if waiting.is_none() {
        volume.write(0..parts, 1);
    }
    // A new leader knows the sizes too.
    cluster.kill("member-1");
    let (code, answer, _) = cluster.answer(&["capacity", "whatif", "--lose-node", "node-6"]);
    assert!(answer.contains(if survives { ": yes:" } else { ": no:" }), "{code}: {answer}");

    let (lost, before) = (nodes(&cluster)[5].used_bytes / MIB, copied_blocks(&cluster));
    cluster.line("dev stop node-6");
    let is_rebuilt = || {
        let chunks = cluster.chunks("v");
        let mut all = chunks.iter().map(|chunk| chunk["in_sync"].as_array().unwrap());
        all.all(|nodes| nodes.len() >= 3 && !nodes.contains(&"node-6".into()))
    };
    wait::until("the rebuilds to end", WITHIN, || {
        volume.write(0..8, 2);
        let is_parked = || cluster.line("remirror list").contains("parked");
        if survives { is_rebuilt() } else { is_parked() }.then_some(())
    });
    (3..8).for_each(|version| volume.write(0..volume.chunks, version));
    let copied = copied_blocks(&cluster) - before;
    eprintln!("at {percent} %: {lost} blocks lost, {copied} copied");
    assert!(is_rebuilt() == survives && copied * 10 <= lost * 11);
    let most = if waiting.is_some() { 99 } else { 92 };
    for node in nodes(&cluster) {
        assert!(node.used_bytes * 100 <= node.capacity_bytes * most, "{node:?}");
    }
    volume.load.assert_content();

    // What the zone could not rebuild, it does once there is room.
    (0..volume.chunks).for_each(|at| volume.load.discard(at * CHUNK_MIBS..at * CHUNK_MIBS + 1));
    waiting.into_iter().for_each(|writes| writes.join().unwrap());
    wait::until("the other rebuilds", WITHIN, || is_rebuilt().then_some(()));
    volume.load.assert_content();
}

#[test]
fn a_node_lost_at_70_percent_is_rebuilt_as_whatif_says() {
    lose_a_node_at(70, true);
}

#[test]
#[ignore = "slow"]
fn a_node_lost_at_90_percent_fills_no_other() {
    lose_a_node_at(90, false);
}

#[test]
#[ignore = "slow"]
fn a_node_lost_in_a_full_zone_is_rebuilt_after_a_trim() {
    lose_a_node_at(100, false);
}

#[test]
fn a_full_zone_resyncs_and_each_way_out_works() {
    let cluster = zone(&NODES[..4], 600);
    for line in ["node drain node-4", "capacity overcommit 3", "volume recycle-bin 1h"] {
        cluster.line(line);
    }
    let volume = ThinVolume::new(&cluster, "v", 2 * STORE_MIBS);
    ThinVolume::new(&cluster, "old", 32).write(0..32, 1);
    let id = cluster.json("volume show old")["id"].as_str().unwrap().to_owned();
    cluster.line("volume delete old --force");

    let waiting = volume.overfill(&cluster, 0..230);
    cluster.refuses("snapshot create v --local", "no room");
    cluster.line("dev stop node-1");
    volume.write(0..64, 2);
    cluster.line("dev start node-1");
    wait::until("the resync", WITHIN, || {
        cluster.chunks("v").iter().all(|chunk| chunk["in_sync"][2].is_string()).then_some(())
    });
    assert!(copied_blocks(&cluster) < 128 && !waiting.is_finished());
    cluster.await_health("largest volumes: v ", true);
    cluster.await_health(&format!("volume purge {id}"), true);
    cluster.line(&format!("volume purge {id}"));
    waiting.join().unwrap();
    cluster.await_health("at the write limit", false);

    let waiting = volume.overfill(&cluster, 230..251);
    cluster.line("config set node.write_limit_percent 99");
    waiting.join().unwrap();
    cluster.line("config set node.write_limit_percent --unset");

    let waiting = volume.overfill(&cluster, 251..280);
    cluster.line("node drain node-4 --cancel");
    waiting.join().unwrap();
    volume.load.assert_content();
}

#[test]
fn snapshots_and_creates_are_refused_before_they_break_a_promise() {
    let cluster = zone(&NODES[..4], 600);
    let volume = ThinVolume::new(&cluster, "v", 192);
    volume.write(0..192, 1);
    wait::until("the sizes", WITHIN, || {
        (crate::layers::used_mibs(&cluster) == 3 * 192).then_some(())
    });
    cluster.refuses("snapshot create v --local", "raise `ashlar capacity overcommit`");
    for line in [
        "config set placement.headroom_percent 0",
        "capacity overcommit 3",
        "capacity require --lose 1",
    ] {
        cluster.line(line);
    }
    cluster.refuses("capacity reserve shop --size 4GiB", "exclude each other");
    cluster.line("snapshot create v --local");
    assert!(cluster.json("volume show v")["written_bytes"].as_u64() >= Some(192 * MIB));
    wait::until("a forecast", WITHIN, || {
        cluster.line("capacity show").contains("more are written").then_some(())
    });
    cluster.refuses(&create("w", 400), "must survive the loss of any 1 host");
    cluster.line("capacity require --lose 0");
    cluster.line(&create("w", 400));
}

#[test]
fn layers_are_trimmed_and_merged_in_a_full_zone_but_not_flattened() {
    let cluster = zone(&NODES[..3], 600);
    cluster.line("capacity overcommit 3");
    let [parent, merged] = ["p", "m"].map(|name| ThinVolume::new(&cluster, name, CHUNK_MIBS));
    parent.write(0..8, 1);
    cluster.line("volume clone --linked p c");
    // Both volumes, and the snapshot that only the clone keeps.
    wait::until("the promises", WITHIN, || {
        let promised = &cluster.json("capacity show")["zones"][0]["overcommit"]["promised_bytes"];
        (promised.as_u64() >= Some(3 * 4 * CHUNK_MIBS * MIB)).then_some(())
    });
    merged.write(4..8, 1);
    cluster.line("snapshot create m --local --name s");
    merged.write(0..4, 2);
    let waiting = ThinVolume::new(&cluster, "v", STORE_MIBS).overfill(&cluster, 0..234);

    cluster.refuses("volume flatten c", "no room");
    VolumeLoad::attach(&cluster, "c").discard(0..1);
    cluster.line("snapshot delete m@s");
    merged.write(0..8, 3);
    merged.load.assert_content();
    for name in ["c", "p", "m"] {
        cluster.line(&format!("volume delete {name} --force --purge"));
    }
    waiting.join().unwrap();
}

#[test]
fn undos_do_not_pile_up_beyond_the_capacity() {
    let cluster = zone(&NODES[..3], 600);
    ThinVolume::new(&cluster, "v", 96).write(0..96, 1);
    for line in ["detach v --force", "snapshot create v --local --name s", "volume revert v@s"] {
        cluster.line(line);
    }
    VolumeLoad::attach(&cluster, "v").write(load::last_blocks(0..96), 2, 2);
    cluster.line("detach v --force");
    // Until the nodes have reported the writes, real reverts would pass, and the third undo adds none.
    cluster.refuses_soon("volume revert v@s --dry-run", "once undo-1");
    cluster.refuses("volume revert v@s", "once undo-1");
}
