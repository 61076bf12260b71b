//! A script that mounts, attaches or does the opposite can run twice. Where the state differs from the request, the error says how.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::process::Command;

use ashlar_tests::cluster::{Cluster, is_mounted};
use ashlar_tests::needs::{self, Need};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// Runs a command twice. Only the first run changes anything.
fn twice(cluster: &Cluster, line: &str) {
    let unchanged = [(); 2].map(|()| cluster.json(line)["unchanged"].clone());
    assert_eq!(unchanged, [Value::Null, Value::Bool(true)], "{line}");
}

#[test]
fn mounts_and_their_opposites_succeed_twice_and_name_a_conflict() {
    if !needs::has_all("repeated mounts", needs::MOUNT) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let folder = cluster.folder().join("srv/a");
    let place = folder.display();
    for name in ["a", "b"] {
        cluster.line(&format!("volume create {name} --size 64MiB --wait"));
    }
    let mount = format!("mount a {place} --mkfs ext4 --options nodev");
    twice(&cluster, &mount);
    fs::create_dir(folder.join("data")).unwrap();
    cluster.line(&mount);
    assert!(folder.join("data").exists(), "the volume was formatted again");

    let occupied = format!("volume a is already mounted on {place} (ext4, rw, nodev)");
    for other in ["--read-only", "--mkfs xfs", "--options user", "--mkfs ext4 --overwrite"] {
        cluster.refuses(&format!("mount a {place} {other}"), &occupied);
    }
    cluster.refuses(&format!("mount b {place} --mkfs ext4"), &occupied);
    cluster.refuses(&format!("mount a {place}-2 -o json"), r#""reason":"ALREADY_MOUNTED""#);
    cluster.refuses("volume delete a", "and `ashlar detach a`; then repeat this command");
    cluster.refuses("detach a --dry-run", &format!("try: ashlar umount {place}"));
    for mistake in ["/data", "/..", "-3"] {
        cluster.refuses(&format!("umount {place}{mistake} -o json"), r#""reason":"NOT_FOUND""#);
    }
    let user = fs::File::open(&folder).unwrap();
    cluster.refuses("detach a", &format!("try: ashlar umount {place}, then ashlar detach a"));
    drop(user);

    twice(&cluster, &format!("umount {place}"));
    assert!(!is_mounted(&folder));
    cluster.refuses(&format!("umount {place} --force"), "mount");
    twice(&cluster, "detach a");
    cluster.refuses("detach c", "VOLUME_NOT_FOUND");

    let elsewhere = cluster.folder().join("other-host");
    let attach = format!("attach b --no-fuse --state {}", elsewhere.display());
    twice(&cluster, &attach);
    cluster.refuses(&format!("{attach} --read-only"), "differs in --read-only");
    cluster.refuses(&format!("{attach} --force"), "--force works only for a new attachment");
    let socket = cluster.folder().join("attach/b/nbd.sock");
    cluster.refuses(&format!("{attach} --nbd {}", socket.display()), "differs in --nbd");
    cluster.refuses("detach b", "it is attached to ");
    twice(&cluster, "detach b --force");
    cluster.refuses(&attach, "that attachment is fenced");
    cluster.line(&format!("detach b --state {}", elsewhere.display()));
    cluster.line("dev kill member-1");
    cluster.refuses("detach a", "whether another host has it is unknown");
}

#[test]
fn a_mount_or_attachment_that_cannot_serve_the_request_is_no_success() {
    if !needs::has_all("broken mounts", &[needs::MOUNT, &[Need::Tool("xfs_io")]].concat()) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let place = cluster.folder().join("place").display().to_string();
    cluster.line("volume create a --size 64MiB --wait");
    let mount = format!("mount a {place} --mkfs ext4");
    cluster.line(&mount);

    let daemon = i32::try_from(cluster.attached("a")["pid"].as_i64().unwrap()).unwrap();
    kill(Pid::from_raw(daemon), Signal::SIGKILL).unwrap();
    cluster.refuses("attach a --read-only", "differs in --read-only");

    // The daemon is idle, so it does not know yet.
    let elsewhere = format!("--state {}", cluster.folder().join("other-host").display());
    cluster.line(&format!("attach a --force --no-fuse {elsewhere}"));
    cluster.refuses(&mount, "it is mounted there, but fenced");
    cluster.line(&format!("detach a {elsewhere}"));
    cluster.line(&format!("umount --force {place}"));

    cluster.line("volume create b --size 320MiB --wait");
    let mount = format!("mount b {place} --mkfs xfs");
    cluster.line(&mount);
    assert!(
        Command::new("xfs_io").args(["-x", "-c", "shutdown", &place]).status().unwrap().success()
    );
    cluster.refuses(&mount, "has shut down");
    cluster.line(&format!("umount --force {place}"));
}

#[test]
fn a_partition_is_mounted_twice_and_a_stopped_daemon_does_not_hang_the_command() {
    if !needs::has_all("repeated partitions", needs::MOUNT) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let [image, folder] = ["image", "srv/a"].map(|name| cluster.folder().join(name));
    // An MBR with two Linux partitions of 16 MiB, at 1 MiB and at 17 MiB.
    let mut disk = vec![0; 64 << 20];
    for (entry, start_mib) in [(446, 1_u32), (462, 17)] {
        disk[entry + 4] = 0x83;
        disk[entry + 8..entry + 12].copy_from_slice(&(start_mib << 11).to_le_bytes());
        disk[entry + 12..entry + 16].copy_from_slice(&(16_u32 << 11).to_le_bytes());
    }
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    fs::write(&image, disk).unwrap();
    let mut mkfs = Command::new("mkfs.ext4");
    mkfs.args(["-qF", "-b4096", "-Eoffset=1048576,nodiscard"]).arg(&image).arg("4096");
    assert!(mkfs.status().unwrap().success());
    cluster.line(&format!("volume import {} --name a", image.display()));

    let mount = format!("mount a {}", folder.display());
    twice(&cluster, &format!("{mount} --partition 1"));
    cluster.refuses(&format!("{mount} --partition 2"), "is already mounted");
    cluster.refuses(&mount, "is already mounted");
    cluster.line(&format!("umount {}", folder.display()));

    let daemon =
        Pid::from_raw(i32::try_from(cluster.attached("a")["pid"].as_i64().unwrap()).unwrap());
    kill(daemon, Signal::SIGSTOP).unwrap();
    let refused =
        cluster.ashlar(&Vec::from_iter(format!("--timeout 1 {mount} --partition 1").split(' ')));
    kill(daemon, Signal::SIGCONT).unwrap();
    assert!(format!("{refused:?}").contains("does not answer"), "{refused:?}");
}
