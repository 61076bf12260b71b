//! `ashlar chaos drill` on a region of real processes: what it refuses, and how it is aborted.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{binary, wait};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(120);

/// Settings common to all drills here.
const LIMITS: [&str; 6] = ["--volumes", "demo", "--minutes", "5", "-o", "json"];

/// A node is paused. Requests wait for the failover, which takes about a second.
const STEP: &str = "about = \"mine\"\nstall-max = \"90s\"\n[[step]]\nfault = \"pause\"\n\
                    of = \"primary\"\nfor = \"15s\"\n";

/// The nodes that this may affect.
const NODES: [&str; 2] = ["--nodes", "node-1,node-2"];

fn drill(cluster: &Cluster, arguments: &[&str]) -> (i32, String, String) {
    cluster.ashlar(&[&["chaos", "drill"], arguments, &LIMITS[..]].concat())
}

#[test]
fn a_drill_strikes_named_nodes_only_and_heals_at_once_when_it_is_aborted_or_killed() {
    let mut cluster = Cluster::start(&["--members", "1", "--no-mount"]);
    let (code, _, error) = drill(&cluster, &["kill-all-nodes", "--nodes", "node-1,node-2"]);
    assert!(code == 2 && error.contains("does not allow node-3, node-4"), "{code}: {error}");
    // No drill may start while a node is paused.
    let preview = wait::until_ok("the preview of a drill", WITHIN, || {
        let dry_run = ["kill-primary", "--nodes", "node-1", "--dry-run"];
        let (code, preview, error) = drill(&cluster, &dry_run);
        if code == 0 { Ok(preview) } else { Err(error) }
    });
    let preview: Value = serde_json::from_str(&preview).unwrap();
    assert_eq!(preview["faults"][0]["may_strike"], json!(["node-1"]));

    let file = cluster.folder().join("mine.toml");
    fs::write(&file, STEP).unwrap();
    // The failover may take less than the limit. If another process stalls too, a different limit may be exceeded
    // first, or healing may take longer.
    wait::until_ok("a drill that is aborted for a stall, and healed at once", WITHIN, || {
        abort(&cluster, file.to_str().unwrap())
    });
    kill_a_drill(&cluster, &file);
    cluster.wait_whole(WITHIN);
    cluster.stop();
}

/// Runs a drill with this scenario that must abort when a request waits for a second.
///
/// # Errors
/// Why it did not begin, or what else has ended it.
fn abort(cluster: &Cluster, file: &str) -> Result<(), String> {
    cluster.wait_whole(WITHIN);
    let arguments = [&["--file", file, "--stall-max", "1"], &NODES[..]].concat();
    let (code, output, error) = drill(cluster, &arguments);
    let Ok(report) = serde_json::from_str::<Value>(&output) else { return Err(error) };
    assert_eq!(code, i32::from(report["passed"] == false), "{error}");
    let log = report["log"].as_array().unwrap().iter().map(|line| line.as_str().unwrap());
    let strikes: Vec<&str> = log.filter(|line| line.contains("  pause ")).collect();
    let is_named = |line: &&str| line.contains("node-1 ") || line.contains("node-2 ");
    assert!(strikes.iter().all(is_named), "{strikes:?}");
    assert_nothing_is_left(cluster);

    let abort = &report["aborted"];
    assert!(abort.is_null() || code == 1, "{abort}");
    let [noticed, healed] = ["noticed_seconds", "healed_seconds"].map(|name| abort[name].as_f64());
    let took = healed.zip(noticed).map(|(healed, noticed)| healed - noticed);
    let is_it = abort["limit"] == "stall" && took.is_some_and(|took| took < 2.0);
    if is_it && !strikes.is_empty() { Ok(()) } else { Err(format!("{strikes:?}, {abort}")) }
}

/// Kills a drill with this scenario once its fault is injected.
fn kill_a_drill(cluster: &Cluster, file: &Path) {
    let begin = || {
        cluster.wait_whole(WITHIN);
        let mut drill = Command::new(binary::ashlar());
        drill.args(["chaos", "drill", "--file"]).arg(file).args(NODES).args(LIMITS);
        drill.env("ASHLAR_DEV_DIR", cluster.folder());
        drill.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()
    };
    let (state, mut killed) = (cluster.folder().join("chaos.jsonl"), begin());
    wait::until("a fault to be injected", WITHIN, || {
        // The drill aborts by itself if a node that it may not target stalls.
        if killed.try_wait().unwrap().is_some() {
            killed = begin();
        }
        fs::read_to_string(&state).ok()?.contains("\"fault\"").then_some(())
    });
    killed.kill().unwrap();
    killed.wait().unwrap();
    wait::until("everything to be undone", WITHIN, || (!state.exists()).then_some(()));
    assert_nothing_is_left(cluster);
}

fn assert_nothing_is_left(cluster: &Cluster) {
    assert!(!cluster.folder().join("chaos.jsonl").exists());
    let volumes = cluster.must(&["volume", "list", "-o", "json"]);
    assert!(volumes.contains("demo") && !volumes.contains("\"chaos-"), "{volumes}");
}
