//! NBD clients of real daemons: clients that reconnect keep working when a daemon is killed and restarted, and one
//! address serves all volumes of a host.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests panic on failure and print diagnostics"
)]

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::nbd::{NbdDaemon, RetryProxy};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::qemu_io::QemuIo;
use ashlar_tests::{binary, wait};
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(60);

/// Ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn wait_for(socket: &Path) {
    wait::until("the socket file", WITHIN, || socket.exists().then_some(()));
}

/// The daemon dies while a client writes, and restarts from its saved state.
fn survive(cluster: &Cluster, attached: &mut NbdDaemon, client: &mut QemuIo) {
    client.ask("write -P 1 0 64k").unwrap();
    attached.kill();
    client.say("write -P 2 64k 64k");
    *attached = NbdDaemon::again(cluster, "served");
    client.outcome().unwrap();
    client.ask("read -P 1 0 64k").unwrap();
    client.ask("read -P 2 64k 64k").unwrap();
}

#[test]
fn clients_that_connect_again_outlive_a_killed_daemon() {
    if !needs::has_all("exports", &[Need::Tool("qemu-io"), Need::Tool("nbdkit")]) {
        return;
    }
    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.must(&["volume", "create", "served", "--size", "64MiB"]);
    let mut attached = NbdDaemon::new(&cluster, "served");
    let at = format!("server.type=unix,server.path={},export=served", attached.socket.display());
    let mut qemu = QemuIo::open(&format!("driver=nbd,{at},reconnect-delay=60"), false);
    survive(&cluster, &mut attached, &mut qemu);
    drop(qemu);
    // A client that does not reconnect, behind one that does.
    let nbdkit = RetryProxy::new(&attached, "served", &cluster.folder().join("nbdkit.sock"));
    let at = format!("nbd+unix:///?socket={}", nbdkit.socket.display());
    let mut plain = QemuIo::open(&at, false);
    survive(&cluster, &mut attached, &mut plain);
    drop((plain, nbdkit));
    cluster.must(&["detach", "served"]);
    cluster.stop();
}

#[test]
fn all_volumes_of_a_host_are_served_at_one_address() {
    if !needs::has_all("exports", &[Need::Tool("qemu-io"), Need::Tool("nbdinfo")]) {
        return;
    }
    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let front = cluster.folder().join("all.sock");
    let served = Command::new(binary::ashlar())
        .args(["nbd", "--socket"])
        .arg(&front)
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .stderr(Stdio::null())
        .spawn();
    let served = Running(served.unwrap());
    wait_for(&front);
    let at = |name: &str| format!("nbd+unix:///{name}?socket={}", front.display());
    for name in ["first", "second"] {
        cluster.must(&["volume", "create", name, "--size", "64MiB"]);
        drop(NbdDaemon::new(&cluster, name));
    }
    let list = Command::new("nbdinfo").arg("--list").arg(at("")).output().unwrap();
    let list = String::from_utf8_lossy(&list.stdout).into_owned();
    assert!(["demo", "first", "second"].iter().all(|name| list.contains(name)), "{list}");
    let (mut first, mut second) =
        (QemuIo::open(&at("first"), false), QemuIo::open(&at("second"), false));
    first.ask("write -P 1 0 64k").unwrap();
    second.ask("write -P 2 0 64k").unwrap();
    // An address that cannot be bound is reported before anything is attached.
    cluster.must(&["volume", "create", "third", "--size", "64MiB"]);
    let (_, _, why) = cluster.ashlar(&["attach", "third", "--nbd-listen", "0.0.0.0:0"]);
    assert!(why.contains("nothing is encrypted"), "{why}");
    let third = cluster.must(&["volume", "show", "third", "-o", "json"]);
    assert_eq!(serde_json::from_str::<Value>(&third).unwrap()["generation"], 0);
    // Established connections do not depend on the process that serves the address.
    drop(served);
    first.ask("read -P 1 0 64k").unwrap();
    second.ask("read -P 2 0 64k").unwrap();
    drop((first, second));
    cluster.must(&["detach", "first"]);
    cluster.must(&["detach", "second"]);
    cluster.stop();
}

#[test]
fn a_volume_that_an_nbd_client_uses_is_neither_mounted_nor_detached() {
    let needed = [needs::MOUNT, &[Need::Tool("qemu-io")]].concat();
    if !needs::has_all("a mount beside an NBD client", &needed) {
        return;
    }
    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.must(&["volume", "create", "v", "--size", "64MiB"]);
    let place = cluster.folder().join("place");
    let place = place.to_str().unwrap();
    let attached: Value =
        serde_json::from_str(&cluster.must(&["attach", "v", "-o", "json"])).unwrap();
    let uri = format!("nbd+unix:///v?socket={}", attached["nbd_socket"].as_str().unwrap());
    let mut client = QemuIo::open(&uri, false);
    client.ask("write -z 0 64k").unwrap();
    let make = ["mount", "v", place, "--mkfs", "ext4"];
    for refused in [&make[..], &["detach", "v"], &["detach", "v", "--dry-run"]] {
        let (code, _, error) = cluster.ashlar(refused);
        assert!(code == 4 && error.contains("NBD clients"), "{refused:?}: {code}: {error}");
        assert!(error.contains("of qemu-io (process "), "{refused:?}: {error}");
    }
    client.ask("write -z 0 64k").unwrap();
    // A read-only client blocks nothing.
    let mut reader = QemuIo::open(&uri.replace("/v?", "/v/ro?"), true);
    reader.ask("read 0 64k").unwrap();
    drop(client);
    // It may still be disconnecting.
    cluster.must(&make);
    // A client that reconnects, to another daemon for example, finds the volume mounted.
    let write = ["-f", "raw", "-c", "write -P 7 0 64k", uri.as_str()];
    let late = Command::new("qemu-io").args(write).output().unwrap();
    assert!(!late.status.success(), "{late:?}");
    QemuIo::open(&uri, true).ask("read 0 64k").unwrap();
    cluster.must(&["umount", place]);
    let client = QemuIo::open(&uri, false);
    cluster.must(&["mount", "v", place, "--read-only"]);
    cluster.must(&["umount", place]);
    drop(client);
    reader.ask("read 0 64k").unwrap();
    cluster.must(&["detach", "v"]);
    cluster.stop();
}
