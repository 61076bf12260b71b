//! A mount outlives its attach daemon, whether the daemon is killed under load, stopped, or dead and awaited; and
//! nothing is left behind when the mount is meant to end.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ashlar_client::holder;
use ashlar_tests::cluster::{Cluster, is_mounted};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::writer::{self, Writer, WriterStats};
use ashlar_tests::{binary, sized, tree, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(60);
/// A forced detach is bounded by 10 s; the rest allows for starting the command on a loaded host.
const FORCED_WITHIN: Duration = Duration::from_secs(30);
/// Number of blocks that the writer cycles through.
const BLOCKS: u64 = 64;
const KEPT: &[u8] = b"acknowledged by a flush";

/// A zone with one volume, named after its file system.
struct Scene {
    cluster: Cluster,
    volume: &'static str,
    place: PathBuf,
}

impl Scene {
    fn new(volume: &'static str) -> Self {
        let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
        cluster.must(&["volume", "create", volume, "--size", "512MiB"]);
        let place = cluster.folder().join("place");
        Self { cluster, volume, place }
    }

    fn mount(&self, more: &[&str]) -> Value {
        let place = self.place.to_str().unwrap();
        let mount = ["mount", self.volume, place, "-o", "json"];
        serde_json::from_str(&self.cluster.must(&[&mount, more].concat())).unwrap()
    }

    fn folder(&self) -> PathBuf {
        self.cluster.folder().join("attach").join(self.volume)
    }

    /// Process id of the current daemon. Also `None` while the daemon stalls.
    fn daemon(&self) -> Option<Pid> {
        let status = ashlar_client::daemon::status(&self.folder()).ok()?;
        Some(Pid::from_raw(i32::try_from(status.pid).unwrap()))
    }

    /// The same, but waits until the daemon answers.
    fn running_daemon(&self) -> Pid {
        wait::until("the daemon to answer", WITHIN, || self.daemon())
    }

    /// Process id of the holder, as reported by the daemon: a starting holder does not answer others yet.
    fn holder(&self) -> u32 {
        wait::until("a holder", WITHIN, || {
            let status = ashlar_client::daemon::status(&self.folder()).ok()?;
            status.held_by.map(|holder| holder.pid)
        })
    }

    /// Ends the daemon with a signal, then waits for the next daemon and for `writer` to progress; returns the pause.
    fn restart(&self, signal: Signal, writer: &Writer) -> Duration {
        let old = self.running_daemon();
        let began = Instant::now();
        kill(old, signal).unwrap();
        wait::until("another daemon", WITHIN, || self.daemon().filter(|new| *new != old));
        let before = writer.count();
        wait::until("writes to go on", WITHIN, || (writer.count() > before).then_some(()));
        began.elapsed()
    }

    /// Unmounts, runs the file system's checker, and mounts again.
    fn check(&self) {
        let place = self.place.to_str().unwrap();
        self.cluster.must(&["umount", place]);
        let file = self.folder().join("fuse/volume");
        let mut checker = match self.volume {
            "xfs" => Command::new("xfs_repair"),
            _ => Command::new("e2fsck"),
        };
        let checked = checker.args(["-n", "-f"]).arg(file).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
        self.mount(&[]);
    }

    /// Unmounts and detaches everything, and checks that nothing is left.
    fn end(mut self, device: &str) {
        let holder = self.holder();
        self.cluster.must(&["umount", self.place.to_str().unwrap()]);
        self.cluster.must(&["detach", self.volume]);
        self.check_gone(holder, device);
        self.cluster.stop();
    }

    fn check_gone(&self, holder: u32, device: &str) {
        assert!(!is_mounted(&self.place) && !is_mounted(&self.folder().join("fuse")));
        // It may still be exiting.
        wait::until("the holder to be gone", WITHIN, || {
            let is_silent = matches!(holder::status(&self.folder()), Ok(None));
            (is_silent && fs::read_link(format!("/proc/{holder}/exe")).is_err()).then_some(())
        });
        let name = Path::new(device).file_name().unwrap();
        let behind = Path::new("/sys/block").join(name).join("loop/backing_file");
        wait::until("the loop device to be free", WITHIN, || {
            let file = fs::read_to_string(&behind).unwrap_or_default();
            let ours = file.starts_with("/volume") || file.contains(self.volume);
            (!ours).then_some(())
        });
    }
}

fn no_error(seen: &WriterStats) {
    assert_eq!(seen.error, None, "the writer saw an error");
}

fn device(mounted: &Value) -> &str {
    mounted["device"].as_str().unwrap()
}

/// Kills the daemon repeatedly while files are written and one is overwritten, block by block.
fn outlives_killed_daemons(file_system: &'static str, kills: usize) {
    let scene = Scene::new(file_system);
    let mounted = scene.mount(&["--mkfs", file_system]);
    let blocks = scene.place.join("blocks");
    writer::prepare(&blocks, BLOCKS);
    let writer = Writer::start(&blocks, BLOCKS);
    let wanted = tree::generate(7, sized(300, 5000));
    let filling = {
        let (wanted, place) = (wanted.clone(), scene.place.join("files"));
        std::thread::spawn(move || tree::write(&place, &wanted))
    };
    let pauses: Vec<_> = (0..kills).map(|_| scene.restart(Signal::SIGKILL, &writer)).collect();
    filling.join().unwrap();
    let seen = writer.finish();
    no_error(&seen);
    eprintln!("{file_system}: {kills} killed daemons, pauses {pauses:?}");
    scene.check();
    tree::assert_same(&wanted, &tree::read(&scene.place.join("files")));
    writer::assert_there(&blocks, &seen);
    scene.end(device(&mounted));
}

#[test]
fn ext4_outlives_killed_daemons() {
    let tools = [needs::MOUNT, &[Need::Tool("mkfs.ext4"), Need::Tool("e2fsck")]].concat();
    if needs::has_all("ext4 under killed daemons", &tools) {
        outlives_killed_daemons("ext4", sized(4, 100));
    }
}

#[test]
#[ignore = "slow"]
fn xfs_outlives_killed_daemons() {
    let tools = [needs::MOUNT, &[Need::Tool("mkfs.xfs"), Need::Tool("xfs_repair")]].concat();
    if needs::has_all("xfs under killed daemons", &tools) {
        outlives_killed_daemons("xfs", sized(2, 100));
    }
}

#[test]
fn a_daemon_that_is_told_to_end_and_a_holder_that_dies_are_followed() {
    if !needs::has_all("a followed daemon", needs::MOUNT) {
        return;
    }
    let scene = Scene::new("ext4");
    let mounted = scene.mount(&["--mkfs", "ext4"]);
    let blocks = scene.place.join("blocks");
    writer::prepare(&blocks, BLOCKS);
    let writer = Writer::start(&blocks, BLOCKS);
    scene.restart(Signal::SIGTERM, &writer);
    let first = scene.holder();
    kill(Pid::from_raw(i32::try_from(first).unwrap()), Signal::SIGKILL).unwrap();
    wait::until("another holder", WITHIN, || (scene.holder() != first).then_some(()));
    scene.restart(Signal::SIGKILL, &writer);
    let seen = writer.finish();
    no_error(&seen);
    writer::assert_there(&blocks, &seen);
    scene.end(device(&mounted));
}

#[test]
#[ignore = "slow"]
fn a_volume_that_gets_stuck_in_the_last_writes_keeps_no_daemon() {
    if !needs::has_all("a volume that gets stuck", needs::MOUNT) {
        return;
    }
    let scene = Scene::new("ext4");
    let mounted = scene.mount(&["--mkfs", "ext4"]);
    let content = vec![7; 200 << 20];
    fs::write(scene.place.join("unsynced"), &content).unwrap();
    let daemon = scene.running_daemon();
    kill(daemon, Signal::SIGTERM).unwrap();
    // One replica is left, two are needed.
    let nodes =
        |signal| ["node-2", "node-3"].iter().for_each(|node| scene.cluster.signal(node, signal));
    nodes(Signal::SIGSTOP);
    let process = PathBuf::from(format!("/proc/{daemon}/exe"));
    wait::until("the daemon to end", WITHIN, || fs::read_link(&process).is_err().then_some(()));
    nodes(Signal::SIGCONT);
    wait::until("the next daemon", WITHIN, || scene.daemon());
    fs::File::open(scene.place.join("unsynced")).unwrap().sync_all().unwrap();
    scene.check();
    assert!(fs::read(scene.place.join("unsynced")).unwrap() == content);
    scene.end(device(&mounted));
}

/// A daemon run by a supervisor, here this test: nothing else restarts it.
struct Supervised(Child);

impl Supervised {
    fn start(scene: &Scene, more: &[&str]) -> Self {
        let child = Command::new(binary::ashlar())
            .args(["attach", scene.volume, "--foreground"])
            .args(more)
            .env("ASHLAR_DEV_DIR", scene.cluster.folder())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(scene.cluster.folder().join("log/attached")).unwrap())
            .spawn()
            .unwrap();
        let served = || scene.daemon().filter(|pid| pid.as_raw().unsigned_abs() == child.id());
        wait::until("the daemon to serve", WITHIN, served);
        Self(child)
    }

    fn kill(mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }

    /// Waits for a daemon that was asked to exit.
    fn end(mut self) {
        let ended = wait::until("the daemon to end", WITHIN, || self.0.try_wait().unwrap());
        assert!(ended.success(), "{ended}");
    }
}

#[test]
fn a_mount_waits_for_a_daemon_that_nobody_starts_until_somebody_does() {
    if !needs::has_all("a mount that waits", needs::MOUNT) {
        return;
    }
    let scene = Scene::new("ext4");
    let daemon = Supervised::start(&scene, &[]);
    let mounted = scene.mount(&["--mkfs", "ext4"]);
    let blocks = scene.place.join("blocks");
    writer::prepare(&blocks, BLOCKS);
    let writer = Writer::start(&blocks, BLOCKS);
    daemon.kill();
    // The holder may notice it a moment later.
    wait::until_ok("the status to say what waits", WITHIN, || {
        let region = scene.cluster.region_status().ok_or("no status")?;
        let said = region["silent_here"].to_string();
        let is_said =
            said.contains("its daemon has exited") && said.contains("has been blocked for");
        if is_said { Ok(()) } else { Err(said) }
    });
    let (code, _, error) = scene.cluster.ashlar(&["umount", scene.place.to_str().unwrap()]);
    assert_eq!(code, 6, "{error}");
    assert!(error.contains("ashlar attach ext4"), "{error}");
    scene.cluster.must(&["attach", "ext4"]);
    let before = writer.count();
    wait::until("writes to go on", WITHIN, || (writer.count() > before).then_some(()));
    // This daemon is restarted automatically; only the first was supervised by the test.
    scene.restart(Signal::SIGKILL, &writer);
    let seen = writer.finish();
    no_error(&seen);
    writer::assert_there(&blocks, &seen);
    scene.end(device(&mounted));
}

/// A writer that exits when it gets an error for its writes. Its file is open when this returns, because later the path
/// could resolve to the folder under the mount.
fn write_on(place: &Path) -> Child {
    Command::new("dd")
        .args(["if=/dev/zero", "bs=64k", "count=7000", "oflag=direct"])
        .stdin(Stdio::null())
        .stdout(fs::File::create(place.join("lost")).unwrap())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// A file whose content is on the volume.
fn keep(place: &Path) {
    let mut kept = fs::File::create(place.join("kept")).unwrap();
    kept.write_all(KEPT).and_then(|()| kept.sync_all()).unwrap();
    fs::File::open(place).unwrap().sync_all().unwrap();
}

/// The mount of an ended attachment stays in place until it is unmounted, so that nothing writes to the folder under
/// it. The volume itself is unchanged.
fn check_over(scene: &Scene, mut writer: Child) {
    let ended = wait::until("the writer to be told", WITHIN, || writer.try_wait().unwrap());
    assert!(!ended.success(), "{ended}");
    assert!(is_mounted(&scene.place));
    // Programs that still use the mount do not prevent unmounting it.
    let used = fs::File::open(scene.place.join("kept")).unwrap();
    let place = scene.place.to_str().unwrap();
    assert_ne!(scene.cluster.ashlar(&["umount", place]).0, 0);
    assert!(is_mounted(&scene.place));
    scene.cluster.must(&["umount", place, "--force"]);
    assert!(!is_mounted(&scene.place));
    drop(used);
    scene.mount(&[]);
    assert_eq!(fs::read(scene.place.join("kept")).unwrap(), KEPT);
    scene.cluster.must(&["umount", scene.place.to_str().unwrap()]);
    scene.cluster.must(&["detach", scene.volume]);
}

#[test]
fn a_mount_never_goes_on_with_another_attachment() {
    if !needs::has_all("a mount of an attachment that is over", needs::MOUNT) {
        return;
    }
    let mut scene = Scene::new("ext4");
    let daemon = Supervised::start(&scene, &[]);
    scene.mount(&["--mkfs", "ext4"]);
    keep(&scene.place);
    let writer = write_on(&scene.place);
    daemon.kill();
    // The next daemon knows nothing of the attachment, and attaches the volume again.
    fs::remove_file(scene.folder().join("attachment.json")).unwrap();
    let daemon = Supervised::start(&scene, &["--force"]);
    check_over(&scene, writer);
    daemon.end();
    scene.cluster.stop();
}

#[test]
#[ignore = "slow"]
fn an_attachment_that_is_over_has_no_further_daemon() {
    if !needs::has_all("an attachment that is over", needs::MOUNT) {
        return;
    }
    let mut scene = Scene::new("ext4");
    scene.mount(&["--mkfs", "ext4"]);
    keep(&scene.place);
    let writer = write_on(&scene.place);
    // Another host ends the attachment, and then its daemon dies.
    let elsewhere = scene.cluster.folder().join("elsewhere");
    scene.cluster.must(&["detach", "ext4", "--force", "--state", elsewhere.to_str().unwrap()]);
    kill(scene.running_daemon(), Signal::SIGKILL).unwrap();
    wait::until("the holder to let go", WITHIN, || {
        matches!(holder::status(&scene.folder()), Ok(None)).then_some(())
    });
    assert_eq!(scene.daemon(), None);
    let shown = scene.cluster.must(&["volume", "show", "ext4", "-o", "json"]);
    assert!(shown.contains("available"), "it was not attached again: {shown}");
    check_over(&scene, writer);
    scene.cluster.stop();
}

#[test]
fn a_dead_daemon_and_its_mount_are_detached_by_force() {
    if !needs::has_all("a forced end of a dead daemon", needs::MOUNT) {
        return;
    }
    let mut scene = Scene::new("ext4");
    let daemon = Supervised::start(&scene, &[]);
    let mounted = scene.mount(&["--mkfs", "ext4"]);
    let mut writer = write_on(&scene.place);
    let holder = scene.holder();
    daemon.kill();
    scene.cluster.must(&["detach", "ext4", "--force"]);
    let ended = wait::until("the writer to be told", WITHIN, || writer.try_wait().unwrap());
    assert!(!ended.success(), "{ended}");
    scene.check_gone(holder, device(&mounted));
    scene.cluster.stop();
}

#[test]
fn a_folder_whose_daemon_and_holder_were_killed_is_mounted_anew() {
    if !needs::has_all("a dead mount", needs::MOUNT) {
        return;
    }
    let scene = Scene::new("ext4");
    scene.mount(&["--mkfs", "ext4"]);
    keep(&scene.place);
    let holder = Pid::from_raw(i32::try_from(scene.holder()).unwrap());
    // Both at once, because each would restart the other.
    let both = [holder, scene.running_daemon()];
    both.iter().for_each(|process| kill(*process, Signal::SIGKILL).unwrap());
    for process in both {
        wait::until("the process to be gone", WITHIN, || {
            fs::read_link(format!("/proc/{process}/exe")).is_err().then_some(())
        });
    }
    let remedy = format!("`ashlar mount ext4 {}`", scene.place.display());
    let is_told = |command: &[&str]| {
        let (_, output, error) = scene.cluster.ashlar(command);
        [output, error].concat().contains(&remedy)
    };
    // A new daemon does not bring the mount back.
    for command in [&["health"][..], &["doctor"], &["attach", "ext4"], &["health"], &["doctor"]] {
        assert!(is_told(command), "{command:?} does not say {remedy}");
    }
    let mounted = scene.mount(&[]);
    assert!(!is_told(&["health"]) && !is_told(&["doctor"]));
    assert_eq!(fs::read(scene.place.join("kept")).unwrap(), KEPT);
    fs::write(scene.place.join("next"), KEPT).unwrap();
    fs::File::open(scene.place.join("next")).unwrap().sync_all().unwrap();
    scene.end(device(&mounted));
}

#[test]
fn a_daemon_that_stands_still_is_detached_by_force() {
    if !needs::has_all("a forced end of a daemon that stands still", needs::MOUNT) {
        return;
    }
    let mut scene = Scene::new("ext4");
    let mounted = scene.mount(&["--mkfs", "ext4"]);
    let mut writer = write_on(&scene.place);
    let (holder, daemon) = (scene.holder(), scene.running_daemon());
    kill(daemon, Signal::SIGSTOP).unwrap();
    let began = Instant::now();
    scene.cluster.must(&["detach", "ext4", "--force"]);
    assert!(began.elapsed() < FORCED_WITHIN, "{:?}", began.elapsed());
    let ended = wait::until("the writer to be told", WITHIN, || writer.try_wait().unwrap());
    assert!(!ended.success(), "{ended}");
    wait::until("the daemon to be gone", WITHIN, || {
        fs::read_link(format!("/proc/{daemon}/exe")).is_err().then_some(())
    });
    scene.check_gone(holder, device(&mounted));
    scene.cluster.stop();
}
