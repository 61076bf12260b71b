//! A repository that is damaged or gone, and a worker that dies.

use super::*;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::Path;

/// The member's only child.
pub(crate) fn worker(cluster: &Cluster, member: &str) -> Pid {
    wait::until("the worker to run", WITHIN, || {
        let threads = fs::read_dir(format!("/proc/{}/task", cluster.pid(member)?)).ok()?.flatten();
        let mut children =
            threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
        children.find_map(|child| child.trim().parse().ok()).map(Pid::from_raw)
    })
}

/// Swaps two paths at one stroke, as mounting and unmounting do.
pub(crate) fn exchange(one: impl AsRef<Path>, other: impl AsRef<Path>) {
    renameat2(AT_FDCWD, one.as_ref(), AT_FDCWD, other.as_ref(), RenameFlags::RENAME_EXCHANGE)
        .unwrap();
}

#[test]
fn each_failure_of_a_folder_is_named_and_fails_no_write() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    let (db, repository) = (volume(&cluster, "db", "64MiB"), cluster.folder().join("snapshots"));
    db.write(whole(0..2), 1, 1);
    take(&cluster, "db --name first");

    let pack = data_files(&repository)
        .into_iter()
        .max_by_key(|file| file.metadata().unwrap().len())
        .unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[100..200].fill(0x55);
    fs::write(&pack, bytes).unwrap();
    let image = cluster.folder().join("image");
    for line in ["verify db@first".to_owned(), format!("export db@first {}", image.display())] {
        let said = refused(&cluster, &format!("snapshot {line}"), 1);
        assert!(said.contains(pack.file_name().unwrap().to_str().unwrap()), "{said}");
    }
    assert!(!image.exists());
    assert!(json(&cluster, "snapshot show db@first")["damage"].is_string());
    assert_eq!(take(&cluster, "db")["changed_bytes"], 2 * MIB, "nothing builds on known damage");
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(0..2, 1));
    fs::write(&image, "mine").unwrap();
    refused(&cluster, &format!("snapshot export db@latest {}", image.display()), 4);
    assert_eq!(fs::read(&image).unwrap(), b"mine");

    // As if a mount were missing, also when the worker starts.
    let away = cluster.folder().join("away");
    fs::create_dir(&away).unwrap();
    exchange(&repository, &away);
    assert!(refused(&cluster, "snapshot create db", 4).contains("is a mount missing"));
    kill(worker(&cluster, "member-1"), Signal::SIGKILL).unwrap();
    assert!(refused(&cluster, "snapshot list", 4).contains("is a mount missing"));
    cluster.await_health("is a mount missing", true);
    db.write(whole(0..1), 1, 2);
    exchange(&repository, &away);
    assert_eq!(take(&cluster, "db")["changed_bytes"], MIB);
    cluster.await_health("is a mount missing", false);
    db.assert_content();
}

#[test]
fn a_share_that_goes_away_under_a_worker_is_neither_written_nor_taken_for_empty() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let [repository, away] = ["snapshots", "away"].map(|name| cluster.folder().join(name));
    take(&cluster, "demo");
    fs::create_dir(&away).unwrap();
    exchange(&repository, &away);
    assert!(refused(&cluster, "snapshot list", 4).contains("is a mount missing"));
    exchange(&repository, &away);
    assert_eq!(listed(&cluster, "demo").len(), 1);
    cluster.await_health("is a mount missing", false);
    exchange(&repository, &away);
    // The worker saves the list of volumes when that changes.
    json(&cluster, "volume create new --size 8MiB");
    cluster.await_health("is a mount missing", true);
    assert_eq!(fs::read_dir(&repository).unwrap().count(), 0);
}

#[test]
fn a_full_repository_is_still_restored_from_and_a_lost_upload_is_a_dead_letter() {
    use ashlar_tests::needs::{self, Need};
    if !needs::has_all("full repository", &[Need::Root, Need::Tool("mount")]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    let (db, repository) = (volume(&cluster, "db", "64MiB"), cluster.folder().join("snapshots"));
    db.write(whole(0..2), 1, 1);
    take(&cluster, "db");
    let script = "cp -a $0 $0.copy && mount -t tmpfs -o size=2m tmpfs $0 && cp -a $0.copy/. $0 && ! cp /dev/zero $0/full";
    assert!(
        std::process::Command::new("sh")
            .args(["-c", script])
            .arg(&repository)
            .output()
            .unwrap()
            .status
            .success()
    );
    kill(worker(&cluster, "member-1"), Signal::SIGKILL).unwrap();
    json(&cluster, "volume create again --from-snapshot db@latest --wait");
    assert_eq!(versions(&cluster, "volume export again"), blocks(0..2, 1));

    // Room for the catalog, but not for a pack.
    let full = fs::OpenOptions::new().write(true).open(repository.join("full")).unwrap();
    full.set_len(full.metadata().unwrap().len() - 32 * 1024).unwrap();
    db.write(whole(0..32), 4, 2);
    assert!(refused(&cluster, "snapshot create db --no-recut", 4).contains("No space left"));
    cluster.await_health("ZONE_DEAD_LETTERS", true);
    let dead = json(&cluster, "operation list --dead-letters")["operations"][0]["id"].clone();
    json(&cluster, &format!("operation discard {}", dead.as_str().unwrap()));
    cluster.await_health("ZONE_DEAD_LETTERS", false);
}

#[test]
fn a_throttle_stops_snapshot_calls_of_one_caller() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    json(&cluster, "throttle set --api ListSnapshots --caller batch --rate 0 --reason runaway");
    wait::until("the caller to be refused", WITHIN, || {
        let mut list = std::process::Command::new(ashlar_tests::binary::ashlar());
        list.args(["snapshot", "list"]).env("ASHLAR_DEV_DIR", cluster.folder());
        let done = list.env("ASHLAR_CALLER", "batch").output().unwrap();
        (done.status.code() == Some(5) && String::from_utf8_lossy(&done.stderr).contains("runaway"))
            .then_some(())
    });
    take(&cluster, "demo");
}
