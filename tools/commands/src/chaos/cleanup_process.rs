//! A process that reverts all faults if a drill is killed.
//!
//! It blocks on a pipe whose other end the kernel closes however the drill exits. A drill that exits normally reverts
//! its own faults, and kills this process first.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use clap::ValueEnum;

use super::RegionArgs;

/// Timeout for the region to become free: a child that the drill was spawning may still hold the state file.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// Interval between tries.
const TRY_INTERVAL: Duration = Duration::from_millis(100);

/// The running process; killed on drop.
#[derive(Debug)]
pub(super) struct CleanupProcess(Child);

impl CleanupProcess {
    /// Starts it for a drill on this region.
    ///
    /// # Errors
    /// If the host refuses.
    pub(super) fn start(place: &RegionArgs, global: &GlobalArgs) -> Result<Self, Failure> {
        let failed = |error: io::Error| {
            Failure::new(FailureKind::Error, "start the drill's cleanup process").because(error)
        };
        let own = std::env::current_exe().map_err(failed)?;
        let backend = place.backend().to_possible_value();
        let backend = backend.map(|backend| backend.get_name().to_owned()).unwrap_or_default();
        let child = Command::new(own)
            .args(["chaos", "clean", "--after-input", "--backend", &backend, "--dir"])
            .arg(&place.dir)
            .args(global.endpoint.iter().flat_map(|endpoint| ["--endpoint", endpoint]))
            .args(
                global
                    .secrets
                    .tls_dir
                    .iter()
                    .flat_map(|folder| ["--tls-dir".into(), folder.clone()]),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C in the terminal must reach only the drill.
            .process_group(0)
            .spawn();
        child.map(Self).map_err(failed)
    }
}

impl Drop for CleanupProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Runs in the cleanup process: waits for EOF on standard input, then retries `clean` until it succeeds.
///
/// # Errors
/// The last error from `clean`.
pub(super) fn clean_after_input(clean: impl Fn() -> Result<(), Failure>) -> Result<(), Failure> {
    // Treat a read error as EOF.
    io::copy(&mut io::stdin().lock(), &mut io::sink()).ok();
    let deadline = Instant::now() + FREE_WITHIN;
    loop {
        let outcome = clean();
        if outcome.is_ok() || Instant::now() >= deadline {
            return outcome;
        }
        // `clean` fails instead of waiting if the state file is in use.
        std::thread::sleep(TRY_INTERVAL);
    }
}
