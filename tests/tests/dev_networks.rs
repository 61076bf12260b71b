//! `ashlar dev --netns`: processes with networks that can be cut like real ones.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::netns::Netns;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{binary, needs, wait};

const WITHIN: Duration = Duration::from_secs(60);

/// The cluster's namespaces, by their common prefix; deleted however the test ends.
pub(crate) struct Namespaces(String);

impl Namespaces {
    pub(crate) fn of(cluster: &mut Cluster) -> Self {
        let said = cluster.said();
        let (before, _) = said.split_once("PROCESS").unwrap();
        Self(before.rsplit(' ').next().unwrap().to_owned())
    }

    /// The namespaces of the cluster in a folder; `None` until it has chosen them.
    fn in_folder(folder: &Path) -> Option<Self> {
        let text = fs::read_to_string(folder.join("cluster.toml")).ok()?;
        let (tag, _) = text.split_once("tag = \"")?.1.split_once('"')?;
        Some(Self(format!("ashlar-{tag}-")))
    }

    fn left(&self) -> Vec<String> {
        // The folder does not exist until the first namespace is created.
        let entries = fs::read_dir("/run/netns").into_iter().flatten();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with(&self.0)).collect()
    }

    /// A command that runs its arguments in the network of a process.
    pub(crate) fn command(&self, process: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}{process}", self.0));
        command
    }

    /// All processes in that network.
    pub(crate) fn pids(&self, process: &str) -> Vec<i32> {
        let listed = Command::new("ip")
            .args(["netns", "pids", &format!("{}{process}", self.0)])
            .output()
            .unwrap();
        String::from_utf8_lossy(&listed.stdout).lines().map(|pid| pid.parse().unwrap()).collect()
    }

    /// Runs a program there; returns its output.
    pub(crate) fn run(&self, process: &str, words: &[&str]) -> String {
        let output = self.command(process).args(words).output().unwrap();
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn link(&self, process: &str, network: &str, state: &str) {
        self.run(process, &["ip", "link", "set", network, state]);
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for name in self.left() {
            Command::new("ip").args(["netns", "del", &name]).status().ok();
        }
    }
}

#[test]
fn a_cable_can_be_pulled_and_the_volume_goes_on() {
    let needed = [needs::MOUNT, needs::NETWORK].concat();
    if !needs::has_all("dev_networks", &needed) {
        return;
    }
    let mut cluster = Cluster::start(&["--netns", "--nodes", "4", "--members", "1", "--no-mount"]);
    let namespaces = Namespaces::of(&mut cluster);
    assert_eq!(namespaces.left().len(), 6, "a switch, a member, four nodes");
    let own = |pid: String| fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
    let node = cluster.pid("node-1").unwrap().to_string();
    assert_ne!(own(node), own("self".to_owned()), "a node shares this host's network");
    cluster.wait_whole(WITHIN);
    // The addresses of its processes do not belong to this host, which is not an error.
    let (_, found, _) = cluster.ashlar(&["doctor"]);
    let addresses = found.lines().find(|line| line.contains("CONFIG_ADDRESSES_HERE"));
    assert!(addresses.is_some_and(|line| line.starts_with("skipped")), "{found}");

    let chunks = cluster.chunks("demo");
    let primary = chunks[0]["primary"].as_str().unwrap().to_owned();
    let file = cluster.fuse_file("demo");
    let writer = Writer::start(&file, 64);
    let goes_on = |what: &str| {
        let seen = writer.count();
        wait::until(what, WITHIN, || (writer.count() > seen + 100).then_some(()));
    };
    goes_on("writes on whole networks");
    namespaces.link(&primary, "replication", "down");
    goes_on("writes without a replication network");
    namespaces.link(&primary, "replication", "up");
    namespaces.link(&primary, "primary", "down");
    wait::until("another primary", WITHIN, || {
        (cluster.chunks("demo")[0]["primary"] != primary.as_str()).then_some(())
    });
    goes_on("writes without the former primary");
    namespaces.link(&primary, "primary", "up");
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    cluster.wait_whole(WITHIN);
    writer::assert_there(&file, &seen);

    // Leftovers of a killed run are removed by the next run, and by an orderly stop.
    cluster.power_off();
    assert!(!namespaces.left().is_empty());
    cluster.start_again();
    cluster.wait_whole(WITHIN);
    cluster.stop();
    assert_eq!(namespaces.left(), Vec::<String>::new());
}

/// Starts a new cluster with networks in this folder.
fn dev(folder: &Path) -> Command {
    let mut dev = Command::new(binary::ashlar());
    dev.args(["dev", "--netns", "--zones", "1", "--members", "1", "--nodes", "1", "--no-mount"])
        .arg("--dir")
        .arg(folder)
        .env("ASHLAR_DIE_WITH_PARENT", std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    dev
}

#[test]
fn a_cluster_that_cannot_start_leaves_no_networks() {
    if !needs::has_all("dev_networks", needs::NETWORK) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    // Logs are opened once the networks exist.
    fs::create_dir_all(folder.path().join("log/member-1.log")).unwrap();
    let output = dev(folder.path()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(error.contains("open the log of member-1"), "{error}");
    let namespaces = Namespaces::in_folder(folder.path()).unwrap();
    assert_eq!(namespaces.left(), Vec::<String>::new());
}

#[test]
fn ctrl_c_in_the_terminal_spares_what_removes_the_networks() {
    if !needs::has_all("dev_networks", needs::NETWORK) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    // Stands in for `ip`: records its process group id minus its own process id, and fails.
    let (tool, notes) = (folder.path().join("ip"), folder.path().join("ip.notes"));
    let script = "#!/bin/sh\nread -r _ _ _ _ group _ </proc/$$/stat\n\
                  echo $((group - $$)) >>\"$0.notes\"\nexit 1\n";
    fs::write(&tool, script).unwrap();
    fs::set_permissions(&tool, fs::Permissions::from_mode(0o755)).unwrap();
    // Until they exec, forked children hold the script open, so it cannot be executed.
    wait::for_started_programs();
    let tools = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
    let output = dev(&folder.path().join("cluster")).env("PATH", tools).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let notes = fs::read_to_string(notes).unwrap();
    assert!(notes.lines().all(|distance| distance == "0"), "{notes}");
}

#[test]
fn a_cluster_whose_addresses_another_one_uses_is_refused() {
    if !needs::has_all("dev_networks", needs::NETWORK) {
        return;
    }
    let (netns, folder) = (Netns::new(), tempfile::tempdir().unwrap());
    // The address that the other cluster has set up for commands.
    drop(netns.run("ip", &["address", "add", "10.90.0.1/16", "dev", "lo"]));
    let cluster = "version = 3\n[networks]\ntag = \"none\"\nrange = 90\n[[zones]]\nname = \"a\"\n\
                   [[zones.members]]\nid = 1\naddress = \"10.90.101.1:7000\"\n\
                   [[zones.nodes]]\nid = 1\nprimary = \"10.90.1.1:7000\"\n\
                   replication = \"10.91.1.1:7000\"\n";
    fs::write(folder.path().join("cluster.toml"), cluster).unwrap();
    let mut dev = netns.command("timeout");
    dev.arg("60").arg(binary::ashlar()).args(["dev", "--no-mount", "--dir"]).arg(folder.path());
    let output = dev.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(4), "{error}");
    assert!(error.contains("already uses 10.90.0.1"), "{error}");
}
