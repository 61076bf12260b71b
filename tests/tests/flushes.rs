//! Mounts and FUSE files send no flushes. What an fsync has confirmed must survive a power cut all the same.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{major, minor};
use nix::unistd::Pid;

const WITHIN: Duration = Duration::from_secs(120);
/// Writes numbered records through the page cache to `$0`, and prints each number once its fdatasync has succeeded. It
/// is a process of its own, because one that holds the file of a frozen daemon cannot start others.
const LEDGER: &str = "n=0; while printf '%4095d\\n' $n |
    dd of=\"$0\" bs=4096 seek=$n iflag=fullblock conv=notrunc,fdatasync status=none; do echo $n; n=$((n + 1)); done";

/// A program that writes to a volume, and the volume's attach daemon.
struct Ledger {
    writer: Child,
    /// Has a line for each record that is confirmed.
    confirmed: PathBuf,
    daemon: Pid,
}

impl Ledger {
    fn start(cluster: &Cluster, volume: &str, file: &Path) -> Self {
        let confirmed = cluster.folder().join(format!("{volume}.confirmed"));
        let writer = Command::new("sh")
            .args(["-c", LEDGER])
            .arg(file)
            .stdout(fs::File::create(&confirmed).unwrap())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let daemon = i32::try_from(cluster.attached(volume)["pid"].as_i64().unwrap()).unwrap();
        Self { writer, confirmed, daemon: Pid::from_raw(daemon) }
    }

    fn count(&self) -> usize {
        fs::read_to_string(&self.confirmed).unwrap().lines().count()
    }

    /// Lets the frozen daemon find out that it is fenced, and checks all that the writer was ever told.
    fn assert_all_in(&mut self, file: &Path) {
        kill(self.daemon, Signal::SIGCONT).unwrap();
        wait::until("the writer to fail", WITHIN, || self.writer.try_wait().unwrap());
        let mut found = vec![0; self.count() * 4096];
        std::io::Read::read_exact(&mut fs::File::open(file).unwrap(), &mut found).unwrap();
        for (number, record) in found.chunks(4096).enumerate() {
            assert!(record == format!("{number:4095}\n").as_bytes(), "record {number} of {file:?}");
        }
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        kill(self.daemon, Signal::SIGCONT).ok();
        self.writer.kill().ok();
        self.writer.wait().ok();
    }
}

/// The folder in `/sys` of the device under a mount.
fn device_of(mount: &Path) -> PathBuf {
    let device = fs::metadata(mount).unwrap().dev();
    format!("/sys/dev/block/{}:{}", major(device), minor(device)).into()
}

/// The flushes that a device has completed (the kernel's `Documentation/block/stat.rst`).
fn flushes(device: &Path) -> u64 {
    let stat = fs::read_to_string(device.join("stat")).unwrap();
    stat.split_whitespace().nth(15).unwrap().parse().unwrap()
}

#[test]
fn what_fsync_has_confirmed_without_a_flush_survives_a_power_cut() {
    if !needs::has_all("flushes", &[needs::MOUNT, &[Need::Tool("mkfs.xfs")]].concat()) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let place = |name: &str| cluster.folder().join(name).display().to_string();
    let mut ledgers = ["ext4", "xfs", "file"].map(|kind| {
        cluster.line(&format!("volume create {kind} --size 320MiB --wait"));
        if kind == "file" {
            cluster.line("attach file");
            return (kind, Ledger::start(&cluster, kind, &cluster.fuse_file(kind)));
        }
        cluster.must(&["mount", kind, &place(kind), "--mkfs", kind]);
        (kind, Ledger::start(&cluster, kind, &Path::new(&place(kind)).join("ledger")))
    });
    let ext4 = device_of(Path::new(&place("ext4")));
    let (flushes_before, enough) = (flushes(&ext4), ledgers[0].1.count() + 50);
    wait::until("confirmed records", WITHIN, || {
        ledgers.iter().all(|(_, ledger)| ledger.count() > enough).then_some(())
    });
    assert_eq!(flushes(&ext4), flushes_before);
    if ext4.join("loop").exists() {
        // This setting would outlast the volume, and drop the flushes of the device's next user.
        assert_eq!(fs::read_to_string(ext4.join("queue/write_cache")).unwrap(), "write back\n");
    }

    // Nothing in the memory of the client's host reaches a node any more, and the nodes lose their memory too.
    ledgers.iter().for_each(|(_, ledger)| kill(ledger.daemon, Signal::SIGSTOP).unwrap());
    ["node-1", "node-2", "node-3"].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait_whole(WITHIN);
    let on_another_host = |arguments: &[&str]| {
        let mut command = cluster.command();
        command.env("ASHLAR_DEV_DIR", cluster.folder()).env("ASHLAR_ATTACH_DIR", place("other"));
        let output = command.args(["--timeout", "120"]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    };
    for (kind, ledger) in &mut ledgers {
        on_another_host(&["attach", kind, "--force"]);
        if *kind == "file" {
            ledger.assert_all_in(Path::new(&place("other/file/fuse/volume")));
        } else {
            on_another_host(&["mount", kind, &place("again")]);
            ledger.assert_all_in(Path::new(&place("again/ledger")));
            on_another_host(&["umount", &place("again")]);
        }
        on_another_host(&["detach", kind, "--force"]);
        cluster.must(&["detach", kind, "--force"]);
    }
}
