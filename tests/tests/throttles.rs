//! What an operator does under overload: throttles, isolation of a zone, names with a zone, a new leader.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, VolumeLoad};
use ashlar_tests::{binary, wait};
use nix::sys::signal::Signal;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(90);

/// Runs a line that may begin with `VARIABLE=value`. Returns the exit code and all output.
fn run(cluster: &Cluster, line: &str) -> (i32, String) {
    let mut words = line.split(' ').peekable();
    let variable = words.next_if(|word| word.contains('=')).and_then(|word| word.split_once('='));
    let mut command = Command::new(binary::ashlar());
    let done = command
        .args(words)
        .envs(variable)
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .output()
        .unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

fn must(cluster: &Cluster, line: &str) -> String {
    let (code, said) = run(cluster, &format!("{line} --timeout 60"));
    assert_eq!(code, 0, "{line}: {said}");
    said
}

fn until_said(cluster: &Cluster, line: &str, words: &str) -> i32 {
    wait::until_ok(words, WITHIN, || {
        let (code, said) = run(cluster, line);
        if said.contains(words) { Ok(code) } else { Err(said) }
    })
}

#[test]
fn a_throttle_stops_one_caller_outlives_the_leader_and_ends() {
    let cluster = Cluster::start(&["--no-mount", "--nodes", "3"]);
    let create = "ASHLAR_CALLER=batch volume create --size 64MiB";
    let set = "throttle set --api create-volume --caller batch --rate 0 --reason runaway";
    must(&cluster, &format!("{set} --dry-run"));
    must(&cluster, create);
    must(&cluster, set);
    until_said(&cluster, "events", "throttle-set");
    until_said(&cluster, "health", "ZONE_THROTTLES");
    // The first endpoint leads in one round and forwards in the other.
    for member in [1, 2] {
        until_said(&cluster, &format!("controlplane transfer {member}"), "is the leader");
        assert_eq!(cluster.must_status()["leader"], member);
        assert_eq!(until_said(&cluster, create, "(runaway)"), 5);
        must(&cluster, "volume create --size 64MiB");
    }
    let load: Value = serde_json::from_str(&must(&cluster, "zone load -o json")).unwrap();
    assert_eq!(load["problems"][0], "api=CreateVolume,caller=batch is throttled to 0/s");
    must(&cluster, "throttle clear api=CreateVolume,caller=batch");
    must(&cluster, &format!("{set} --for 1s"));
    must(&cluster, create);
    until_said(&cluster, "throttle list", "no throttles");
    must(&cluster, "remirror limit --searches 0");
    assert!(must(&cluster, "throttle clear --all").contains("class=search"));
    assert_eq!(cluster.must_status()["remirror_limit"], Value::Null);
}

#[test]
fn a_frozen_zone_stops_no_command_that_names_another_and_can_be_isolated() {
    let cluster =
        Cluster::start_region(&["--no-mount", "--zones", "2", "--members", "1", "--nodes", "3"]);
    for volume in ["db --zone a", "db --zone b", "old --zone b", "busy --zone a"] {
        must(&cluster, &format!("volume create {volume} --size 64MiB --wait"));
    }
    assert!(must(&cluster, "attach a/db --no-fuse").contains("vol-a-"));
    let busy = VolumeLoad::attach(&cluster, "a/busy");
    cluster.signal("a-member-1", Signal::SIGSTOP);
    until_said(&cluster, "attach old --force --no-fuse", "`ashlar attach --force old --zone b`");
    assert!(must(&cluster, "attach db --force --no-fuse --zone b").contains("vol-b-"));
    must(&cluster, "detach db --zone b");
    must(&cluster, "ASHLAR_ZONE=b volume delete old");
    until_said(&cluster, "zone isolate a --timeout 2", "zone a is isolated");
    until_said(&cluster, "volume show a/db --timeout 2", "an operator has isolated zone a");
    cluster.signal("a-member-1", Signal::SIGCONT);
    must(&cluster, "zone isolate a");
    assert_eq!(
        until_said(&cluster, "volume delete a/db --dry-run --timeout 2", "isolated zone a"),
        6
    );
    busy.write(load::whole(0..1), 1, 1);
    busy.assert_content();
    must(&cluster, "detach a/db");
    must(&cluster, "zone rejoin a");
    must(&cluster, "volume delete db --zone a");
}
