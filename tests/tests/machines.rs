//! Virtual machines: vhost-user-blk, and standby attachments (docs/use/virtual-machines.md). `guest/migration.rs` has a
//! real one.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

mod front_end;
mod hook;
mod standby_file;

use std::mem::MaybeUninit;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::qemu_io::QemuIo;
use ashlar_tests::wait;
use blkio::{Blkio, Blkioq, MemoryRegion, ReqFlags};

const WITHIN: Duration = Duration::from_secs(60);
const BYTES: usize = 1 << 20;

/// A driver with two queues and one buffer.
struct Driver {
    queues: Vec<Blkioq>,
    buffer: MemoryRegion,
    device: Blkio,
}

impl Driver {
    fn connect(cluster: &Cluster, host: &str) -> blkio::Result<Self> {
        let mut device = Blkio::new("virtio-blk-vhost-user")?;
        device.set_str("path", &format!("{}/{host}.sock", cluster.folder().display()))?;
        device.connect()?;
        device.set_i32("num-queues", 2)?;
        let queues = device.start()?.queues;
        let buffer = device.alloc_mem_region(BYTES)?;
        device.map_mem_region(&buffer)?;
        Ok(Self { queues, buffer, device })
    }

    fn succeeds(&mut self, request: impl FnOnce(&mut Blkioq, *mut u8)) -> bool {
        self.queues.rotate_left(1);
        request(&mut self.queues[0], self.buffer.addr as *mut u8);
        let mut done = [MaybeUninit::uninit()];
        assert_eq!(self.queues[0].do_io(&mut done, 1, Some(&mut { WITHIN }), None).unwrap(), 1);
        #[allow(unsafe_code, reason = "the library's interface")]
        // SAFETY: it has filled one.
        let done = unsafe { done[0].assume_init_ref() };
        done.ret == 0
    }

    fn memory(&self) -> std::fs::File {
        let path = format!("/proc/self/fd/{}", self.buffer.fd);
        std::fs::File::options().read(true).write(true).open(path).unwrap()
    }

    fn write(&mut self, offset: u64, byte: u8, len: usize) -> bool {
        self.memory().write_all_at(&vec![byte; len], 0).unwrap();
        self.succeeds(|queue, at| queue.write(offset, at, len, 0, ReqFlags::empty()))
    }

    fn read(&mut self, offset: u64, len: usize) -> Option<Vec<u8>> {
        let mut data = vec![0xee; len];
        self.memory().write_all_at(&data, 0).unwrap();
        let is_read = self.succeeds(|queue, at| queue.read(offset, at, len, 0, ReqFlags::empty()));
        self.memory().read_exact_at(&mut data, 0).unwrap();
        is_read.then_some(data)
    }
}

/// Options for the host of this name.
pub(crate) fn on(cluster: &Cluster, host: &str) -> String {
    format!("--state {}/{host}", cluster.folder().display())
}

pub(crate) fn attach(cluster: &Cluster, host: &str, more: &str) -> serde_json::Value {
    let socket = format!("{}/{host}.sock", cluster.folder().display());
    cluster.json(&format!("attach disk {} --vhost-user {socket}{more}", on(cluster, host)))
}

pub(crate) fn zone() -> Cluster {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create disk --size 64MiB --wait");
    cluster
}

#[test]
fn vhost_user_serves_one_driver_with_several_queues_and_follows_growth() {
    let cluster = zone();
    attach(&cluster, "one", "");
    let mut driver = Driver::connect(&cluster, "one").unwrap();
    assert!(driver.write(0, 7, BYTES) && driver.write(512, 9, 512));
    assert!(driver.succeeds(|queue, _| queue.discard(4096, 4096, 0, ReqFlags::empty())));
    assert!(driver.succeeds(|queue, _| queue.write_zeroes(8192, 512, 0, ReqFlags::NO_UNMAP)));
    let mut expected = vec![7; BYTES];
    expected[512..1024].fill(9);
    expected[4096..8704].fill(0);
    assert!(driver.read(0, BYTES).unwrap() == expected);
    assert!(!driver.write(64 << 20, 1, 4096));
    assert!(Driver::connect(&cluster, "one").is_err(), "a second machine is refused");
    cluster.refuses(&format!("detach disk {}", on(&cluster, "one")), "by vhost-user");
    cluster.line("volume grow disk +64MiB --wait");
    wait::until("the new size", WITHIN, || {
        (driver.device.get_u64("capacity").unwrap() == 128 << 20).then_some(())
    });
    assert!(driver.write(64 << 20, 1, 4096));
    drop(driver);
    cluster.line(&format!("detach disk {}", on(&cluster, "one")));
    assert!(!cluster.folder().join("one.sock").exists());
}

#[test]
fn a_standby_replaces_only_the_client_that_it_began_beside() {
    if !needs::has_all("standby attachments", &[Need::Tool("qemu-io")]) {
        return;
    }
    let cluster = zone();
    let nbd = |status: serde_json::Value| {
        QemuIo::open(
            &format!("nbd+unix:///disk?socket={}", status["nbd_socket"].as_str().unwrap()),
            false,
        )
    };
    attach(&cluster, "one", "");
    let mut one = Driver::connect(&cluster, "one").unwrap();
    let [mut two, mut late] = ["two", "late"].map(|host| nbd(attach(&cluster, host, " --standby")));
    for byte in [1, 2] {
        assert!(one.write(0, byte, 4096), "reads of a standby fence nobody");
        two.ask(&format!("read -P {byte} 0 4k")).unwrap();
    }
    two.ask("write -P 3 0 4k").unwrap();
    assert!(!one.write(0, 4, 4096));
    late.ask("write -P 5 0 4k").unwrap_err();
    two.ask("write -P 3 4k 4k").unwrap();

    // A guest that does not write has arrived when its source detaches.
    attach(&cluster, "three", " --standby");
    let mut three = Driver::connect(&cluster, "three").unwrap();
    drop((one, two, late));
    for host in ["one", "late", "two"] {
        cluster.line(&format!("detach disk {}", on(&cluster, host)));
    }
    wait::until("the takeover", WITHIN, || {
        cluster.line("volume show disk").contains("in-use").then_some(())
    });
    assert_eq!(three.read(0, 8192).unwrap(), [3; 8192]);
    assert!(three.write(0, 6, 4096));
    drop(three);
    cluster.line(&format!("detach disk {}", on(&cluster, "three")));
}

#[test]
fn a_standby_follows_growth_and_notices_a_third_client_also_after_a_crash() {
    let cluster = zone();
    let kill = |signal: &str, status: serde_json::Value| {
        let pid = status["pid"].to_string();
        std::process::Command::new("kill").args([signal, &pid]).status().unwrap();
        let is_gone =
            || std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
        wait::until("the daemon's end", WITHIN, || is_gone().then_some(()));
    };
    let source = attach(&cluster, "one", " --no-fuse");
    attach(&cluster, "two", " --standby");
    let crashed = attach(&cluster, "crashed", " --standby");
    let mut two = Driver::connect(&cluster, "two").unwrap();
    cluster.line("volume grow disk +64MiB --wait");
    assert_eq!(two.read(64 << 20, 4096).unwrap(), [0; 4096]);
    kill("-KILL", crashed);
    kill("-TERM", source);
    attach(&cluster, "three", " --force");
    wait::until("its reads to fail", WITHIN, || two.read(0, 4096).is_none().then_some(()));
    cluster
        .refuses(&format!("attach disk --standby {}", on(&cluster, "crashed")), "another client");
    // The machine comes back to its first host.
    attach(&cluster, "one", " --standby");
    assert!(Driver::connect(&cluster, "one").unwrap().write(0, 1, 4096));
    for host in ["one", "two", "three", "crashed"] {
        cluster.line(&format!("detach disk --force {}", on(&cluster, host)));
    }
}

#[test]
fn a_forced_detach_during_a_takeover_leaves_no_attachment() {
    let cluster = zone();
    for round in 0..8 {
        attach(&cluster, "one", " --no-fuse");
        attach(&cluster, "two", " --standby --no-fuse");
        let mut two = Driver::connect(&cluster, "two").unwrap();
        two.queues[0].write(0, two.buffer.addr as *mut u8, 4096, 0, ReqFlags::empty());
        two.queues[0].do_io(&mut [], 0, None, None).unwrap();
        // Each round stops it at another step.
        std::thread::sleep(Duration::from_millis(3 * round));
        ashlar_client::daemon::stop_by_force(&cluster.folder().join("two/disk")).unwrap();
        cluster.line(&format!("detach disk --force {}", on(&cluster, "one")));
        assert!(!cluster.line("volume show disk").contains("in-use"), "round {round}");
    }
}

#[test]
fn volume_show_lists_readers_and_standbys_until_they_take_over() {
    let cluster = zone();
    attach(&cluster, "one", " --no-fuse");
    attach(&cluster, "reader", " --no-fuse --read-only --client-name backup");
    attach(&cluster, "two", " --no-fuse --standby --client-name target");
    wait::until_ok("both", WITHIN, || {
        let shown = cluster.line("volume show disk");
        let has = |kind, name| shown.lines().any(|it| it.starts_with(kind) && it.contains(name));
        (has("reader", "backup") && has("standby attachment", "target")).then_some(()).ok_or(shown)
    });
    assert!(Driver::connect(&cluster, "two").unwrap().write(0, 1, 4096));
    let shown = cluster.json("volume show disk");
    assert_eq!(shown["attachment"]["client_name"], "target");
    assert!(shown["standby_attachments"].is_null(), "{shown}");
}
