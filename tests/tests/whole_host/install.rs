//! `docs/install.md`, followed command by command on three hosts, until a volume is mounted as at boot.
//!
//! The hosts are namespaces on this one (`install/host.sh`), with networks, folders and units of their own. There is
//! no systemd in them: the programs are taken out of the units.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs::{self, OpenOptions, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use ashlar_tests::needs::{self, Need};
use ashlar_tests::permit::ClusterPermit;
use ashlar_tests::{binary, wait};

/// How long a command that asks the zone may fail, because the zone is still forming.
const FORMED_WITHIN: Duration = Duration::from_secs(120);
/// The placeholder that the reader replaces with the size of a disk.
const CAPACITY: &str = "capacity_bytes = 17179869184";
/// Commands time out after ten seconds, which suits people; a loaded machine may need more.
const PATIENT: &str = "ashlar() { command ashlar --timeout 60 \"$@\"; }";
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A step that the page tells the reader to do.
#[derive(Debug, PartialEq)]
enum Step {
    File { path: String, text: String },
    Command(String),
}

/// All steps in their order, and whether each is for every host.
fn steps(page: &str) -> Vec<(Step, bool)> {
    let (mut steps, mut is_for_all) = (Vec::new(), true);
    // The paragraph before a block names its file.
    let (mut paragraph, mut has_ended) = (String::new(), false);
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(language) = line.strip_prefix("```") else {
            is_for_all &= line != "## The first volume";
            if line.is_empty() {
                has_ended = true;
                continue;
            }
            if std::mem::take(&mut has_ended) {
                paragraph.clear();
            }
            paragraph.push_str(line);
            continue;
        };
        let block = lines.by_ref().take_while(|line| *line != "```");
        let text: String = block.flat_map(|line| [line, "\n"]).collect();
        if language == "sh" && !text.starts_with("#!") {
            let commands = text.lines().map(|line| Step::Command(line.to_owned()));
            steps.extend(commands.map(|command| (command, is_for_all)));
        } else if let Some((_, rest)) = paragraph.split_once("`/") {
            let path = format!("/{}", rest.split('`').next().unwrap());
            steps.push((Step::File { path, text }, is_for_all));
        }
        paragraph.clear();
    }
    steps
}

/// The file of host 1, adapted to this host as its comments describe.
fn adapted(text: &str, host: usize) -> String {
    let adapt = |line: &str| match line {
        line if line.contains("# 2, 3") => line.replacen("= 1", &format!("= {host}"), 1),
        line if line.contains("# this host") => line.replacen(".11:", &format!(".1{host}:"), 1),
        line if line.starts_with("capacity_bytes") => CAPACITY.to_owned(),
        line => line.to_owned(),
    };
    text.lines().map(|line| adapt(line) + "\n").collect()
}

#[test]
fn the_page_is_read_as_people_read_it() {
    let page = "## A\n\nWrite `/etc/a` and `b`:\n\n```toml\nn = 1  # 2, 3\nat = \"10.1.0.11:7\"  # this host\n```\n\n\
                No file:\n\n```toml\nx\n```\n\n```sh\none\n```\n## The first volume\n\n```sh\ntwo\n```\n";
    let read = steps(page);
    let Step::File { path, text } = &read[0].0 else { unreachable!("{read:?}") };
    assert_eq!(path, "/etc/a");
    assert_eq!(adapted(text, 3), "n = 3  # 2, 3\nat = \"10.1.0.13:7\"  # this host\n");
    let commands = [("one", true), ("two", false)];
    let commands = commands.map(|(line, for_all)| (Step::Command(line.to_owned()), for_all));
    assert_eq!(read[1..], commands);
}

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

    fn write(&self, path: &str, text: &str) {
        let place = format!("/proc/{}/root{path}", self.first);
        // Other lines of that file stay.
        let is_list = path == "/etc/fstab";
        let mut options = OpenOptions::new();
        options.create(true).write(true).append(is_list).truncate(!is_list);
        options.open(&place).unwrap().write_all(adapted(text, self.number).as_bytes()).unwrap();
        if text.starts_with("#!") {
            fs::set_permissions(place, Permissions::from_mode(0o755)).unwrap();
        }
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

#[test]
#[ignore = "slow"]
fn three_hosts_are_installed_as_the_page_says() {
    let tools = ["ip", "unshare", "nsenter", "setpriv", "setsid", "useradd", "mkfs.ext4"];
    let needed = [needs::MOUNT, &tools.map(Need::Tool)].concat();
    if !needs::has_all("install", &needed) {
        return;
    }
    let _turn = ClusterPermit::alone();
    let folder = tempfile::tempdir().unwrap();
    // Where the page's build would have put it.
    fs::create_dir_all(folder.path().join("target/dist")).unwrap();
    let binary = binary::ashlar().canonicalize().unwrap();
    symlink(binary, folder.path().join("target/dist/ashlar")).unwrap();
    let hosts = [1, 2, 3].map(|number| Host::start(number, folder.path()));
    connect(&hosts);

    let page = fs::read_to_string(binary::repository().join("docs/install.md")).unwrap();
    let steps = steps(&page);
    assert!(steps.len() > 20, "the page has {} steps", steps.len());
    let mut said = String::new();
    for (step, is_for_all) in &steps {
        match step {
            Step::File { path, text } => {
                let on = if *is_for_all { &hosts[..] } else { &hosts[..1] };
                on.iter().for_each(|host| host.write(path, text));
            }
            Step::Command(command) if command.starts_with("cargo ") => {}
            Step::Command(command) if command == "ashlar status" => {
                // The page continues once everything is up.
                wait::until("three members and three nodes", FORMED_WITHIN, || {
                    let status = hosts[0].run(command).stdout;
                    let status = String::from_utf8(status).unwrap();
                    let up = |what: &str| {
                        let is_up = |line: &&str| line.starts_with(what) && line.contains(" up");
                        status.lines().filter(is_up).count()
                    };
                    (up("member-") == 3 && up("node-") == 3).then_some(())
                });
            }
            Step::Command(command) if command.starts_with("ashlar doctor") => {
                wait::until("no failure that doctor finds", FORMED_WITHIN, || {
                    hosts[0].run(command).status.success().then_some(())
                });
            }
            Step::Command(command) => {
                let on = if *is_for_all { &hosts[..] } else { &hosts[..1] };
                said = on.iter().map(|host| host.must(command)).collect();
            }
        }
    }
    assert_eq!(said, "hello\n", "the last command shows what was written at the beginning");
    hosts[0].must("ashlar umount /srv/photos");
}
