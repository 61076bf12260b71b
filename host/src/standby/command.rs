//! The command of the active host, and the keeper: its parent, which lets none of its processes outlive it or the standby.
//!
//! Each byte on the keeper's input is a signal for the command. At the end of the input it kills everything.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};

use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::{connect, process};

/// Dropping it kills the command.
#[derive(Debug)]
pub(super) struct RunningCommand(Child);

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Error, "run the command").because(error)
}

impl RunningCommand {
    pub(super) fn start(words: &[OsString]) -> Result<Self, Failure> {
        let mut keeper = Command::new("/proc/self/exe");
        keeper
            .arg0("ashlar")
            .args(["keep", "--"])
            .args(words)
            .stdin(Stdio::piped())
            .process_group(0);
        keeper.spawn().map(Self).map_err(failed)
    }

    pub(super) fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        self.0.stdin.iter_mut().for_each(|input| _ = input.write_all(&[signal as u8]));
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // This closes its input first.
        drop(self.0.wait());
    }
}

/// Runs the keeper.
///
/// # Errors
/// If the command cannot be started.
pub fn keep(words: &[OsString]) -> Result<(), Failure> {
    let runtime = connect::runtime()?;
    // A service manager may signal all processes at once.
    let _ignored = runtime.block_on(async { process::StopSignals::new() })?;
    nix::sys::prctl::set_child_subreaper(true).map_err(failed)?;
    let (tell, told) = mpsc::sync_channel(1);
    let listen = move || {
        _ = std::io::stdin()
            .lock()
            .bytes()
            .map_while(Result::ok)
            .try_for_each(|byte| tell.send(byte))
    };
    ashlar_env::task::spawn_thread("input", listen).map_err(failed)?;
    let (program, arguments) = words.split_first().ok_or_else(|| failed("there is none"))?;
    let child = Command::new(program).args(arguments).stdin(Stdio::null()).process_group(0).spawn();
    let first = Pid::from_raw(
        child
            .map_err(|error| failed(format!("{}: {error}", program.display())))?
            .id()
            .cast_signed(),
    );
    'running: loop {
        match told.recv_timeout(super::CHECK_EVERY) {
            Ok(number) => _ = killpg(first, Signal::try_from(i32::from(number)).ok()),
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
        while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            match status {
                WaitStatus::StillAlive => break,
                WaitStatus::Exited(pid, code) if pid == first => {
                    warn(&format!("the command has exited with {code}"))
                }
                WaitStatus::Signaled(pid, signal, _) if pid == first => {
                    warn(&format!("the command has died of {signal}"))
                }
                _ => continue,
            }
            break 'running;
        }
    }
    // It does not wait for them: one may be in a write that ends only with the attachment.
    let mut killed = BTreeSet::new();
    while let Some(new) = Some(&descendants() - &killed).filter(|new| !new.is_empty()) {
        new.iter().for_each(|pid| _ = kill(*pid, Signal::SIGKILL));
        killed.extend(new);
    }
    Ok(())
}

fn descendants() -> BTreeSet<Pid> {
    let (mut all, mut next) = (BTreeSet::new(), vec![Pid::this()]);
    while let Some(parent) = next.pop() {
        let threads =
            std::fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
        let lists: String = threads
            .filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok())
            .collect();
        next.extend(
            lists
                .split_whitespace()
                .filter_map(|child| child.parse().ok())
                .map(Pid::from_raw)
                .filter(|child| all.insert(*child)),
        );
    }
    all
}
