//! Copies of a client's state: in another folder, on an identical host, and from an earlier time (design.md 4.8).
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{binary, wait};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(90);
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
const CHUNKS: u64 = 3;

fn cluster() -> Cluster {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.must(&["volume", "create", "v", "--size", "192MiB", "--wait"]);
    cluster
}

/// A client host, with its attach daemon if that runs.
struct Host<'a> {
    cluster: &'a Cluster,
    state: PathBuf,
    daemon: Option<Child>,
}

impl<'a> Host<'a> {
    fn new(cluster: &'a Cluster, name: &str) -> Self {
        let state = cluster.folder().join(name);
        fs::create_dir_all(state.join("v")).unwrap();
        Self { cluster, state, daemon: None }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.state.join("v").join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.state.join("log")).unwrap()
    }

    fn spawn(&mut self, options: &[&str]) {
        let mut command = Command::new(binary::ashlar());
        command.args(["attach", "v", "--no-fuse", "--foreground", "--state"]).arg(&self.state);
        command.args(options).env("ASHLAR_DEV_DIR", self.cluster.folder());
        let log = fs::File::create(self.state.join("log")).unwrap();
        self.daemon = Some(command.stderr(log).spawn().unwrap());
    }

    fn serves(&mut self) -> bool {
        wait::until("the daemon to serve or to end", WITHIN, || {
            let has_ended = self.daemon.as_mut().unwrap().try_wait().unwrap().is_some();
            let serves = self.log().contains("serving") && self.file("map.json").exists();
            (has_ended || serves).then_some(!has_ended)
        })
    }

    fn start(&mut self, options: &[&str]) {
        self.spawn(options);
        assert!(self.serves(), "{}", self.log());
    }

    fn kill(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill().unwrap();
            daemon.wait().unwrap();
        }
    }

    fn cannot_attach(&mut self, cause: &str) {
        self.spawn(&[]);
        assert!(!self.serves(), "it serves, although it {cause}");
        assert!(
            self.log().contains("VOLUME_IN_USE") && self.log().contains(cause),
            "{}",
            self.log()
        );
    }

    fn detach(&self) -> String {
        self.cluster.answer(&["detach", "v", "--state", self.state.to_str().unwrap()]).2
    }

    fn copy(&self, name: &str) -> Self {
        let copy = Self::new(self.cluster, name);
        for name in ["lock", "attachment.json", "session", "map.json"] {
            fs::copy(self.file(name), copy.file(name)).unwrap();
        }
        copy
    }

    fn edit(&self, change: impl FnOnce(&mut Value)) {
        let path = self.file("attachment.json");
        let mut saved = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        change(&mut saved);
        fs::write(path, saved.to_string()).unwrap();
    }

    /// A copy that finds what this host would find after a reboot.
    fn identical_clone(&self, name: &str) -> Self {
        let clone = self.copy(name);
        let inode = clone.file("lock").metadata().unwrap().ino();
        clone.edit(|saved| {
            saved["origin"] = json!({"boot_id": "earlier", "device": 0, "inode": inode})
        });
        clone
    }

    /// Writes to each chunk; returns how many of the writes are acknowledged.
    fn writes(&self) -> u64 {
        let mut nbd = UnixStream::connect(self.file("nbd.sock")).unwrap();
        nbd.set_read_timeout(Some(WITHIN)).unwrap();
        nbd.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0").unwrap();
        nbd.read_exact(&mut [0; 28]).unwrap();
        let write = |chunk: u64| {
            let (offset, mut reply) = ((chunk << 26).to_be_bytes(), [0; 16]);
            let request =
                [&b"\x25\x60\x95\x13\0\0\0\x01a cookie"[..], &offset, b"\0\0\x10\0", &[7; 4096]];
            nbd.write_all(&request.concat()).and_then(|()| nbd.read_exact(&mut reply)).unwrap();
            u64::from(reply[4..8] == [0; 4])
        };
        (0..CHUNKS).map(write).sum()
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}

#[test]
fn a_copied_or_rolled_back_folder_is_named_and_harms_nobody() {
    let cluster = cluster();
    let mut original = Host::new(&cluster, "original");
    original.start(&[]);
    original.kill();
    // As earlier releases wrote it.
    original.edit(|saved| drop(saved.as_object_mut().unwrap().remove("origin")));
    original.start(&[]);
    let mut copy = original.copy("copy");
    copy.cannot_attach("is a copy");
    assert!(copy.detach().contains("VOLUME_IN_USE"));
    assert_eq!(original.writes(), CHUNKS);
    original.kill();
    copy.cannot_attach("is a copy");
    original.start(&[]);
    assert_eq!(original.writes(), CHUNKS);

    original.kill();
    fs::copy(copy.file("session"), original.file("session")).unwrap();
    for _ in 0..2 {
        original.cannot_attach("was rolled back");
    }
    copy.start(&["--force"]);
    assert_eq!(original.detach(), "");
    assert_eq!(copy.writes(), CHUNKS);
}

#[test]
fn of_identical_clones_one_gets_the_volume_and_none_while_the_original_runs() {
    let cluster = cluster();
    let mut original = Host::new(&cluster, "original");
    original.start(&[]);
    let mut clones = ["one", "two"].map(|name| original.identical_clone(name));
    clones[0].cannot_attach("is a clone");
    assert!(clones[1].detach().contains("is a clone"));
    assert_eq!(original.writes(), CHUNKS);
    original.kill();
    clones.iter_mut().for_each(|clone| clone.spawn(&[]));
    let written = clones.each_mut().map(|clone| clone.serves().then(|| clone.writes()));
    assert!(matches!(written, [Some(CHUNKS), None] | [None, Some(CHUNKS)]), "{written:?}");
    original.cannot_attach("was out of date");
}

#[test]
fn without_a_control_plane_the_nodes_serve_one_clone_also_after_restarts_and_failovers() {
    let cluster = cluster();
    let mut original = Host::new(&cluster, "original");
    original.start(&[]);
    let [mut first, mut second] = ["one", "two"].map(|name| original.identical_clone(name));
    cluster.must(&["dev", "stop", "member-1"]);
    cluster.must(&["dev", "stop", NODES[2]]);
    first.spawn(&[]);
    wait::until("the clone to wait for the node", WITHIN, || {
        assert!(!first.log().contains("serving"), "one node could still serve the original");
        first.log().contains("waiting for the control plane or all nodes").then_some(())
    });
    cluster.must(&["dev", "start", NODES[2]]);
    assert!(first.serves());
    second.cannot_attach("a clone of it has resumed");
    // Neither has sent a request yet.
    cluster.must(&[&["dev", "kill"], &NODES[..]].concat());
    cluster.must(&["dev", "start", "member-1", NODES[1], NODES[2]]);
    assert_eq!(original.writes(), 0);
    assert_eq!(original.detach(), "");
    assert_eq!(first.writes(), CHUNKS);
}
