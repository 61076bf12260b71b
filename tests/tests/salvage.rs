//! All in-sync replicas of a volume are lost permanently, and an operator salvages the stale one. Writes acknowledged
//! before it went stale survive, and the loss is reported. The formerly in-sync nodes can return only with an empty
//! store.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{needs, wait};
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(90);
const BLOCK: usize = 4096;
/// Blocks of each of the two parts of the file that are written.
const PART: usize = 64;

fn open(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).open(path).unwrap()
}

/// Writes a part of the volume; it is acknowledged and flushed when this returns.
pub(crate) fn write(path: &Path, part: usize, byte: u8) {
    let file = open(path);
    file.write_all_at(&vec![byte; PART * BLOCK], (part * PART * BLOCK) as u64).unwrap();
    file.sync_all().unwrap();
}

pub(crate) fn read(path: &Path, part: usize) -> Vec<u8> {
    let mut bytes = vec![0; PART * BLOCK];
    open(path).read_exact_at(&mut bytes, (part * PART * BLOCK) as u64).unwrap();
    bytes
}

pub(crate) fn is_all(bytes: &[u8], byte: u8) -> bool {
    bytes.iter().all(|one| *one == byte)
}

/// Names in a list of the only chunk.
pub(crate) fn named(chunk: &Value, list: &str) -> Vec<String> {
    let names = chunk[list].as_array().unwrap();
    names.iter().map(|name| name.as_str().unwrap().to_owned()).collect()
}

fn wait_for_state(cluster: &Cluster, node: &str, state: &str) {
    wait::until(&format!("{node} to be {state}"), WITHIN, || {
        let status = cluster.status()?;
        let nodes = status["nodes"].as_array()?;
        nodes.iter().any(|one| one["id"] == node && one["state"] == state).then_some(())
    });
}

/// Kills all nodes of the volume's chunk; returns those that were in sync at the end, and the one that became stale
/// first. Of the two that are killed together, one may be elected before it is declared dead; then only that one was in
/// sync.
fn lose_all_in_sync(cluster: &Cluster, file: &Path) -> (Vec<String>, String) {
    // A node that was silent for a moment comes back in sync.
    let chunk = &wait::until("three replicas in sync", WITHIN, || {
        let chunk = cluster.chunks("vital").remove(0);
        (named(&chunk, "in_sync").len() == 3).then_some(chunk)
    });
    let primary = chunk["primary"].as_str().unwrap().to_owned();
    let secondaries = named(chunk, "in_sync").into_iter().filter(|name| *name != primary);
    let [second, stale] = secondaries.collect::<Vec<_>>().try_into().unwrap();
    cluster.must(&["dev", "kill", &stale]);
    // Written after the third node is gone: this data will be lost.
    write(file, 1, 0x22);
    wait::until("the killed node's replica to be stale", WITHIN, || {
        (named(&cluster.chunks("vital")[0], "stale") == [stale.clone()]).then_some(())
    });
    cluster.must(&["dev", "kill", &primary, &second]);
    wait_for_state(cluster, &primary, "dead");
    wait_for_state(cluster, &second, "dead");
    (named(&cluster.chunks("vital")[0], "in_sync"), stale)
}

/// A refused salvage; returns the stable reason and the message.
fn refused(cluster: &Cluster, more: &[&str]) -> (String, String) {
    let arguments = [&["volume", "salvage", "vital", "-o", "json"], more].concat();
    let (code, _, error) = cluster.answer(&arguments);
    assert_eq!(code, 4, "{error}");
    let said: Value = serde_json::from_str(&error).unwrap();
    (said["error"]["reason"].as_str().unwrap().to_owned(), error)
}

pub(crate) fn salvage(cluster: &Cluster, more: &[&str]) -> Value {
    let arguments = [&["volume", "salvage", "vital", "-o", "json"], more].concat();
    serde_json::from_str(&cluster.must(&arguments)).unwrap()
}

#[test]
fn a_stale_copy_serves_again_on_an_operators_word_and_nobody_fenced_comes_back() {
    if !needs::has_all("salvage", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--nodes", "5"]);
    cluster.must(&["volume", "create", "vital", "--size", "4MiB"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    write(&file, 0, 0x11);
    write(&file, 1, 0x11);
    let (in_sync, stale) = lose_all_in_sync(&cluster, &file);
    let first = &in_sync[0];
    cluster.must(&["dev", "start", &stale]);
    wait_for_state(&cluster, &stale, "up");

    // Without a fencing statement for the in-sync nodes, or with one that the evidence contradicts, nothing is done.
    let (reason, words) = refused(&cluster, &[]);
    assert_eq!(reason, "NODE_NOT_FENCED", "{words}");
    assert!(in_sync.iter().all(|node| words.contains(node)), "{words}");
    let (reason, words) = refused(&cluster, &["--fenced", &stale]);
    assert_eq!(reason, "NODE_LIVES", "{words}");
    let fenced: Vec<&str> = in_sync.iter().flat_map(|node| ["--fenced", node.as_str()]).collect();
    let before = cluster.chunks("vital")[0].clone();
    // Its peers may not have found the returned node yet.
    let plan = wait::until("a replica that can take over", WITHIN, || {
        let plan = salvage(&cluster, &[&fenced[..], &["--dry-run"]].concat());
        (plan["chunks"][0]["step"] == "takes-over").then_some(plan)
    });
    assert_eq!(plan["chunks"][0]["node"], Value::from(stale.clone()), "{plan:#}");
    assert_eq!(plan["revoked"].as_array().unwrap().len(), in_sync.len(), "{plan:#}");
    assert_eq!(cluster.chunks("vital")[0], before, "a dry run changed something");

    let began = Instant::now();
    let done = salvage(&cluster, &fenced);
    assert_eq!(done["volume"]["attachment"], Value::Null, "{done:#}");
    assert_eq!(done["volume"]["chunks_at_risk"], 1, "{done:#}");
    // The client has lost the volume: it drops its attachment and attaches again.
    cluster.must(&["detach", "vital"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    assert!(is_all(&read(&file, 0), 0x11), "what was complete before is there");
    let lost = read(&file, 1);
    assert!(is_all(&lost, 0x11), "what was written since is lost, and what was before is there");
    // Writes resume once another node has been filled from it.
    write(&file, 1, 0x33);
    eprintln!("salvage: from the command to the first write {:?}", began.elapsed());
    let chunk = cluster.chunks("vital")[0].clone();
    assert_eq!(chunk["primary"], Value::from(stale.clone()), "{chunk:#}");
    assert!(chunk["complete_to"].as_u64().is_some(), "{chunk:#}");
    let shown = cluster.must(&["volume", "show", "vital"]);
    assert!(shown.contains("at risk: 1 chunk of vital"), "{shown}");
    let status = cluster.must(&["status"]);
    assert!(status.contains("at risk: 1 chunk of vital"), "{status}");

    wait::until("the status to say what a fenced node needs", WITHIN, || {
        cluster.ashlar(&["status"]).1.contains("its revoked disks are wiped").then_some(())
    });
    // A fenced node runs after all: it is refused with a typed reason, exits, and does not start again.
    cluster.must(&["dev", "start", first]);
    let log = cluster.folder().join(format!("log/{first}.log"));
    for words in ["the control plane rejected this node", "the store in"] {
        wait::until("the fenced node to be refused", WITHIN, || {
            fs::read_to_string(&log).ok()?.contains(words).then_some(())
        });
    }
    cluster.must(&["dev", "kill", first]);
    wait_for_state(&cluster, first, "dead");
    // With an empty store it is accepted.
    wait::until("it to have ended", WITHIN, || cluster.pid(first).is_none().then_some(()));
    fs::remove_dir_all(cluster.folder().join(format!("data/{first}"))).unwrap();
    cluster.must(&["dev", "start", first]);
    wait_for_state(&cluster, first, "up");

    cluster.must(&["volume", "salvage", "vital", "--acknowledge"]);
    let shown = cluster.must(&["volume", "show", "vital"]);
    assert!(!shown.contains("at risk"), "{shown}");
    let (reason, words) = refused(&cluster, &[]);
    assert_eq!(reason, "NOTHING_TO_SALVAGE", "{words}");
    assert!(is_all(&read(&file, 1), 0x33));
    cluster.must(&["detach", "vital"]);
}
