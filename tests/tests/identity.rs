//! Folders that are not what a member or node left there: missing mounts, failed disks, copies, backups, and those of
//! another installation. Each is named, and nothing is overwritten.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use nix::sys::signal::Signal;

const WITHIN: Duration = Duration::from_secs(60);

/// Repeats a command until its output or error has these words.
pub(crate) fn wait_for_output(cluster: &Cluster, command: &[&str], words: &str) {
    wait::until_ok(&format!("{command:?} to say `{words}`"), WITHIN, || {
        let (_, output, error) = cluster.ashlar(command);
        let said = output + &error;
        if said.contains(words) { Ok(()) } else { Err(said) }
    });
}

pub(crate) fn wait_for_log(cluster: &Cluster, process: &str, words: &str) {
    let log = cluster.folder().join(format!("log/{process}.log"));
    wait::until(&format!("{process} to log `{words}`"), WITHIN, || {
        fs::read_to_string(&log).ok()?.contains(words).then_some(())
    });
}

fn data(cluster: &Cluster, path: &str) -> PathBuf {
    cluster.folder().join("data").join(path)
}

fn while_stopped(cluster: &Cluster, process: &str, change: impl FnOnce()) {
    cluster.must(&["dev", "stop", process]);
    wait::until("it to have ended", WITHIN, || cluster.pid(process).is_none().then_some(()));
    change();
    cluster.must(&["dev", "start", process]);
}

fn run(program: &str, option: &str, paths: &[&Path]) {
    assert!(Command::new(program).arg(option).args(paths).status().unwrap().success());
}

fn swap(one: &Path, other: &Path) {
    let aside = one.with_extension("aside");
    for (from, to) in [(one, &*aside), (other, one), (&aside, other)] {
        fs::rename(from, to).unwrap();
    }
}

#[test]
fn a_failed_disk_is_named_everywhere_until_it_is_replaced() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--stores", "2"]);
    let store = data(&cluster, "node-2/store-2");
    fs::remove_dir_all(&store).unwrap();
    let named = format!("node-2 cannot use its store in {}", store.display());
    for command in [&["health"][..], &["status"], &["events"], &["node", "show", "2"]] {
        wait_for_output(&cluster, command, &named);
    }
    cluster.kill("member-1");
    wait_for_output(&cluster, &["health"], &named);
    while_stopped(&cluster, "node-2", || ());
    wait_for_output(&cluster, &["events"], "no longer has a failed store");
    wait_for_output(&cluster, &["status"], "zone a: ok");
}

#[test]
fn a_missing_mount_is_refused_by_name_and_an_empty_disk_is_accepted() {
    if !needs::has_all("identity", &[Need::Root, Need::Tool("mount")]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    let [store, disk, empty] = ["node-1/store", "disk", "empty"].map(|path| data(&cluster, path));
    let node = || cluster.must_status()["nodes"][0].clone();
    let before = node();
    for other in ["node-2", "node-3", "node-4"] {
        while_stopped(&cluster, other, || cluster.configure(other, "readopt_window_seconds", 600));
    }
    while_stopped(&cluster, "node-1", || {
        fs::create_dir(&disk).unwrap();
        swap(&store, &disk);
        run("mount", "--bind", &[&disk, &store]);
    });
    wait::until("it to register", WITHIN, || (node()["start"] != before["start"]).then_some(()));
    cluster.wait_whole(WITHIN);
    while_stopped(&cluster, "node-1", || {
        run("umount", "-l", &[&store]);
        // However the folder is spelled.
        let config = cluster.folder().join("config/node-1.toml");
        fs::write(&config, fs::read_to_string(&config).unwrap().replace("/store\"", "/store/\""))
            .unwrap();
    });
    wait_for_output(&cluster, &["health"], &format!("{} is not mounted", store.display()));
    assert_eq!(fs::read_dir(&store).unwrap().count(), 0);
    wait::until("its replicas to be rebuilt", WITHIN, || (node()["replicas"] == 0).then_some(()));
    fs::create_dir(&empty).unwrap();
    while_stopped(&cluster, "node-1", || run("mount", "--bind", &[&empty, &store]));
    wait_for_output(&cluster, &["status"], "zone a: ok");
    assert_ne!(node()["stores"][0]["id"], before["stores"][0]["id"]);
}

#[test]
fn folders_of_another_installation_or_member_are_named_and_left_alone() {
    let kept = tempfile::tempdir().unwrap();
    let foreign = kept.path().join("data");
    {
        let mut other = Cluster::start(&["--no-mount"]);
        other.stop();
        fs::rename(data(&other, ""), &foreign).unwrap();
    }
    let cluster = Cluster::start(&["--no-mount"]);
    let superblock = || fs::read(foreign.join("node-1/store/super")).unwrap();
    let before = superblock();
    for (process, folder, words) in [
        ("node-1", "node-1/store", "it belongs to installation"),
        ("node-2", "node-2", "the node's data belongs to installation"),
        ("member-3", "member-3", "its folder belongs to another installation"),
    ] {
        let exchange = || swap(&data(&cluster, folder), &foreign.join(folder));
        while_stopped(&cluster, process, exchange);
        wait_for_output(&cluster, &["status"], words);
        while_stopped(&cluster, process, exchange);
        wait_for_output(&cluster, &["status"], "zone a: ok");
    }
    assert!(superblock() == before);
    while_stopped(&cluster, "member-2", || {
        swap(&data(&cluster, "member-2"), &foreign.join("member-1"))
    });
    wait_for_log(&cluster, "member-2", "it belongs to another member");
}

#[test]
fn a_restored_control_plane_decides_nothing_until_it_is_rescued() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    cluster.must(&["volume", "create", "old", "--size", "1MiB", "--wait"]);
    let (member, backup) = (data(&cluster, "member-1"), data(&cluster, "backup"));
    while_stopped(&cluster, "member-1", || run("cp", "-a", &[&member, &backup]));
    cluster.wait_whole(WITHIN);
    while_stopped(&cluster, "node-1", || {
        wait_for_output(&cluster, &["health"], "ZONE_CHUNKS_WHOLE")
    });
    cluster.wait_whole(WITHIN);
    // It commits a change and begins another term before any node returns.
    let nodes = ["node-1", "node-2", "node-3", "node-4"];
    while_stopped(&cluster, "member-1", || {
        swap(&member, &backup);
        nodes.iter().for_each(|node| cluster.signal(node, Signal::SIGSTOP));
    });
    cluster.must(&["remirror", "limit", "--clear"]);
    while_stopped(&cluster, "member-1", || ());
    nodes.iter().for_each(|node| cluster.signal(node, Signal::SIGCONT));
    wait_for_output(&cluster, &["health"], "ZONE_ROLLED_BACK");
    let create = ["volume", "create", "new", "--size", "64MiB"];
    wait_for_output(&cluster, &[&create[..], &["--timeout", "1"]].concat(), "RESCUE_PENDING");
    let config = cluster.folder().join("config/member-1.toml");
    while_stopped(&cluster, "member-1", || {
        cluster.must(&[
            "controlplane",
            "rescue",
            "--rolled-back",
            "--config",
            config.to_str().unwrap(),
        ]);
    });
    cluster.must(&["controlplane", "resume"]);
    wait_for_output(&cluster, &["status"], "zone a: ok");
    cluster.must(&create);
    let image = data(&cluster, "old.img").display().to_string();
    cluster.must(&["volume", "export", "old", &image]);
    cluster.must(&["volume", "import", &image, "--name", "again"]);
}
