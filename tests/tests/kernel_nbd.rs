//! The kernel's own NBD client: a file system on `/dev/nbd0`, over several connections, while daemons are killed.
//!
//! It needs the module `nbd`, which few containers may load. `tests/tests/guest.rs` runs this in a guest that
//! has it.
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::nbd::{NbdDaemon, RetryProxy};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{tree, wait};

const DEVICE: &str = "/dev/nbd0";
const VOLUME: &str = "disk";
/// Far above what an emulated processor needs.
const WITHIN: Duration = Duration::from_secs(300);
/// Connections from the kernel to one daemon.
const CONNECTIONS: &str = "4";
/// Number of blocks that the writer cycles through.
const BLOCKS: u64 = 64;
const FILES: usize = 200;
const KILLS: usize = 3;

/// Whether the kernel has a free device of that kind, and this host the tools.
fn possible() -> bool {
    // Not a failure in CI, whose hosts cannot load modules.
    if !Path::new(DEVICE).exists() || Path::new("/sys/block/nbd0/pid").exists() {
        ashlar_test_size::skip(&format!(
            "the kernel's NBD client: {DEVICE} is not there (modprobe nbd), or in use"
        ));
        return false;
    }
    let tools = ["nbd-client", "nbdkit", "mkfs.ext4", "e2fsck", "mount", "umount"].map(Need::Tool);
    needs::has_all("the kernel's NBD client", &[&[Need::Root], &tools[..]].concat())
}

fn tool(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
}

/// The device, connected to a server, and where its file system is mounted. Released when dropped.
struct Disk {
    place: PathBuf,
}

impl Disk {
    fn new(server: &Path, place: PathBuf) -> Self {
        let disk = Self { place };
        fs::create_dir(&disk.place).unwrap();
        let server = server.to_str().unwrap();
        tool("nbd-client", &["-unix", server, DEVICE, "-N", VOLUME, "-connections", CONNECTIONS]);
        tool("mkfs.ext4", &["-q", DEVICE]);
        disk.mount();
        disk
    }

    fn mount(&self) {
        tool("mount", &[DEVICE, self.place.to_str().unwrap()]);
    }

    /// Unmounts, runs the file system's checker, and mounts again, so that later reads come from the volume.
    fn check(&self) {
        tool("umount", &[self.place.to_str().unwrap()]);
        tool("e2fsck", &["-n", "-f", DEVICE]);
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        Command::new("umount").arg(&self.place).status().ok();
        Command::new("nbd-client").args(["-d", DEVICE]).status().ok();
    }
}

fn zone() -> Cluster {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.must(&["volume", "create", VOLUME, "--size", "256MiB"]);
    cluster
}

fn end(mut cluster: Cluster) {
    cluster.must(&["detach", VOLUME]);
    cluster.stop();
}

#[test]
fn the_kernel_keeps_a_file_system_on_a_volume() {
    if !possible() {
        return;
    }
    let cluster = zone();
    let attached = NbdDaemon::new(&cluster, VOLUME);
    let disk = Disk::new(&attached.socket, cluster.folder().join("place"));
    let wanted = tree::generate(11, FILES);
    tree::write(&disk.place, &wanted);
    disk.check();
    tree::assert_same(&wanted, &tree::read(&disk.place));
    drop(disk);
    end(cluster);
}

/// The kernel's client does not reconnect by itself; `nbdkit` does it for it.
#[test]
fn a_file_system_of_the_kernels_client_outlives_killed_daemons() {
    if !possible() {
        return;
    }
    let cluster = zone();
    let mut attached = NbdDaemon::new(&cluster, VOLUME);
    let retrying = RetryProxy::new(&attached, VOLUME, &cluster.folder().join("nbdkit.sock"));
    let disk = Disk::new(&retrying.socket, cluster.folder().join("place"));
    let blocks = disk.place.join("blocks");
    writer::prepare(&blocks, BLOCKS);
    let writer = Writer::start(&blocks, BLOCKS);
    let wanted = tree::generate(12, FILES);
    let filling = {
        let (wanted, place) = (wanted.clone(), disk.place.join("files"));
        std::thread::spawn(move || tree::write(&place, &wanted))
    };
    for _ in 0..KILLS {
        attached.kill();
        attached = NbdDaemon::again(&cluster, VOLUME);
        let before = writer.count();
        wait::until("writes to go on", WITHIN, || (writer.count() > before).then_some(()));
    }
    filling.join().unwrap();
    let seen = writer.finish();
    assert_eq!(seen.error, None, "the writer saw an error");
    disk.check();
    tree::assert_same(&wanted, &tree::read(&disk.place.join("files")));
    writer::assert_there(&blocks, &seen);
    drop((disk, retrying));
    end(cluster);
}
