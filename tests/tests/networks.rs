//! Nodes that lose their connection to each other, or to the control plane, and nothing else.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::netns::Netns;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{needs, wait};

/// Blocks of a chunk of the smallest size that the command line takes, 64 MiB.
const CHUNK_BLOCKS: u64 = 16 << 10;
/// Chunks of the volume: enough that every pair of nodes shares some.
const CHUNKS: u64 = 16;
/// Bytes that show that a network carries mirrored writes, and not only beats: the beats of a pair take less than 5
/// kB/s.
const MIRRORED: u64 = 1 << 20;
const WITHIN: Duration = Duration::from_secs(120);

/// Counts what one pair of nodes sends each other on both networks; chain `cut` is empty.
fn count_pair(netns: &Netns, a: &str, b: &str) {
    let way = |role: u32, name: &str| {
        let (a, b) = (format!("127.{role}.1.{a}"), format!("127.{role}.1.{b}"));
        format!(
            "ip saddr {a} ip daddr {b} counter name {name}; \
             ip saddr {b} ip daddr {a} counter name {name};"
        )
    };
    let (primary, replication) = (way(1, "primary"), way(2, "replication"));
    netns.nft(&format!(
        "table ip ashlar {{ counter primary {{ }}; counter replication {{ }}; \
         counter clients_primary {{ }}; counter clients_replication {{ }}; \
         chain cut {{ type filter hook input priority 0; }}; \
         chain count {{ type filter hook input priority 10; {primary} {replication} \
         {} {} }}; }}",
        of_clients(1, "clients_primary"),
        of_clients(2, "clients_replication"),
    ));
}

/// Rules that count the traffic between nodes and non-nodes on one network. Only packets with payload count (the
/// control plane's probes just connect and close). Nodes use their own addresses there.
fn of_clients(role: u32, name: &str) -> String {
    let nodes = format!("127.{role}.0.0/16");
    format!(
        "ip saddr {nodes} ip daddr != {nodes} tcp flags & psh == psh counter name {name}; \
         ip saddr != {nodes} ip daddr {nodes} tcp flags & psh == psh counter name {name};"
    )
}

/// A node that is primary of some chunk, and a secondary of that chunk, by their numbers.
fn some_pair(cluster: &Cluster) -> (String, String) {
    let (primary, mut secondaries) = first_chunk(cluster);
    (primary, secondaries.remove(0))
}

#[test]
#[ignore = "slow"]
fn a_pair_without_its_primary_network_goes_on_over_the_other_one() {
    let needs = [needs::NETWORK, &[needs::Need::Fuse]].concat();
    if !needs::has_all("networks", &needs) {
        return;
    }
    let mut cluster = Cluster::start_in(Some(Netns::new()), &["--no-mount"]);
    cluster.must(&["volume", "create", "paired", "--size", "1GiB", "--chunk-size", "64MiB"]);
    cluster.must(&["attach", "paired"]);
    let file = cluster.fuse_file("paired");
    let writer = Writer::start_apart(&file, CHUNKS, CHUNK_BLOCKS);
    wait::until("the writer to write", WITHIN, || (writer.count() > 200).then_some(()));

    let (a, b) = some_pair(&cluster);
    count_pair(cluster.netns(), &a, &b);
    let netns = cluster.netns();
    // Mirrored writes to a briefly stalled node use the other network until the node is heard from again.
    wait::until("mirrors on the primary network, and only beats on the other one", WITHIN, || {
        let (primary, replication) = (netns.counted("primary"), netns.counted("replication"));
        wait::until("mirrors on the primary network", WITHIN, || {
            (netns.counted("primary") > primary + MIRRORED).then_some(())
        });
        (netns.counted("replication") < replication + MIRRORED / 4).then_some(())
    });

    let cut = Instant::now();
    netns.nft(&format!("add rule ip ashlar cut ip saddr 127.1.1.{a} ip daddr 127.1.1.{b} drop"));
    netns.nft(&format!("add rule ip ashlar cut ip saddr 127.1.1.{b} ip daddr 127.1.1.{a} drop"));
    let before = netns.counted("replication");
    wait::until("mirrors on the replication network", WITHIN, || {
        (netns.counted("replication") > before + MIRRORED).then_some(())
    });
    // No replica stays lost because of it, and no client has used the replication network.
    cluster.wait_whole(WITHIN);
    // Nodes connect from their own address on the network; the control plane's probes are short-lived.
    let sockets = netns.run("ss", &["-tnH", "state", "established", "dst", "127.2.0.0/16"]);
    assert!(netns.counted("clients_primary") > MIRRORED, "the rules do not see a client");
    assert_eq!(netns.counted("clients_replication"), 0, "a client's bytes on the wrong network");
    let from = |line: &str| line.split_whitespace().nth(2).map(str::to_owned);
    let client = sockets.lines().filter_map(from).find(|local| !local.starts_with("127.2.1."));
    assert_eq!(client, None, "a client on the replication network");

    netns.nft("flush chain ip ashlar cut");
    let healed = Instant::now();
    let before = netns.counted("primary");
    wait::until("mirrors on the primary network again", WITHIN, || {
        (netns.counted("primary") > before + MIRRORED).then_some(())
    });
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    assert_eq!(netns.counted("clients_replication"), 0, "a client's bytes on the wrong network");
    let pause_between = |from: Instant, to: Instant| {
        let within = seen.times.iter().filter(|(at, took)| *at + *took >= from && *at <= to);
        within.map(|(_, took)| *took).max().unwrap_or_default()
    };
    eprintln!(
        "networks: longest write {:?} at the cut, {:?} at its end",
        pause_between(cut, healed),
        pause_between(healed, Instant::now())
    );
    writer::assert_there(&file, &seen);
    cluster.must(&["detach", "paired"]);
    cluster.stop();
}

/// As with a wrong MTU: beats would pass, and no write does.
#[test]
#[ignore = "slow"]
fn a_node_whose_primary_network_loses_all_large_packets_holds_up_no_write() {
    let needs = [needs::NETWORK, &[needs::Need::Fuse]].concat();
    if !needs::has_all("networks", &needs) {
        return;
    }
    let netns = Netns::new();
    drop(netns.run("ip", &["link", "set", "lo", "mtu", "1500"]));
    let mut cluster = Cluster::start_in(Some(netns), &["--no-mount", "--members", "1"]);
    cluster.must(&["volume", "create", "paired", "--size", "1GiB", "--chunk-size", "64MiB"]);
    cluster.must(&["attach", "paired"]);
    let file = cluster.fuse_file("paired");
    let writer = Writer::start_apart(&file, CHUNKS, CHUNK_BLOCKS);
    for way in ["daddr", "saddr"] {
        let node = format!("127.1.1.{}", first_chunk(&cluster).0);
        cluster.netns().nft(&format!(
            "table ip ashlar {{ chain cut {{ type filter hook input priority 0; \
             ip {way} {node} meta length > 1200 drop; }}; }}"
        ));
        let enough = writer.count() + 20 * CHUNKS;
        wait::until("writes to all chunks", WITHIN, || (writer.count() > enough).then_some(()));
        cluster.netns().nft("flush chain ip ashlar cut");
        cluster.wait_whole(WITHIN);
    }
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    writer::assert_there(&file, &seen);
    cluster.must(&["detach", "paired"]);
    cluster.stop();
}

/// The configuration of the first chunk: primary, and the numbers of its other replicas in sync.
fn first_chunk(cluster: &Cluster) -> (String, Vec<String>) {
    let chunk = cluster.chunks("paired").remove(0);
    let number =
        |name: &serde_json::Value| name.as_str().unwrap().trim_start_matches("node-").to_owned();
    let primary = number(&chunk["primary"]);
    let in_sync = chunk["in_sync"].as_array().unwrap().iter().map(number);
    let others = in_sync.filter(|node| *node != primary).collect();
    (primary, others)
}

/// How often a primary may be replaced because its host stalled it for longer than the zone's timeout.
const STOPPED_MAX: usize = 3;

/// Hides the primary from the control plane, and then kills a secondary for good. Returns whether the primary stayed.
fn stays_while_hidden(cluster: &Cluster, writer: &Writer) -> bool {
    cluster.wait_whole(WITHIN);
    let (primary, secondaries) = first_chunk(cluster);
    let hidden = format!("127.1.1.{primary}");
    cluster.netns().nft(&format!(
        "table ip ashlar {{ chain cut {{ type filter hook input priority 0; \
         ip saddr {hidden} ip daddr 127.3.1.0/24 counter drop; \
         ip saddr 127.3.1.0/24 ip daddr {hidden} counter drop; }}; }}"
    ));
    // Longer than the timeouts for a silent node and for an idle stream.
    let began = writer.count();
    let cut = Instant::now();
    wait::until("five seconds of writes", WITHIN, || {
        (cut.elapsed() > Duration::from_secs(5)).then_some(())
    });
    wait::until("writes to go on", WITHIN, || (writer.count() > began).then_some(()));
    let mut stayed = first_chunk(cluster).0 == primary;

    if stayed {
        let lost = &secondaries[0];
        cluster.must(&["dev", "kill", &format!("node-{lost}")]);
        wait::until("the removal of the killed secondary", WITHIN, || {
            (!first_chunk(cluster).1.contains(lost)).then_some(())
        });
        stayed = first_chunk(cluster).0 == primary;
        let without = writer.count();
        wait::until("writes without it", WITHIN, || (writer.count() > without + 50).then_some(()));
        cluster.must(&["dev", "start", &format!("node-{lost}")]);
    }
    cluster.netns().nft("flush chain ip ashlar cut");
    stayed
}

/// A node that only the control plane cannot reach stays primary, and a peer relays its requests (design.md sections 5
/// and 6, N18).
#[test]
#[ignore = "slow"]
fn a_primary_hidden_from_the_control_plane_goes_on_and_loses_a_secondary_through_a_peer() {
    let needs = [needs::NETWORK, &[needs::Need::Fuse]].concat();
    if !needs::has_all("networks", &needs) {
        return;
    }
    let mut cluster = Cluster::start_in(Some(Netns::new()), &["--no-mount"]);
    // One chunk: every write goes to the hidden primary.
    cluster.must(&["volume", "create", "paired", "--size", "64MiB", "--chunk-size", "64MiB"]);
    cluster.must(&["attach", "paired"]);
    let file = cluster.fuse_file("paired");
    let writer = Writer::start(&file, CHUNK_BLOCKS);
    wait::until("the writer to write", WITHIN, || (writer.count() > 200).then_some(()));

    let began = Instant::now();
    let stays = (0..=STOPPED_MAX).any(|_| stays_while_hidden(&cluster, &writer));
    assert!(stays, "a primary that everybody else hears is replaced each time");
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    eprintln!("networks: longest write {:?} by a hidden primary", seen.longest_since(began));
    writer::assert_there(&file, &seen);
    cluster.must(&["detach", "paired"]);
    cluster.stop();
}

/// TCP hides lost packets from both nodes: only the kernel's counters show them.
#[test]
#[ignore = "slow"]
fn a_network_that_loses_packets_is_named_with_its_node() {
    if !needs::has_all("networks", needs::NETWORK) {
        return;
    }
    let mut cluster = Cluster::start_in(Some(Netns::new()), &["--no-mount"]);
    cluster.wait_whole(WITHIN);
    cluster.netns().nft(
        "table ip ashlar { chain lose { type filter hook input priority 0; \
         ip saddr 127.1.0.0/16 ip daddr 127.1.1.2 numgen random mod 100 < 10 drop; }; }",
    );
    let line = wait::until_ok("the network to be named", WITHIN, || {
        let (_, table, _) = cluster.ashlar(&["status"]);
        let named =
            |line: &&str| line.starts_with("primary network ") && line.contains("lossy at node-2:");
        let line = table.lines().find(named).map(str::to_owned);
        line.ok_or(table)
    });
    assert!(line.contains("; next: check its cable"), "{line}");
    // This only warns operators: the node keeps its replicas and roles.
    cluster.wait_whole(WITHIN);
    cluster.stop();
}

#[test]
fn a_node_that_starts_without_its_replication_address_serves_and_uses_it_when_it_comes() {
    if !needs::has_all("missing address", needs::NETWORK) {
        return;
    }
    let cluster =
        Cluster::start_in(Some(Netns::new()), &["--no-mount", "--members", "1", "--nodes", "3"]);
    let address = || cluster.json("node show node-1")["replication_address"].clone();
    let (old, new) = (address(), "10.2.0.1:7000");
    cluster.line("dev stop node-1");
    let file = cluster.folder().join("config/node-1.toml");
    let text = std::fs::read_to_string(&file).unwrap().replace(old.as_str().unwrap(), new);
    std::fs::write(file, text).unwrap();
    cluster.line("dev start node-1");
    wait::until("it to register", WITHIN, || (address() == new).then_some(()));
    cluster.line("volume create v --size 4MiB --wait");
    cluster.await_health("over the replication network", true);
    let mut ip = cluster.netns().command("ip");
    assert!(ip.args(["address", "add", "10.2.0.1/32", "dev", "lo"]).status().unwrap().success());
    cluster.await_health("over the replication network", false);
}
