//! Which snapshot a name means, which repository a location is, and what a restored volume inherits.

use super::bad_days::worker;
use super::*;
use ashlar_tests::needs::{self, Need};
use nix::sys::signal::{Signal, kill};
use std::process::Command;

#[test]
fn a_snapshot_from_a_fast_clock_is_not_the_latest_once_another_follows() {
    if !needs::has_all("fast clock", &[Need::Tool("faketime")]) {
        return;
    }
    let cluster = small_zone();
    let db = volume(&cluster, "db", "8MiB");
    db.write(whole(0..1), 1, 1);
    let line = format!("snapshot create db --from-any-committed {}", direct(&cluster));
    wait::until("a consistent snapshot from two hours ahead", WITHIN, || {
        let mut fast = Command::new("faketime");
        fast.args(["-f", "+2h"]).arg(ashlar_tests::binary::ashlar()).args(line.split(' '));
        let said = fast.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").output().unwrap().stdout;
        String::from_utf8_lossy(&said).contains("consistent").then_some(())
    });
    db.write(whole(0..1), 1, 2);
    take(&cluster, "db");
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(0..1, 2));
}

#[test]
fn a_name_reaches_another_installations_snapshot_only_to_read_and_only_if_it_is_free() {
    let shared = tempfile::tempdir().unwrap();
    let production = small_zone();
    snapshot_with_pack(&production, &volume(&production, "db", "8MiB"), 0, "first");
    let id = listed(&production, "db")[0]["id"].as_str().unwrap().to_owned();
    json(
        &production,
        &format!("snapshot copy {id} {} --to {}", direct(&production), shared.path().display()),
    );
    drop(production);

    let staging = small_zone();
    take(&staging, "demo");
    let own = staging.folder().join("snapshots");
    json(
        &staging,
        &format!(
            "snapshot copy {id} --repository {} --to {}",
            shared.path().display(),
            own.display()
        ),
    );
    assert!(refused(&staging, "snapshot delete db@latest --purge", 4).contains(&id));
    assert_eq!(listed(&staging, "db")[0]["foreign"], true);
    assert_eq!(versions(&staging, "snapshot export db@latest"), blocks(0..1, 1));
    let db = volume(&staging, "db", "8MiB");
    assert!(refused(&staging, "snapshot export db@latest -", 3).contains("another installation"));
    let of_it = own.join("volumes").join(listed(&staging, "db")[0]["volume_id"].as_str().unwrap());
    data_files(&of_it).into_iter().for_each(|file| fs::remove_file(file).unwrap());
    refused(&staging, &format!("snapshot verify {id}"), 1);
    staging.await_health("another installation", true);
    snapshot_with_pack(&staging, &db, 1, "first");
    assert_eq!(versions(&staging, "snapshot export db@first"), blocks(1..2, 1));
    json(&staging, "snapshot delete db@latest --purge");
    json(&staging, &format!("snapshot delete {id} --purge"));
    assert_eq!(listed(&staging, "db"), [Value::Null; 0]);
}

#[test]
fn a_restored_volume_keeps_the_settings_and_the_name_and_says_that_it_has_no_schedule() {
    let cluster = small_zone();
    json(
        &cluster,
        "volume create db --size 100MiB --iops 500 --error-after 30s --chunk-size 128MiB --wait",
    );
    json(&cluster, "snapshot schedule set daily db --every 1d --keep 1");
    wait::until("the first snapshot", WITHIN, || listed(&cluster, "db").pop());
    let settings = |name: &str| {
        let shown = json(&cluster, &format!("volume show {name}"));
        ["iops_max", "error_after_millis", "chunk_bytes"]
            .map(|field| shown[field].as_u64().unwrap())
    };
    json(&cluster, "volume clone db twin");
    assert_eq!(settings("twin"), [500, 30_000, 128 * MIB]);
    assert!(cluster.line("volume delete db").contains("leaves schedule daily"));
    let said = cluster.line("volume create db --from-snapshot db@latest --iops none --wait");
    assert!(said.contains("unlike its source, it is not in schedule daily"), "{said}");
    assert_eq!(settings("db"), [0, 30_000, 128 * MIB]);
    let new = take(&cluster, "db");
    assert_eq!(json(&cluster, "snapshot show db@latest")["id"], new["id"]);

    for line in ["create db --name pre", "delete db@pre", "create db --name pre"] {
        cluster.line(&format!("snapshot {line}"));
    }
    cluster.refuses("snapshot undelete db@pre", "deleting it frees the name");
}

#[test]
fn ordinary_mistakes_with_snapshots_are_explained() {
    let cluster = small_zone();
    volume(&cluster, "db", "4MiB").write(whole(0..1), 1, 1);
    let old = take(&cluster, "db --name pre")["id"].as_str().unwrap().to_owned();
    cluster.line("snapshot delete db@pre");
    cluster.line("snapshot create db --name pre");
    let (file, empty) = (cluster.folder().join("db.zst"), tempfile::tempdir().unwrap());
    let (file, empty) = (file.display(), empty.path().display());
    let cases = [
        (format!("snapshot undelete {old}"), "snapshot export"),
        (format!("snapshot export {old} {file}"), "will contain a raw image"),
        (format!("volume import {file} --name back"), "add --raw"),
        ("volume clone db@pre copy".to_owned(), "--from-snapshot db@pre"),
        (format!("snapshot list --repository {empty}"), "holds no repository"),
    ];
    let unexplained = cases.iter().filter_map(|(line, words)| {
        let (_, _, said) = cluster.ashlar(&line.split_whitespace().collect::<Vec<_>>());
        (!said.contains(words) || said.contains("configured:")).then_some(said)
    });
    assert_eq!(unexplained.collect::<Vec<_>>(), [""; 0]);
    cluster.line(&format!("volume import {file} --name back --raw"));
    assert_eq!(versions(&cluster, "volume export back"), blocks(0..1, 1));
}

#[test]
fn a_snapshot_without_a_control_plane_keeps_the_size() {
    let cluster = small_zone();
    volume(&cluster, "db", "100MiB").write(whole(99..100), 1, 1);
    let line = format!("snapshot create db --from-any-committed {} -o json", direct(&cluster));
    let taken: Value = wait::until("the repository to know the volume", WITHIN, || {
        serde_json::from_str(&cluster.answer(&line.split(' ').collect::<Vec<_>>()).1).ok()
    });
    assert_eq!(taken["snapshots"][0]["size_bytes"], 100 * MIB);

    // Its bitmap leaves a second chunk.
    volume(&cluster, "whole", "64MiB").write(whole(63..64), 1, 1);
    cluster.line("volume clone whole twin --wait");
    let line = line.replacen(" db ", " twin ", 1);
    let taken = wait::until("the repository to know that it is restored", WITHIN, || {
        let said: Value =
            serde_json::from_str(&cluster.answer(&line.split(' ').collect::<Vec<_>>()).1).ok()?;
        Some(said["snapshots"][0].clone()).filter(|taken| taken["grade"] == "consistent")
    });
    assert_eq!(taken["size_bytes"], 64 * MIB);
    take(&cluster, "twin");
    assert_eq!(versions(&cluster, "snapshot export twin@latest"), blocks(63..64, 1));
}

#[test]
fn a_member_that_has_never_seen_the_repository_starts_no_second_one_until_that_is_accepted() {
    let cluster = small_zone();
    take(&cluster, "demo");
    let (repository, away) = (cluster.folder().join("snapshots"), cluster.folder().join("away"));
    cluster.line("dev stop member-1");
    fs::rename(&repository, &away).unwrap();
    fs::create_dir(&repository).unwrap();
    fs::remove_file(cluster.folder().join("data/member-1/repository")).unwrap();
    cluster.line("dev start member-1");
    cluster.refuses_soon("snapshot list", "accept-repository");
    cluster.await_health("is a mount missing", true);
    assert!(!repository.join("repository").exists());
    cluster.line("snapshot accept-repository");
    take(&cluster, "demo");
    cluster.await_health("ZONE_REPOSITORY", false);

    // Now the old one is the stranger.
    bad_days::exchange(&repository, &away);
    kill(worker(&cluster, "member-1"), Signal::SIGKILL).unwrap();
    cluster.refuses_soon("snapshot create demo", "another repository than before");
}

#[test]
fn a_copy_target_that_is_not_mounted_is_refused_and_disks_can_take_turns() {
    let (cluster, disks) = (small_zone(), tempfile::tempdir().unwrap());
    let (point, away) = (disks.path().join("offsite"), disks.path().join("away"));
    let file = cluster.folder().join("config/member-1.toml");
    let setting = format!("\n[snapshots.copy_to]\noffsite = {:?}\n", point.display().to_string());
    fs::write(&file, fs::read_to_string(&file).unwrap() + &setting).unwrap();
    cluster.line("dev stop member-1");
    cluster.line("dev start member-1");
    take(&cluster, "demo --name one");
    for to in ["--to offsite".to_owned(), format!("--to {} {}", point.display(), direct(&cluster))]
    {
        let copy = format!("snapshot copy demo@one {to}");
        fs::create_dir_all(&point).unwrap();
        cluster.line(&copy);
        fs::rename(&point, &away).unwrap();
        fs::create_dir(&point).unwrap();
        cluster.refuses(&copy, "is a mount missing");
        assert_eq!(fs::read_dir(&point).unwrap().count(), 0);
        cluster.line(&format!("snapshot accept-repository {to}"));
        cluster.line(&copy);
        fs::remove_dir_all(&point).unwrap();
        fs::rename(&away, &point).unwrap();
        cluster.line(&copy);
    }
}

#[test]
fn a_restore_that_cannot_pin_its_snapshot_needs_a_flag_and_is_a_warning() {
    if !needs::has_all("read-only repository", &[Need::Root, Need::Tool("mount")]) {
        return;
    }
    let cluster = small_zone();
    let pack = snapshot_with_pack(&cluster, &volume(&cluster, "db", "8MiB"), 0, "first");
    let mount = |options: &str| {
        let repository = cluster.folder().join("snapshots");
        let mut mount = Command::new("mount");
        assert!(
            mount
                .args(["-o", options])
                .args([&repository, &repository])
                .status()
                .unwrap()
                .success()
        );
    };
    // Without its pack, the fill lasts.
    let hidden = cluster.folder().join("hidden");
    fs::rename(&pack, &hidden).unwrap();
    mount("bind,ro");
    cluster.refuses("volume create again --from-snapshot db@first", "--allow-unpinned");
    cluster.line("volume create again --from-snapshot db@first --allow-unpinned");
    cluster.await_health("is not pinned", true);
    mount("remount,bind,rw");
    cluster.await_health("is not pinned", false);
    assert_eq!(listed(&cluster, "db")[0]["used_by"].as_array().unwrap().len(), 1);
}

#[test]
fn a_name_that_two_zones_have_means_the_default_zones_and_deletes_nothing_without_one() {
    let cluster =
        Cluster::start_region(&["--no-mount", "--zones", "2", "--members", "1", "--nodes", "1"]);
    for zone in ["a", "b"] {
        cluster.line(&format!("volume create db --size 8MiB --copies 1 --zone {zone} --wait"));
    }
    take(&cluster, "b/db");
    let succeeds = |zone: &str, line: &str| {
        let mut command = cluster.command();
        command.env("ASHLAR_DEV_DIR", cluster.folder()).env("ASHLAR_ZONE", zone);
        command.arg("snapshot").args(line.split(' ')).output().unwrap().status.success()
    };
    assert!(!succeeds("", "delete db@latest --purge"));
    for line in ["show db@latest", "export db@latest -", "delete db@latest --purge"] {
        assert!(!succeeds("a", line) && succeeds("b", line), "{line}");
    }
}

#[test]
fn retention_keeps_the_last_whole_group_of_a_deleted_volume() {
    let cluster = small_zone();
    cluster.line("volume create wal --size 8MiB --wait");
    cluster.line("snapshot schedule set often demo wal --every 1s --keep 1");
    wait::until("the first group", WITHIN, || listed(&cluster, "wal").pop());
    cluster.line("volume delete wal");
    let mut later = std::collections::BTreeSet::new();
    wait::until("three more snapshots", WITHIN, || {
        later.insert(listed(&cluster, "demo").pop()?["id"].to_string());
        (later.len() > 3).then_some(())
    });
    let last = json(&cluster, "snapshot show wal@latest");
    let is_whole = || listed(&cluster, "demo").iter().any(|one| one["group"] == last["group"]);
    assert!(is_whole());
    cluster.line("snapshot delete wal@latest");
    wait::until("its partner to go too", WITHIN, || (!is_whole()).then_some(()));
}

#[test]
fn the_snapshots_of_a_removed_cell_stay_the_regions_own() {
    let shape = ["--no-mount", "--zones", "1", "--cells", "2", "--members", "1", "--nodes", "1"];
    let cluster = Cluster::start_region(&shape);
    cluster.line("zone place shop --cell a2");
    cluster.line("volume create shop.db --size 4MiB --copies 1 --zone a --wait");
    let volume = take(&cluster, "shop.db --name last")["volume_id"].to_string();
    assert!(volume.contains("vol-a2-"), "{volume}");
    let cells = cluster.folder().join("snapshots/cells");
    wait::until("the repository to know the cell by its installation", WITHIN, || {
        let mut folders = fs::read_dir(&cells).ok()?.flatten();
        let of_zone = folders.find(|one| one.file_name().to_string_lossy().starts_with("a-"))?;
        fs::read_dir(of_zone.path()).ok()?.next().map(drop)
    });
    cluster.line("volume delete shop.db --purge --wait");
    cluster.line("zone remove a2");
    // A worker that starts anew has only the repository to tell it.
    cluster.line("dev stop a2-member-1 a-member-1");
    cluster.line("dev start a-member-1");
    crate::settings::soon(&cluster, "snapshot delete shop.db@last");
    assert!(listed(&cluster, "--deleted")[0]["foreign"].is_null());
}
