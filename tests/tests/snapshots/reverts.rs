//! The way back: reverts of both kinds with their undos, and what interrupts a revert or a flattening.

use super::bad_days::{exchange, worker};
use super::interrupted::stall;
use super::*;
use ashlar_tests::nbd::NbdDaemon;
use ashlar_tests::needs::{self, Need};
use nix::sys::signal::{Signal, kill};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

fn detach(cluster: &Cluster, name: &str, load: VolumeLoad) {
    drop(load);
    cluster.line(&format!("detach {name} --force"));
}

/// Writes a version to these MiB of a detached volume.
fn write(cluster: &Cluster, name: &str, mibs: &[u64], version: u8) {
    let load = VolumeLoad::attach(cluster, name);
    load.write(mibs.iter().flat_map(|mib| whole(*mib..mib + 1)), 2, version);
    detach(cluster, name, load);
}

#[track_caller]
fn assert_holds(cluster: &Cluster, name: &str, mibs: &[u64], version: u8) {
    let wanted: BTreeMap<_, _> =
        mibs.iter().flat_map(|mib| blocks(*mib..mib + 1, version)).collect();
    assert!(
        versions(cluster, &format!("volume export {name}")) == wanted,
        "{name} lacks version {version}"
    );
}

fn spawn(cluster: &Cluster, line: &str) -> Child {
    let mut command = cluster.command();
    command.args(line.split(' ')).env("ASHLAR_DEV_DIR", cluster.folder());
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

fn interrupt(mut command: Child) {
    command.kill().and_then(|()| command.wait()).unwrap();
}

/// The volume `db` has version 2 in three MiB, and its snapshot `good` version 1 in two. Returns the pack of the last.
fn overwritten(cluster: &Cluster) -> PathBuf {
    let db = volume(cluster, "db", "68MiB");
    snapshot_with_pack(cluster, &db, 0, "half");
    let pack = snapshot_with_pack(cluster, &db, 64, "good");
    db.write([0, 64, 66].into_iter().flat_map(|mib| whole(mib..mib + 1)), 2, 2);
    detach(cluster, "db", db);
    pack
}

/// Waits until a revert of `db` hangs in the second segment, and kills its command. Returns the operation.
fn await_halfway(cluster: &Cluster, command: Child) -> String {
    let operation = wait::until("the first segment to be reverted", WITHIN, || {
        let listed = json(cluster, "operation list")["operations"][0].clone();
        let is_halfway = listed["step"] == "revert" && listed["done"].as_u64() >= Some(64 * MIB);
        is_halfway.then(|| listed["id"].as_str().unwrap().to_owned())
    });
    interrupt(command);
    operation
}

#[test]
fn a_revert_changes_only_the_volume_that_has_the_name_now_and_says_what_it_has_used() {
    if !needs::has_all("revert by name", &[Need::Tool("qemu-io")]) {
        return;
    }
    let cluster = small_zone();
    cluster.line("volume recycle-bin 1h");
    let old = json(&cluster, "volume create db --size 8MiB --encrypted --wait")["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let image = cluster.folder().join("image");
    let fill = |byte: u8, offsets: &[u32]| {
        let daemon = NbdDaemon::new(&cluster, "db");
        let mut qemu = Command::new("qemu-io");
        qemu.args(offsets.iter().map(|offset| format!("--cmd=write -P {byte} {offset} 4k")));
        let uri = format!("nbd+unix:///?socket={}", daemon.socket.display());
        assert!(qemu.args(["-f", "raw", &uri]).output().unwrap().status.success());
        cluster.line("detach db");
    };
    let first_bytes = |name: &str| {
        fs::remove_file(&image).ok();
        cluster.line(&format!("volume export {name} {}", image.display()));
        let content = fs::read(&image).unwrap();
        [content[0], content[4096], content[8192]]
    };
    // The hole between them is later reverted together with these blocks.
    fill(1, &[0, 8192]);
    let monday = take(&cluster, "db --name monday")["id"].as_str().unwrap().to_owned();
    fill(5, &[0, 4096, 8192]);
    take(&cluster, "db --local --name friday");
    fill(7, &[0]);
    for _ in 0..2 {
        assert!(
            cluster.line("volume revert db@latest").contains("the local snapshot db@friday of 20")
        );
        assert_eq!(first_bytes("db"), [5; 3], "neither the older backup nor an undo is the latest");
    }

    cluster.line("volume delete db");
    cluster.line("volume create db --size 8MiB --wait");
    cluster.line(&format!("volume undelete {old} --name rescued"));
    let new = json(&cluster, "volume show db")["id"].as_str().unwrap().to_owned();
    let said = refused(&cluster, "volume revert db@monday", 4);
    assert!(said.contains(&old) && said.contains(&new) && said.contains("rescued"), "{said}");
    let plan = cluster.line(&format!("volume revert {monday} --dry-run"));
    assert!(
        plan.contains("rescued would be reverted") && plan.contains("rescued@undo-3"),
        "{plan}"
    );
    assert_eq!(first_bytes("rescued"), [5; 3]);
    cluster.line(&format!("volume revert {monday}"));
    assert_eq!(first_bytes("rescued"), [1, 0, 1]);
}

#[test]
fn a_revert_from_the_repository_outlives_its_command_its_worker_and_a_purge_and_can_be_undone() {
    let cluster = small_zone();
    let pack = overwritten(&cluster);
    let mend = stall(&pack);
    let operation = await_halfway(&cluster, spawn(&cluster, "volume revert db@good"));

    assert_eq!(json(&cluster, "volume show db")["state"], "reverting");
    assert_eq!(json(&cluster, "volume list --filter state=reverting")["volumes"][0]["name"], "db");
    cluster.await_health(&format!("ashlar operation cancel {operation}"), true);
    for line in [
        "attach db --read-only",
        "attach db --force",
        "snapshot create db --local",
        "volume revert db@half",
    ] {
        cluster.refuses(line, "db is being reverted");
    }
    cluster.refuses("snapshot delete db@undo-1", "the way back");
    cluster.refuses("snapshot create db --no-recut", "reverted in part");
    // What retention does to a snapshot.
    cluster.line("snapshot delete db@good --purge");

    cluster.line("dev kill member-1");
    mend();
    cluster.line("dev start member-1");
    cluster.await_health("ZONE_REVERTS", false);
    assert_holds(&cluster, "db", &[0, 64], 1);
    assert!(cluster.line("events").contains("db was reverted, and can be used again"));
    assert_eq!(take(&cluster, "db")["grade"], "consistent");
    wait::until("the snapshot to be unpinned and purged", WITHIN, || {
        listed(&cluster, "db --deleted").is_empty().then_some(())
    });
    cluster.line("volume revert db@undo-1");
    assert_holds(&cluster, "db", &[0, 64, 66], 2);
}

#[test]
fn a_revert_that_is_cancelled_or_meets_damage_or_a_reader_leaves_the_old_content() {
    let cluster = small_zone();
    let pack = overwritten(&cluster);
    let mend = stall(&pack);
    let operation = await_halfway(&cluster, spawn(&cluster, "volume revert db@good"));
    let [repository, away] = ["snapshots", "away"].map(|name| cluster.folder().join(name));
    fs::create_dir(&away).unwrap();
    exchange(&repository, &away);
    cluster.await_health("is a mount missing", true);
    cluster.line(&format!("operation cancel {operation}"));
    cluster.await_health("ZONE_REVERTS", false);
    assert_holds(&cluster, "db", &[0, 64, 66], 2);
    exchange(&repository, &away);
    mend();
    cluster.await_health("is a mount missing", false);

    cluster.line("attach db --read-only --no-fuse");
    cluster.refuses("volume revert db@good", "is reading the volume");
    // A new leader has not heard of the reader yet.
    cluster.line("dev kill member-1");
    cluster.line("dev start member-1");
    cluster.refuses("--timeout 60 volume revert db@good", "is reading the volume");
    cluster.line("detach db");

    let mut bytes = fs::read(&pack).unwrap();
    bytes[100..200].fill(0x55);
    fs::write(&pack, bytes).unwrap();
    let said = refused(&cluster, "volume revert db@good", 1);
    assert!(said.contains("REPOSITORY_DAMAGED") && said.contains("has its old content"), "{said}");
    assert_holds(&cluster, "db", &[0, 64, 66], 2);
    cluster.refuses_soon("volume revert db@good --dry-run", "the snapshot is damaged");
}

#[test]
fn a_volume_that_was_left_half_reverted_without_an_undo_is_used_only_after_another_revert() {
    let cluster = small_zone();
    let pack = overwritten(&cluster);
    // The snapshot is verified first, so its pack may hang only after that.
    cluster.line("throttle set --api AttachVolume --rate 0 --for 10m");
    let command = spawn(&cluster, "volume revert db@good --no-undo");
    wait::until("the verification", WITHIN, || {
        (json(&cluster, "operation list")["operations"][0]["step"] == "revert").then_some(())
    });
    let mend = stall(&pack);
    cluster.line("throttle clear api=AttachVolume");
    let operation = await_halfway(&cluster, command);
    cluster.line(&format!("operation cancel {operation}"));
    cluster.await_health("no operation continues that", true);
    cluster.refuses("attach db --force", "db is reverted in part");
    mend();
    assert_eq!(take(&cluster, "db --from-any-committed")["grade"], "partial");
    assert!(cluster.line("volume revert db@half").contains("no undo was saved"));
    assert_holds(&cluster, "db", &[0], 1);
}

#[test]
fn a_machine_that_is_reset_again_and_again_keeps_its_first_undo_and_its_last_two() {
    let cluster = small_zone();
    cluster.line("volume create db --size 4MiB --wait");
    take(&cluster, "db --local --name clean");
    let mut said = String::new();
    for version in 1..=5 {
        write(&cluster, "db", &[0], version);
        said = cluster.line("volume revert db@clean");
    }
    assert!(said.contains("db@undo-3 from") && said.contains("was deleted"), "{said}");
    let names =
        Vec::from_iter(listed(&cluster, "db").into_iter().map(|snapshot| snapshot["name"].clone()));
    assert_eq!(names, ["clean", "undo-1", "undo-4", "undo-5"]);
    cluster.line("volume revert db@undo-1");
    assert_holds(&cluster, "db", &[0], 1);
}

#[test]
fn a_flattening_outlives_its_command_and_its_worker_in_a_zone_without_a_repository() {
    let cluster = small_zone();
    let file = cluster.folder().join("config/member-1.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.split("[snapshots]").next().unwrap()).unwrap();
    cluster.line("dev stop member-1");
    cluster.line("dev start member-1");
    cluster.line("volume create image --size 8MiB --wait");
    write(&cluster, "image", &[0, 5], 1);
    cluster.line("volume clone --linked image vm");
    cluster.line("throttle set --api FinishFlatten --rate 0 --for 10m");
    let command = spawn(&cluster, "volume flatten vm");
    wait::until("the operation to run", WITHIN, || {
        let listed = &json(&cluster, "operation list")["operations"][0];
        (listed["kind"] == "volume-flatten" && listed["state"] == "running").then_some(())
    });
    interrupt(command);
    kill(worker(&cluster, "member-1"), Signal::SIGKILL).unwrap();
    cluster.line("throttle clear api=FinishFlatten");
    wait::until("the link to end", WITHIN, || {
        json(&cluster, "volume show vm")["linked_to"].is_null().then_some(())
    });
    cluster.line("volume delete image --purge");
    assert_holds(&cluster, "vm", &[0, 5], 1);
    cluster.await_health("ZONE_REPOSITORY", false);
}

#[test]
fn the_undo_of_a_revert_from_the_repository_never_takes_the_lane_that_its_roll_back_needs() {
    let cluster = small_zone();
    cluster.line("volume create db --size 4MiB --wait");
    take(&cluster, "db --name good");
    take(&cluster, "db --local --name here");
    // Each clone keeps the lane of an undo that is no longer listed.
    for nth in 1..=49 {
        cluster.line("volume revert db@here");
        cluster.line(&format!("volume clone --linked db@undo-{nth} clone-{nth}"));
    }
    cluster.refuses("volume revert db@good", "flatten clones");
    cluster.line("volume revert db@here");
}
