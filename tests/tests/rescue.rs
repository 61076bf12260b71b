//! The power of a whole zone fails, and two of three members do not come back: an operator rescues the zone with the
//! third one, while a client still has its volume and its writes wait.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

mod old_records;

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{needs, wait};
use serde_json::Value;

use crate::members::run_as;
use crate::salvage::{is_all, read, write};

const WITHIN: Duration = Duration::from_secs(90);
const BLOCKS: u64 = 256;

/// A process of the cluster that the test runs itself, as `dev` is gone.
struct Process(Child);

impl Process {
    fn start(folder: &Path, kind: &str, name: &str) -> Self {
        let log = folder.join(format!("log/{name}-again.log"));
        Self(run_as(kind, &folder.join(format!("config/{name}.toml")), &log))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn a_zone_goes_on_with_the_only_member_that_came_back() {
    if !needs::has_all("rescue", &[needs::Need::Fuse]) {
        return;
    }
    let mut cluster = Cluster::start(&["--no-mount"]);
    let status = cluster.must_status();
    let members = status["members"].as_array().unwrap();
    let left = members.iter().find(|member| member["leader"] != true).unwrap();
    let (left, endpoint) = (left["id"].as_u64().unwrap(), left["address"].as_str().unwrap());
    let lost: Vec<String> = members
        .iter()
        .map(|member| member["id"].as_u64().unwrap())
        .filter(|id| *id != left)
        .map(|id| id.to_string())
        .collect();
    let nodes = status["nodes"].as_array().unwrap().len();
    cluster.must(&["volume", "create", "vital", "--size", "64MiB"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    let writer = Writer::start(&file, BLOCKS);
    wait::until("the writer to write", WITHIN, || (writer.count() > 100).then_some(()));

    cluster.power_off();
    let folder = cluster.folder();
    for member in &lost {
        fs::remove_dir_all(folder.join(format!("data/member-{member}"))).unwrap();
    }
    let config = folder.join(format!("config/member-{left}.toml"));
    let config = config.to_str().unwrap();
    let rescue = ["controlplane", "rescue", "--config", config];
    let (code, _, error) = cluster.ashlar(&rescue);
    assert_eq!(code, 1, "{error}");
    assert!(error.contains("not declared lost"), "{error}");
    let lost: Vec<&str> = lost.iter().flat_map(|member| ["--lost", member]).collect();
    let rescue = [&rescue[..], &lost].concat();
    let planned = cluster.must(&[&rescue[..], &["--dry-run"]].concat());
    assert!(planned.starts_with("dry run: nothing was changed"), "{planned}");
    let done: Value =
        serde_json::from_str(&cluster.must(&[&rescue[..], &["-o", "json"]].concat())).unwrap();
    assert_eq!((&done["nodes"], &done["removed"][1]["member"].is_u64()), (&nodes.into(), &true));

    let member = Process::start(&folder, "controlplane", &format!("member-{left}"));
    // Listening is its first step. Before that, the command would take its address and folder, and the member would
    // exit.
    wait::until("the member to run", WITHIN, || TcpStream::connect(endpoint).ok());
    let (code, _, error) = cluster.ashlar(&rescue);
    assert_eq!(code, 1, "{error}");
    assert!(error.contains("is running: stop it first"), "{error}");
    let mut processes: Vec<Process> =
        (1..=nodes).map(|node| Process::start(&folder, "node", &format!("node-{node}"))).collect();
    let before = writer.count();
    wait::until("writes to go on", WITHIN, || (writer.count() > before + 100).then_some(()));

    // The zone makes decisions again: a new primary, a new volume, a new member.
    let ask = |arguments: &[&str]| cluster.must(&[arguments, &["--endpoint", endpoint]].concat());
    processes.remove(0);
    let before = writer.count();
    wait::until("writes without that node", WITHIN, || {
        (writer.count() > before + 100).then_some(())
    });
    ask(&["volume", "create", "another", "--size", "64MiB"]);
    let members: Value =
        serde_json::from_str(&ask(&["controlplane", "members", "-o", "json"])).unwrap();
    assert_eq!(members["members"].as_array().unwrap().len(), 1, "{members:#}");

    let seen = writer.finish();
    assert_eq!(seen.error, None);
    writer::assert_there(&file, &seen);
    cluster.must(&["detach", "vital"]);
    drop(member);
}

#[test]
fn a_growth_that_the_survivor_missed_keeps_its_data_when_it_is_repeated() {
    if !needs::has_all("rescue", &[needs::Need::Fuse]) {
        return;
    }
    let mut cluster = Cluster::start(&["--no-mount"]);
    cluster.must(&["volume", "create", "vital", "--size", "64MiB", "--wait"]);
    // Without member 3, a commit proves that member 1 has everything before it.
    let stop = |member| {
        cluster.must(&["dev", "stop", member]);
        wait::until("the member to end", WITHIN, || cluster.pid(member).is_none().then_some(()));
    };
    stop("member-3");
    cluster.must(&["volume", "create", "later", "--size", "64MiB"]);
    stop("member-1");
    cluster.must(&["dev", "start", "member-3"]);
    let grow = ["volume", "grow", "vital", "128MiB", "--wait"];
    cluster.must(&grow);
    cluster.must(&["attach", "vital"]);
    let in_second_chunk = 300;
    write(&cluster.fuse_file("vital"), in_second_chunk, 0x22);
    cluster.must(&["detach", "vital"]);

    cluster.power_off();
    let folder = cluster.folder();
    let config = folder.join("config/member-1.toml");
    let config = config.to_str().unwrap();
    cluster.must(&["controlplane", "rescue", "--config", config, "--lost", "2", "--lost", "3"]);
    let _member = Process::start(&folder, "controlplane", "member-1");
    let _nodes = [1, 2, 3, 4].map(|node| Process::start(&folder, "node", &format!("node-{node}")));
    wait::until("the growth to be repeated", WITHIN, || {
        (cluster.ashlar(&grow).0 == 0).then_some(())
    });
    cluster.must(&["attach", "vital", "--force"]);
    assert!(is_all(&read(&cluster.fuse_file("vital"), in_second_chunk), 0x22));
    cluster.must(&["detach", "vital"]);
}
