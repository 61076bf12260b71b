//! Mounts on a ublk device. Few containers have its driver; `tests/tests/guest.rs` runs this in a guest that has it.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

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
    // Where a device can grow, it is the default.
    mount_on(cluster, if can_grow() { "" } else { "ublk" }, more)
}

/// Mounts the volume on this kind of device, and returns the name of the device.
fn mount_on(cluster: &Cluster, kind: &str, more: &[&str]) -> String {
    let mut command = cluster.command();
    command
        .args(["--timeout", "120", "mount", "disk"])
        .arg(cluster.folder().join("disk"))
        .args(more);
    command.env("ASHLAR_MOUNT_DEVICE", kind);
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

/// Requests per second of direct reads of 4 KiB, and of durable writes, one at a time.
fn rates(path: &Path) -> [f64; 2] {
    #[repr(align(4096))]
    struct Block([u8; 4096]);
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let file = fs::File::options().read(true).write(true).custom_flags(flags).open(path).unwrap();
    let mut block = Block([1; 4096]);
    [false, true].map(|writes| {
        let (began, mut requests) = (Instant::now(), 0_u32);
        while began.elapsed() < Duration::from_secs(4) {
            let offset = u64::from(requests % 256) * 4096;
            match writes {
                true => file.write_all_at(&block.0, offset).unwrap(),
                false => file.read_exact_at(&mut block.0, offset).unwrap(),
            }
            requests += 1;
        }
        f64::from(requests) / began.elapsed().as_secs_f64()
    })
}

#[test]
#[ignore = "nightly"]
#[allow(clippy::print_stderr, reason = "a benchmark prints its figures")]
fn ublk_is_measured_against_the_loop_device() {
    if !Path::new("/dev/ublk-control").exists() {
        return ashlar_test_size::skip("ublk: /dev/ublk-control is not there (modprobe ublk_drv)");
    }
    let cluster = Cluster::start_measured(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create disk --size 64MiB --wait");
    let folder = cluster.folder().join("disk");
    let unmount = || cluster.must(&["umount", folder.to_str().unwrap()]);
    mount_on(&cluster, "loop", &["--mkfs", "ext4"]);
    fs::write(folder.join("file"), vec![1; 1 << 20]).unwrap();
    unmount();
    for turn in 1..=3 {
        let [on_loop, on_ublk] = ["loop", "ublk"].map(|kind| {
            assert!(mount_on(&cluster, kind, &[]).starts_with(kind));
            let measured = rates(&folder.join("file"));
            unmount();
            measured
        });
        let [reads, writes] = [0, 1].map(|load| on_ublk[load] / on_loop[load]);
        eprintln!(
            "turn {turn}: loop {on_loop:.0?}/s; ublk has {reads:.2} of its reads, {writes:.2} of its writes"
        );
    }
    cluster.line("detach disk");
}
