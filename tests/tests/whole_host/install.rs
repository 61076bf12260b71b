//! `docs/start/install.md`, followed command by command on three hosts, from the package to a mount as at boot.
//!
//! The hosts are namespaces on this one (`install/host.sh`), with networks, folders and units of their own. There is
//! no systemd in them: the programs are taken out of the units.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

mod cells;
mod drives;
mod hosts;
mod ipv6;
mod planned;
mod release_files;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use ashlar_tests::needs::{self, Need};
use ashlar_tests::permit::ClusterPermit;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{bare_mounts, binary, wait};

/// Commands time out after ten seconds, which suits people; a loaded machine may need more.
const PATIENT: &str = "ashlar() { command ashlar --timeout 60 \"$@\"; }";
const WITHIN: Duration = Duration::from_secs(120);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const TOOLS: [&str; 9] = [
    "ip",
    "unshare",
    "nsenter",
    "setpriv",
    "setsid",
    "useradd",
    "dpkg-deb",
    "readelf",
    "systemd-analyze",
];

/// The Debian package of the binary under test, built once for all tests.
static PACKAGE: LazyLock<PathBuf> = LazyLock::new(|| {
    let package = Path::new(env!("CARGO_TARGET_TMPDIR")).join("ashlar.deb");
    let mut build = Command::new(binary::repository().join("packaging/build-deb"));
    build.arg(binary::ashlar()).arg(&package).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    assert!(build.status().unwrap().success());
    package
});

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
        let mut process = bare_mounts::command("unshare")
            .args([
                "--mount",
                "--pid",
                "--net",
                "--uts",
                "--fork",
                "--kill-child",
                "--mount-proc",
                "sh",
            ])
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
            .args(["--target", &self.first, "--mount", "--pid", "--net", "--uts", "sh", "-c"])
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

/// Four connected hosts with the package in their working folder; `None` if this machine cannot have them.
fn machines() -> Option<([Host; 4], tempfile::TempDir, ClusterPermit)> {
    if !needs::has_all("install", &[needs::MOUNT, &TOOLS.map(Need::Tool)].concat()) {
        return None;
    }
    let turn = ClusterPermit::shared();
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(&*PACKAGE, folder.path().join("ashlar.deb")).unwrap();
    let hosts = [1, 2, 3, 4].map(|number| Host::start(number, folder.path()));
    connect(&hosts);
    Some((hosts, folder, turn))
}

/// The token in the output of a command.
fn token_in(said: &str) -> String {
    said.split_whitespace().find(|word| word.starts_with("ashlar1.")).unwrap().to_owned()
}

fn await_health(host: &Host) {
    wait::until_ok("a healthy zone", WITHIN, || {
        let said = String::from_utf8(host.run("ashlar health").stdout).unwrap();
        if said.starts_with("ok\n") { Ok(()) } else { Err(said) }
    });
}

/// Runs the commands of the page, each `cluster` command twice. Returns the token.
fn follow_page([one, two, three, client]: &[Host; 4]) -> String {
    let page = fs::read_to_string(binary::repository().join("docs/start/install.md")).unwrap();
    let (mut said, mut token) = (String::new(), String::new());
    for (prompt, command) in page.lines().filter_map(|line| line.split_once("# ")) {
        let on: &[&Host] = match prompt {
            "all" => &[one, two, three, client],
            "one" => &[one],
            "two" => &[two],
            "three" => &[three],
            _ => continue,
        };
        let command = &command.replace("TOKEN", &token);
        if command.contains("cluster init") {
            refused(one, &command.replace("10.2.0.11", "10.2.0.99"), 1, "10.2.0.99");
            one.must("test ! -e /etc/ashlar/tls");
        } else if prompt == "three" {
            // As if the command had been interrupted after this step.
            one.must("ashlar controlplane add 10.1.0.13:7100");
        }
        said = on.iter().map(|host| host.must(command)).collect();
        if command.contains("ashlar cluster") {
            assert_eq!(
                on[0].must(command).lines().next(),
                said.lines().next(),
                "it can be repeated"
            );
            token = if token.is_empty() { token_in(&said) } else { token };
        }
    }
    assert_eq!(said, "hello\n", "the last command shows what was written at the beginning");
    token
}

#[test]
fn three_hosts_are_installed_as_the_page_says() {
    let Some(machines) = machines() else { return };
    let (token, [one, two, three, client]) = (follow_page(&machines.0), &machines.0);
    assert!(!one.must("cat /etc/ashlar/member.toml").contains("bootstrap"));
    assert!(one.must("ashlar volume show photos -o json").contains("\"encrypted\": true"));
    refused(two, "ashlar cluster init --store /srv/disk-1", 4, "already runs");
    refused(client, "ashlar cluster join 10.1.0.12", 2, "no certificate");
    refused(client, "ashlar --endpoint 10.1.0.12:7100 volume delete photos", 1, "TLS is required");
    refused(
        client,
        &format!("ashlar cluster join {}", one.must("ashlar cluster token --for 1ms")),
        1,
        "expired",
    );
    let for_clients = token_in(&two.must("ashlar cluster token --client"));
    refused(
        client,
        &format!("ashlar cluster join {for_clients} --store /srv/disk-1"),
        2,
        "only for hosts without",
    );
    assert!(client.must(&format!("ashlar cluster join {for_clients}")).contains("a client"));
    await_health(client);
    assert!(client.must("ashlar cluster join two && ashlar cert renew").contains("client/host-4"));
    refused(client, "ashlar node drain node-11", 1, "PERMISSION_DENIED");
    let joined = client.must(&format!("ashlar cluster join {token} --store /srv/disk-1"));
    assert!(
        joined.starts_with("this host is node-14 "),
        "one network card, and no fourth member: {joined}"
    );
    assert!(one.must("ashlar cert list").contains("node/a/13"));
    let verify = "systemd-analyze verify --man=no ashlar-member.service ashlar-node.service ashlar-node@1.service ashlar-attach@photos.service ashlar-docker.service ashlar-renew.timer";
    assert_eq!(one.must(&format!("{verify} 2>&1")), "");
    one.must("mount -a -t ashlar && umount /srv/photos && mount -o noexec /srv/photos");
    assert!(one.must("findmnt /srv/photos").contains("noexec"));
    assert!(
        one.must("ashlar cluster refresh && cat /etc/ashlar/config.toml").contains("10.1.0.13")
    );
    two.must("sed -i 's/^control = .*/control = [\"10.1.0.99:7100\"]/' /etc/ashlar/node.toml && ashlar cluster join 10.1.0.13");
    assert!(two.must("cat /etc/ashlar/node.toml").contains("10.1.0.13:7100"));
    one.must("ashlar umount /srv/photos");
    let as_node = "setpriv --reuid=ashlar-node --regid=ashlar-node --clear-groups test";
    one.must(&format!("cd /etc/ashlar/tls && {as_node} -r node/tls.key -a ! -r member/ca.key"));
    one.must(r#"sed -i '/^endpoint/s/"$/,10.1.0.11:7"/' /etc/ashlar/config.toml"#);
    one.must("ashlar controlplane remove $(ashlar controlplane members | sed -n 's/^member-\\([0-9]*\\) *10.1.0.13:.*/\\1/p')");
    let files =
        one.must("ashlar cluster refresh && cat /etc/ashlar/config.toml /etc/ashlar/node.toml");
    assert!(!files.contains("10.1.0.13") && files.contains("10.1.0.11:7\""), "{files}");
    three.must("apt purge ashlar && test ! -e /usr/bin/ashlar");
    three.must("ls /etc/ashlar/node.toml /etc/ashlar/tls/member/ca.key /var/lib/ashlar/member/* /srv/disk-1/store/*");
}

#[test]
#[ignore = "slow"]
fn one_host_without_tls_grows_to_three_with_it_and_gets_a_second_zone_under_a_writer() {
    let Some(machines) = machines() else { return };
    let [one, two, three, four] = &machines.0;
    machines.0.iter().for_each(|host| drop(host.must("apt install ./ashlar.deb")));
    one.must("ashlar cluster init --no-tls --store /srv/disk-1 --address 10.1.0.11");
    one.must("ashlar volume create db --size 128MiB --copies 1 --wait && ashlar attach db");
    let file = Path::new("/proc")
        .join(&one.first)
        .join("root")
        .join("var/lib/ashlar/attach/db/fuse/volume");
    let writer = Writer::start_apart(&file, 256, 128);
    two.must("ashlar cluster join 10.1.0.11 --no-tls --store /srv/disk-1 --address two");
    three.must("ashlar cluster join two --no-tls --store /srv/disk-1");
    one.must("ashlar volume modify db --copies 3");
    wait::until("three replicas", WITHIN, || {
        one.must("ashlar volume show db").contains("3 wanted, 2 needed to write\n").then_some(())
    });

    let token = token_in(&one.must("ashlar cluster secure"));
    refused(two, "ashlar cluster secure", 4, "another host");
    two.must(&format!("ashlar cluster join {token}"));
    refused(one, "command ashlar cluster secure --finish --timeout 3", 4, "node/a/13");
    three.must(&format!("ashlar cluster join {token}"));
    assert_eq!(one.must("ashlar cluster secure --finish"), "TLS is required in zone a\n");
    for member in ["10.1.0.11", "two", "10.1.0.13"] {
        let plain = format!("ashlar --endpoint {member}:7100 volume list");
        wait::until("plain calls to fail", WITHIN, || {
            (!four.run(&plain).status.success()).then_some(())
        });
    }
    await_health(three);

    let second = format!("ashlar cluster join {token} --zone b --store /srv/disk-1");
    let first = four.must(&format!("{second} 2>&1"));
    assert!(
        first.contains("starting the new zone b") && first.ends_with(&four.must(&second)),
        "{first}"
    );
    one.must("ashlar volume create far --zone b --size 1MiB --copies 1 --wait");
    assert!(four.must("ashlar volume list").contains("vol-a-"));
    let before = writer.count();
    wait::until("more writes", WITHIN, || (writer.count() > before + 50).then_some(()));
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    writer::assert_there(&file, &seen);
}
