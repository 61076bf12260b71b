//! What is sent to a replica that lacks data, and when: counted on the wire, including packet headers.
//! `recovery_speed.rs` measures the speed.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{BLOCK, MIB};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::netns::Netns;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{is_full_size, is_night, sized, wait};
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(240);
/// What peers send a node per second when nothing is copied: their beats.
const BEATS_BYTES: u64 = 20_000;

/// A zone with the volume `kept`, which is attached and has content everywhere.
fn zone(nodes: &str, mibs: u64, chunk_mibs: u64) -> Option<Cluster> {
    if !needs::has_all("recovery", &[needs::NETWORK, &[Need::Fuse]].concat()) {
        return None;
    }
    let zone = ["--no-mount", "--nodes", nodes, "--members", "1"];
    let cluster = Cluster::start_in(Some(Netns::new()), &zone);
    // Otherwise the bytes that are counted depend on which network connects first.
    cluster.line("config set node.compress_cpu_percent 0");
    let [size, chunk] = [mibs, chunk_mibs].map(|mibs| format!("{mibs}MiB"));
    cluster.must(&["volume", "create", "kept", "--size", &size, "--chunk-size", &chunk, "--wait"]);
    cluster.must(&["attach", "kept"]);
    Some(cluster)
}

fn write_all(cluster: &Cluster, mibs: u64) {
    let file = File::options().write(true).open(cluster.fuse_file("kept")).unwrap();
    let content = vec![7; usize::try_from(MIB).unwrap()];
    (0..mibs).for_each(|mib| file.write_all_at(&content, mib * MIB).unwrap());
    file.sync_all().unwrap();
}

fn holders(chunk: &Value) -> Vec<String> {
    let in_sync = chunk["in_sync"].as_array().unwrap().iter();
    let mut nodes: Vec<String> = in_sync.map(|node| node.as_str().unwrap().to_owned()).collect();
    nodes.sort();
    nodes
}

/// Kills a secondary of the first chunk, and waits until all chunks continue without it.
fn lose_a_secondary(cluster: &Cluster) -> String {
    cluster.wait_whole(WITHIN);
    let first = cluster.chunks("kept").remove(0);
    let node = holders(&first).into_iter().find(|node| first["primary"] != **node).unwrap();
    cluster.must(&["dev", "kill", &node]);
    wait::until("the node to be left out", WITHIN, || {
        cluster.chunks("kept").iter().all(|chunk| !holders(chunk).contains(&node)).then_some(())
    });
    node
}

/// Both addresses of a node, as `nft` reads them.
fn addresses(node: &str) -> String {
    let number = node.trim_start_matches("node-");
    format!("{{ 127.1.1.{number}, 127.2.1.{number} }}")
}

/// Counts as `sent` what other nodes send to these addresses; chain `cut` is empty.
fn count_sent(netns: &Netns, to: &str) {
    netns.nft(&format!(
        "table ip ashlar {{ counter sent {{ }}; chain cut {{ type filter hook input priority 0; }}; \
         chain count {{ type filter hook output priority 0; \
         ip saddr {{ 127.1.1.0/24, 127.2.1.0/24 }} ip daddr {to} counter name sent; }}; }}"
    ));
}

fn sent_since(netns: &Netns, began: Instant) -> u64 {
    netns.counted("sent").saturating_sub(BEATS_BYTES * (began.elapsed().as_secs() + 1))
}

#[test]
#[ignore = "slow"]
fn a_copy_that_is_cut_again_and_again_sends_little_twice() {
    let (mibs, cuts): (u64, u64) = if is_full_size() { (1 << 10, 20) } else { (64, 2) };
    let Some(cluster) = zone("3", mibs, mibs) else { return };
    let (node, netns) = (lose_a_secondary(&cluster), cluster.netns());
    write_all(&cluster, mibs);
    // Slow enough for all cuts to come before the end.
    cluster.must(&[
        "remirror",
        "limit",
        "--copy-rate",
        &format!("{}MiB", if is_full_size() { 64 } else { 8 }),
    ]);
    count_sent(netns, &addresses(&node));
    let began = Instant::now();
    cluster.must(&["dev", "start", &node]);
    for cut in 1..=cuts {
        let due = mibs * MIB * cut / (2 * cuts);
        wait::until("the copy to go on", WITHIN, || (netns.counted("sent") > due).then_some(()));
        // Alternately its connections break, or it just falls silent. New connections are not refused: that would
        // indicate that its process has ended, and such a learner is dropped.
        let to = format!("add rule ip ashlar cut ip daddr {}", addresses(&node));
        if cut % 2 == 0 {
            netns.nft(&format!("{to} tcp flags & syn == 0 reject with tcp reset"));
        }
        netns.nft(&format!("{to} drop"));
        assert!(!holders(&cluster.chunks("kept")[0]).contains(&node), "it ended before the cut");
        wait::until("the node to be taken for dead", WITHIN, || {
            let is_dead = |one: &Value| one["id"] == node && one["state"] == "dead";
            cluster.status()?["nodes"].as_array()?.iter().any(is_dead).then_some(())
        });
        netns.nft("flush chain ip ashlar cut");
    }
    cluster.must(&["remirror", "limit", "--clear"]);
    cluster.wait_whole(WITHIN);
    let times = sent_since(netns, began) as f64 / (mibs * MIB) as f64;
    eprintln!("{mibs} MiB cut {cuts} times: {times:.3} times their bytes were sent");
    // Four copies of 256 KiB are in flight at a cut, however small the volume is.
    assert!((0.99..=if is_full_size() { 1.05 } else { 1.15 }).contains(&times), "{times}");
}

#[test]
#[ignore = "slow"]
fn a_node_that_returns_gets_what_was_written_meanwhile_and_keeps_its_replicas() {
    /// Distance between written blocks, so that none are adjacent.
    const STRIDE: u64 = 7;
    const CHUNK_MIBS: u64 = 64;
    let mibs: u64 = sized(CHUNK_MIBS, 8 * CHUNK_MIBS);
    let Some(cluster) = zone("4", mibs, CHUNK_MIBS) else { return };
    write_all(&cluster, mibs);
    cluster.wait_whole(WITHIN);
    let placed = || cluster.chunks("kept").iter().map(holders).collect::<Vec<_>>();
    let before = placed();
    // In `ashlar dev` the window is 30 s, which a busy host may need for this.
    cluster.must(&["remirror", "limit", "--searches", if is_night() { "100" } else { "0" }]);
    let (node, file) = (lose_a_secondary(&cluster), cluster.fuse_file("kept"));
    let blocks = mibs * MIB / BLOCK / STRIDE;
    let writer = Writer::start_apart(&file, blocks, STRIDE);
    let wanted = sized(500, blocks);
    wait::until("the writes", WITHIN, || (writer.count() >= wanted).then_some(()));
    let seen = writer.finish();
    let is_missed = |block: &&u64| {
        before[usize::try_from(**block * BLOCK / MIB / CHUNK_MIBS).unwrap()].contains(&node)
    };
    let missed = seen.acknowledged.keys().filter(is_missed).count() as u64 * BLOCK;

    count_sent(cluster.netns(), &addresses(&node));
    let began = Instant::now();
    cluster.must(&["dev", "start", &node]);
    cluster.wait_whole(WITHIN);
    let times = sent_since(cluster.netns(), began) as f64 / missed as f64;
    eprintln!("{} KiB were missed, and {times:.3} times as much was sent", missed >> 10);
    assert!(times <= 1.1 && cluster.netns().counted("sent") > missed, "{times}");
    assert_eq!(placed(), before);
    writer::assert_there(&file, &seen);
}

#[test]
fn a_replica_that_is_known_to_be_gone_is_not_waited_for() {
    const MIBS: u64 = 64;
    let Some(cluster) = zone("5", MIBS, MIBS) else { return };
    write_all(&cluster, MIBS);
    count_sent(cluster.netns(), "{ 127.1.1.0/24, 127.2.1.0/24 }");
    for how in ["came back empty", "was drained while it was dead"] {
        let node = lose_a_secondary(&cluster);
        wait::until("it to end", WITHIN, || cluster.pid(&node).is_none().then_some(()));
        let (began, before) = (Instant::now(), cluster.netns().counted("sent"));
        if how == "came back empty" {
            fs::remove_dir_all(cluster.folder().join("data").join(&node)).unwrap();
            cluster.must(&["dev", "start", &node]);
        } else {
            cluster.must(&["node", "drain", &node]);
        }
        wait::until("the first copies", WITHIN, || {
            (cluster.netns().counted("sent") > before + 4 * MIB).then_some(())
        });
        eprintln!("{node} {how}: the first 4 MiB were copied {:.2?} later", began.elapsed());
        wait::until("three replicas", WITHIN, || {
            (holders(&cluster.chunks("kept")[0]).len() == 3).then_some(())
        });
    }
}
