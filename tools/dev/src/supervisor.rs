//! Starts the processes of a cluster, restarts them when they end, and stops them in order.
//!
//! Each process is this binary with another command line, in its own process group, so that Ctrl-C
//! in a terminal reaches only `dev`, which then stops the others in order. All of them die with
//! `dev` (`process::die_with_parent`). This is deliberately not a service manager: there are no
//! dependencies between processes and no limit of restarts. A process that keeps failing is
//! restarted at growing intervals; its log says why.

use std::fs::{self, OpenOptions};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_admin::{Failure, FailureKind};
use ashlar_host::process::PARENT_VARIABLE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::layout::Layout;
use super::{clocks, releases};

/// Interval between checks of the processes: a tenth of the shortest pause that tests measure.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// First delay before a restart; doubled with each consecutive failure.
const RESTART_WAIT_FIRST: Duration = Duration::from_millis(250);

/// Longest delay before a restart.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(5);

/// A process that ran for this long restarts with the first delay.
const STEADY_AFTER: Duration = Duration::from_secs(10);

/// Time between SIGTERM and SIGKILL.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// During cluster startup, give up on a process after this many consecutive failures.
const FAILURES_AT_START_MAX: u32 = 4;

/// Number of log lines shown for a failed process.
const LOG_LINES: usize = 3;

/// One supervised process.
#[derive(Debug)]
struct SupervisedProcess {
    name: String,
    arguments: Vec<String>,
    /// Network namespace to run in; `None` for that of this process.
    namespace: Option<String>,
    child: Option<Child>,
    started: Instant,
    start_again_at: Option<Instant>,
    wait: Duration,
    /// Number of consecutive exits within [`STEADY_AFTER`].
    failures: u32,
    /// Number of panics, and of exits that nobody asked for.
    crashes: u32,
}

/// The processes of one cluster.
#[derive(Debug)]
pub(crate) struct Supervisor {
    layout: Layout,
    processes: Vec<SupervisedProcess>,
}

impl Supervisor {
    /// A supervisor without processes.
    pub(crate) fn new(layout: Layout) -> Self {
        Self { layout, processes: Vec::new() }
    }

    /// Starts this binary with `arguments` under the name `name`, optionally in a network
    /// namespace, and keeps it running.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub(crate) fn start(
        &mut self,
        name: &str,
        namespace: Option<String>,
        arguments: Vec<String>,
    ) -> anyhow::Result<()> {
        let mut process = SupervisedProcess {
            name: name.to_owned(),
            arguments,
            namespace,
            child: None,
            started: Instant::now(),
            start_again_at: None,
            wait: RESTART_WAIT_FIRST,
            failures: 0,
            crashes: 0,
        };
        // Stale PID file of a killed `dev`: the PID may have been reused.
        drop(fs::remove_file(self.layout.pid(name)));
        drop(fs::remove_file(self.layout.crashes(name)));
        if !self.layout.hold(name).exists() {
            process.spawn(&self.layout)?;
        }
        self.processes.push(process);
        Ok(())
    }

    /// Supervises the processes until the future is dropped, which is safe at any time. With
    /// `starting` it returns when a process does not come up; otherwise never.
    pub(crate) async fn watch(&mut self, starting: bool) -> Failure {
        loop {
            self.check(Instant::now());
            let start_failure =
                |process: &&SupervisedProcess| process.failures >= FAILURES_AT_START_MAX;
            if starting && let Some(process) = self.processes.iter().find(start_failure) {
                return process.start_failure(&self.layout);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn check(&mut self, now: Instant) {
        for process in &mut self.processes {
            process.check(now, &self.layout);
        }
    }

    /// Stops all processes, the last started first; those of one kind (such as nodes) at the same
    /// time.
    pub(crate) fn stop_all(&mut self) {
        while let Some(kind) = self.processes.last().map(|process| process.kind().to_owned()) {
            let (mut ending, staying): (Vec<SupervisedProcess>, Vec<SupervisedProcess>) =
                self.processes.drain(..).partition(|process| process.kind() == kind);
            self.processes = staying;
            for process in &mut ending {
                process.terminate();
            }
            let deadline = Instant::now() + STOP_WITHIN;
            for process in &mut ending {
                process.reap(deadline, &self.layout);
            }
        }
    }
}

impl SupervisedProcess {
    /// The subcommand that the process runs; the same for all nodes of all zones.
    fn kind(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    /// Cleans up after a process that has exited.
    fn forget(&self, layout: &Layout) {
        clocks::clean_up_after(layout, &self.name);
        drop(fs::remove_file(layout.pid(&self.name)));
        drop(fs::remove_file(layout.signalled(&self.name)));
    }

    fn spawn(&mut self, layout: &Layout) -> anyhow::Result<()> {
        // Clean up leftovers of a killed `dev`.
        self.forget(layout);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(layout.log(&self.name))
            .with_context(|| format!("open the log of {}", self.name))?;
        let wanted = || {
            let program = releases::program(layout, &self.name)?;
            anyhow::Ok((program, clocks::environment(layout, &self.name)))
        };
        let (program, environment) = wanted()?;
        // `nsenter` replaces itself with the program, so process id and parent stay the same.
        let mut command = match &self.namespace {
            Some(namespace) => {
                let mut command = Command::new("nsenter");
                command.arg(format!("--net=/run/netns/{namespace}")).arg(&program);
                command
            }
            None => Command::new(&program),
        };
        if releases::release_of(layout, &self.name).is_some() {
            command.envs([releases::INITIAL_LEVEL]);
        }
        if self.arguments.first().is_some_and(|noun| noun == "node") {
            command.envs([ashlar_node::huge_pages::ENVIRONMENT]);
        }
        let mut child = command
            .args(&self.arguments)
            .env(PARENT_VARIABLE, std::process::id().to_string())
            .env("NO_COLOR", "1")
            .env(super::FOLDER_VARIABLE, layout.root())
            .envs(environment.clone())
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share the log")?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("start {}", self.name))?;
        // For users and tests that want to send signals; the supervisor does not need it.
        drop(layout.note_pid(&self.name, child.id()));
        // A stop or a change of release or clock, requested before the PID file existed, missed this process.
        if layout.hold(&self.name).exists() || wanted().ok() != Some((program, environment)) {
            drop(fs::write(layout.signalled(&self.name), ""));
            drop(child.kill());
        }
        self.child = Some(child);
        self.started = Instant::now();
        self.start_again_at = None;
        Ok(())
    }

    fn check(&mut self, now: Instant, layout: &Layout) {
        if let Some(child) = &mut self.child {
            if let Ok(Some(status)) = child.try_wait() {
                self.on_ended(status, now, layout);
            }
            return;
        }
        let due = self.start_again_at.is_none_or(|at| now >= at);
        if due && !layout.hold(&self.name).exists() {
            if let Err(error) = self.spawn(layout) {
                tracing::warn!(target: "ashlar::dev::supervisor", "{}: {error:#}", self.name);
                self.start_again_at = Some(now + self.wait);
            } else {
                tracing::info!(target: "ashlar::dev::supervisor", "{} started", self.name);
            }
        }
    }

    fn on_ended(&mut self, status: ExitStatus, now: Instant, layout: &Layout) {
        self.child = None;
        let was_stopped = layout.signalled(&self.name).exists() || layout.hold(&self.name).exists();
        self.forget(layout);
        if !was_stopped || has_crashed(status) {
            self.note_crash(layout);
        }
        if was_stopped {
            tracing::info!(target: "ashlar::dev::supervisor", "{} stopped ({})", self.name, describe(status));
            return;
        }
        let steady = now.saturating_duration_since(self.started) >= STEADY_AFTER;
        self.failures = if steady { 1 } else { self.failures.saturating_add(1) };
        self.wait = if steady { RESTART_WAIT_FIRST } else { (self.wait * 2).min(RESTART_WAIT_MAX) };
        self.start_again_at = Some(now + self.wait);
        tracing::warn!(
            target: "ashlar::dev::supervisor", "{} exited ({}); restarting it in {} ms; see {}",
            self.name,
            describe(status),
            self.wait.as_millis(),
            layout.log(&self.name).display()
        );
    }

    fn note_crash(&mut self, layout: &Layout) {
        self.crashes = self.crashes.saturating_add(1);
        if let Err(error) = layout.note_crashes(&self.name, self.crashes) {
            tracing::warn!(target: "ashlar::dev::supervisor", "`ashlar chaos` will not see that {} crashed: {error}", self.name);
        }
    }

    fn start_failure(&self, layout: &Layout) -> Failure {
        let log = layout.log(&self.name);
        let text = fs::read_to_string(&log).unwrap_or_default();
        let mut last: Vec<&str> = text.lines().rev().take(LOG_LINES).collect();
        last.reverse();
        Failure::new(FailureKind::Error, format!("start {}", self.name))
            .because(format!("it exited {} times in a row; last lines of its log:", self.failures))
            .because(last.join("\n       "))
            .try_next(format!("see {}", log.display()))
    }

    fn terminate(&mut self) {
        if let Some(pid) = self.child.as_ref().and_then(|child| i32::try_from(child.id()).ok()) {
            // If the process has already ended, there is nothing to do.
            kill(Pid::from_raw(pid), Signal::SIGTERM).ok();
        }
    }

    /// Waits for the process to end; kills it at the deadline.
    fn reap(&mut self, deadline: Instant, layout: &Layout) {
        let Some(mut child) = self.child.take() else { return };
        while Instant::now() < deadline {
            match child.try_wait() {
                Ok(None) => std::thread::sleep(Duration::from_millis(5)),
                Ok(Some(_)) | Err(_) => break,
            }
        }
        if matches!(child.try_wait(), Ok(None)) {
            tracing::warn!(target: "ashlar::dev::supervisor", "{} did not stop in time; killing it", self.name);
            drop(child.kill());
        }
        drop(child.wait());
        self.forget(layout);
    }
}

/// No stop ends a process like this. A panic aborts it, or ends its main thread with code 101.
fn has_crashed(status: ExitStatus) -> bool {
    let signals = [Signal::SIGILL, Signal::SIGABRT, Signal::SIGBUS, Signal::SIGSEGV];
    signals.iter().any(|signal| status.signal() == Some(*signal as i32))
        || status.code() == Some(101)
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown".to_owned(),
    }
}
