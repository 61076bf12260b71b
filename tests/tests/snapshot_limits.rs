//! Quotas, schedules and room: no project or command may hurt the others with snapshots or copies.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, MIB, VolumeLoad};
use ashlar_tests::{binary, wait};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(60);

fn zone(options: &[&str]) -> Cluster {
    let cluster = Cluster::start(&[&["--no-mount", "--members", "1"], options].concat());
    cluster.line("volume delete demo --force --wait");
    cluster
}

/// Waits until the output of a command has this value at this JSON pointer.
fn await_value(cluster: &Cluster, line: &str, pointer: &str, wanted: impl Into<Value>) {
    let wanted = wanted.into();
    wait::until_ok(&format!("{pointer} of `{line}` to be {wanted}"), WITHIN, || {
        let shown = cluster.json(line);
        if shown.pointer(pointer) == Some(&wanted) { Ok(()) } else { Err(shown) }
    });
}

fn await_written(cluster: &Cluster, volume: &str, mibs: u64) {
    await_value(cluster, &format!("volume show {volume}"), "/written_bytes", mibs * MIB);
}

fn local_snapshots(cluster: &Cluster, volume: &str) -> Vec<Value> {
    cluster.json(&format!("snapshot list --local {volume}"))["snapshots"]
        .as_array()
        .unwrap()
        .clone()
}

#[test]
fn quotas_count_local_snapshots_by_number_and_bytes_and_never_refuse_a_revert() {
    let cluster = zone(&[]);
    cluster.line("quota set shop --snapshots 2");
    cluster.line("volume create shop.db --size 8MiB --wait");
    cluster.line("snapshot create shop.db --local --name one");
    cluster.line("snapshot create shop.db --local --name two");
    cluster.refuses("snapshot create shop.db --local", "2 snapshots of 2");
    cluster.refuses("snapshot create shop.db", "QUOTA_EXCEEDED");
    cluster.line("snapshot delete shop.db@two");
    cluster.line("snapshot create shop.db --name backup");
    await_value(&cluster, "quota list", "/quotas/0/snapshots", 2);
    cluster.refuses("snapshot create shop.db --local", "1 in the repository");
    cluster.line("snapshot delete shop.db@backup --purge");
    await_value(&cluster, "quota list", "/quotas/0/snapshots", 1);
    cluster.line("snapshot create shop.db --local --name two");
    cluster.line("volume revert shop.db@one");

    cluster.line("quota set bank --size 16MiB");
    cluster.line("volume create bank.db --size 8MiB --wait");
    let load = VolumeLoad::attach(&cluster, "bank.db");
    load.write(load::whole(0..8), 4, 1);
    await_written(&cluster, "bank.db", 8);
    cluster.line("snapshot create bank.db --local --name one");
    load.write(load::whole(0..8), 4, 2);
    await_written(&cluster, "bank.db", 17);
    for line in [
        "snapshot create bank.db --local",
        "volume create bank.new --size 1MiB",
        "volume grow bank.db 9MiB",
        "volume clone --linked bank.db@one bank.new",
    ] {
        cluster.refuses(line, "8 MiB in their local snapshots");
    }
    drop(load);
    cluster.line("detach bank.db --force");
    cluster.line("volume revert bank.db@one");
}

#[test]
fn the_rules_for_a_new_volume_hold_for_linked_clones_and_for_undeleting_under_a_new_name() {
    let cluster = zone(&[]);
    cluster.line("volume recycle-bin 1h");
    cluster.line("volume create shop.db --size 8MiB --wait");
    cluster.line("snapshot create shop.db --local --name one");
    cluster.line("snapshot create shop.db --local --name two");
    cluster.line("volume clone --linked shop.db@one shop.clone");
    cluster.line("volume create shop.plain --size 8MiB --wait");
    cluster.line("snapshot create shop.plain --local");
    cluster.line("quota set few --copies 2");
    cluster.line("quota set none --snapshots 0");
    cluster.line("quota set small --size 1MiB");
    cluster.line("volume delete shop.clone");
    cluster.line("volume delete shop.plain");
    // All are tried, so that one run shows every gap.
    let mut passed = Vec::new();
    let mut refuses = |line: &str, words: &str| {
        let (code, output, error) = cluster.ashlar(&line.split(' ').collect::<Vec<_>>());
        if code == 0 || !error.contains(words) {
            passed.push(format!("{line}: {output}{error}"));
        }
    };
    refuses("volume undelete shop.clone --name bank.clone --dry-run", "can read its parent");
    refuses("volume undelete shop.plain --name few.plain --dry-run", "at most 2 replicas");
    refuses("volume undelete shop.plain --name none.plain --dry-run", "0 snapshots of 0");
    refuses("volume undelete shop.plain --name small.plain --dry-run", "QUOTA_EXCEEDED");
    cluster.line("throttle set --api CreateVolume --rate 0");
    refuses("volume clone --linked shop.db@one shop.other --timeout 1", "THROTTLED");
    cluster.line("throttle clear --all");
    cluster.line("volume delete shop.db");
    refuses("volume undelete shop.db --name bank.db", "can read its parent");
    assert!(passed.is_empty(), "{passed:#?}");
    cluster.line("volume undelete shop.clone --name shop.renamed");
    cluster.line("volume undelete shop.plain --name bank.plain");

    cluster.line("throttle set --api CreateVolume --caller script --rate 0");
    let mut clone = cluster.command();
    clone.args(["volume", "clone", "bank.plain", "bank.copy", "--timeout", "2"]);
    let refused = clone
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .env("ASHLAR_CALLER", "script")
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("THROTTLED"), "{refused:?}");
}

#[test]
fn a_schedule_without_a_repository_keeps_the_last_local_snapshots() {
    let cluster = zone(&[]);
    cluster.line("volume create db --size 8MiB --wait");
    assert!(cluster.line("volume show db").contains("last backup"));
    let backup = cluster.json("snapshot create db")["snapshots"][0]["id"].clone();
    assert_eq!(cluster.json("volume show db")["last_backup"]["id"], backup);
    cluster.line("snapshot schedule set nightly db --every 1d --at 02:30 --keep 2");
    let nightly = &cluster.json("snapshot schedule list")["schedules"][0];
    assert_eq!(nightly["next_unix_millis"].as_u64().unwrap() % 86_400_000, 9_000_000);
    assert_eq!(nightly["volume_names"], json!(["db"]));
    assert!(cluster.line("volume show db").contains("at 02:30 UTC, keeps 2"));
    cluster
        .refuses("snapshot schedule set nightly db --local --every 1d --keep 2", "takes backups");
    cluster.refuses("snapshot schedule set odd db --every 7h --at 02:30 --keep 2", "divides a day");
    cluster.refuses("snapshot schedule set many db --local --every 1h --keep 32", "at most 31");
    await_value(&cluster, "operation list", "/operations", json!([]));

    remove_repository(&cluster);
    cluster.line("snapshot schedule set often db --every 1s --keep 2");
    cluster.line("snapshot create db --local --name mine");
    let scheduled = || {
        let own =
            local_snapshots(&cluster, "db").into_iter().filter(|one| one["schedule"] == "often");
        own.map(|one| one["id"].clone()).collect::<Vec<_>>()
    };
    let first = wait::until("a scheduled snapshot", WITHIN, || scheduled().first().cloned());
    cluster.kill("member-1");
    cluster.wait_whole(WITHIN);
    wait::until("the retention", WITHIN, || (!scheduled().contains(&first)).then_some(()));
    assert_eq!(scheduled().len(), 2);
    let lower = cluster.json("snapshot schedule set often db --every 1s --keep 1 --dry-run");
    assert_eq!(lower["next_run_deletes"].as_array().unwrap().len(), 2);
    cluster.line("volume revert db@mine");
    assert_eq!(cluster.json("operation list")["operations"], json!([]));
    cluster.await_health("schedule nightly fails", true);

    cluster.line("snapshot schedule delete nightly");
    cluster.line("quota set shop --snapshots 1");
    cluster.line("volume create shop.db --size 8MiB --wait");
    cluster.line("snapshot schedule set shop.all --all-volumes --every 1s --keep 2");
    cluster.await_health("no local snapshot of shop.db: that would exceed the quota", true);
    assert_eq!(local_snapshots(&cluster, "shop.db").len(), 1);
}

/// Restarts the member without the repository that `ashlar dev` has put into its file.
fn remove_repository(cluster: &Cluster) {
    cluster.line("dev stop member-1");
    let file = cluster.folder().join("config/member-1.toml");
    let settings = fs::read_to_string(&file).unwrap();
    let kept: Vec<_> = settings.lines().filter(|line| !line.contains("repository")).collect();
    fs::write(file, kept.join("\n")).unwrap();
    cluster.line("dev start member-1");
    cluster.wait_whole(WITHIN);
}

#[test]
fn a_backup_schedule_leaves_no_operation_to_a_worker_that_does_not_exist() {
    let cluster = zone(&[]);
    cluster.line("volume create db --size 8MiB --wait");
    let worker = crate::snapshots::bad_days::worker(&cluster, "member-1");
    nix::sys::signal::kill(worker, nix::sys::signal::SIGSTOP).unwrap();
    cluster.line("snapshot schedule set often db --every 1s --keep 2");
    await_value(&cluster, "operation list", "/operations/0/state", "pending");
    remove_repository(&cluster);
    await_value(&cluster, "operation list", "/operations", json!([]));
    cluster.await_health("the zone has no repository", true);
    cluster.line("snapshot schedule set often db --every 1s --keep 2");
    wait::until("two local snapshots", WITHIN, || {
        (local_snapshots(&cluster, "db").len() == 2).then_some(())
    });
    assert_eq!(cluster.json("operation list")["operations"], json!([]));
    cluster.await_health("ZONE_SNAPSHOTS", false);
}

#[test]
fn a_list_shows_what_deleting_each_local_snapshot_frees() {
    let cluster = zone(&[]);
    cluster.line("volume create db --size 68MiB --wait");
    let await_freed = |mibs: &[u64]| {
        wait::until_ok("the sizes of the snapshots", WITHIN, || {
            let all = local_snapshots(&cluster, "db");
            let freed: Vec<_> = all.iter().map(|one| one["frees_bytes"].as_u64()).collect();
            let wanted: Vec<_> = mibs.iter().map(|mibs| Some(mibs * MIB)).collect();
            if freed == wanted { Ok(()) } else { Err(format!("{freed:?}")) }
        });
    };
    let load = VolumeLoad::attach(&cluster, "db");
    load.write(load::whole(60..68), 4, 1);
    cluster.line("snapshot create db --local --name one");
    load.write(load::whole(63..65), 4, 2);
    cluster.line("snapshot create db --local --name two");
    load.write(load::whole(64..67), 4, 3);
    await_freed(&[2, 1]);
    await_written(&cluster, "db", 8 + 2 + 3 + 2);
    cluster.line("snapshot delete db@one");
    await_written(&cluster, "db", 8 + 3 + 2);
    await_freed(&[3]);
    drop(load);
    cluster.line("detach db --force");
    cluster.line("volume revert db@two");
    // The volume and the undo both need all that the snapshot has.
    await_freed(&[0, 3]);
    cluster.kill("member-1");
    cluster.wait_whole(WITHIN);
    await_freed(&[0, 3]);
}

#[test]
fn a_copy_that_cannot_fit_is_refused_before_it_fills_a_store() {
    let cluster = zone(&["--small", "--nodes", "3"]);
    cluster.set_capacity(&["node-1", "node-2", "node-3"], 128 * MIB, WITHIN);
    cluster.line("capacity overcommit 8");
    // A block in each MiB takes as much of a store as the whole MiB.
    let image = |name: &str, mibs: u64, byte: u8| {
        let path = cluster.folder().join(name);
        let file = fs::File::create(&path).unwrap();
        (0..mibs).for_each(|mib| file.write_all_at(&[byte; 4096], mib * MIB).unwrap());
        file.write_all_at(&[1; 4096], 200 * MIB).unwrap();
        path.display().to_string()
    };
    // An import that is not refused hangs.
    let refused = Command::new("timeout")
        .arg(WITHIN.as_secs().to_string())
        .arg(binary::ashlar())
        .args(["volume", "import", &image("large.img", 200, 1), "--name", "large"])
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("the copy has 200"), "{said}");
    assert_eq!(cluster.json("volume list")["volumes"], json!([]));

    cluster.line(&format!("volume import {} --name zeros", image("zeros.img", 200, 0)));
    cluster.line("volume clone zeros small --wait");
    cluster.line("volume delete zeros --wait");
    cluster.line("volume delete small --wait");
    cluster.line(&format!("volume import {} --name half", image("half.img", 64, 1)));
    cluster.line("snapshot create half --name backup");
    for line in [
        "volume create copy --from-snapshot half@backup --dry-run",
        "volume create copy --from-snapshot half@backup",
        "volume clone half copy",
    ] {
        cluster.refuses(line, "the copy has 65 MiB of data");
    }
    assert_eq!(cluster.json("volume list")["volumes"].as_array().unwrap().len(), 1);
}
