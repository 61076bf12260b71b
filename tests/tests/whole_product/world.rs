//! The zone, the model, and how the user runs commands.
//!
//! A fault lasts until a command fails or `health` complains. So no step has to know which faults there are.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ashlar_env::rng::{Rng, SeededRng};
use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;
use serde_json::Value;

use super::model::{Image, Origin, Snapshot, State, Volume};
use super::operator;

/// Time limit for anything that must happen.
pub(super) const WITHIN: Duration = Duration::from_secs(180);
/// A user who has waited for this long has the operator look at `health`. No verdict depends on it.
const PATIENCE: Duration = Duration::from_secs(3);
/// Between two tries.
const PAUSE: Duration = Duration::from_millis(300);

pub(super) const NODES: [&str; 4] = ["node-1", "node-2", "node-3", "node-4"];
/// The folders of the zone's repository and of the one for copies.
pub(super) const REPOSITORY: &str = "snapshots";
pub(super) const OFFSITE: &str = "offsite";

type Mend = Box<dyn FnOnce(&Cluster)>;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) rng: SeededRng,
    pub(super) volumes: Vec<Volume>,
    pub(super) snapshots: Vec<Snapshot>,
    /// Those that are not lost.
    pub(super) members: Vec<String>,
    addresses: BTreeMap<String, String>,
    /// The file of the control plane's last backup, and the members in it.
    pub(super) backup: Option<(String, Vec<String>)>,
    /// The control plane has lost changes since the last judgement.
    pub(super) is_rescued: bool,
    pub(super) draining: Option<&'static str>,
    pub(super) has_tls: bool,
    pub(super) settings: BTreeMap<&'static str, String>,
    /// The folders of certificates.
    pub(super) revoked: Vec<String>,
    /// What each fault has struck, and how to end it.
    faults: Vec<(String, Mend)>,
    names: u32,
    waits_for: String,
}

impl World {
    pub(super) fn start(seed: u64) -> Self {
        let has_tls = seed.is_multiple_of(2);
        let cluster =
            Cluster::start(&["--no-mount", "--clocks", "--tls"][..2 + usize::from(has_tls)]);
        cluster.line("dev stop attach-demo");
        cluster.line("volume delete demo --force");
        let members = ["member-1", "member-2", "member-3"].map(String::from).to_vec();
        let offsite = cluster.folder().join(OFFSITE);
        fs::create_dir(&offsite).unwrap();
        for member in &members {
            let file = cluster.folder().join(format!("config/{member}.toml"));
            let text = fs::read_to_string(&file).unwrap();
            let text = text.replace("small_chunks = false", "small_chunks = true");
            let text = text.replace("bootstrap = true", "bootstrap = false");
            fs::write(file, format!("{text}copy_to.{OFFSITE} = {offsite:?}\n")).unwrap();
        }
        let world = Self {
            addresses: members.iter().cloned().zip(cluster.members()).collect(),
            cluster,
            rng: SeededRng::new(seed),
            volumes: Vec::new(),
            snapshots: Vec::new(),
            members,
            backup: None,
            is_rescued: false,
            draining: None,
            has_tls,
            settings: BTreeMap::new(),
            revoked: Vec::new(),
            faults: Vec::new(),
            names: 0,
            waits_for: String::new(),
        };
        for (node, class) in NODES.iter().zip(["hdd", "nvme", "nvme", "nvme"]) {
            world.cluster.label(node, &format!("host-of-{node}"), class);
        }
        let all = [&world.members[..], &NODES.map(String::from)].concat();
        world.dev("kill", &all);
        world.dev("start", &all);
        world
    }

    pub(super) fn end(mut self) {
        self.mend_faults();
        self.cluster.stop();
        for log in fs::read_dir(self.path("log")).unwrap() {
            let text = fs::read_to_string(log.unwrap().path()).unwrap();
            // The test has poisoned members itself.
            let panics = Vec::from_iter(text.lines().filter(|line| line.contains("panicked")));
            assert_eq!(panics.len(), text.matches("poisoned for a test").count(), "{panics:?}");
        }
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.cluster.folder().join(name).display().to_string()
    }

    pub(super) fn new_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}{}", self.names)
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.get(self.rng.below(choices.len() as u64) as usize).cloned()
    }

    pub(super) fn volumes_that(&self, fits: impl Fn(&Volume) -> bool) -> Vec<usize> {
        (0..self.volumes.len()).filter(|index| fits(&self.volumes[*index])).collect()
    }

    pub(super) fn live_volumes(&self) -> Vec<usize> {
        self.volumes_that(|volume| volume.state == State::Live)
    }

    /// The index and id of a volume that is not deleted.
    pub(super) fn pick_volume(&mut self) -> Option<(usize, String)> {
        let index = self.pick(&self.live_volumes())?;
        Some((index, self.volumes[index].id.clone()))
    }

    /// The same for one of the user's snapshots. How many others there are depends on speed.
    pub(super) fn pick_snapshot(
        &mut self,
        fits: impl Fn(&Snapshot) -> bool,
    ) -> Option<(usize, String)> {
        let all = self.snapshots.iter().enumerate();
        let own = all.filter(|(_, it)| it.origin == Origin::User && fits(it));
        self.pick(&own.map(|(index, it)| (index, it.id.clone())).collect::<Vec<_>>())
    }

    /// Kills or starts processes, and waits for that.
    pub(super) fn dev(&self, verb: &str, names: &[impl AsRef<str>]) {
        let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
        eprintln!("  {verb} {}", names.join(" "));
        self.cluster.must(&[&["dev", verb], &names[..]].concat());
        wait::until("the processes to follow", WITHIN, || {
            let follows = |name: &&str| self.cluster.pid(name).is_some() == (verb == "start");
            names.iter().all(follows).then_some(())
        });
    }

    pub(super) fn has_fault(&self, target: &str) -> bool {
        self.faults.iter().any(|(struck, _)| struck == target)
    }

    pub(super) fn add_fault(&mut self, target: &str, mend: impl FnOnce(&Cluster) + 'static) {
        self.faults.push((target.to_owned(), Box::new(mend)));
    }

    pub(super) fn forget_faults(&mut self, targets: &[String]) {
        self.faults.retain(|(struck, _)| !targets.contains(struck));
    }

    pub(super) fn mend_faults(&mut self) {
        for (target, mend) in self.faults.drain(..) {
            eprintln!("  mend {target}");
            mend(&self.cluster);
        }
    }

    /// Runs a program to its end; returns its output or its error.
    pub(super) fn run(&mut self, command: &mut Command) -> Result<Vec<u8>, String> {
        let [output, error] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap());
        let mut child = command.stderr(error.try_clone().unwrap()).spawn().unwrap();
        let (began, mut looked) = (Instant::now(), Instant::now());
        let status = wait::until(&format!("{command:?} to end"), 2 * WITHIN, || {
            if began.elapsed() > WITHIN {
                child.kill().unwrap();
                panic!("{command:?} hangs; health: {:?}", operator::complaints(self));
            }
            if looked.elapsed() > PATIENCE && !self.faults.is_empty() {
                operator::complaints(self).inspect(|_| self.mend_faults());
                looked = Instant::now();
            }
            child.try_wait().unwrap()
        });
        let content = |mut file: File| {
            let mut bytes = Vec::new();
            file.rewind().and_then(|()| file.read_to_end(&mut bytes)).unwrap();
            bytes
        };
        match status.success() {
            true => Ok(content(output)),
            false => Err(format!("{status}: {}", String::from_utf8_lossy(&content(error)).trim())),
        }
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.command();
        // After a rescue, a deletion may wait for something that the operator has yet to do.
        let is_brief =
            ["health", "volume delete", "volume purge"].iter().any(|it| line.starts_with(it));
        let seconds = if is_brief { "3" } else { "60" };
        let endpoints: Vec<&str> = self.members.iter().map(|it| &*self.addresses[it]).collect();
        command.args(["--timeout", seconds, "--endpoint", &endpoints.join(",")]);
        command.args(line.split_whitespace()).env("ASHLAR_DEV_DIR", self.cluster.folder());
        command.envs(self.has_tls.then(|| ("ASHLAR_TLS_DIR", self.path("tls/admin"))));
        command.env("ASHLAR_ATTACH_DIR", self.path("attach"));
        command
    }

    /// Runs `ashlar` once.
    pub(super) fn ask(&mut self, line: &str) -> Result<Value, String> {
        let output = self.run(&mut self.command(&format!("{line} -o json")));
        let output = output.map_err(|error| format!("ashlar {line}: {error}"))?;
        Ok(serde_json::from_slice(&output).unwrap_or_default())
    }

    /// The entries of a list, which the output has under `key`.
    pub(super) fn list(&mut self, line: &str, key: &str) -> Result<Vec<Value>, String> {
        Ok(entries(&self.ask(line)?[key]).to_vec())
    }

    /// What `ashlar` exports to standard output.
    pub(super) fn export(&mut self, line: &str) -> Result<Image, String> {
        let output = self.run(&mut self.command(&format!("{line} - -o json")));
        Ok(Image::of(&output.map_err(|error| format!("ashlar {line}: {error}"))?))
    }

    /// Tries until it succeeds. The operator helps with each failure.
    pub(super) fn until<T>(&mut self, mut work: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        wait::until_ok("a step to succeed", WITHIN, || {
            work(self).inspect_err(|why| {
                self.pause(why);
                self.mend_faults();
                operator::attend(self).ok();
            })
        })
    }

    /// Waits before another try, and prints the reason if that is new.
    pub(super) fn pause(&mut self, why: &str) {
        let words = why.replace(|letter: char| letter.is_ascii_hexdigit(), "");
        if std::mem::replace(&mut self.waits_for, words) != self.waits_for {
            eprintln!("  not yet: {why:.600}");
        }
        std::thread::sleep(PAUSE);
    }

    /// Repeats a command until it succeeds.
    pub(super) fn must(&mut self, line: &str) -> Value {
        self.must_unless(line, &[]).unwrap()
    }

    /// The same, or until it fails for one of these reasons, such as that an earlier try took effect.
    pub(super) fn must_unless(&mut self, line: &str, reasons: &[&str]) -> Option<Value> {
        eprintln!("  ashlar {line}");
        self.until(|world| match world.ask(line) {
            Err(error) if reasons.iter().any(|reason| error.contains(reason)) => Ok(None),
            outcome => outcome.map(Some),
        })
    }
}

pub(super) fn entries(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// `Ok` if the condition holds.
pub(super) fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}
