//! Backend for processes on this host, supervised by `ashlar dev`.
//!
//! A process is not restarted while its hold file exists. Both `ashlar dev kill` and faults use this to keep a process
//! down; the file's content identifies its owner. With `--netns` each process has a network namespace with the
//! interfaces `primary` and `replication` (`port.rs`). With `--disks` each has its own disk (`disk.rs`), and with
//! `--clocks` its own clock (`clock.rs`).

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

use super::delay::Delays;
use super::disk::{DiskFaultInjector, FaultyDisk};
use super::operator::NOT_OF_A_PROCESS;
use super::port::Port;
use super::start::StartOptions;
use super::veth::{Interface, VethPair};
use super::{Backend, Capabilities, ClockControl, Release, clock, cpu, limits};
use crate::region::faults::{ClockJump, DiskFault, Fault, FaultNetwork, ProcessFault};

/// Content of the hold files of faults. Those of `ashlar dev kill` are empty, and stay.
const HELD_BY_FAULT: &str = "ashlar chaos\n";

/// State of a suspended process in `/proc/PID/stat`.
pub(super) const SUSPENDED: char = 'T';

/// Files of a supervised process.
#[derive(Clone, Debug)]
pub struct ProcessFiles {
    /// Locked by `ashlar dev` while it runs. Its processes exit with it.
    pub lock: PathBuf,
    /// Holds the pid while the process runs.
    pub pid: PathBuf,
    /// While it exists, the process is not restarted.
    pub hold: PathBuf,
    /// While it exists, an exit does not count as a crash, and the process is restarted without delay.
    pub signalled: PathBuf,
    /// Holds the number of its crashes, if there were any.
    pub crashes: PathBuf,
    /// Name of its network namespace, if it has one.
    pub namespace: Option<String>,
    /// The switch ends of its veth pairs, by network.
    pub plugs: Vec<(FaultNetwork, Interface)>,
    /// Its disk, if it has one of its own.
    pub disk: Option<FaultyDisk>,
    /// Its clock, if it has one of its own.
    pub clock: Option<ClockControl>,
    /// Another release that it can run, if there is one.
    pub release: Option<Release>,
}

/// The supervised processes of a region, by name.
#[derive(Debug)]
pub struct LocalBackend {
    processes: BTreeMap<String, ProcessFiles>,
    delays: Delays,
    disks: DiskFaultInjector,
}

impl LocalBackend {
    /// The region with these processes.
    #[must_use]
    pub fn new(processes: BTreeMap<String, ProcessFiles>) -> Self {
        Self { processes, delays: Delays::default(), disks: DiskFaultInjector::default() }
    }

    fn find(&self, name: &str) -> anyhow::Result<&ProcessFiles> {
        self.processes.get(name).with_context(|| format!("there is no process {name}"))
    }
}

impl Backend for LocalBackend {
    fn runs(&self, process: &str) -> anyhow::Result<bool> {
        Ok(matches!(self.find(process)?.state(), Some((_, state)) if state != SUSPENDED))
    }

    fn crashes(&self, process: &str) -> anyhow::Result<u64> {
        let path = &self.find(process)?.crashes;
        let what = || format!("read {}", path.display());
        match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            text => text.with_context(what)?.parse().with_context(what),
        }
    }

    fn complete(&self, injury: ProcessFault) -> anyhow::Result<ProcessFault> {
        if let Fault::Cpu { percent, .. } = injury.fault {
            let pid = self.find(&injury.process)?.pid()?.as_raw();
            return Ok(ProcessFault { fault: Fault::Cpu { percent, pid }, ..injury });
        }
        let Fault::Limit { resource, .. } = injury.fault else { return Ok(injury) };
        let before = limits::soft(self.find(&injury.process)?.pid()?, resource)?;
        Ok(ProcessFault { fault: Fault::Limit { resource, before }, ..injury })
    }

    fn inject(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        let process = self.find(&injury.process)?;
        match injury.fault {
            Fault::Kill => process.end(Signal::SIGKILL),
            Fault::Stop => process.end(Signal::SIGTERM),
            Fault::Pause => process.signal(Signal::SIGSTOP),
            Fault::Cut { network, .. }
            | Fault::Loss { network, .. }
            | Fault::Rate { network, .. }
            | Fault::Delay { network, .. } => {
                process.port(network)?.inject(injury.fault, &self.delays)
            }
            Fault::Disk(fault) => self.disks.begin(process.disk()?, fault, || {
                if fault.keeps_process_down() {
                    process.end(Signal::SIGKILL)
                } else {
                    process.signal(Signal::SIGKILL)
                }
            }),
            Fault::Limit { resource, .. } => limits::tighten(process.pid()?, resource),
            Fault::Clock(jump) => process.clock()?.set(jump),
            Fault::Drift(_) | Fault::OtherRelease => {
                process.start(injury.fault)?.begin()?;
                process.restart()
            }
            Fault::Cpu { percent, pid } => cpu::set_quota(pid, percent),
            Fault::Cores(half) => cpu::confine(process.pid()?, Some(half)),
            Fault::Operator(_) | Fault::Client { .. } => bail!(NOT_OF_A_PROCESS),
        }
    }

    fn flipped_blocks(&self) -> u64 {
        self.disks.flipped_blocks()
    }

    fn has_taken_effect(&self, injury: &ProcessFault) -> anyhow::Result<bool> {
        let process = self.find(&injury.process)?;
        match injury.fault {
            Fault::Kill | Fault::Stop => Ok(process.state().is_none()),
            Fault::Pause => Ok(process.state().is_some_and(|(_, state)| state == SUSPENDED)),
            Fault::Cut { network, .. }
            | Fault::Loss { network, .. }
            | Fault::Rate { network, .. }
            | Fault::Delay { network, .. } => {
                process.port(network)?.has_taken_effect(injury.fault, &self.delays)
            }
            Fault::Disk(fault) if fault.keeps_process_down() && process.state().is_some() => {
                Ok(false)
            }
            Fault::Disk(fault) => self.disks.has_taken_effect(process.disk()?, fault),
            Fault::Limit { resource, .. } => {
                limits::is_short_of(|| Ok(process.pid().ok()), resource)
            }
            Fault::Clock(jump) => clock::has_jumped(process.pid()?, jump),
            Fault::Drift(_) | Fault::OtherRelease => {
                let start = process.start(injury.fault)?;
                Ok(process.pid().is_ok_and(|pid| start.is_that_of(pid)))
            }
            Fault::Cpu { .. } => cpu::is_throttled(process.pid()?),
            Fault::Cores(half) => cpu::is_confined(process.pid()?, half),
            Fault::Operator(_) | Fault::Client { .. } => bail!(NOT_OF_A_PROCESS),
        }
    }

    fn heal(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        let process = self.find(&injury.process)?;
        match injury.fault {
            Fault::Kill | Fault::Stop => process.release(),
            // Even if it seems to run: the signal to stop may still be pending, and this one discards it.
            Fault::Pause => match process.signal(Signal::SIGCONT) {
                Err(_) if process.state().is_none() => Ok(()),
                sent => sent,
            },
            Fault::Cut { network, .. }
            | Fault::Loss { network, .. }
            | Fault::Rate { network, .. }
            | Fault::Delay { network, .. } => {
                process.port(network)?.heal(injury.fault, &self.delays)
            }
            Fault::Disk(fault) if fault.keeps_process_down() => {
                if process.is_supervised() {
                    self.disks.end(process.disk()?, fault, || ())?;
                }
                process.release()
            }
            // The next `dev` remounts every disk.
            Fault::Disk(DiskFault::Error) if !process.is_supervised() => Ok(()),
            Fault::Disk(fault) => {
                let restart = || drop(process.signal(Signal::SIGKILL));
                self.disks.end(process.disk()?, fault, restart)
            }
            Fault::Limit { resource, before } => {
                limits::restore(|| Ok(process.pid().ok()), resource, before)
            }
            // A later `dev` may have started without clocks.
            Fault::Clock(_) => {
                process.clock().map_or(Ok(()), |clock| clock.set(ClockJump::default()))
            }
            Fault::Drift(_) | Fault::OtherRelease => {
                let Ok(start) = process.start(injury.fault) else { return Ok(()) };
                if start.end(|| Ok(process.pid().ok()))? {
                    // It may have exited on its own meanwhile.
                    process.restart().ok();
                }
                Ok(())
            }
            Fault::Cpu { pid, .. } => cpu::clear_quota(pid),
            Fault::Cores(_) => process.pid().map_or(Ok(()), |pid| cpu::confine(pid, None)),
            Fault::Operator(_) | Fault::Client { .. } => bail!(NOT_OF_A_PROCESS),
        }
    }

    fn check(&self, process: &str, equipment: Capabilities) -> anyhow::Result<()> {
        let found = self.find(process)?;
        match equipment {
            Capabilities::Disks => {
                found.disk().with_context(|| process.to_owned())?;
                ensure!(geteuid().is_root(), "disk faults require root");
            }
            Capabilities::Clocks => {
                found.clock().with_context(|| process.to_owned())?;
            }
            Capabilities::Releases => {
                found.start(Fault::OtherRelease).with_context(|| process.to_owned())?;
            }
            Capabilities::CpuQuota => cpu::check_quotas()?,
            Capabilities::Mounts => ashlar_client::mount::possible()?,
            Capabilities::Access => {}
        }
        Ok(())
    }
}

impl ProcessFiles {
    /// Whether its `dev` runs.
    fn is_supervised(&self) -> bool {
        // A shared lock, so that two concurrent checks do not mistake each other for `dev`.
        let lock = File::open(&self.lock).map(|file| file.try_lock_shared());
        matches!(lock, Ok(Err(TryLockError::WouldBlock)))
    }

    /// Process id and state; `None` if it is not running.
    fn state(&self) -> Option<(Pid, char)> {
        // A `dev` that was killed leaves the file, and another process may have the pid by now.
        if !self.is_supervised() {
            return None;
        }
        let pid: i32 = fs::read_to_string(&self.pid).ok()?.trim().parse().ok()?;
        // Zero or less would address a whole process group.
        let pid = (pid > 0).then(|| Pid::from_raw(pid))?;
        let state = state_in(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)?;
        (!matches!(state, 'Z' | 'X')).then_some((pid, state))
    }

    fn pid(&self) -> anyhow::Result<Pid> {
        self.state().map(|(pid, _)| pid).context("it is not running")
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.pid()?;
        kill(pid, signal).with_context(|| format!("send {signal} to process {pid}"))
    }

    /// Terminates the process. The hold file is created first, or the supervisor might restart it in between.
    fn end(&self, signal: Signal) -> anyhow::Result<()> {
        self.create_hold_file()?;
        // The hold file may be gone again before the supervisor notices the exit.
        self.mark_exit_as_intended()?;
        self.signal(signal)
    }

    /// Makes the supervisor restart the process.
    fn restart(&self) -> anyhow::Result<()> {
        self.mark_exit_as_intended()?;
        self.signal(Signal::SIGTERM)
    }

    fn mark_exit_as_intended(&self) -> anyhow::Result<()> {
        fs::write(&self.signalled, "")
            .with_context(|| format!("write {}", self.signalled.display()))
    }

    /// Creates the hold file atomically with its content: if this run were killed before writing that, the file would
    /// never be deleted.
    fn create_hold_file(&self) -> anyhow::Result<()> {
        let what = || format!("write {}", self.hold.display());
        // Not in the hold folder, where any file keeps a process down.
        let draft = self.pid.with_extension("hold");
        fs::write(&draft, HELD_BY_FAULT).with_context(what)?;
        let made = fs::hard_link(&draft, &self.hold);
        fs::remove_file(&draft).ok();
        match made {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                bail!("it is already stopped")
            }
            made => made.with_context(what),
        }
    }

    /// Deletes the hold file, if a fault created it.
    fn release(&self) -> anyhow::Result<()> {
        let deleted = match fs::read_to_string(&self.hold) {
            Ok(text) if text == HELD_BY_FAULT => fs::remove_file(&self.hold),
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        match deleted {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).with_context(|| format!("delete {}", self.hold.display()))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn disk(&self) -> anyhow::Result<&FaultyDisk> {
        self.disk.as_ref().context("it has no disk of its own: use `ashlar dev --disks`")
    }

    fn clock(&self) -> anyhow::Result<&ClockControl> {
        self.clock.as_ref().context("it has no clock of its own: use `ashlar dev --clocks`")
    }

    /// Start options for a drift or for the other release.
    fn start(&self, fault: Fault) -> anyhow::Result<StartOptions> {
        if let Fault::Drift(percent) = fault {
            return Ok(StartOptions::Drift(self.clock()?.clone(), percent));
        }
        let release = self.release.clone().map(StartOptions::Release);
        release.context("it has no other release: use `ashlar dev --other-release`")
    }

    /// The process's port on a network.
    fn port(&self, network: FaultNetwork) -> anyhow::Result<Port> {
        let namespace = self.namespace.clone();
        let namespace =
            namespace.context("it has no network of its own: use `ashlar dev --netns`")?;
        let name = network.name().to_owned();
        let plug = self.plugs.iter().find(|(of, _)| *of == network);
        let (_, far) = plug.with_context(|| format!("it has no {name} network"))?;
        let own = Interface { namespace, name };
        Ok(Port { network, cable: VethPair { own, far: far.clone(), name: far.name.clone() } })
    }
}

/// The state in the text of `/proc/PID/stat`: it follows the name, which is in parentheses and may
/// itself contain any character.
pub(super) fn state_in(stat: &str) -> Option<char> {
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::faults::Resource;
    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    use std::io::{Read, Write};
    use std::path::Path;
    use std::process::{Child, Command, Stdio};

    #[test]
    fn states_are_read_from_what_the_host_says() {
        assert_eq!(state_in("12 (a) b) T 1 12"), Some('T'));
        assert_eq!(state_in("nonsense"), None);
    }

    /// A process without its own namespace, disk or clock.
    fn supervised(lock: PathBuf, pid: PathBuf, hold: PathBuf) -> ProcessFiles {
        let (namespace, plugs, disk, clock) = (None, Vec::new(), None, None);
        let (signalled, crashes) =
            (hold.with_extension("signalled"), pid.with_extension("crashes"));
        ProcessFiles {
            lock,
            pid,
            hold,
            signalled,
            crashes,
            namespace,
            plugs,
            disk,
            clock,
            release: None,
        }
    }

    /// A region whose node 1 has the id of `child`.
    fn local(folder: &Path, child: &Child) -> LocalBackend {
        let [lock, pid, hold] = ["lock", "pid", "hold"].map(|name| folder.join(name));
        fs::write(&lock, "").unwrap();
        fs::write(&pid, child.id().to_string()).unwrap();
        let files = supervised(lock, pid, hold);
        LocalBackend::new(BTreeMap::from([("node-1".to_owned(), files)]))
    }

    fn injury(fault: Fault) -> ProcessFault {
        ProcessFault { process: "node-1".to_owned(), fault }
    }

    /// Waits until the kernel reports this change of a child, without reaping it.
    fn wait_for(change: WaitPidFlag, child: &Child) {
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
        waitid(Id::Pid(pid), change | WaitPidFlag::WNOWAIT).unwrap();
    }

    #[test]
    fn without_a_running_dev_its_process_ids_mean_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let local = local(folder.path(), &child);
        assert!(!local.runs("node-1").unwrap());
        assert!(local.inject(&injury(Fault::Kill)).is_err());
        assert!(child.try_wait().unwrap().is_none(), "an unrelated process was killed");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_hold_file_is_never_there_without_its_content() {
        let folder = tempfile::tempdir().unwrap();
        let [lock, pid, hold] = ["lock", "pid", "hold"].map(|name| folder.path().join(name));
        let process = supervised(lock, pid, hold.clone());
        let looking = std::thread::spawn(move || {
            // Until the folder is gone.
            while hold.parent().is_some_and(Path::exists) {
                if let Ok(text) = fs::read_to_string(&hold) {
                    assert_eq!(text, HELD_BY_FAULT);
                }
            }
        });
        for _ in 0..1_000 {
            process.create_hold_file().unwrap();
            assert!(process.create_hold_file().is_err(), "it is held");
            process.release().unwrap();
        }
        folder.close().unwrap();
        looking.join().unwrap();
    }

    #[test]
    fn a_process_is_suspended_killed_and_held_until_it_heals() {
        let folder = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let local = local(folder.path(), &child);
        let hold = folder.path().join("hold");
        let dev = File::open(folder.path().join("lock")).unwrap();
        dev.lock().unwrap();

        assert!(local.runs("node-1").unwrap());
        assert!(local.runs("node-2").is_err());
        local.inject(&injury(Fault::Pause)).unwrap();
        wait_for(WaitPidFlag::WSTOPPED, &child);
        assert!(local.has_taken_effect(&injury(Fault::Pause)).unwrap());
        assert!(!local.runs("node-1").unwrap());
        local.heal(&injury(Fault::Pause)).unwrap();
        wait_for(WaitPidFlag::WCONTINUED, &child);
        assert!(local.runs("node-1").unwrap());

        fs::write(&hold, "").unwrap();
        assert!(local.inject(&injury(Fault::Kill)).is_err(), "the user stops it");
        local.heal(&injury(Fault::Kill)).unwrap();
        assert!(hold.exists(), "it would be restarted");
        fs::remove_file(&hold).unwrap();

        local.inject(&injury(Fault::Kill)).unwrap();
        wait_for(WaitPidFlag::WEXITED, &child);
        assert!(local.has_taken_effect(&injury(Fault::Kill)).unwrap());
        child.wait().unwrap();
        assert!(hold.exists());
        assert!(local.inject(&injury(Fault::Kill)).is_err(), "it is not running");
        local.heal(&injury(Fault::Kill)).unwrap();
        local.heal(&injury(Fault::Kill)).unwrap();
        assert!(!hold.exists());
    }

    #[test]
    fn a_pause_that_is_healed_before_it_shows_does_not_stay() {
        let folder = tempfile::tempdir().unwrap();
        let mut cat = Command::new("cat");
        let mut child = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let local = local(folder.path(), &child);
        let dev = File::open(folder.path().join("lock")).unwrap();
        dev.lock().unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
        let is_stopping = || {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
            let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:\t")).unwrap();
            let stop = 1 << (Signal::SIGSTOP as u64 - 1);
            u64::from_str_radix(pending, 16).unwrap() & stop != 0 || status.contains("(stopped)")
        };
        let stayed = (0..2_000).any(|_| {
            local.inject(&injury(Fault::Pause)).unwrap();
            local.heal(&injury(Fault::Pause)).unwrap();
            is_stopping()
        });
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!stayed);
    }

    #[test]
    fn a_process_keeps_what_it_has_and_gets_no_more_until_it_heals() {
        let folder = tempfile::tempdir().unwrap();
        let mut cat = Command::new("cat");
        let mut child = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // Once it answers, it has opened and loaded all that it needs.
        child.stdin.as_mut().unwrap().write_all(b"?").unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let local = local(folder.path(), &child);
        let dev = File::open(folder.path().join("lock")).unwrap();
        dev.lock().unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
        for resource in [Resource::Descriptors, Resource::Memory] {
            let limit = || limits::soft(pid, resource).unwrap();
            let before = limit();
            let short = injury(Fault::Limit { resource, before: None });
            let short = local.complete(short).unwrap();
            assert_eq!(short.fault, Fault::Limit { resource, before });
            local.inject(&short).unwrap();
            assert!(local.has_taken_effect(&short).unwrap());
            assert_ne!(limit(), before);
            local.heal(&short).unwrap();
            assert_eq!(limit(), before);
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let gone = injury(Fault::Limit { resource: Resource::Memory, before: None });
        assert!(local.has_taken_effect(&gone).unwrap(), "it may have run out of memory and exited");
        local.heal(&gone).unwrap();
    }
}
