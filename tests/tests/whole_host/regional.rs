//! PostgreSQL under `ashlar standby` on a regional volume, through the faults of a whole zone (docs/use/regional.md).
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{binary, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::dev_networks::Namespaces;

const POSTGRES: &str = "/usr/lib/postgresql/15/bin";
const WITHIN: Duration = Duration::from_secs(120);
const ZONES: [&str; 3] = ["a", "b", "c"];
/// The servers share this host's process ids, so each gets shared memory of its own.
const SERVER: &str = r#"set -e; chown postgres "$1"; cd "$1"; as='setpriv --reuid postgres --regid postgres --clear-groups'
[ -e data ] || { rm -rf new; $as "$0/initdb" -A trust -D new >/dev/null; echo 'host all all all trust' >>new/pg_hba.conf; mv new data; sync -f .; }
rm -f data/postmaster.pid
exec unshare --ipc $as "$0/postgres" -D data -h '*' -k '' -c dynamic_shared_memory_type=mmap"#;

fn shell(line: &str) -> bool {
    Command::new("sh").args(["-c", line]).status().unwrap().success()
}

fn processes(zone: usize) -> [String; 3] {
    [
        format!("r-member-{}", zone + 1),
        format!("r-node-{}", zone + 1),
        format!("r-node-{}", zone + 4),
    ]
}

/// The standby host of each zone lives in the network of that zone's first node.
struct Region {
    hosts: Vec<Option<Child>>,
    /// The disks of zone a, which can be frozen.
    disks: Vec<PathBuf>,
    networks: Namespaces,
    cluster: Cluster,
}

impl Region {
    fn start() -> Self {
        let mut cluster = Cluster::start(&[
            "--regional",
            "--netns",
            "--nodes",
            "3",
            "--members",
            "1",
            "--no-mount",
        ]);
        fs::set_permissions(cluster.folder().parent().unwrap(), fs::Permissions::from_mode(0o755))
            .unwrap();
        let mut region = Self {
            hosts: vec![None, None, None],
            disks: Vec::new(),
            networks: Namespaces::of(&mut cluster),
            cluster,
        };
        for node in &processes(0)[1..] {
            region.cluster.line(&format!("dev stop {node}"));
            wait::until("a node to end", WITHIN, || {
                region.cluster.pid(node).is_none().then_some(())
            });
            let data = region.cluster.folder().join("data").join(node);
            let script = "mv $D $D.old && mkdir $D && mkfs.ext4 -q $D.img 2G && mount -o loop $D.img $D && cp -a $D.old/. $D";
            assert!(shell(&format!("D={}; {script}", data.display())));
            region.disks.push(data);
            region.cluster.line(&format!("dev start {node}"));
        }
        region.cluster.line("volume create db --regional --size 512MiB --encrypted --wait");
        (0..3).for_each(|zone| region.start_host(zone));
        region
    }

    fn start_host(&mut self, zone: usize) {
        let (root, name) = (self.cluster.folder(), ZONES[zone]);
        let (state, folder) = (root.join(format!("host-{name}")), root.join(format!("mnt-{name}")));
        let mut command = self.networks.command(&processes(zone)[1]);
        command
            .arg(binary::ashlar())
            .args(["standby", "db", "--mkfs", "ext4", "--stop-signal", "SIGINT", "--state"])
            .arg(state);
        command.arg("--mount").arg(&folder).args(["--", "sh", "-c", SERVER, POSTGRES]).arg(&folder);
        command.env("ASHLAR_DEV_DIR", &root).env("ASHLAR_HOST_ZONE", name).process_group(0);
        self.hosts[zone] = Some(command.spawn().unwrap());
    }

    /// As by a power cut: nothing is flushed or detached.
    fn kill_host(&mut self, zone: usize) {
        let Some(mut host) = self.hosts[zone].take() else { return };
        let own = self.networks.pids(&processes(zone)[1]);
        own.iter().for_each(|pid| _ = kill(Pid::from_raw(*pid), Signal::SIGKILL));
        host.wait().unwrap();
    }

    fn addresses(&self, process: &str) -> Vec<String> {
        let said = self
            .networks
            .run(process, &["ip", "-4", "-brief", "address", "show", "scope", "global"]);
        said.split_whitespace()
            .filter_map(|word| Some(word.split_once('/')?.0.to_owned()))
            .collect()
    }

    /// Drops all packets between zone a and these zones, and the zonal member that would pass calls on. None: heals.
    fn cut_off_a(&self, from: &[usize]) {
        let others: Vec<_> = from
            .iter()
            .flat_map(|zone| processes(*zone))
            .chain(["a-member-1".to_owned()])
            .flat_map(|process| self.addresses(&process))
            .collect();
        let rule = |hook, side| {
            format!(
                "chain {hook} {{ type filter hook {hook} priority 0; ip {side} {{ {} }} drop; }};",
                others.join(", ")
            )
        };
        let table =
            format!("table ip cut {{ {} {} }}", rule("input", "saddr"), rule("output", "daddr"));
        for process in processes(0) {
            self.networks
                .run(&process, &["nft", if from.is_empty() { "flush ruleset" } else { &table }]);
        }
    }

    fn freeze_disks(&self, option: &str) {
        self.disks.iter().for_each(|disk| {
            _ = shell(&format!("fsfreeze {option} {} 2>/dev/null", disk.display()))
        });
    }

    /// Until all replicas are back, and host a is active with its primaries beside it.
    fn return_to_a(&self) {
        wait::until("a switchover", WITHIN, || {
            (self.cluster.answer(&["standby", "db", "--switch-to", "a"]).0 == 0).then_some(())
        });
        let is_home = |chunk: &serde_json::Value| {
            chunk["in_sync"].as_array().unwrap().len() == 3
                && ["node-1", "node-4"].contains(&chunk["primary"].as_str().unwrap())
        };
        wait::until("whole chunks with primaries in zone a", WITHIN, || {
            self.cluster.chunks("db").iter().all(is_home).then_some(())
        });
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        self.freeze_disks("--unfreeze");
        for (zone, name) in ZONES.into_iter().enumerate() {
            self.kill_host(zone);
            let root = self.cluster.folder();
            let state = root.join(format!("host-{name}")).display().to_string();
            drop(
                Command::new(binary::ashlar())
                    .args(["detach", "db", "--force", "--timeout", "2", "--state", &state])
                    .env("ASHLAR_DEV_DIR", &root)
                    .output(),
            );
        }
        self.disks.iter().for_each(|disk| _ = shell(&format!("umount --lazy {}", disk.display())));
    }
}

fn sql(address: &str, statements: &[&str]) -> Option<String> {
    let mut psql = Command::new("timeout");
    psql.args([
        "5",
        &format!("{POSTGRES}/psql"),
        "-XAtq",
        "-v",
        "ON_ERROR_STOP=1",
        "-U",
        "postgres",
        "-h",
        address,
    ]);
    let output = psql
        .args(statements.iter().flat_map(|one| ["-c", one]))
        .env("PGCONNECT_TIMEOUT", "2")
        .output()
        .unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The acknowledged rows, each with its time. Two servers that both commit would repeat a number.
type Commits = Mutex<Vec<(String, Instant)>>;

fn insert(zone: usize, address: &str, commits: &Commits, is_done: &AtomicBool) {
    let insert = format!(
        "INSERT INTO ledger SELECT coalesce(max(n), 0) + 1, {zone} FROM ledger RETURNING *"
    );
    while !is_done.load(Ordering::Relaxed) {
        let row = sql(
            address,
            &["CREATE TABLE IF NOT EXISTS ledger (n int PRIMARY KEY, zone int)", &insert],
        );
        commits.lock().unwrap().extend(row.map(|row| (row, Instant::now())));
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn strike(region: &mut Region, commits: &Commits) {
    let goes_on = |after: &str, zones: &[usize]| {
        let (began, first) = (Instant::now(), commits.lock().unwrap().len());
        let is_meant = |(row, _): &&(String, Instant)| {
            zones.iter().any(|zone| row.ends_with(&format!("|{zone}")))
        };
        wait::until(&format!("commits after {after}"), WITHIN, || {
            commits.lock().unwrap()[first..].iter().filter(is_meant).nth(20).map(drop)
        });
        let times: Vec<_> = [began]
            .into_iter()
            .chain(commits.lock().unwrap()[first..].iter().map(|(_, at)| *at))
            .collect();
        eprintln!(
            "{after}: no commit for {:.1?}",
            times.windows(2).map(|pair| pair[1].saturating_duration_since(pair[0])).max().unwrap()
        );
    };
    goes_on("the start", &[0, 1, 2]);
    region.return_to_a();
    goes_on("a switchover", &[0]);

    region.cluster.line(&format!("dev kill {}", processes(0).join(" ")));
    region.kill_host(0);
    goes_on("a killed zone", &[1, 2]);
    region.cluster.line("snapshot create db");
    assert!(region.cluster.answer(&["health"]).1.contains("zone a is lost"));
    region.cluster.refuses("capacity whatif --lose-zone b", "until a second zone returns");
    region.cluster.line(&format!("dev start {}", processes(0).join(" ")));
    region.start_host(0);
    region.return_to_a();

    region.cut_off_a(&[1, 2]);
    goes_on("an isolated zone", &[1, 2]);
    region.cut_off_a(&[]);
    region.return_to_a();
    goes_on("its return", &[0]);

    region.cut_off_a(&[1]);
    region.freeze_disks("--freeze");
    goes_on("a partition with stalled disks", &[0, 1, 2]);
}

#[test]
#[ignore = "slow"]
fn postgresql_survives_its_zone_with_nobody_awake() {
    let tools = [Need::Tool("fsfreeze"), Need::Tool("mkfs.ext4"), Need::Tool("setpriv")];
    if !needs::has_all("regional", &[needs::MOUNT, needs::NETWORK, &tools].concat()) {
        return;
    }
    let mut region = Region::start();
    let zonal = Writer::start_apart(&region.cluster.fuse_file("demo"), 16, 1);
    assert_eq!(region.cluster.json("capacity whatif --lose-zone a")["survives"], "yes");
    region.cluster.refuses("volume modify db --copies 2", "three replicas");
    let servers = [0, 1, 2].map(|zone| region.addresses(&processes(zone)[1]).remove(0));
    let (commits, is_done) = (Commits::default(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for (zone, address) in servers.iter().enumerate() {
            let (commits, is_done) = (&commits, &is_done);
            scope.spawn(move || insert(zone, address, commits, is_done));
        }
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            strike(&mut region, &commits)
        }));
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
    let rows =
        wait::until("the rows", WITHIN, || sql(&servers.join(","), &["SELECT * FROM ledger"]));
    let mut rows: std::collections::BTreeSet<&str> = rows.lines().collect();
    for (row, _) in commits.lock().unwrap().iter() {
        assert!(rows.remove(row.as_str()), "{row} was acknowledged");
    }
    let written = zonal.finish();
    assert_eq!(written.error, None);
    writer::assert_there(&region.cluster.fuse_file("demo"), &written);
}

#[test]
fn no_process_of_a_command_outlives_it_or_its_standby_and_a_namesake_takes_nothing() {
    if !needs::has_all("standby", needs::MOUNT) {
        return;
    }
    let cluster = Cluster::start(&["--nodes", "3", "--members", "1", "--no-mount"]);
    let root = cluster.folder();
    ["one", "two"]
        .into_iter()
        .for_each(|name| drop(cluster.line(&format!("volume create {name} --size 64MiB --wait"))));
    let start = |host: &str| {
        let mut command = Command::new(binary::ashlar());
        command.args([
            "standby",
            "one",
            "two",
            "--mkfs",
            "ext4",
            "--state",
            host,
            "--mount",
            &format!("{host}-mnt"),
        ]);
        command
            .args(["--", "sh", "-c", "setsid sleep 300 & echo $$ $! >>pids; wait"])
            .current_dir(&root)
            .env("ASHLAR_DEV_DIR", &root)
            .spawn()
            .unwrap()
    };
    let run = |nth: usize| -> Vec<Pid> {
        let line = wait::until("the command", WITHIN, || {
            Some(fs::read_to_string(root.join("pids")).ok()?.lines().nth(nth)?.to_owned())
        });
        line.split(' ').map(|pid| Pid::from_raw(pid.parse().unwrap())).collect()
    };
    let has_ended = |pid: Pid| {
        wait::until("a process to end", WITHIN, || {
            fs::read_link(format!("/proc/{pid}/exe")).err().map(drop)
        })
    };
    let mut first = start("first");
    let pids = run(0);
    kill(pids[0], Signal::SIGKILL).unwrap();
    has_ended(pids[1]);
    let (pids, mut namesake) = (run(1), start("second"));
    assert_eq!(cluster.json("standby two --status")["hosts"].as_array().unwrap().len(), 1);
    first.kill().and_then(|()| first.wait()).unwrap();
    pids.into_iter().for_each(has_ended);
    let pids = run(2);
    kill(Pid::from_raw(namesake.id().cast_signed()), Signal::SIGTERM).unwrap();
    assert!(namesake.wait().unwrap().success());
    pids.into_iter().for_each(has_ended);
    for name in ["one", "two"] {
        cluster.line(&format!("detach {name} --force --state {}", root.join("first").display()));
    }
}
