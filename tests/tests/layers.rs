//! Local snapshots, reverts and linked clones as users meet them (docs/use/local-snapshots.md).
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

mod bad_days;
mod losses;
mod speed;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ashlar_client::volume::{Volume, VolumeOptions};
use ashlar_proto::v1;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, BLOCK, MIB, VolumeLoad};
use ashlar_tests::wait;

use crate::snapshots::{beside, blocks, listed, versions};

const WITHIN: Duration = Duration::from_secs(120);

fn zone() -> Cluster {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "4"]);
    cluster.line("volume delete demo --force --wait");
    cluster
}

/// Two chunks, with version 1 around their border.
fn image(cluster: &Cluster, name: &str) -> VolumeLoad {
    cluster.line(&format!("volume create {name} --size 68MiB --wait"));
    let load = VolumeLoad::attach(cluster, name);
    load.write(load::whole(62..66), 4, 1);
    load
}

/// Overwrites and trims some of that, and returns what is left.
fn change(load: &VolumeLoad) -> BTreeMap<u64, u8> {
    load.write(load::whole(64..65), 1, 2);
    load.discard(62..63);
    [blocks(63..66, 1), blocks(64..65, 2)].into_iter().flatten().collect()
}

fn detach(cluster: &Cluster, name: &str, load: VolumeLoad) {
    drop(load);
    cluster.line(&format!("detach {name} --force"));
}

#[track_caller]
fn assert_has(cluster: &Cluster, what: &str, wanted: &BTreeMap<u64, u8>) {
    let kind = if what.contains('@') { "snapshot" } else { "volume" };
    assert!(versions(cluster, &format!("{kind} export {what}")) == *wanted, "{what}");
}

pub(crate) fn used_mibs(cluster: &Cluster) -> u64 {
    let nodes = cluster.json("node list");
    nodes["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["used_bytes"].as_u64().unwrap())
        .sum::<u64>()
        / MIB
}

#[test]
fn a_revert_is_undone_and_deleted_snapshots_give_their_space_back() {
    let cluster = zone();
    let load = image(&cluster, "db");
    assert!(cluster.line("snapshot create db --local --name old").contains("no backup"));
    cluster.refuses("snapshot create db --local --name old", "SNAPSHOT_EXISTS");
    let mut newer = change(&load);
    cluster.refuses("volume revert db@old", "attached");
    cluster.kill(cluster.chunks("db")[0]["primary"].as_str().unwrap());
    load.assert_content();
    detach(&cluster, "db", load);
    cluster.line("volume grow db 130MiB --wait");
    let load = VolumeLoad::attach(&cluster, "db");
    load.write(load::whole(129..130), 1, 3);
    newer.extend(blocks(129..130, 3));
    detach(&cluster, "db", load);
    cluster.wait_whole(WITHIN);
    cluster.line("node drain node-1 --wait --timeout 120");

    assert!(cluster.line("volume revert db@old").contains("db@undo-1"));
    assert_has(&cluster, "db", &blocks(62..66, 1));
    cluster.line("volume revert db@undo-1");
    assert_has(&cluster, "db", &newer);
    assert_eq!(listed(&cluster, "").iter().filter(|one| one["local"] == true).count(), 3);
    for name in ["old", "undo-1", "undo-2"] {
        cluster.line(&format!("snapshot delete db@{name}"));
    }
    // Its data, and a table for each chunk.
    wait::until("the merges", WITHIN, || (used_mibs(&cluster) == 3 * (4 + 3)).then_some(()));
    assert_has(&cluster, "db", &newer);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let compared =
        runtime.block_on(ashlar_client::replicas::compare_all(&cluster.members(), "db", WITHIN));
    assert_eq!(compared.unwrap().differences, []);
}

#[test]
fn a_clone_outlives_its_snapshot_and_its_parent() {
    let cluster = zone();
    let parent = image(&cluster, "image");
    cluster.line("snapshot create image --local --name gold");
    cluster.refuses("volume clone --linked image@gold other.vm", "same project");
    cluster.line("volume clone --linked image@gold vm");
    cluster.refuses("volume clone --linked vm second", "flatten");
    cluster.refuses("volume modify image --copies 2", "more replicas than its parent");
    let old_client = v1::AttachVolumeRequest {
        volume: "vm".into(),
        client_name: "old".into(),
        client_token: "t".into(),
        ..Default::default()
    };
    let refused = ashlar_admin::connect::ZoneClient::of(cluster.members())
        .with_timeout(WITHIN)
        .ask("attach", &old_client)
        .unwrap_err();
    assert!(refused.summary().contains("linked clone"), "{refused}");
    parent.write(load::whole(61..66), 4, 9);
    cluster.line("snapshot delete image@gold");
    assert!(cluster.line("volume delete image --force --purge").contains("1 linked clone"));
    assert_has(&cluster, "vm", &blocks(62..66, 1));

    let load = VolumeLoad::attach(&cluster, "vm");
    let wanted = change(&load);
    cluster.line("snapshot create vm --name backup");
    assert_has(&cluster, "vm@backup", &wanted);
    cluster.line("volume flatten vm");
    wait::until("the parent's purge", WITHIN, || {
        (!cluster.line("volume list --deleted").contains("image")).then_some(())
    });
    load.assert_content();
    detach(&cluster, "vm", load);
    assert_has(&cluster, "vm", &wanted);
}

#[test]
fn an_unaligned_write_to_a_clone_keeps_the_inherited_bytes_around_it() {
    let cluster = zone();
    let parent = image(&cluster, "image");
    cluster.line("volume clone --linked image vm");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let clone =
            Volume::attach(&cluster.members(), "vm", VolumeOptions::default()).await.unwrap();
        let mut wanted = clone.read(63 * MIB, 8192).await.unwrap().to_vec();
        assert_eq!(wanted[0], 1);
        // The base is open by now.
        cluster.line("dev stop member-1");
        clone.write(63 * MIB + 100, vec![7; 10].into()).await.unwrap();
        wanted[100..110].fill(7);
        assert!(clone.read(63 * MIB, 8192).await.unwrap() == wanted);
    });
    parent.assert_content();
}

#[test]
fn backups_follow_trims_and_reverts_and_stay_incremental_also_when_stuck() {
    let cluster = zone();
    let load = image(&cluster, "db");
    let changed = |line: &str| {
        cluster.json(&format!("snapshot create {line}"))["snapshots"][0]["changed_bytes"].clone()
    };
    assert_eq!(changed("db --name first"), 4 * MIB);
    cluster.line("snapshot create db --local --name old");
    let newer = change(&load);
    assert_eq!(changed("db --name second"), MIB);
    assert_has(&cluster, "db@second", &newer);
    detach(&cluster, "db", load);
    cluster.line("volume revert db@old");
    assert_eq!(changed("db --name old"), 2 * MIB);
    assert_has(&cluster, "db@latest", &blocks(62..66, 1));
    cluster.refuses("snapshot delete db@old", "have this name");

    cluster.line("volume revert db@second");
    assert_has(&cluster, "db", &newer);
    cluster.line("volume clone --linked db vm");
    cluster.wait_whole(WITHIN);
    cluster.line("dev stop node-1 node-2");
    cluster.line("snapshot create vm --from-any-committed --name stuck");
    assert!(versions(&cluster, "snapshot export --accept-doubts vm@stuck") == newer);
}

#[test]
fn a_group_has_no_page_without_its_log() {
    let cluster = zone();
    let [log, page] = ["log", "page"].map(|name| {
        cluster.line(&format!("volume create {name} --size 16MiB --wait"));
        VolumeLoad::attach(&cluster, name)
    });
    cluster.line("group set db log page");
    let stop = AtomicBool::new(false);
    let write = || {
        for block in (0..4096).take_while(|_| !stop.load(Ordering::Relaxed)) {
            for load in [&log, &page] {
                load.write(std::iter::once(block * BLOCK..(block + 1) * BLOCK), 1, 1);
            }
        }
    };
    let mut acknowledged = Vec::new();
    beside(write, &stop, || {
        for round in 0..5 {
            acknowledged.push(page.written());
            cluster.line(&format!("group snapshot db --local --name {round}"));
        }
    });
    for (round, before) in acknowledged.into_iter().enumerate() {
        let [logs, pages] = ["log", "page"].map(|name| {
            cluster.line(&format!("volume clone --linked {name}@{round} {name}{round}"));
            versions(&cluster, &format!("volume export {name}{round}")).len() as u64
        });
        assert!(before <= pages && (pages..=pages + 1).contains(&logs), "{before} {logs} {pages}");
    }
}

#[test]
fn a_repository_that_is_away_does_not_turn_a_backup_into_a_local_snapshot() {
    let cluster = zone();
    cluster.line("volume create v --size 1MiB --wait");
    cluster.line("snapshot create v");
    let [repository, empty] = ["snapshots", "empty"].map(|name| cluster.folder().join(name));
    std::fs::create_dir(&empty).unwrap();
    crate::snapshots::bad_days::exchange(repository.to_str().unwrap(), empty.to_str().unwrap());
    cluster.refuses_soon("snapshot list", "NO_REPOSITORY");
    cluster.refuses("snapshot create v", "NO_REPOSITORY");
}
