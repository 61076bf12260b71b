//! One disk of a node fails, hangs, or completes writes after their process has ended.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, VolumeLoad};
use ashlar_tests::nbd::NbdDaemon;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use nix::sys::stat::{major, minor};

const WITHIN: Duration = Duration::from_secs(60);

const NEEDS: [Need; 5] = [
    Need::Root,
    Need::Loop,
    Need::Tool("mkfs.ext4"),
    Need::Tool("fsfreeze"),
    Need::Tool("qemu-io"),
];

fn restart_with(cluster: &Cluster, nodes: &[&str], key: &str, value: u64) {
    nodes.iter().for_each(|node| cluster.configure(node, key, value));
    for command in ["stop", "start"] {
        cluster.must(&[&["dev", command], nodes].concat());
    }
    cluster.wait_whole(WITHIN);
}

/// The folder of a store of node-2 that holds replicas: placement may leave one of them empty.
fn folder_with_replicas(cluster: &Cluster) -> PathBuf {
    let id = wait::until("node-2 to report replicas", WITHIN, || {
        let shown = cluster.must(&["node", "show", "node-2", "-o", "json"]);
        let node: serde_json::Value = serde_json::from_str(&shown).unwrap();
        let mut stores = node.get("stores")?.as_array()?.iter();
        let used = stores.rfind(|store| store.get("replicas").is_some_and(|count| count != 0))?;
        Some(used.get("id")?.as_str()?.to_owned())
    });
    let log = fs::read_to_string(cluster.folder().join("log/node-2.log")).unwrap();
    let opened = log.lines().find(|line| line.contains("store opened") && line.contains(&id));
    opened.unwrap().split('"').nth(1).unwrap().into()
}

fn rebuild_after_a_failed_disk(nodes: &[&str]) {
    let count = nodes.len().to_string();
    let cluster =
        Cluster::start(&["--no-mount", "--members", "1", "--stores", "2", "--nodes", &count]);
    cluster.must(&["volume", "delete", "demo", "--force", "--wait"]);
    // The default, which `dev` shortens.
    restart_with(&cluster, nodes, "readopt_window_seconds", 600);
    // A node that restarts quickly stays up, but gets no replicas until it has registered.
    let on_all = ["volume", "create", "--size", "64MiB", "--copies", &count, "--dry-run"];
    wait::until("all nodes to register", WITHIN, || (cluster.answer(&on_all).0 == 0).then_some(()));
    cluster.must(&["volume", "create", "v", "--size", "512MiB", "--chunk-size", "64MiB", "--wait"]);
    let load = VolumeLoad::attach(&cluster, "v");
    load.write(load::last_blocks((0..512).step_by(64)), 8, 1);
    cluster.wait_whole(WITHIN);
    let (before, pid) = (cluster.chunks("v"), cluster.pid("node-2"));
    fs::remove_dir_all(folder_with_replicas(&cluster)).unwrap();
    wait::until_ok("all rebuilds to have begun", Duration::from_secs(5), || {
        let has_changed =
            cluster.chunks("v").iter().zip(&before).any(|(a, b)| a["epoch"] != b["epoch"]);
        let listed = cluster.must(&["remirror", "list"]);
        assert!(!listed.contains("parked"), "{listed}");
        let waits =
            ["waiting", "returning", "searching"].iter().any(|state| listed.contains(state));
        if has_changed && !waits { Ok(()) } else { Err(listed) }
    });
    load.write(load::last_blocks((1..512).step_by(64)), 8, 2);
    cluster.wait_whole(WITHIN);
    load.assert_content();
    assert_eq!(cluster.pid("node-2"), pid);
}

#[test]
fn replicas_of_a_failed_disk_are_rebuilt_at_once_on_another_node() {
    rebuild_after_a_failed_disk(&["node-1", "node-2", "node-3", "node-4"]);
}

#[test]
fn replicas_of_a_failed_disk_are_rebuilt_at_once_on_the_other_disk_of_their_node() {
    rebuild_after_a_failed_disk(&["node-1", "node-2", "node-3"]);
}

/// One node with the demo volume on its first store, and the folder of a second store on a disk of its own.
fn with_a_new_disk() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "1"]);
    cluster.stop();
    let disk = cluster.folder().join("data/node-1/store-2");
    let script =
        "truncate -s 1G image && mkfs.ext4 -q image && mkdir \"$0\" && mount -o loop image \"$0\"";
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(&disk).current_dir(cluster.folder());
    assert!(shell.status().unwrap().success());
    cluster.start_again();
    (cluster, disk)
}

/// A new volume, which goes to the emptier store.
fn attach_new(cluster: &Cluster, name: &str) -> NbdDaemon {
    cluster.must(&["volume", "create", name, "--size", "64MiB", "--copies", "1", "--wait"]);
    NbdDaemon::new(cluster, name)
}

fn begin(socket: &Path, command: &str) -> Child {
    let image = format!("nbd+unix:///?socket={}", socket.display());
    Command::new("qemu-io").args(["-f", "raw", "-c", command, &image]).spawn().unwrap()
}

fn finish(mut client: Child) {
    assert!(wait::until("a request", WITHIN / 3, || client.try_wait().unwrap()).success());
}

fn has_logged(cluster: &Cluster, text: &str) -> bool {
    fs::read_to_string(cluster.folder().join("log/node-1.log")).unwrap().contains(text)
}

/// A fault that a shell undoes when this is dropped, or when the test is killed.
pub(crate) struct ShellFault(Child);

impl ShellFault {
    pub(crate) fn begin(folder: &Path, begin: &str, end: &str) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("trap '' INT TERM; {begin} && echo && cat; {end}")]);
        shell.current_dir(folder).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut fault = Self(shell.spawn().unwrap());
        fault.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        fault
    }
}

impl Drop for ShellFault {
    fn drop(&mut self) {
        // Waiting closes its input.
        self.0.wait().ok();
    }
}

#[test]
fn the_only_disk_of_a_node_is_named_when_it_hangs() {
    if !needs::has_all("disk_faults", &NEEDS) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "1", "--disks"]);
    restart_with(&cluster, &["node-1"], "disk_timeout_seconds", 5);
    finish(begin(&cluster.socket(), "write -q 0 4k"));
    let _frozen =
        ShellFault::begin(&cluster.folder().join("disks/node-1"), "fsfreeze -f .", "fsfreeze -u .");
    let mut write = begin(&cluster.socket(), "write -q 0 4k");
    crate::identity::wait_for_output(&cluster, &["health"], "the store's disk hangs");
    write.kill().and_then(|()| write.wait()).unwrap();
}

#[test]
fn a_hung_disk_holds_up_no_other_and_its_store_fails_if_that_lasts() {
    if !needs::has_all("disk_faults", &NEEDS) {
        return;
    }
    let (cluster, disk) = with_a_new_disk();
    let hung = attach_new(&cluster, "hung");
    let freeze = || ShellFault::begin(&disk, "fsfreeze -f .", "fsfreeze -u .");
    finish(begin(&hung.socket, "read -q 0 4k"));
    let frozen = freeze();
    let mut first_write = begin(&hung.socket, "write -q -P 1 0 4k");
    wait::throughout(Duration::from_secs(1), || {
        finish(begin(&cluster.socket(), "write -q -P 2 0 4k"));
        first_write.try_wait().unwrap().map(|_| "the frozen disk took a write".into())
    });
    drop(frozen);
    finish(first_write);

    restart_with(&cluster, &["node-1"], "disk_timeout_seconds", 5);
    finish(begin(&hung.socket, "read -q -P 1 0 4k"));
    let (_frozen, pid) = (freeze(), cluster.pid("node-1"));
    let mut write = begin(&hung.socket, "write -q 0 4k");
    wait::until("the store to fail", WITHIN, || {
        has_logged(&cluster, "the store's disk hangs").then_some(())
    });
    finish(begin(&cluster.socket(), "write -q -P 3 0 4k"));
    assert_eq!(cluster.pid("node-1"), pid);
    write.kill().and_then(|()| write.wait()).unwrap();
}

#[test]
fn writes_of_a_killed_node_do_not_land_after_those_of_its_successor() {
    let groups = Path::new("/sys/fs/cgroup/blkio");
    if !groups.exists() {
        return needs::skip("disk_faults", "no blkio controller of cgroup v1");
    }
    if !needs::has_all("disk_faults", &NEEDS) {
        return;
    }
    let (cluster, disk) = with_a_new_disk();
    let [old, new] = ["old", "new"].map(|name| attach_new(&cluster, name));
    finish(begin(&old.socket, "write -q 32M 1M"));
    // A process does not end during a synchronous write.
    wait::until("the journal to be idle", WITHIN, || {
        let written = fs::metadata(disk.join("journal")).unwrap().modified().unwrap();
        (written.elapsed().ok()? > Duration::from_secs(1)).then_some(())
    });
    let (device, pid) = (fs::metadata(&disk).unwrap().dev(), cluster.pid("node-1").unwrap());
    let (device, group) =
        (format!("{}:{}", major(device), minor(device)), format!("ashlar-test-{pid}"));
    let limit = |rate| format!("echo {device} {rate} >{group}/blkio.throttle.write_bps_device");
    let throttle = format!("mkdir {group} && echo {pid} >{group}/cgroup.procs && {}", limit(1024));
    let throttled = ShellFault::begin(groups, &throttle, &format!("{}; rmdir {group}", limit(0)));
    // Two slots make a batch, which is written asynchronously.
    let mut late = begin(&old.socket, "write -q -P 1 512k 1M");
    wait::until("the write to be submitted", WITHIN, || {
        let counts =
            fs::read_to_string(groups.join(&group).join("blkio.throttle.io_serviced")).unwrap();
        let writes = counts.lines().find_map(|line| line.strip_prefix(&format!("{device} Write ")));
        (writes? != "0").then_some(())
    });
    old.kill();
    late.wait().unwrap();
    cluster.kill("node-1");
    let mut write = begin(&new.socket, "write -q -P 2 0 2M");
    wait::until("the successor to wait or to write", WITHIN, || {
        let waits = has_logged(&cluster, "waiting for writes of an earlier process");
        (waits || write.try_wait().unwrap().is_some()).then_some(())
    });
    drop(throttled);
    finish(write);
    wait::throughout(Duration::from_secs(1), || {
        finish(begin(&new.socket, "read -q -P 2 0 2M"));
        None
    });
}
