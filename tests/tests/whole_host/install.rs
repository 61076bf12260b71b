//! `docs/install.md`, followed command by command on three hosts, from the package to a mount as at boot.
//!
//! The hosts are namespaces on this one (`install/host.sh`), with networks, folders and units of their own. There is
//! no systemd in them: the programs are taken out of the units.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use ashlar_tests::needs::{self, Need};
use ashlar_tests::permit::ClusterPermit;
use ashlar_tests::{binary, wait};

/// Commands time out after ten seconds, which suits people; a loaded machine may need more.
const PATIENT: &str = "ashlar() { command ashlar --timeout 60 \"$@\"; }";
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A host that ends when it is dropped.
struct Host {
    number: usize,
    /// The id of its first process, as seen from this host.
    first: String,
    process: Child,
    /// Working folder of its commands.
    folder: PathBuf,
}

impl Host {
    fn start(number: usize, folder: &Path) -> Self {
        let own = folder.join(format!("host-{number}"));
        fs::create_dir(&own).unwrap();
        let mut process = Command::new("unshare")
            .args(["--mount", "--pid", "--net", "--fork", "--kill-child", "--mount-proc", "sh"])
            .arg(binary::repository().join("tests/tests/whole_host/install/host.sh"))
            .arg(own)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut said = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut said).unwrap();
        assert_eq!(said, "up\n");
        let first = fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.id()));
        let first = first.unwrap().trim().to_owned();
        Self { number, first, process, folder: folder.to_owned() }
    }

    fn run(&self, command: &str) -> Output {
        Command::new("nsenter")
            .args(["--target", &self.first, "--mount", "--pid", "--net", "sh", "-c"])
            .arg(format!("{PATIENT}; cd {} && {command}", self.folder.display()))
            .env_clear()
            .envs([("PATH", PATH), ("HOME", "/"), ("NO_COLOR", "1")])
            .output()
            .unwrap()
    }

    fn must(&self, command: &str) -> String {
        eprintln!("host {} $ {command}", self.number);
        let output = self.run(command);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command}: {error}");
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.run("tail -n 5 /var/lib/*.log");
            eprintln!("host {}:\n{}", self.number, String::from_utf8_lossy(&logs.stdout));
        }
        drop(self.process.stdin.take());
        self.process.wait().ok();
    }
}

/// Both networks of the page: the first host has the switches.
fn connect(hosts: &[Host]) {
    for (network, part) in [("primary", 1), ("replication", 2)] {
        let up = |host: &Host| {
            let address = format!("10.{part}.0.1{}/24", host.number);
            host.must(&format!("ip addr add {address} dev {network} && ip link set {network} up"));
        };
        hosts[0].must(&format!("ip link add {network} type bridge"));
        up(&hosts[0]);
        for host in &hosts[1..] {
            let plug = format!("{network}-{}", host.number);
            let cable = ["netns", &host.first, "type", "veth", "peer", "name", &plug];
            let cable = [&["link", "add", network][..], &cable, &["netns", &hosts[0].first]];
            assert!(Command::new("ip").args(cable.concat()).status().unwrap().success());
            hosts[0].must(&format!("ip link set {plug} master {network} up"));
            up(host);
        }
    }
}

/// Runs a command that must fail with this exit code and these words.
fn refused(host: &Host, command: &str, code: i32, words: &str) {
    let done = host.run(command);
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.code() == Some(code) && error.contains(words), "{command}: {error}");
}

#[test]
fn three_hosts_are_installed_as_the_page_says() {
    let tools = [
        "ip",
        "unshare",
        "nsenter",
        "setpriv",
        "setsid",
        "useradd",
        "dpkg-shlibdeps",
        "systemd-analyze",
    ];
    if !needs::has_all("install", &[needs::MOUNT, &tools.map(Need::Tool)].concat()) {
        return;
    }
    let _turn = ClusterPermit::alone();
    let folder = tempfile::tempdir().unwrap();
    let mut build = Command::new(binary::repository().join("packaging/build-deb"));
    build
        .arg(binary::ashlar())
        .arg(folder.path().join("ashlar.deb"))
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    assert!(build.status().unwrap().success());
    let hosts = [1, 2, 3, 4].map(|number| Host::start(number, folder.path()));
    connect(&hosts);
    let [one, two, three, client] = &hosts;

    let page = fs::read_to_string(binary::repository().join("docs/install.md")).unwrap();
    let mut said = String::new();
    for (prompt, command) in page.lines().filter_map(|line| line.split_once("# ")) {
        let on: &[&Host] = match prompt {
            "all" => &[one, two, three, client],
            "one" => &[one],
            "two" => &[two],
            "three" => &[three],
            _ => continue,
        };
        if command.contains("cluster init") {
            refused(one, &command.replace("--no-tls", ""), 2, "TLS is not implemented");
            refused(one, &command.replace("10.2.0.11", "10.2.0.99"), 1, "10.2.0.99");
        } else if prompt == "three" {
            // As if the command had been interrupted after this step.
            one.must("ashlar controlplane add 10.1.0.13:7100");
        }
        said = on.iter().map(|host| host.must(command)).collect();
        if command.contains("ashlar cluster") {
            assert_eq!(on[0].must(command), said, "it can be repeated");
        }
    }
    assert_eq!(said, "hello\n", "the last command shows what was written at the beginning");
    assert!(!one.must("cat /etc/ashlar/member.toml").contains("bootstrap"));
    refused(two, "ashlar cluster init --no-tls --store /srv/disk-1", 4, "already runs");
    assert!(client.must("ashlar cluster join 10.1.0.12 --no-tls").contains("a client"));
    wait::until("a healthy zone of three members", Duration::from_secs(120), || {
        (client.run("ashlar health").stdout == b"ok\n").then_some(())
    });
    let joined = client.must("ashlar cluster join 10.1.0.12 --no-tls --store /srv/disk-1");
    assert!(
        joined.starts_with("this host is node-14 "),
        "one network card, and no fourth member: {joined}"
    );
    let verify = "systemd-analyze verify --man=no ashlar-member.service ashlar-node.service ashlar-attach@photos.service";
    assert_eq!(one.must(&format!("{verify} 2>&1")), "");
    one.must("ashlar umount /srv/photos");
    three.must("apt purge ashlar && test ! -e /usr/bin/ashlar");
    three.must("ls /etc/ashlar/node.toml /var/lib/ashlar/member/* /srv/disk-1/store/*");
}
