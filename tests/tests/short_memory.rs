//! Memory is short, and the pages that the host wants to free are those that the attach daemon must
//! first write to the nodes.
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ashlar_tests::cgroup::MemoryGroup;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::{binary, sized, wait};

/// A daemon needs about a quarter of it for itself.
const MEMORY_BYTES: u64 = 96 << 20;
/// Generous enough to distinguish a hang from a slow or emulated host.
const WITHIN: Duration = Duration::from_secs(900);

fn group() -> Option<MemoryGroup> {
    if !needs::has_all("short memory", &[needs::MOUNT, &[Need::Tool("dd")]].concat()) {
        return None;
    }
    let group = MemoryGroup::new(MEMORY_BYTES);
    group
        .map_err(|why| {
            ashlar_test_size::skip_outside_ci(&format!("short memory: {why}"));
        })
        .ok()
}

/// A volume that is mounted by `command`, the binary of a cluster.
fn mount(cluster: &Cluster, mut command: Command) {
    cluster.must(&["volume", "create", "tight", "--size", "1GiB"]);
    let place = cluster.folder().join("place");
    let mount = command
        .args(["mount", "tight", place.to_str().unwrap(), "--mkfs", "ext4"])
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .output()
        .unwrap();
    assert!(mount.status.success(), "{mount:?}");
}

fn daemon(cluster: &Cluster) -> u32 {
    let folder = cluster.folder().join("attach/tight");
    // It is given two seconds for each answer, and may be short of memory.
    wait::until("the daemon to answer", Duration::from_secs(60), || {
        ashlar_client::daemon::status(&folder).ok().map(|status| status.pid)
    })
}

/// Writes several times the cgroup's memory limit through the page cache, as most programs do.
fn write_through(group: &MemoryGroup, place: &Path) {
    let began = Instant::now();
    let mib_each = sized(64, 512);
    let mut writers: Vec<_> = (0..3)
        .map(|number| {
            group
                .command("dd".as_ref())
                .args(["if=/dev/zero", "bs=1M", "conv=fsync"])
                .arg(format!("count={mib_each}"))
                .arg(format!("of={}", place.join(format!("file-{number}")).display()))
                .stdin(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap()
        })
        .collect();
    for writer in &mut writers {
        let ended = wait::until("a writer to end", WITHIN, || writer.try_wait().unwrap());
        assert!(ended.success(), "{ended}");
    }
    let full = group.times_full();
    eprintln!("3 x {mib_each} MiB in {:?}; the limit was met {full} times", began.elapsed());
    assert!(full > 0, "memory never was short");
}

fn end(mut cluster: Cluster) {
    let place = cluster.folder().join("place");
    cluster.must(&["umount", place.to_str().unwrap(), "--timeout", "60"]);
    cluster.must(&["detach", "tight"]);
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn writers_that_are_short_of_memory_get_their_pages_written_out() {
    let Some(group) = group() else { return };
    let cluster = Cluster::start(&["--no-mount", "--nodes", "3"]);
    mount(&cluster, Command::new(binary::ashlar()));
    write_through(&group, &cluster.folder().join("place"));
    end(cluster);
}

/// Whether the kernel keeps a process from waiting for I/O when it needs memory: its flag
/// `PF_MEMALLOC_NOIO`, in the ninth field of its line.
fn is_flusher(pid: u32) -> bool {
    let line = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let behind_name = line.rsplit(')').next().unwrap();
    let flags: u64 = behind_name.split_whitespace().nth(6).unwrap().parse().unwrap();
    flags & 0x0008_0000 != 0
}

#[test]
fn a_daemon_that_is_short_of_memory_itself_does_not_wait_for_its_own_writes() {
    let Some(group) = group() else { return };
    let cluster = Cluster::start(&["--no-mount", "--nodes", "3"]);
    mount(&cluster, group.command(binary::ashlar()));
    let before = daemon(&cluster);
    if is_flusher(before) {
        let killed = fs::read_to_string(format!("/proc/{before}/oom_score_adj")).unwrap();
        assert_eq!(killed.trim(), "-999", "it is not the last to be killed for memory");
        write_through(&group, &cluster.folder().join("place"));
        assert_eq!(daemon(&cluster), before, "the daemon was killed for its memory");
    } else {
        // Not a failure in CI: containers rarely grant this capability, whatever else they grant.
        ashlar_test_size::skip(
            "a daemon short of memory: CAP_SYS_RESOURCE is missing for the I/O flusher mark",
        );
    }
    end(cluster);
}
