//! The checksum table in a running zone: conversion on a full file system, and repair from other replicas.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, VolumeLoad};
use ashlar_tests::needs;
use ashlar_tests::wait;

use crate::released;

const WITHIN: Duration = Duration::from_secs(120);

fn store(cluster: &Cluster, node: u32) -> PathBuf {
    cluster.folder().join(format!("data/node-{node}/store"))
}

pub(crate) fn is_converted(cluster: &Cluster, node: u32) -> bool {
    store(cluster, node).join("table").exists() && !store(cluster, node).join("map").exists()
}

pub(crate) fn await_converted(cluster: &Cluster, nodes: std::ops::RangeInclusive<u32>) {
    wait::until("the stores to convert themselves", WITHIN, || {
        nodes.clone().all(|node| is_converted(cluster, node)).then_some(())
    });
}

#[test]
fn a_store_without_room_is_named_by_health_and_converts_itself_once_it_has_some() {
    if !needs::has_all("checksum table", released::NEEDS) {
        return;
    }
    let shell = |script: &str, folder: PathBuf| {
        assert!(Command::new("sh").args(["-ec", script]).arg(folder).status().unwrap().success());
    };
    let cluster =
        Cluster::start_stored(&["--no-mount"], |folder| released::unpack("91f60c66", folder));
    cluster.line("dev stop node-1");
    // The data file stays on the other file system. Otherwise the store would return the space of its free slots within
    // seconds, and so make room for itself.
    let script = "mv $0 $0.old; mkdir $0; mount -t tmpfs tmpfs $0; mv $0.old/data $0.data
        cp -a --sparse=never $0.old/. $0; ln -s $0.data $0/data
        mount -o remount,size=$(($(du -sk $0 | cut -f1) + 256))k $0";
    shell(script, store(&cluster, 1));
    cluster.line("dev start node-1");
    cluster.wait_whole(WITHIN);
    wait::until("the upgrade", WITHIN, || {
        (cluster.answer(&["upgrade", "finalize"]).0 == 0).then_some(())
    });
    await_converted(&cluster, 2..=4);
    cluster.await_health("of node-1 needs 2 MiB of free space", true);
    assert!(!is_converted(&cluster, 1));
    shell("mount -o remount,size=2g $0", store(&cluster, 1));
    await_converted(&cluster, 1..=1);
    cluster.await_health("of free space", false);
}

#[test]
fn each_replica_in_turn_may_lose_its_whole_table() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    await_converted(&cluster, 1..=3);
    cluster.line("volume delete demo --force --wait");
    cluster.line("volume create v --size 4MiB --wait");
    let load = VolumeLoad::attach(&cluster, "v");
    load.write(load::last_blocks(0..4), 4, 1);
    let log =
        |node| fs::read_to_string(cluster.folder().join(format!("log/node-{node}.log"))).unwrap();
    for node in 1..=3 {
        let (name, table) = (format!("node-{node}"), store(&cluster, node).join("table"));
        let has_checksums = || {
            let sums = fs::read(&table).unwrap();
            let mut pages =
                sums.chunks(4096).map(|page| page.chunks(4).filter(|sum| *sum != [0; 4]).count());
            pages.any(|sums| sums == 4).then_some(())
        };
        // The scrub finds the damage, and its end sweeps the table.
        cluster.configure(&name, "scrub_cycle_seconds", 1);
        for damages in [false, true] {
            cluster.line(&format!("dev stop {name}"));
            if damages {
                File::create(&table).unwrap();
            }
            cluster.line(&format!("dev start {name}"));
            load.assert_content();
            wait::until("the checksums to be in the table", WITHIN, has_checksums);
            cluster.wait_whole(WITHIN);
        }
        assert!(log(node).contains("table"), "{}", log(node));
    }
}

#[test]
fn health_names_blocks_that_no_replica_can_read_until_they_are_overwritten() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    await_converted(&cluster, 1..=3);
    cluster.line("volume delete demo --force --wait");
    for node in ["node-1", "node-2", "node-3"] {
        cluster.line(&format!("dev stop {node}"));
        cluster.configure(node, "scrub_cycle_seconds", 1);
        cluster.line(&format!("dev start {node}"));
    }
    cluster.wait_whole(WITHIN);
    cluster.line("volume create v --size 1MiB --copies 1 --wait");
    let load = VolumeLoad::attach(&cluster, "v");
    load.write(load::last_blocks(0..1), 1, 1);
    // The damage takes effect once a checkpoint has written the block.
    wait::until("the block to be lost", WITHIN, || {
        for node in 1..=3 {
            let data =
                File::options().write(true).open(store(&cluster, node).join("data")).unwrap();
            for slot in 1..=data.metadata().unwrap().len() >> 20 {
                data.write_all_at(b"damage", (slot << 20) - 6).unwrap();
            }
        }
        cluster.ashlar(&["health"]).1.contains("ZONE_BLOCKS_LOST").then_some(())
    });
    assert!(cluster.ashlar(&["volume", "health", "v"]).1.contains("no replica can read"));
    load.write(load::last_blocks(0..1), 1, 2);
    cluster.await_health("ZONE_BLOCKS_LOST", false);
    load.assert_content();
}
