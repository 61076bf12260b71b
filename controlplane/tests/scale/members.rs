//! The members of the control plane: child processes that run this test binary.

use crate::address::free_address;
use ashlar_controlplane::{MemberSettings, run_blocking};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Tells a process which member it is.
const CONFIG: &str = "ASHLAR_SCALE_MEMBER";
const COUNT: u64 = 3;
/// A member saves its state during a graceful shutdown.
const ENDS_WITHIN: Duration = Duration::from_secs(300);

/// The process of a member: this test does nothing unless [`Members::start`] launches it.
#[test]
fn process() {
    let Some(config) = std::env::var_os(CONFIG) else { return };
    // Leave no process behind, however the test ends.
    set_pdeathsig(Signal::SIGKILL).unwrap();
    run_blocking(MemberSettings::load(Path::new(&config)).unwrap()).unwrap();
}

pub(crate) struct Members {
    addresses: BTreeMap<u64, String>,
    processes: BTreeMap<u64, Child>,
    folder: TempDir,
}

impl Members {
    /// Members of a new zone, all of them running.
    pub(crate) fn start_all() -> Self {
        let addresses = (1..=COUNT).map(|id| (id, free_address())).collect();
        let folder = tempfile::tempdir().unwrap();
        let mut members = Self { addresses, processes: BTreeMap::new(), folder };
        (1..=COUNT).for_each(|id| members.start(id));
        members
    }

    /// Starts or restarts a member. It exits with the calling thread.
    pub(crate) fn start(&mut self, id: u64) {
        let peer = |(id, address): (&u64, &String)| format!("{id} = \"{address}\"");
        let peers: Vec<String> = self.addresses.iter().map(peer).collect();
        let data_dir = self.folder.path().join(id.to_string());
        // So that a small zone needs snapshots too.
        let is_night = ashlar_test_size::is_night();
        let timing = if is_night { "" } else { "[timing]\ncompact_after_entries = 16\n" };
        let text = format!(
            "zone = \"a\"\nmember = {id}\ndata_dir = \"{}\"\nlisten = \"{}\"\nbootstrap = true\n\
             [peers]\n{}\n{timing}",
            data_dir.display(),
            self.addresses[&id],
            peers.join("\n")
        );
        let config = data_dir.with_extension("toml");
        std::fs::write(&config, text).unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "members::process", "--nocapture"]).env(CONFIG, config);
        command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        self.processes.insert(id, command.spawn().unwrap());
    }

    /// Stops a member with a signal, and waits for it to exit.
    pub(crate) async fn end(&mut self, id: u64, signal: Signal) {
        let mut process = self.processes.remove(&id).unwrap();
        let pid = i32::try_from(process.id().unwrap()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
        let status = timeout(ENDS_WITHIN, process.wait()).await.expect("it ends").unwrap();
        assert!(status.success() || signal == Signal::SIGKILL, "member {id}: {status}");
    }

    /// Stops all running members.
    pub(crate) async fn end_all(mut self) {
        for id in 1..=COUNT {
            self.end(id, Signal::SIGKILL).await;
        }
    }

    /// `ip:port` of a member.
    pub(crate) fn address(&self, id: u64) -> String {
        self.addresses[&id].clone()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.addresses.values().cloned().collect()
    }

    /// Current and peak memory of each member.
    pub(crate) fn memory(&self) -> String {
        let of = |process: &Child| memory(process.id().unwrap());
        self.processes.values().map(of).collect::<Vec<_>>().join("  ")
    }
}

/// Resident memory of a process in MB, with the peak in parentheses.
pub(crate) fn memory(pid: u32) -> String {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let megabytes = |field: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(field));
        let line = line.expect("the process runs");
        let kilobytes: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
        kilobytes / 1_024
    };
    format!("{} ({})", megabytes("VmRSS:"), megabytes("VmHWM:"))
}
