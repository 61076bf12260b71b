//! Snapshots as users take and restore them.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

pub(crate) mod bad_days;
mod damage;
mod forgotten_finish;
mod identity;
mod interrupted;
mod kinds;
mod library;
mod renames;
mod reverts;
mod s3;
mod speed;
mod stuck;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{BLOCK, MIB, VolumeLoad, last_blocks, whole};
use ashlar_tests::{sized, wait};
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(120);

/// Runs a command line whose words have no blanks, and returns its JSON.
pub(crate) fn json(cluster: &Cluster, line: &str) -> Value {
    let words: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
    serde_json::from_str(&cluster.must(&words)).unwrap()
}

/// Runs one that must fail with this exit code, and returns its error.
fn refused(cluster: &Cluster, line: &str, wanted: i32) -> String {
    let (code, output, error) = cluster.answer(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(code, wanted, "{line}: {output}{error}");
    error
}

fn take(cluster: &Cluster, arguments: &str) -> Value {
    json(cluster, &format!("snapshot create {arguments}"))["snapshots"][0].clone()
}

pub(crate) fn listed(cluster: &Cluster, arguments: &str) -> Vec<Value> {
    json(cluster, format!("snapshot list {arguments}").trim_end())["snapshots"]
        .as_array()
        .unwrap()
        .clone()
}

fn volume(cluster: &Cluster, name: &str, size: &str) -> VolumeLoad {
    json(cluster, &format!("volume create {name} --size {size} --zone a --wait"));
    VolumeLoad::attach(cluster, name)
}

/// The versions that [`VolumeLoad`] has written, by block, in what `export FILE` gives.
pub(crate) fn versions(cluster: &Cluster, export: &str) -> BTreeMap<u64, u8> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("image");
    json(cluster, &format!("{export} {}", file.display()));
    let image = fs::read(&file).unwrap();
    let mut versions = BTreeMap::new();
    for (number, block) in (0..).zip(image.chunks(4096)).filter(|(_, block)| *block != [0; 4096]) {
        let word = number << 8 | u64::from(block[0]);
        assert!(block == word.to_le_bytes().repeat(512), "block {number} is torn or misplaced");
        versions.insert(number, block[0]);
    }
    assert!(
        file.metadata().unwrap().blocks() * 512 <= versions.len() as u64 * BLOCK + 4 * MIB,
        "it is sparse"
    );
    versions
}

pub(crate) fn blocks(mibs: std::ops::Range<u64>, version: u8) -> BTreeMap<u64, u8> {
    (mibs.start * 256..mibs.end * 256).map(|block| (block, version)).collect()
}

/// Runs `work` beside a writer, which ends when `stop` is set.
pub(crate) fn beside<T: Send>(
    write: impl FnOnce() -> T + Send,
    stop: &AtomicBool,
    work: impl FnOnce(),
) {
    std::thread::scope(|scope| {
        scope.spawn(write);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        stop.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}

/// The files that hold packs and manifests.
pub(crate) fn data_files(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = paths.flat_map(|path| if path.is_dir() { data_files(&path) } else { vec![path] });
    files.filter(|path| path.to_string_lossy().contains("/data/")).collect()
}

/// A zone of one member and three nodes.
fn small_zone() -> Cluster {
    Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"])
}

/// The option with which a command works on the zone's repository itself.
fn direct(cluster: &Cluster) -> String {
    format!("--repository {}", cluster.folder().join("snapshots").display())
}

/// Writes a MiB of the volume `db`, takes a snapshot, and returns the pack of that MiB.
fn snapshot_with_pack(
    cluster: &Cluster,
    db: &VolumeLoad,
    mib: u64,
    name: &str,
) -> std::path::PathBuf {
    let files = || data_files(&cluster.folder().join("snapshots"));
    let before = files();
    db.write(whole(mib..mib + 1), 1, 1);
    take(cluster, &format!("db --name {name}"));
    let new = files().into_iter().filter(|file| !before.contains(file));
    new.max_by_key(|file| file.metadata().unwrap().len()).unwrap()
}

#[test]
fn snapshots_are_incremental_and_outlive_their_volume_and_its_zone() {
    let cluster =
        Cluster::start_region(&["--zones", "2", "--nodes", "3", "--members", "1", "--no-mount"]);
    let db = volume(&cluster, "db", "200MiB");
    db.write(whole(62..66).chain(whole(199..200)), 4, 1);
    let first = take(&cluster, "db --name first");
    assert_eq!(
        (&first["grade"], &first["changed_bytes"]),
        (&"consistent".into(), &(5 * MIB).into())
    );
    assert!(first["uploaded_bytes"].as_u64().unwrap() < MIB, "it is compressed");
    db.write(last_blocks(63..65), 1, 2);
    db.discard(199..200);
    assert_eq!(take(&cluster, "db")["changed_bytes"], 2 * BLOCK);
    assert!(refused(&cluster, "snapshot create db --name first", 4).contains("is named first"));
    let diff = json(&cluster, "snapshot diff db@first db@latest");
    assert_eq!(diff["ranges"].as_array().unwrap().len(), 3);
    assert_eq!(
        diff["ranges"][2],
        serde_json::json!({"offset": 199 * MIB, "length": MIB, "hole": true})
    );
    let mut wanted = blocks(62..66, 1);
    wanted.extend([(64 * 256 - 1, 2), (65 * 256 - 1, 2)]);

    json(&cluster, "volume clone db twin");
    wait::until("the clone's snapshot to be gone", WITHIN, || {
        listed(&cluster, "--deleted").is_empty().then_some(())
    });
    assert_eq!(versions(&cluster, "volume export twin"), wanted);
    json(&cluster, "volume delete db --force");
    cluster.must(&["dev", "kill", "a-member-1", "a-node-1", "a-node-2", "a-node-3"]);
    json(&cluster, "snapshot verify db@first");
    json(&cluster, "snapshot delete db@first");
    assert!(
        refused(&cluster, "volume create old --zone b --from-snapshot db@first", 4)
            .contains("undelete")
    );
    json(&cluster, "snapshot undelete db@first");
    // Zone a may have a local snapshot of that name, which the user may mean.
    let id = first["id"].as_str().unwrap();
    cluster.refuses("snapshot delete db@first --purge", id);
    json(&cluster, &format!("snapshot delete {id} --purge"));
    refused(&cluster, "snapshot show db@local-1", 6);
    let (_, _, warning) = cluster.answer(&["snapshot", "show", "db@latest"]);
    assert!(warning.contains("local snapshots could not be searched"), "{warning}");
    assert_eq!(versions(&cluster, "snapshot export db@latest"), wanted);
    json(&cluster, "volume create again --zone b --from-snapshot db@latest --dry-run");
    json(&cluster, "volume create again --zone b --from-snapshot db@latest --wait");
    assert_eq!(versions(&cluster, "volume export b/again"), wanted);

    let last = listed(&cluster, "db").remove(0);
    json(&cluster, &format!("snapshot delete {} --purge", last["id"].as_str().unwrap()));
    let repository = cluster.folder().join("snapshots");
    wait::until("the space to be freed", WITHIN, || {
        data_files(&repository).is_empty().then_some(())
    });
    assert_eq!(listed(&cluster, "--deleted"), [Value::Null; 0]);
}

/// One writer goes round all chunks of two volumes, and waits for each write. So a power cut leaves a prefix.
#[test]
fn a_group_is_one_moment_while_writes_go_on_and_nodes_die() {
    let cluster = Cluster::start(&["--no-mount"]);
    let loads = ["data", "log"].map(|name| volume(&cluster, name, "128MiB"));
    let (stop, acknowledged) =
        (AtomicBool::new(false), || loads.iter().map(VolumeLoad::written).sum::<u64>());
    let mut bounds = Vec::new();
    let write = || {
        for nth in (0..4 * 16_384).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let offset = (nth / 2 % 2 * 16_384 + nth / 4) * BLOCK;
            loads[(nth % 2) as usize].write(std::iter::once(offset..offset + BLOCK), 1, 1);
        }
    };
    beside(write, &stop, || {
        for round in 0..sized(4, 40) {
            if round % 2 == 1 {
                cluster.kill(&format!("node-{}", round / 2 % 4 + 1));
            }
            let before = acknowledged();
            take(&cluster, &format!("--group data log --name {round}"));
            bounds.push(before..=acknowledged() + 1);
            cluster.wait_whole(WITHIN);
        }
    });
    for (round, bounds) in bounds.iter().enumerate() {
        let of = |(name, side): (&str, u64)| {
            let found = versions(&cluster, &format!("snapshot export {name}@{round}"));
            found.into_keys().map(move |block| block % 16_384 * 4 + block / 16_384 * 2 + side)
        };
        let mut writes: Vec<u64> = [("data", 0), ("log", 1)].into_iter().flat_map(of).collect();
        writes.sort_unstable();
        assert!(writes.iter().copied().eq(0..writes.len() as u64), "snapshot {round} is no prefix");
        assert!(bounds.contains(&(writes.len() as u64)), "{} writes, not {bounds:?}", writes.len());
    }
}

#[test]
fn a_schedule_takes_snapshots_and_keeps_the_newest() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    volume(&cluster, "db", "64MiB").write(whole(0..1), 1, 1);
    take(&cluster, "db --name by-hand");
    json(&cluster, "snapshot schedule set often db demo --every 1s --keep 2");
    json(&cluster, "volume delete demo --force");
    let mut seen = std::collections::BTreeSet::new();
    wait::until("four scheduled snapshots, of which two are left", WITHIN, || {
        // If a run came before the deletion, the last whole group stays too.
        let (all, groups): (Vec<_>, Vec<_>) =
            listed(&cluster, "db").into_iter().partition(|one| one["group"][0].is_null());
        assert_eq!(all[0]["name"], "by-hand");
        seen.extend(all.iter().map(|one| one["id"].to_string()));
        (seen.len() >= 5 && all.len() == 3 && groups.len() <= 1).then_some(())
    });
    assert!(cluster.must(&["snapshot", "schedule", "list"]).contains("often"));
    json(&cluster, "snapshot schedule delete often");
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(0..1, 1));
}

#[test]
fn a_volume_that_is_still_being_restored_has_snapshots_too() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    volume(&cluster, "db", "128MiB").write(whole(0..2).chain(whole(100..102)), 2, 1);
    take(&cluster, "db");
    // Without its packs, the fill cannot begin.
    let files = data_files(&cluster.folder().join("snapshots"));
    let hidden: Vec<_> = files
        .iter()
        .filter(|file| file.metadata().unwrap().len() > 4096)
        .map(|file| (file, fs::read(file).unwrap()))
        .collect();
    hidden.iter().for_each(|(file, _)| fs::remove_file(file).unwrap());
    json(&cluster, "volume create copy --from-snapshot db@latest");
    let copy = VolumeLoad::attach(&cluster, "copy");
    copy.write(whole(1..2), 1, 2);
    copy.discard(101..102);
    cluster.await_health("is missing", true);
    // It stays attached to a client that is gone, so nobody fills it.
    drop(copy);
    hidden.iter().for_each(|(file, bytes)| fs::write(file, bytes).unwrap());
    let snapshot = take(&cluster, "copy");
    assert!(json(&cluster, "volume show copy")["restore"].is_object());
    assert_eq!(snapshot["size_bytes"], 128 * MIB);
    let wanted = [blocks(0..1, 1), blocks(1..2, 2), blocks(100..101, 1)].into_iter().flatten();
    assert_eq!(versions(&cluster, "snapshot export copy@latest"), wanted.collect());
}

#[test]
fn a_volume_undeleted_into_another_project_has_snapshots_by_each_name_and_no_schedule() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    let run = |lines: &[&str]| lines.iter().for_each(|line| drop(cluster.line(line)));
    run(&[
        "volume recycle-bin 1h",
        "volume create shop.db --size 8MiB --wait",
        "volume create shop.wal --size 8MiB --wait",
        "snapshot create shop.db --name one",
    ]);
    // The first runs of the schedules wait until the volume has moved.
    let worker = bad_days::worker(&cluster, "member-1");
    nix::sys::signal::kill(worker, nix::sys::signal::SIGSTOP).unwrap();
    run(&[
        "snapshot schedule set shop.daily shop.db --every 1d --keep 2",
        "snapshot schedule set shop.both shop.db shop.wal --every 1d --keep 2",
    ]);
    let table = cluster.line("snapshot schedule list");
    await_operations(&cluster, 2);
    run(&["volume delete shop.db", "volume undelete shop.db --name bank.db"]);
    nix::sys::signal::kill(worker, nix::sys::signal::SIGCONT).unwrap();
    take(&cluster, "bank.db --name two");
    await_operations(&cluster, 0);
    for (volume, name) in [("bank.db", "two"), ("shop.db", "one")] {
        let all = listed(&cluster, volume);
        assert_eq!(all.len(), 1, "{all:?}");
        assert_eq!(json(&cluster, &format!("snapshot show {volume}@latest"))["name"], name);
    }
    assert_eq!(listed(&cluster, "shop.wal").len(), 1);
    assert!(!cluster.line("snapshot schedule list").contains("shop.daily"));
    assert_eq!(
        table
            .lines()
            .filter(|line| line.ends_with("shop.db") || line.ends_with("shop.wal"))
            .count(),
        3,
        "{table}"
    );
}

/// Waits until this many are unfinished.
fn await_operations(cluster: &Cluster, count: usize) {
    wait::until_ok(&format!("{count} operations"), WITHIN, || {
        let all = json(cluster, "operation list")["operations"].take();
        if all.as_array().unwrap().len() == count { Ok(()) } else { Err(all) }
    });
}
