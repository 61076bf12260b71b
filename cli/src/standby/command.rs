//! The command of the active host. Dropping it kills it with all its descendants.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::failure::{Failure, FailureKind};

#[derive(Debug)]
pub(super) struct RunningCommand(Option<Child>);

fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

impl RunningCommand {
    pub(super) fn start(words: &[OsString]) -> Result<Self, Failure> {
        let (program, arguments) = words
            .split_first()
            .ok_or_else(|| Failure::new(FailureKind::Usage, "run no command"))?;
        let child =
            Command::new(program).args(arguments).stdin(Stdio::null()).process_group(0).spawn();
        let failed = |error| {
            Failure::new(FailureKind::Error, "run the command")
                .because(format!("{}: {error}", program.display()))
        };
        child.map(|child| Self(Some(child))).map_err(failed)
    }

    pub(super) fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.0.as_mut()?.try_wait().ok()??;
        // What it has left behind would keep the mount busy.
        killpg(pid(&self.0.take()?), Signal::SIGKILL).ok();
        Some(status)
    }

    pub(super) fn stop(mut self, signal: Signal, within: Duration) {
        self.0.iter().for_each(|child| _ = killpg(pid(child), signal));
        let began = Instant::now();
        while self.ended().is_none() && began.elapsed() < within {
            std::thread::sleep(super::CHECK_EVERY);
        }
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let Some(mut child) = self.0.take() else { return };
        // PostgreSQL's processes leave the group. Each is stopped first, so that none forks meanwhile.
        let (mut all, mut next) = (Vec::new(), vec![pid(&child)]);
        while let Some(parent) = next.pop() {
            kill(parent, Signal::SIGSTOP).ok();
            let threads =
                std::fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
            let lists: String = threads
                .filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok())
                .collect();
            next.extend(
                lists.split_whitespace().filter_map(|child| child.parse().ok()).map(Pid::from_raw),
            );
            all.push(parent);
        }
        all.into_iter().for_each(|one| _ = kill(one, Signal::SIGKILL));
        killpg(pid(&child), Signal::SIGKILL).ok();
        // It may be in a write that ends only with the attachment.
        drop(ashlar_env::task::spawn_thread("reap", move || drop(child.wait())));
    }
}
