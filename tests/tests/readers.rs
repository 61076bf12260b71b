//! Readers alongside the client that has a volume attached (docs/internals/decisions/0021): they see its writes, change
//! nothing, and keep working whichever client has the volume.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests panic on failure and print diagnostics"
)]

use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::qemu_io::QemuIo;
use ashlar_tests::wait;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(60);

/// Acts as a separate host as far as attachments are concerned.
struct Host<'a> {
    cluster: &'a Cluster,
    state: String,
}

impl<'a> Host<'a> {
    fn new(cluster: &'a Cluster, name: &str) -> Self {
        Self { cluster, state: cluster.folder().join(name).display().to_string() }
    }

    fn attach(&self, how: &[&str]) -> Value {
        let all = [&["attach", "shared", "--no-fuse", "--state", &self.state, "-o", "json"], how];
        serde_json::from_str(&self.cluster.must(&all.concat())).unwrap()
    }

    fn open(&self, how: &[&str]) -> QemuIo {
        let status = self.attach(how);
        let socket = status["nbd_socket"].as_str().unwrap();
        let read_only = status["read_only"].as_bool().unwrap();
        QemuIo::open(&format!("nbd+unix:///shared?socket={socket}"), read_only)
    }

    fn detach(&self) {
        self.cluster.must(&["detach", "shared", "--state", &self.state]);
    }
}

fn generation(cluster: &Cluster) -> u64 {
    let shown = cluster.must(&["volume", "show", "shared", "-o", "json"]);
    serde_json::from_str::<Value>(&shown).unwrap()["generation"].as_u64().unwrap()
}

#[test]
fn readers_see_what_is_written_and_go_on_whoever_has_the_volume() {
    if !needs::has_all("readers", &[Need::Tool("qemu-io")]) {
        return;
    }
    let mut cluster = Cluster::start(&["--no-mount"]);
    cluster.must(&["volume", "create", "shared", "--size", "64MiB"]);
    let [writer, first, second, taker] =
        ["writer", "first", "second", "taker"].map(|name| Host::new(&cluster, name));
    let mut writes = writer.open(&[]);
    writes.ask("write -P 1 0 64k").unwrap();
    let attached = generation(&cluster);
    let mut reads = first.open(&["--read-only"]);
    let mut also_reads = second.open(&["--read-only"]);
    for round in 2..6 {
        writes.ask(&format!("write -P {round} 0 64k")).unwrap();
        reads.ask(&format!("read -P {round} 0 64k")).unwrap();
        also_reads.ask(&format!("read -P {round} 0 64k")).unwrap();
    }
    assert_eq!(generation(&cluster), attached, "a reader has raised the generation");
    // Removing one reader does not affect the others.
    drop(also_reads);
    second.detach();
    writes.ask("write -P 7 0 64k").unwrap();
    reads.ask("read -P 7 0 64k").unwrap();
    // Another client takes over the volume, and then detaches it.
    let mut takes = taker.open(&["--force"]);
    takes.ask("write -P 8 0 64k").unwrap();
    reads.ask("read -P 8 0 64k").unwrap();
    assert!(writes.ask("write -P 9 0 64k").is_err(), "its volume was taken");
    drop((takes, writes));
    taker.detach();
    writer.detach();
    reads.ask("read -P 8 0 64k").unwrap();
    cluster.kill("node-1");
    reads.ask("read -P 8 0 64k").unwrap();
    // No attachment prevents the deletion any more; readers get an error.
    cluster.must(&["volume", "delete", "shared"]);
    let told = wait::until("the reader to be told", WITHIN, || reads.ask("read 0 64k").err());
    assert!(told.contains("error"), "{told}");
    drop(reads);
    first.detach();
    cluster.stop();
}
