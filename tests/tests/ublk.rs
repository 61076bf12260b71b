//! Mounts on a ublk device. Few containers have its driver; `tests/tests/guest.rs` runs this in a guest that has it.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use ashlar_tests::cluster::{Cluster, is_mounted};
use ashlar_tests::wait;
use ashlar_tests::writer::{self, Writer};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Far above what an emulated processor needs.
const WITHIN: Duration = Duration::from_secs(300);

fn can_grow() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    version >= vec![6, 16]
}

fn mount(cluster: &Cluster, more: &[&str]) -> String {
    let mut command = cluster.command();
    command
        .args(["--timeout", "120", "mount", "disk"])
        .arg(cluster.folder().join("disk"))
        .args(more);
    // Where a device can grow, it is the default.
    command.env("ASHLAR_MOUNT_DEVICE", if can_grow() { "" } else { "ublk" });
    let output = command.env("ASHLAR_DEV_DIR", cluster.folder()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8(output.stdout).unwrap();
    said.split_once("/dev/").unwrap().1.trim().trim_end_matches(')').to_owned()
}

#[test]
fn a_mount_on_ublk_outlives_its_daemons_and_leaves_no_device() {
    if !Path::new("/dev/ublk-control").exists() {
        return ashlar_test_size::skip("ublk: /dev/ublk-control is not there (modprobe ublk_drv)");
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create disk --size 64MiB --wait");
    let (folder, device) = (cluster.folder().join("disk"), mount(&cluster, &["--mkfs", "ext4"]));
    assert!(device.starts_with("ublkb"), "{device}");
    writer::prepare(&folder.join("file"), 64);
    let writer = Writer::start(&folder.join("file"), 64);
    for signal in [Signal::SIGKILL, Signal::SIGTERM, Signal::SIGKILL] {
        let daemon = || i32::try_from(cluster.attached("disk")["pid"].as_i64().unwrap()).unwrap();
        let old = daemon();
        kill(Pid::from_raw(old), signal).unwrap();
        wait::until("the next daemon", WITHIN, || (daemon() != old).then_some(()));
        let before = writer.count();
        wait::until("writes", WITHIN, || (writer.count() > before + 20).then_some(()));
    }
    let written = writer.finish();
    assert_eq!(written.error, None);
    cluster.refuses("detach disk", "is mounted");
    cluster.line("volume grow disk +64MiB --wait");
    let sectors = |device: &str| fs::read_to_string(format!("/sys/block/{device}/size")).unwrap();
    assert_eq!(sectors(&device) == "262144\n", can_grow());
    cluster.must(&["umount", folder.to_str().unwrap()]);
    assert_eq!(sectors(&mount(&cluster, &[])), "262144\n");
    writer::assert_there(&folder.join("file"), &written);

    let open = fs::File::create(folder.join("open")).unwrap();
    cluster.line("detach disk --force");
    assert!(
        !is_mounted(&folder)
            && std::io::Write::write_all(&mut &open, b"x").and_then(|()| open.sync_all()).is_err()
    );
    drop(open);
    mount(&cluster, &[]);
    cluster.must(&["umount", folder.to_str().unwrap()]);
    cluster.line("detach disk");
    assert_eq!(fs::read_dir("/run/ashlar/ublk").unwrap().count(), 0);
    wait::until("the devices to go", WITHIN, || {
        fs::read_dir("/sys/class/ublk-char").unwrap().next().is_none().then_some(())
    });
}
