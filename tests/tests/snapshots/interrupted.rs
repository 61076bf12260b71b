//! Uploads that hang, are killed, or fail for a while.

use super::bad_days::worker;
use super::*;
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use std::path::Path;

/// Makes reads of a pack hang, and returns what mends it.
pub(super) fn stall(pack: &Path) -> impl FnOnce() {
    let bytes = fs::read(pack).unwrap();
    fs::remove_file(pack).unwrap();
    nix::unistd::mkfifo(pack, Mode::S_IRWXU).unwrap();
    move || fs::remove_file(pack).and_then(|()| fs::write(pack, bytes)).unwrap()
}

#[test]
fn no_wait_cuts_beside_other_uploads_or_gives_up_within_its_timeout() {
    let cluster = small_zone();
    let db = volume(&cluster, "db", "8MiB");
    drop(stall(&snapshot_with_pack(&cluster, &db, 0, "first")));
    db.write(whole(1..2), 1, 1);
    let no_wait = |seconds: &str| {
        let mut command = cluster.command();
        command.args(["snapshot", "create", "db", "--no-wait", "--timeout", seconds]);
        let mut child = command.env("ASHLAR_DEV_DIR", cluster.folder()).spawn().unwrap();
        wait::until("the command to end", WITHIN, || child.try_wait().unwrap()).success()
    };
    // As many as a worker uploads at a time.
    assert!((0..4).all(|_| no_wait("60")));
    assert!(!no_wait("10"));
    let operations = json(&cluster, "operation list")["operations"].as_array().unwrap().clone();
    assert_eq!(operations.len(), 4, "the last is cancelled: {operations:?}");
}

#[test]
fn an_upload_whose_worker_is_killed_continues_from_what_is_stored() {
    let cluster = small_zone();
    let (db, repository) = (volume(&cluster, "db", "128MiB"), cluster.folder().join("snapshots"));
    let pack = snapshot_with_pack(&cluster, &db, 64, "first");
    let (mend, id) = (stall(&pack), listed(&cluster, "db")[0]["volume_id"].clone());
    let catalog = repository.join(format!("volumes/{}/catalog", id.as_str().unwrap()));
    // A version that is being written has a second name for a moment.
    let is_version = |file: &fs::DirEntry| !file.file_name().to_string_lossy().contains('#');
    let changes = || fs::read_dir(&catalog).unwrap().flatten().filter(is_version).count();
    let before = changes();
    db.write(whole(0..8).chain(whole(65..66)), 4, 1);
    let mut create = cluster.command();
    create
        .args(["snapshot", "create", "db", "--name", "second"])
        .env("ASHLAR_DEV_DIR", cluster.folder());
    let mut create = create.spawn().unwrap();
    wait::until("its beginning and a checkpoint", WITHIN, || {
        (changes() >= before + 2).then_some(())
    });
    mend();
    kill(worker(&cluster, "member-1"), Signal::SIGKILL).unwrap();
    assert!(create.wait().unwrap().success());
    let taken = json(&cluster, "snapshot show db@second");
    assert_eq!(taken["changed_bytes"], MIB, "the first segment is not sent again");
    let wanted: BTreeMap<_, _> = blocks(0..8, 1).into_iter().chain(blocks(64..66, 1)).collect();
    assert_eq!(versions(&cluster, "snapshot export db@latest"), wanted);
}

#[test]
fn a_scheduled_snapshot_that_has_failed_is_tried_again_with_the_retention_of_now() {
    let cluster = small_zone();
    json(&cluster, "volume create db --size 8MiB --wait");
    json(&cluster, "snapshot schedule set daily db --every 1d --keep 1");
    wait::until("the first snapshot", WITHIN, || listed(&cluster, "db").pop());
    json(&cluster, "snapshot schedule delete daily");
    // A file in the place of a folder fails every attempt.
    let names = cluster.folder().join("snapshots/names/db");
    fs::remove_dir_all(&names).and_then(|()| fs::write(&names, "")).unwrap();
    json(&cluster, "snapshot schedule set daily db --every 1d --keep 1");
    cluster.await_health("cannot write names/db", true);
    json(&cluster, "snapshot schedule set daily db --every 1d --keep 5");
    fs::remove_file(&names).unwrap();
    cluster.await_health("ZONE_SNAPSHOTS", false);
    assert_eq!(listed(&cluster, "db").len(), 2);
}

#[test]
fn a_restore_ends_when_its_volume_is_deleted_before_it_is_prepared() {
    let cluster = small_zone();
    json(&cluster, "volume create db --size 8MiB --wait");
    take(&cluster, "db");
    cluster.line("throttle set --api AttachVolume --rate 0 --for 10m");
    let request = ashlar_proto::v1::RestoreSnapshotRequest {
        snapshot: "db@latest".into(),
        name: "copy".into(),
        client_token: "once".into(),
        ..Default::default()
    };
    drop(crate::region_calls::client(&cluster).ask("restore", &request).unwrap());
    wait::until("the volume", WITHIN, || {
        (json(&cluster, "operation list")["operations"][0]["step"] == "prepare").then_some(())
    });
    cluster.line("volume delete copy");
    cluster.line("throttle clear api=AttachVolume");
    await_operations(&cluster, 0);
    assert!(listed(&cluster, "db")[0]["used_by"][0].is_null(), "it is still pinned");
}
