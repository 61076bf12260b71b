//! Members of the control plane are replaced while a client writes: first one whose log is damaged, then the other two
//! initial members. In the end none of them is left.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{binary, needs, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

mod cuts;

const WITHIN: Duration = Duration::from_secs(90);
const BLOCKS: u64 = 256;

/// A member that the test runs.
struct Member {
    id: u64,
    address: String,
    config: PathBuf,
    log: PathBuf,
    child: Child,
}

impl Member {
    fn start(folder: &Path, added: &Value) -> Self {
        let id = added["member"].as_u64().unwrap();
        let address = added["address"].as_str().unwrap().to_owned();
        let join: Vec<&str> =
            added["join"].as_array().unwrap().iter().map(|at| at.as_str().unwrap()).collect();
        let data = folder.join(format!("added-{id}"));
        let text = format!(
            "zone = \"a\"\nmember = {id}\ndata_dir = {data:?}\nlisten = {address:?}\n\
             join = {join:?}\n"
        );
        let config = folder.join(format!("added-{id}.toml"));
        fs::write(&config, text).unwrap();
        let log = folder.join(format!("added-{id}.log"));
        let child = run(&config, &log);
        Self { id, address, config, log, child }
    }

    fn end(&mut self) {
        kill(Pid::from_raw(i32::try_from(self.child.id()).unwrap()), Signal::SIGTERM).ok();
        wait::until("a member to end", WITHIN, || self.child.try_wait().unwrap());
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Runs a daemon of this kind, `node` or `controlplane`, as `dev` does.
pub(crate) fn run_as(kind: &str, config: &Path, log: &Path) -> Child {
    let out = OpenOptions::new().create(true).append(true).open(log).unwrap();
    Command::new(binary::ashlar())
        .args([kind, "run", "--config"])
        .arg(config)
        .env("NO_COLOR", "1")
        .env("ASHLAR_DIE_WITH_PARENT", std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(out.try_clone().unwrap())
        .stderr(out)
        .spawn()
        .unwrap()
}

fn run(config: &Path, log: &Path) -> Child {
    run_as("controlplane", config, log)
}

/// The zone, through whichever members are known to run.
struct Zone {
    cluster: Cluster,
    endpoints: String,
    added: Vec<Member>,
}

impl Zone {
    fn members(&self) -> Option<Vec<Value>> {
        let arguments = ["controlplane", "members", "-o", "json", "--endpoint", &self.endpoints];
        let (code, output, _) = self.cluster.ashlar(&arguments);
        let list: Value = (code == 0).then(|| serde_json::from_str(&output).unwrap())?;
        list["members"].as_array().cloned()
    }

    fn member(&self, id: u64) -> Option<Value> {
        self.members()?.into_iter().find(|member| member["id"] == id)
    }

    fn must(&self, arguments: &[&str]) -> String {
        self.cluster.must(&[arguments, &["--endpoint", &self.endpoints]].concat())
    }

    /// Removes a member from the zone. The removal waits for any other member that has been briefly silent.
    fn take_out(&self, id: u64) {
        self.must(&["controlplane", "remove", &id.to_string(), "--timeout", "60"]);
    }

    fn remove(&self, id: u64) {
        self.take_out(id);
        self.wait_removed(id);
    }

    fn wait_removed(&self, id: u64) {
        let log = self.cluster.folder().join(format!("log/member-{id}.log"));
        wait::until("the removed member to say so", WITHIN, || {
            let said = fs::read_to_string(&log).ok()?;
            said.contains(&format!("member {id} was removed")).then_some(())
        });
    }

    fn replace(&mut self, id: u64) {
        self.remove(id);
        self.add();
    }

    /// Adds a member, starts it, and calls it from then on.
    fn add(&mut self) {
        self.add_at(&format!("127.77.0.{}", self.added.len() + 1));
    }

    /// The same with this address of the host.
    fn add_at(&mut self, ip: &str) {
        let added = self.must(&["controlplane", "add", &free_address(ip), "-o", "json"]);
        let added: Value = serde_json::from_str(&added).unwrap();
        let folder = self.cluster.folder();
        let member = Member::start(&folder, &added);
        let id = member.id;
        self.endpoints = format!("{},{}", member.address, self.endpoints);
        self.added.push(member);
        wait::until("the new member to vote", WITHIN, || {
            let member = self.member(id)?;
            let votes = member["role"] == "follower" || member["role"] == "leader";
            (votes && member["reachable"] == true).then_some(())
        });
    }

    /// Waits until the client's daemon has saved the address of the newest member. Clients poll every ten seconds, so
    /// replacing all members faster than that strands them (docs/internals/decisions/0007).
    fn wait_for_client(&self) {
        let map = self.cluster.folder().join("attach/vital/map.json");
        let address = self.added.last().unwrap().address.as_str();
        wait::until("the client to hear of it", WITHIN, || {
            fs::read_to_string(&map).ok()?.contains(address).then_some(())
        });
    }

    fn wait_for_nodes(&self) {
        wait::until("all nodes to be up", WITHIN, || {
            let arguments = ["node", "list", "-o", "json", "--endpoint", &self.endpoints];
            let (code, output, _) = self.cluster.ashlar(&arguments);
            let list: Value = (code == 0).then(|| serde_json::from_str(&output).unwrap())?;
            let up = list["nodes"].as_array()?.iter().all(|node| node["state"] == "up");
            up.then_some(())
        });
    }
}

/// An address that is unique in this run, with a port below the ephemeral range.
fn free_address(ip: &str) -> String {
    let first = 10_000 + u16::try_from(std::process::id() % 20_000).unwrap();
    let free = |address: &String| std::net::TcpListener::bind(address).is_ok();
    (first..32_000).map(|port| format!("{ip}:{port}")).find(free).unwrap()
}

/// Overwrites an early part of a log; later records stay intact.
fn damage(folder: &Path) {
    let mut damaged = 0;
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with("spare") {
            continue;
        }
        let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let mut bytes = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
        file.read_exact_at(&mut bytes, 0).unwrap();
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { continue };
        // A whole page, in the middle of its content.
        let at = (last / 2) / 4096 * 4096;
        file.write_all_at(&[0x5a; 4096], at as u64).unwrap();
        file.sync_all().unwrap();
        damaged += 1;
    }
    assert!(damaged > 0, "no log in {}", folder.display());
}

fn first_follower(zone: &Zone) -> u64 {
    let members = wait::until("members", WITHIN, || zone.members());
    let follower = members.iter().find(|member| member["role"] == "follower").unwrap();
    follower["id"].as_u64().unwrap()
}

#[test]
#[ignore = "slow"]
fn every_member_is_replaced_under_load_and_the_first_one_has_a_damaged_log() {
    if !needs::has_all("members", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount"]);
    let status = cluster.must_status();
    let old: Vec<(u64, String)> = status["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|m| (m["id"].as_u64().unwrap(), m["address"].as_str().unwrap().to_owned()))
        .collect();
    let endpoints = old.iter().map(|(_, at)| at.as_str()).collect::<Vec<_>>().join(",");
    cluster.must(&["volume", "create", "vital", "--size", "64MiB"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    let writer = Writer::start(&file, BLOCKS);
    wait::until("the writer to write", WITHIN, || (writer.count() > 100).then_some(()));
    let mut zone = Zone { cluster, endpoints, added: Vec::new() };

    // One member loses its log: it does not vote, and the zone says what to do.
    let lost = first_follower(&zone);
    damage(&zone.cluster.folder().join(format!("data/member-{lost}/log")));
    zone.cluster.kill(&format!("member-{lost}"));
    let shown = wait::until("the member to be shown with its lost log entries", WITHIN, || {
        zone.member(lost).filter(|member| member["forgetful"] != "")
    });
    assert!(shown["remedy"].as_str().unwrap().contains(&format!("remove {lost}")), "{shown:#}");
    let table = zone.must(&["status"]);
    assert!(table.contains("lost log entries"), "{table}");
    zone.take_out(lost);
    zone.add();

    let mut others = old.iter().map(|(id, _)| *id).filter(|id| *id != lost);
    zone.replace(others.next().unwrap());
    // The next member is the last one that the client started with.
    zone.wait_for_client();
    zone.replace(others.next().unwrap());
    // None of the members that nodes and clients were configured with is left.
    zone.endpoints = zone.added.iter().map(|m| m.address.as_str()).collect::<Vec<_>>().join(",");
    let members = wait::until("members", WITHIN, || zone.members());
    assert!(members.iter().all(|member| member["id"].as_u64().unwrap() > 100), "{members:#?}");
    assert_eq!(members.len(), 3);
    zone.wait_for_nodes();

    // A restarted node finds the new members in its folder; the client keeps working meanwhile.
    let before = writer.count();
    zone.cluster.kill("node-1");
    zone.wait_for_nodes();
    wait::until("writes after the replacement", WITHIN, || {
        (writer.count() > before + 200).then_some(())
    });

    // An empty folder under a previously used number is refused with a typed reason, and an added member restarts.
    let added = zone.added.first_mut().unwrap();
    added.end();
    let (config, log) = (added.config.clone(), added.log.clone());
    added.child = run(&config, &log);
    let id = added.id;
    wait::until("the restarted member to be there", WITHIN, || {
        zone.member(id).filter(|member| member["reachable"] == true)
    });
    let added = zone.added.last_mut().unwrap();
    added.end();
    fs::remove_dir_all(zone.cluster.folder().join(format!("added-{}", added.id))).unwrap();
    added.child = run(&added.config.clone(), &added.log.clone());
    let status =
        wait::until("the emptied member to end", WITHIN, || added.child.try_wait().unwrap());
    assert!(!status.success());
    let said = fs::read_to_string(&added.log).unwrap();
    assert!(said.contains("previously ran") && said.contains("MEMBER_RAN_BEFORE"), "{said}");

    let seen = writer.finish();
    assert_eq!(seen.error, None);
    writer::assert_there(&file, &seen);
    let longest = seen.times.iter().map(|(_, took)| *took).max().unwrap_or_default();
    eprintln!("members: {} writes, the longest took {longest:?}", seen.times.len());
    // Its daemon asks the members that it has learned of since.
    zone.cluster.must(&["detach", "vital"]);
}
