//! The table of `docs/operate/networks.md` on real processes: all 25 cells in nightly runs, otherwise two.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::netns::Netns;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{is_night, wait};

const WITHIN: Duration = Duration::from_secs(120);
/// How long a cell is watched, as in the simulator.
const WATCHED: Duration = Duration::from_secs(6);
/// How long the zone takes to show a lost connection.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);

const STATES: [&str; 5] = ["up", "slow", "lossy", "one-way", "down"];
/// Cells in which something happens. Showing that nothing happens needs a host that never stalls a process.
const BY_DAY: [(&str, &str); 2] = [("one-way", "slow"), ("down", "down")];

/// What happened to the node that was primary.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    GoesOn,
    Warns,
    HandsOver,
    CutOff,
    /// None of these, as during a transition.
    Other(String),
}

impl Outcome {
    /// What the manual specifies for a cell.
    fn stated(primary: &str, replication: &str) -> Self {
        let page = include_str!("../../docs/operate/networks.md");
        let row = page.lines().find(|line| line.starts_with(&format!("| **{primary}** |")));
        let column = STATES.iter().position(|state| *state == replication).unwrap();
        match row.unwrap().split('|').nth(2 + column).unwrap().trim() {
            "goes on" => Self::GoesOn,
            "warns" => Self::Warns,
            "hands over" => Self::HandsOver,
            "cut off" => Self::CutOff,
            other => Self::Other(other.to_owned()),
        }
    }

    fn seen(cluster: &Cluster, node: &str) -> Self {
        let chunk = cluster.chunks("watched").remove(0);
        let is_in_sync = chunk["in_sync"].as_array().unwrap().iter().any(|one| one == node);
        let status = cluster.must_status();
        let shown = status["nodes"].as_array().unwrap().iter().find(|one| one["id"] == node);
        let (state, cause) = shown.map(|one| (&one["state"], &one["cause"])).unwrap();
        let unreached = cause.as_str().unwrap().split_once("cannot reach it");
        let network = unreached.map(|(_, rest)| {
            let is_named = |name: &&str| rest.starts_with(&format!(" over the {name} network"));
            ["primary", "replication"].into_iter().find(is_named).unwrap_or("both")
        });
        match (state == "up", chunk["primary"] == node, is_in_sync, network) {
            (true, true, true, None) => Self::GoesOn,
            (true, true, true, Some("replication")) => Self::Warns,
            (true, false, true, Some("primary")) => Self::HandsOver,
            (true, false, false, Some("both")) => Self::CutOff,
            _ => Self::Other(format!("{state}, {cause}, {chunk}")),
        }
    }
}

fn tc(netns: &Netns, command: &str) {
    drop(netns.run("tc", &command.split(' ').collect::<Vec<_>>()));
}

/// Impairs the paths between a node and all others on the primary network (1) or the replication network (2).
fn impair(netns: &Netns, node: &str, network: u8, state: &str) {
    let own = format!("127.{network}.1.{}", node.trim_start_matches("node-"));
    let others = format!("127.{network}.1.0/24");
    let ways = [(&own, &others), (&others, &own)];
    let lose = |(from, to): (&String, &String), which: &str| {
        netns.nft(&format!("add rule ip ashlar cut ip saddr {from} ip daddr {to} {which} drop"));
    };
    match state {
        "slow" => {
            tc(netns, &format!("class add dev lo parent 1: classid 1:{network} htb rate 10mbit"));
            for (from, to) in ways {
                let which = format!("u32 match ip src {from} match ip dst {to}");
                tc(netns, &format!("filter add dev lo parent 1: {which} flowid 1:{network}"));
            }
        }
        "lossy" => ways.into_iter().for_each(|way| lose(way, "numgen random mod 100 < 2")),
        "one-way" => lose(ways[0], ""),
        "down" => ways.into_iter().for_each(|way| lose(way, "")),
        _ => {}
    }
}

/// Waits until the zone is whole and reports nothing about any node; returns the primary.
fn calm(cluster: &Cluster) -> String {
    cluster.wait_whole(WITHIN);
    let mut since = Instant::now();
    wait::until("the zone to be calm", WITHIN, || {
        // A connection that still retries may time out seconds after its network is back, and warn of the last cell.
        let sockets = cluster.netns().run("ss", &["-tnoH", "state", "established"]);
        if sockets.split_whitespace().any(|it| it.starts_with("timer:") && !it.ends_with(",0)")) {
            since = Instant::now();
        }
        if is_night() && since.elapsed() < REPORTED_WITHIN {
            return None;
        }
        let status = cluster.status()?;
        let is_unreached = |node: &serde_json::Value| node["cause"].to_string().contains("reach");
        (!status["nodes"].as_array()?.iter().any(is_unreached)).then_some(())
    });
    cluster.chunks("watched")[0]["primary"].as_str().unwrap().to_owned()
}

fn watch_cell(cluster: &Cluster, writer: &Writer, (primary, replication): (&str, &str)) {
    let (netns, node) = (cluster.netns(), calm(cluster));
    let stated = Outcome::stated(primary, replication);
    let differs = || {
        let seen = Outcome::seen(cluster, &node);
        (seen != stated).then(|| format!("{primary}, {replication}: {seen:?}, not {stated:?}"))
    };
    tc(netns, "qdisc add dev lo root handle 1: htb");
    let struck = Instant::now();
    impair(netns, &node, 1, primary);
    impair(netns, &node, 2, replication);
    wait::until_ok("the outcome", WITHIN, || differs().map_or(Ok(()), Err));
    let written = writer.count();
    wait::until("writes to go on", WITHIN, || (writer.count() > written + 20).then_some(()));
    if is_night() {
        wait::throughout(WATCHED.saturating_sub(struck.elapsed()), differs);
    }
    netns.nft("flush chain ip ashlar cut");
    tc(netns, "qdisc del dev lo root");
}

#[test]
fn f01_f02_each_state_of_the_two_networks_has_the_outcome_that_the_manual_states() {
    let needs = [needs::NETWORK, &[Need::Fuse, Need::Tool("tc")]].concat();
    if !needs::has_all("network_table", &needs) {
        return;
    }
    let zone = ["--no-mount", "--nodes", "3", "--members", "1"];
    let cluster = Cluster::start_in(Some(Netns::new()), &zone);
    cluster.must(&["volume", "create", "watched", "--size", "64MiB", "--wait"]);
    cluster.must(&["attach", "watched"]);
    cluster.netns().nft("table ip ashlar { chain cut { type filter hook input priority 0; }; }");
    let file = cluster.fuse_file("watched");
    let all = STATES.into_iter().flat_map(|primary| STATES.map(|other| (primary, other)));
    for cell in all.filter(|cell| is_night() || BY_DAY.contains(cell)) {
        let (writer, began) = (Writer::start(&file, 64), Instant::now());
        watch_cell(&cluster, &writer, cell);
        calm(&cluster);
        let seen = writer.finish();
        assert_eq!(seen.error, None);
        writer::assert_there(&file, &seen);
        let outcome = Outcome::stated(cell.0, cell.1);
        eprintln!("{cell:?}: {outcome:?}, longest write {:.2?}", seen.longest_since(began));
    }
}
