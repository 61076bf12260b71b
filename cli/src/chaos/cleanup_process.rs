//! A process that heals everything if a drill is killed.
//!
//! It waits at one end of a pipe. The kernel closes the other end however the drill ends. A drill that
//! ends in order heals by itself, and ends this process first.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::RegionArgs;
use crate::failure::{Failure, FailureKind};

/// Time for the region to be free: a program that the drill was starting may still have its state file.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// Interval between tries.
const TRY_INTERVAL: Duration = Duration::from_millis(100);

/// The running process; ends when this value is dropped.
#[derive(Debug)]
pub(super) struct CleanupProcess(Child);

impl CleanupProcess {
    /// Starts it for a drill on this region.
    ///
    /// # Errors
    /// If the host refuses.
    pub(super) fn start(place: &RegionArgs) -> Result<Self, Failure> {
        let failed = |error: io::Error| {
            Failure::new(FailureKind::Error, "start the process that heals if this one is killed")
                .because(error)
        };
        let own = std::env::current_exe().map_err(failed)?;
        let backend = place.backend.to_possible_value();
        let backend = backend.map(|backend| backend.get_name().to_owned()).unwrap_or_default();
        let child = Command::new(own)
            .args(["chaos", "clean", "--after-input", "--backend", &backend, "--dir"])
            .arg(&place.dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C in the terminal is for the drill alone.
            .process_group(0)
            .spawn();
        child.map(Self).map_err(failed)
    }
}

impl Drop for CleanupProcess {
    fn drop(&mut self) {
        // If it has ended, nobody is left to be ended.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// In that process: waits for the end of the input, and then calls `clean` until it succeeds.
///
/// # Errors
/// The last one of `clean`.
pub(super) fn clean_after_input(clean: impl Fn() -> Result<(), Failure>) -> Result<(), Failure> {
    // An input that cannot be read has ended, too.
    io::copy(&mut io::stdin().lock(), &mut io::sink()).ok();
    let deadline = Instant::now() + FREE_WITHIN;
    loop {
        let outcome = clean();
        if outcome.is_ok() || Instant::now() >= deadline {
            return outcome;
        }
        // `clean` refuses a state file that is in use; it does not wait for it.
        std::thread::sleep(TRY_INTERVAL);
    }
}
