//! Keeps the children of a pod's process running.
//!
//! The kubelet would wait up to five minutes before it starts a container again. Volumes cannot wait that long for a
//! node, so the pod's process restarts a child after a second, as the package's units do.

use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ashlar_admin::connect::block_on;
use ashlar_admin::{Failure, FailureKind};
use ashlar_env::task::{PARENT_VARIABLE, spawn_thread};
use ashlar_host::process::StopSignals;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const CHECK_EVERY: Duration = Duration::from_millis(100);
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// A child that has not ended this long after SIGTERM is killed. The kubelet's own grace period is 30 s.
const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// A child that has run for this long no longer counts as crashing.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// A node ends with this code if it is a clone of a running one, and must then stay down.
const CLONE_EXIT_CODE: i32 = 4;

/// A child that is started again whenever it ends. Clones refer to the same child.
#[derive(Clone, Debug)]
pub(crate) struct SupervisedChild(Arc<Mutex<ChildState>>);

#[derive(Debug, Default)]
struct ChildState {
    /// `None` while the child is not to run.
    command: Option<Command>,
    running: Option<(Child, Instant)>,
    /// When the running child was asked to end.
    signalled: Option<Instant>,
    /// How and when the child last ended without being asked to.
    crash: Option<(ExitStatus, Instant)>,
    /// The pod is ending, so nothing starts any more.
    is_over: bool,
}

impl SupervisedChild {
    pub(crate) fn new(name: &'static str) -> Result<Self, Failure> {
        let child = Self(Arc::default());
        let same = child.clone();
        // Children die with the thread that has started them, so that thread never ends.
        let supervise = move || {
            loop {
                same.state().step(name);
                std::thread::sleep(CHECK_EVERY);
            }
        };
        spawn(name, supervise).map(|()| child)
    }

    fn state(&self) -> MutexGuard<'_, ChildState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs this command from now on. A child that runs with other arguments is replaced.
    pub(crate) fn run(&self, mut command: Command) {
        command.env(PARENT_VARIABLE, std::process::id().to_string());
        let mut state = self.state();
        if !state.command.as_ref().is_some_and(|old| old.get_args().eq(command.get_args())) {
            state.command = Some(command);
            state.ask_to_end();
        }
    }

    /// Makes the child start again, so that it reads its configuration.
    pub(crate) fn restart(&self) {
        self.state().ask_to_end();
    }

    /// Returns when the child has ended.
    pub(crate) fn stop(&self) {
        self.state().command = None;
        self.restart();
        while self.state().running.is_some() {
            std::thread::sleep(CHECK_EVERY);
        }
    }

    /// How the child has ended, if it has not run for long since.
    pub(crate) fn recent_crash(&self) -> Option<ExitStatus> {
        let state = self.state();
        let has_settled =
            state.running.as_ref().is_some_and(|(_, at)| at.elapsed() > SETTLED_AFTER);
        state.crash.filter(|_| !has_settled).map(|(status, _)| status)
    }
}

impl ChildState {
    fn ask_to_end(&mut self) {
        self.crash = None;
        if let Some((child, _)) = self.running.as_ref().filter(|_| self.signalled.is_none()) {
            // The id is still the child's, because only `step` waits for it.
            kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM).ok();
            self.signalled = Some(Instant::now());
        }
    }

    fn step(&mut self, name: &str) {
        if let Some((child, _)) = &mut self.running {
            let Ok(Some(status)) = child.try_wait() else {
                if self.signalled.is_some_and(|at| at.elapsed() > ENDS_WITHIN) {
                    child.kill().ok();
                }
                return;
            };
            self.running = None;
            if self.signalled.take().is_none() {
                tracing::warn!(%status, "the {name} has ended");
                self.crash = Some((status, Instant::now()));
            }
        }
        let must_wait = |(status, at): (ExitStatus, Instant)| {
            at.elapsed() < RESTART_AFTER
                || (name == "node" && status.code() == Some(CLONE_EXIT_CODE))
        };
        let may_start = !self.is_over && !self.crash.is_some_and(must_wait);
        if let Some(command) = self.command.as_mut().filter(|_| may_start) {
            match command.spawn() {
                Ok(child) => self.running = Some((child, Instant::now())),
                Err(error) => tracing::warn!(%error, "cannot start the {name}"),
            }
        }
    }
}

/// Starts a thread that runs until the process ends.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let started = spawn_thread(name, work).map(drop);
    started.map_err(|error| Failure::new(FailureKind::Error, "start a thread").because(error))
}

/// Runs `work` in the background until the kubelet signals the pod, and then stops the children in their order.
pub(crate) fn until_signalled(
    children: &[&SupervisedChild],
    work: impl FnOnce() + Send + 'static,
) -> Result<(), Failure> {
    block_on(async {
        let mut signals = StopSignals::new()?;
        spawn("pod", work)?;
        signals.wait().await;
        Ok(())
    })?;
    for child in children {
        child.state().is_over = true;
        child.stop();
    }
    Ok(())
}
