//! A node is put back to a snapshot of its folders, and starts before the nodes that have the newer data.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{needs, wait};

use crate::salvage::{is_all, named, read, salvage, write};

const WITHIN: Duration = Duration::from_secs(60);

fn dev(cluster: &Cluster, verb: &str, names: &[String]) {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    cluster.must(&[&["dev", verb], &names[..]].concat());
    wait::until("the processes to follow", WITHIN, || {
        names.iter().all(|name| cluster.pid(name).is_some() == (verb == "start")).then_some(())
    });
}

/// With `spare` nodes, the chunk is rebuilt from the old data and written to before the others return.
fn restore(spare: usize, more: &[&str]) {
    if !needs::has_all("a restored node", &[needs::Need::Fuse]) {
        return;
    }
    let nodes = (3 + spare).to_string();
    let cluster =
        Cluster::start(&[&["--no-mount", "--members", "1", "--nodes", &nodes], more].concat());
    cluster.must(&["volume", "create", "vital", "--size", "4MiB"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    write(&file, 0, 0x11);
    cluster.wait_whole(WITHIN);
    let in_sync = || named(&cluster.chunks("vital")[0], "in_sync");
    let (holders, members) = (in_sync(), ["member-1".to_owned()]);
    let (restored, others) = holders.split_at(1);
    let folder = cluster.folder().join("data").join(&restored[0]);
    let snapshot = cluster.folder().join("snapshot");
    // Without a control plane, all three stay in sync.
    dev(&cluster, "stop", &members);
    dev(&cluster, "stop", restored);
    assert!(Command::new("cp").arg("-a").args([&folder, &snapshot]).status().unwrap().success());
    dev(&cluster, "start", restored);
    write(&file, 0, 0x22);
    write(&file, 1, 0x22);
    dev(&cluster, "stop", &holders);
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&snapshot, &folder).unwrap();

    dev(&cluster, "start", &[restored, &members].concat());
    wait::until("the restored node to go on without the others", WITHIN, || {
        let now = cluster.status().map(|_| in_sync())?;
        (now.len() == 1 + spare && others.iter().all(|other| !now.contains(other))).then_some(())
    });
    if spare > 0 {
        write(&file, 1, 0x33);
        dev(&cluster, "stop", restored);
        dev(&cluster, "start", restored);
    }
    dev(&cluster, "start", others);
    for command in ["status", "health"] {
        wait::until("the cause to be named", WITHIN, || {
            cluster.ashlar(&[command]).1.contains("restored from a snapshot").then_some(())
        });
    }
    if !more.is_empty() {
        wait::until("its resume point to be saved", WITHIN, || {
            folder.join("resumed.toml").exists().then_some(())
        });
        dev(&cluster, "stop", restored);
        let log = cluster.folder().join(format!("log/{}.log", restored[0]));
        fs::write(log, "").unwrap();
        dev(&cluster, "start", restored);
        crate::identity::wait_for_log(&cluster, &restored[0], "newer=");
    }
    let from = ["--from", &others[0]];
    wait::until("the newer replica to be ready", WITHIN, || {
        let plan = salvage(&cluster, &[&from[..], &["--dry-run"]].concat());
        (plan["chunks"][0]["step"] == "takes-over").then_some(())
    });
    assert_eq!(salvage(&cluster, &from)["revoked"].as_array().unwrap().len(), 0);
    cluster.must(&["detach", "vital"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    assert!(is_all(&read(&file, 0), 0x22) && is_all(&read(&file, 1), 0x22));
    wait::until("three replicas in sync", WITHIN, || (in_sync().len() == 3).then_some(()));
    cluster.must(&["detach", "vital"]);
}

#[test]
fn newer_replicas_stop_the_chunk_and_a_salvage_brings_their_writes_back() {
    restore(0, &[]);
}

#[test]
fn newer_replicas_outlast_a_rebuild_from_the_old_data_and_another_restart() {
    restore(2, &[]);
}

#[test]
fn the_chunk_stops_again_after_a_restart_in_a_zone_that_is_not_finalized() {
    restore(0, &["--other-release", ashlar_tests::binary::ashlar().to_str().unwrap()]);
}
