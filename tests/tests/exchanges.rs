//! A QEMU disk keeps working while its volume's attach daemon is replaced repeatedly: either stopped and restarted, as
//! in an upgrade, or killed.
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs::OpenOptions;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::qemu_io::QemuIo;
use ashlar_tests::{binary, sized, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const VOLUME: &str = "disk";
/// Longer than QEMU waits for a daemon, so that its error is seen first.
const WITHIN: Duration = Duration::from_secs(90);
/// One in this many replacements uses SIGKILL.
const KILLED_EVERY: u32 = 2;
/// Programs that use the disk at the same time.
const PROGRAMS: u64 = 4;
/// Number of blocks that each program cycles through.
const BLOCKS: u64 = 16;
const BLOCK_BYTES: u64 = 64 << 10;
/// Number of byte values that identify writes. Not a multiple of `BLOCKS`, so that successive writes of a block differ.
const NUMBERS: u64 = 251;

/// The attach daemon as run by a service manager, here this test (the unit in `docs/start/install.md`).
struct Daemon(Child);

impl Daemon {
    fn start(cluster: &Cluster) -> Self {
        let log = cluster.folder().join("log/attached");
        let child = Command::new(binary::ashlar())
            .args(["attach", VOLUME, "--foreground"])
            .env("ASHLAR_DEV_DIR", cluster.folder())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(OpenOptions::new().create(true).append(true).open(log).unwrap())
            .spawn();
        Self(child.unwrap())
    }

    /// Ends it with a signal.
    fn end(self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.0.id()).unwrap()), signal).unwrap();
        self.wait_ended(signal != Signal::SIGKILL);
    }

    fn wait_ended(mut self, in_good_order: bool) {
        let ended = wait::until("the daemon to end", WITHIN, || self.0.try_wait().unwrap());
        assert_eq!(ended.success(), in_good_order, "{ended}");
    }
}

/// A QEMU process that opens the volume as a virtual machine would, with the options from `docs/use/nbd.md`. Programs
/// send their I/O to its own socket. Ended when dropped.
struct Qemu(Child);

impl Qemu {
    fn start(volume: &Path, socket: &Path) -> Self {
        let volume = volume.display();
        let disk = format!(
            "driver=nbd,server.type=unix,server.path={volume},export={VOLUME},reconnect-delay=60"
        );
        let process = Command::new("qemu-nbd")
            .args(["--persistent", "--shared=0", "--socket"])
            .arg(socket)
            .args(["--image-opts", &disk])
            .stdin(Stdio::null())
            .spawn();
        let qemu = Self(process.unwrap());
        wait::until("QEMU to listen", WITHIN, || UnixStream::connect(socket).ok());
        qemu
    }
}

impl Drop for Qemu {
    fn drop(&mut self) {
        // It may already have ended.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A program that uses its part of the disk continuously.
struct Program {
    stop: Arc<AtomicBool>,
    /// Completed writes.
    written: Arc<AtomicU64>,
    thread: JoinHandle<Duration>,
}

impl Program {
    fn start(disk: &str, part: u64) -> Self {
        let mut disk = QemuIo::open(disk, false);
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let thread = {
            let (stop, written) = (stop.clone(), written.clone());
            std::thread::spawn(move || write_and_read(&mut disk, part, &stop, &written))
        };
        Self { stop, written, thread }
    }

    /// Waits for a write that began after this call. The one in progress may already have completed.
    fn wait_to_go_on(&self) {
        let before = self.written.load(Ordering::Relaxed);
        wait::until("the disk to go on", WITHIN, || {
            assert!(!self.thread.is_finished(), "a request has failed, or its content is wrong");
            (self.written.load(Ordering::Relaxed) > before + 1).then_some(())
        });
    }

    /// Makes it verify the last write of every block; returns the duration of its longest request.
    fn finish(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Writes numbered blocks and reads back older ones until `stop`, and then all of them. Panics at the first error.
fn write_and_read(
    disk: &mut QemuIo,
    part: u64,
    stop: &AtomicBool,
    written: &AtomicU64,
) -> Duration {
    let mut longest = Duration::ZERO;
    let mut ask = |what: &str, number: u64| {
        let offset = (part * BLOCKS + number % BLOCKS) * BLOCK_BYTES;
        // Each part starts with a different value.
        let byte = (part * BLOCKS + number) % NUMBERS;
        let command = format!("{what} -P {byte} {offset} {BLOCK_BYTES}");
        let began = Instant::now();
        assert_eq!(disk.ask(&command), Ok(()), "{command}");
        longest = longest.max(began.elapsed());
    };
    for number in 0_u64.. {
        ask("write", number);
        written.fetch_add(1, Ordering::Relaxed);
        if let Some(older) = number.checked_sub(BLOCKS / 2) {
            ask("read", older);
        }
        if stop.load(Ordering::Relaxed) {
            let oldest = (number + 1).saturating_sub(BLOCKS);
            (oldest..=number).for_each(|last| ask("read", last));
            break;
        }
    }
    longest
}

#[test]
#[ignore = "slow"]
fn a_disk_of_qemu_sees_no_error_while_its_daemon_is_exchanged() {
    let tools = [Need::Tool("qemu-io"), Need::Tool("qemu-nbd")];
    if !needs::has_all("a disk of QEMU under exchanged daemons", &tools) {
        return;
    }
    let mut cluster = Cluster::start(&["--no-mount", "--nodes", "3"]);
    cluster.must(&["volume", "create", VOLUME, "--size", "64MiB"]);
    let mut daemon = Daemon::start(&cluster);
    let folder = cluster.folder().join("attach").join(VOLUME);
    let status = || ashlar_client::daemon::status(&folder).ok();
    let volume = wait::until("the daemon to serve", WITHIN, status).nbd_socket;
    let socket = cluster.folder().join("qemu.sock");
    let qemu = Qemu::start(&volume, &socket);
    let disk = format!("nbd+unix:///?socket={}", socket.display());
    let programs: Vec<_> = (0..PROGRAMS).map(|part| Program::start(&disk, part)).collect();
    programs.iter().for_each(Program::wait_to_go_on);
    let exchanges: u32 = sized(2, 20);
    for exchange in 1..=exchanges {
        let is_killed = exchange.is_multiple_of(KILLED_EVERY);
        daemon.end(if is_killed { Signal::SIGKILL } else { Signal::SIGTERM });
        daemon = Daemon::start(&cluster);
        programs.iter().for_each(Program::wait_to_go_on);
    }
    let longest = programs.into_iter().map(Program::finish).max().unwrap();
    eprintln!("{exchanges} exchanged daemons under a disk of QEMU, longest pause {longest:?}");
    drop(qemu);
    cluster.must(&["detach", VOLUME]);
    daemon.wait_ended(true);
    cluster.stop();
}
