//! Signals, the clock and the supervisor of this process.
//!
//! For the programs in the `ashlar` binary: no method of `Host` uses it.

use std::os::fd::{FromRawFd, OwnedFd};

use ashlar_admin::{Failure, FailureKind};
use ashlar_env::clock::{self, DRIFT_MAX, DRIFT_VARIABLE};
use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigHandler, SigSet, Signal, signal};
use nix::unistd::getppid;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix;

pub use ashlar_env::task::PARENT_VARIABLE;
pub use ashlar_host_base::identity::operator;

/// Ends the process quietly when the reader of standard output has closed it, as in `ashlar … |
/// head`.
///
/// A closed socket raises the same signal, and must only fail its call.
#[allow(unsafe_code, reason = "Rust ignores SIGPIPE at startup")]
pub fn end_on_broken_pipe() {
    extern "C" fn on_signal(_: libc::c_int) {
        if stdout_is_closed() {
            // SAFETY: the default action runs none of our code.
            unsafe { signal(Signal::SIGPIPE, SigHandler::SigDfl) }.ok();
            nix::sys::signal::raise(Signal::SIGPIPE).ok();
        }
    }
    // SAFETY: the handler calls only poll, signal and raise, which are async-signal-safe.
    let outcome = unsafe { signal(Signal::SIGPIPE, SigHandler::Handler(on_signal)) };
    // If it fails, a broken pipe leads to an error message, which is acceptable.
    outcome.ok();
}

/// Whether the reader of standard output has closed it; for commands that write rarely.
pub fn stdout_is_closed() -> bool {
    let mut output = libc::pollfd { fd: libc::STDOUT_FILENO, events: 0, revents: 0 };
    // SAFETY: one structure, which lives until the call returns. With a time-out of 0 the call does
    // not block.
    #[allow(unsafe_code, reason = "std has no API for this query")]
    let found = unsafe { libc::poll(&raw mut output, 1, 0) };
    found > 0 && output.revents & (libc::POLLERR | libc::POLLHUP) != 0
}

/// State of the system clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockState {
    /// Whether it is synchronised (by NTP, PTP or the hypervisor).
    pub synchronised: bool,
    /// Estimated error, if it is synchronised.
    pub error_micros: u64,
}

/// Reads the state of the system clock.
///
/// # Errors
/// If the kernel refuses, as in some containers.
pub fn clock_state() -> std::io::Result<ClockState> {
    // SAFETY: all fields are numbers, for which zero is valid; zeros request a read only.
    #[allow(unsafe_code, reason = "std has no API for this query")]
    let mut answer: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the call writes to the given structure, which lives until it returns.
    #[allow(unsafe_code, reason = "std has no API for this query")]
    let state = unsafe { libc::adjtimex(&raw mut answer) };
    if state < 0 {
        return Err(std::io::Error::last_os_error());
    }
    let synchronised = state != libc::TIME_ERROR && answer.status & libc::STA_UNSYNC == 0;
    Ok(ClockState { synchronised, error_micros: u64::try_from(answer.maxerror).unwrap_or(0) })
}

/// Applies the clock drift that `ashlar chaos` has requested for this member or node, if any.
///
/// # Errors
/// If the variable is not a valid drift.
pub fn drift_if_asked() -> Result<(), Failure> {
    let Some(text) = std::env::var_os(DRIFT_VARIABLE) else { return Ok(()) };
    let percent = text.to_str().and_then(|text| text.parse::<i8>().ok());
    let percent =
        percent.filter(|percent| percent.unsigned_abs() <= DRIFT_MAX).ok_or_else(|| {
            Failure::new(FailureKind::Usage, format!("read {DRIFT_VARIABLE}"))
                .because(format!("not a percentage from -{DRIFT_MAX} to {DRIFT_MAX}"))
        })?;
    clock::drift(percent);
    tracing::warn!(target: "ashlar::process", percent, "injected fault: the clock of this process drifts ({DRIFT_VARIABLE})");
    Ok(())
}

/// Makes this process die with the supervisor that started it, however that one ends. Has no effect
/// without a supervisor.
pub fn die_with_parent() {
    let Some(parent): Option<i32> =
        std::env::var(PARENT_VARIABLE).ok().and_then(|text| text.parse().ok())
    else {
        return;
    };
    if prctl::set_pdeathsig(Signal::SIGKILL).is_err() || getppid().as_raw() != parent {
        // The parent has already ended, so its death sends no signal.
        std::process::exit(1);
    }
}

/// Allows this process and its children as many open files as the host does. The usual 1,024 are too few for a region
/// with hundreds of clients.
pub fn allow_all_descriptors() {
    let files = Resource::RLIMIT_NOFILE;
    if let Err(error) = getrlimit(files).and_then(|(_, most)| setrlimit(files, most, most)) {
        tracing::warn!(target: "ashlar::process", "cannot raise the limit on open files: {error}");
    }
}

/// The supervisor that started this process or one of its ancestors, if there is one.
#[derive(Debug)]
pub struct ParentSupervisor(Option<AsyncFd<OwnedFd>>);

/// Finds the supervisor, for a process that outlives the one it serves and must end with the
/// supervisor. Call it within a runtime.
///
/// # Errors
/// If the kernel does not allow to watch it. If it has already ended, this process exits.
pub fn supervisor() -> std::io::Result<ParentSupervisor> {
    let pid = std::env::var(PARENT_VARIABLE).ok().and_then(|text| text.parse::<i32>().ok());
    let Some(pid) = pid else { return Ok(ParentSupervisor(None)) };
    // SAFETY: the call takes only numbers, and returns a new descriptor or an error.
    #[allow(unsafe_code, reason = "neither std nor nix wraps this call")]
    let descriptor = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    let Some(descriptor) = i32::try_from(descriptor).ok().filter(|descriptor| *descriptor >= 0)
    else {
        return match std::io::Error::last_os_error() {
            // It has already ended.
            error if error.raw_os_error() == Some(libc::ESRCH) => std::process::exit(1),
            error => Err(error),
        };
    };
    // SAFETY: the descriptor is new, and nothing else owns it.
    #[allow(unsafe_code, reason = "as above")]
    let descriptor = unsafe { OwnedFd::from_raw_fd(descriptor) };
    #[allow(unsafe_code, reason = "tokio requires the descriptor to stay open")]
    // SAFETY: the new value owns the descriptor.
    let watched = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
    Ok(ParentSupervisor(Some(watched?)))
}

impl ParentSupervisor {
    /// Returns when the supervisor has ended; never returns without one.
    pub async fn ended(self) {
        match self.0 {
            Some(watched) => drop(watched.readable().await),
            None => std::future::pending().await,
        }
    }
}

/// Unblocks all signals. An attach daemon blocks them in the threads that start other processes,
/// and children inherit that.
pub fn unblock_signals() {
    // Fails only for an invalid operation.
    SigSet::empty().thread_set_mask().ok();
}

/// Receives Ctrl-C, SIGTERM, and the closing of the terminal (SIGHUP).
#[derive(Debug)]
pub struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<unix::Signal>,
}

impl StopSignals {
    /// Handles the signals, which would otherwise end the process.
    ///
    /// # Errors
    /// If the host refuses.
    pub fn new() -> Result<Self, Failure> {
        let of = |kind| {
            unix::signal(kind).map_err(|error| {
                Failure::new(FailureKind::Error, "listen for signals").because(error)
            })
        };
        let hangup =
            if is_ignored(Signal::SIGHUP) { None } else { Some(unix::SignalKind::hangup()) };
        Ok(Self {
            interrupt: of(unix::SignalKind::interrupt())?,
            terminate: of(unix::SignalKind::terminate())?,
            hangup: hangup.map(of).transpose()?,
        })
    }

    /// Waits for the next signal; may be dropped and called again.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = next(&mut self.hangup) => {}
        }
    }
}

/// Prevents Ctrl-Z from suspending this process. Call it within a runtime.
///
/// # Errors
/// If the signal handler cannot be installed.
pub fn ignore_suspension() -> Result<(), Failure> {
    let kind = unix::SignalKind::from_raw(Signal::SIGTSTP as libc::c_int);
    // Installing a handler permanently disables the signal's default action.
    let handled = unix::signal(kind).map(drop);
    handled.map_err(|error| Failure::new(FailureKind::Error, "listen for signals").because(error))
}

/// Waits for the next signal; never returns for `None`.
async fn next(signal: &mut Option<unix::Signal>) -> Option<()> {
    match signal {
        Some(signal) => signal.recv().await,
        None => std::future::pending().await,
    }
}

/// Whether this process was started with the signal ignored.
fn is_ignored(signal: Signal) -> bool {
    #[allow(unsafe_code, reason = "std has no API for this query")]
    // SAFETY: all fields are numbers or may be null, for which zero is valid.
    let mut now: libc::sigaction = unsafe { std::mem::zeroed() };
    #[allow(unsafe_code, reason = "as above")]
    // SAFETY: without a new action the call changes nothing; it writes to the given structure.
    let asked = unsafe { libc::sigaction(signal as libc::c_int, std::ptr::null(), &raw mut now) };
    asked == 0 && now.sa_sigaction == libc::SIG_IGN
}
