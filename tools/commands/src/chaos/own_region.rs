//! A dedicated region for scenarios that need a special setup: `ashlar dev` in a folder next to `--dir`.
//!
//! The region is stopped and its folder deleted when the run ends. If the run fails or is killed, `chaos clean` or the
//! next run deletes the leftovers. A folder that was not created by a run is never touched.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::scenario::Scenario;
use ashlar_env::task::spawn_thread;
use ashlar_host::process::PARENT_VARIABLE;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use tokio::time::sleep;

use super::{BackendArg, RegionArgs};

/// File in the folder that captures the output of `dev`.
const SAID: &str = "chaos-dev.txt";

/// Prefix of the last line that `dev` prints once everything is up.
const READY: &str = "Ctrl-C stops everything";

/// Timeouts for a region to start and to stop on a busy host.
const STARTED_WITHIN: Duration = Duration::from_secs(180);
const ENDED_WITHIN: Duration = Duration::from_secs(60);

/// Polling interval while the region starts.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Lines of `dev` that are shown if it fails.
const LINES_SHOWN: usize = 4;

/// The running region; stopped on drop.
#[derive(Debug)]
pub(super) struct OwnRegion {
    dev: Child,
    folder: PathBuf,
    /// Its folder stays, as evidence.
    pub(super) is_kept: bool,
}

/// `ashlar dev` arguments for the scenario's dedicated region; `None` if it needs none, or a region is already running.
///
/// # Errors
/// If the region in the folder cannot be read.
pub(super) fn wanted<'a>(
    scenario: &'a Scenario,
    place: &RegionArgs,
) -> Result<Option<&'a str>, Failure> {
    let Some(arguments) = scenario.own_region() else { return Ok(None) };
    if place.backend == Some(BackendArg::Compose) {
        return Ok(None);
    }
    let found = ashlar_dev::region(&place.dir)?;
    let runs = found.is_some_and(|region| region.is_up().unwrap_or_default());
    Ok((!runs).then_some(arguments))
}

impl OwnRegion {
    /// Starts the region and waits until it is ready or `stop` completes.
    ///
    /// # Errors
    /// If `dev` fails, the user interrupts it, or the folder contains something else.
    pub(super) async fn start(
        folder: PathBuf,
        arguments: &str,
        stop: impl Future<Output = ()>,
    ) -> Result<Self, Failure> {
        let what = format!("start a region in {}", folder.display());
        if folder.exists() && !folder.join(SAID).exists() {
            return Err(Failure::new(FailureKind::Conflict, what)
                .because("the folder exists and is not from a chaos run")
                .try_next("move it away, or name another folder with --dir"));
        }
        ashlar_dev::delete(&folder)?;
        let dev = spawn(&folder, arguments);
        let dev =
            dev.map_err(|error| Failure::new(FailureKind::Error, what.clone()).because(error))?;
        let mut region = Self { dev, folder, is_kept: false };
        let ready = tokio::select! {
            ready = region.ready() => ready,
            () = stop => Err("stopped before it was ready".to_owned()),
        };
        let failed = |why: String| {
            let next = format!("`ashlar dev {arguments} --dir FOLDER`, and the same --dir here");
            Failure::new(FailureKind::Error, what).because(why).try_next(next)
        };
        ready.map(|()| region).map_err(failed)
    }

    /// Arguments that select this region.
    pub(super) fn place(&self) -> RegionArgs {
        RegionArgs::new(BackendArg::Processes, self.folder.clone())
    }

    async fn ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + STARTED_WITHIN;
        loop {
            let said = fs::read_to_string(self.folder.join(SAID)).unwrap_or_default();
            if said.lines().any(|line| line.starts_with(READY)) {
                return Ok(());
            }
            let has_ended = !matches!(self.dev.try_wait(), Ok(None));
            if has_ended || Instant::now() >= deadline {
                let lines: Vec<&str> = said.lines().collect();
                let last = lines.get(lines.len().saturating_sub(LINES_SHOWN)..);
                return Err(last.unwrap_or_default().join("\n     "));
            }
            // Poll, because the output goes to a file rather than a pipe.
            sleep(LOOK_INTERVAL).await;
        }
    }
}

impl Drop for OwnRegion {
    fn drop(&mut self) {
        if let Ok(pid) = i32::try_from(self.dev.id()) {
            let pid = Pid::from_raw(pid);
            // If it has ended, there is nothing to stop.
            kill(pid, Signal::SIGTERM).ok();
            wait_for_end(pid);
        }
        self.dev.kill().ok();
        self.dev.wait().ok();
        if !self.is_kept
            && let Err(failure) = ashlar_dev::delete(&self.folder)
        {
            tracing::warn!(target: "ashlar::chaos::own_region", "{failure}");
        }
    }
}

/// Waits up to [`ENDED_WITHIN`] for a child to exit.
fn wait_for_end(child: Pid) {
    let (tell, told) = sync_channel(1);
    let waiting = move || {
        // Do not reap the child here, so that its PID cannot be reused.
        waitid(Id::Pid(child), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).ok();
        tell.send(()).ok();
    };
    if let Err(error) = spawn_thread("chaos-region", waiting) {
        tracing::warn!(target: "ashlar::chaos::own_region", "cannot wait for the region to stop: {error}");
    }
    // The caller kills it if it still runs.
    told.recv_timeout(ENDED_WITHIN).ok();
}

/// Runs `dev` with these arguments in a new folder.
fn spawn(folder: &Path, arguments: &str) -> io::Result<Child> {
    fs::create_dir_all(folder)?;
    let said = File::create(folder.join(SAID))?;
    // `dev` inherits the lock with its output.
    said.lock()?;
    Command::new(std::env::current_exe()?)
        .args(["dev", "--no-mount", "--dir"])
        .arg(folder)
        .args(arguments.split_whitespace())
        .env(PARENT_VARIABLE, std::process::id().to_string())
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .stdout(said.try_clone()?)
        .stderr(said)
        // Ctrl-C in the terminal must reach only the run, which reverts the faults and stops the region.
        .process_group(0)
        .spawn()
}

/// The folder of this scenario's region: next to `dir`, with the scenario in its name.
pub(super) fn folder(dir: &Path, scenario: &str) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let scenario = Path::new(scenario).file_stem().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!("{name}-{scenario}"))
}

/// The folders next to `dir` whose regions were started by runs that have been killed.
pub(super) fn abandoned(dir: &Path) -> Vec<PathBuf> {
    let Ok(first) = std::path::absolute(folder(dir, "")) else { return Vec::new() };
    let prefix = first.file_name().unwrap_or_default().as_encoded_bytes();
    let siblings = first.parent().and_then(|parent| fs::read_dir(parent).ok());
    let siblings = siblings.into_iter().flatten().flatten();
    let named = siblings.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(prefix));
    // A `dev` holds this lock until it ends.
    let is_over = |said: File| said.try_lock().is_ok();
    let folders = named.map(|entry| entry.path());
    folders.filter(|folder| File::open(folder.join(SAID)).is_ok_and(is_over)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_region_of_a_killed_run_is_abandoned() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join(".dev");
        let [killed, running, other] =
            ["killed", "running", "photos"].map(|name| folder(&dir, name));
        let elsewhere = parent.path().join(".other-killed");
        for made in [&dir, &killed, &running, &other, &elsewhere] {
            fs::create_dir(made).unwrap();
        }
        let said = [&killed, &elsewhere, &running].map(|of| File::create(of.join(SAID)).unwrap());
        said[2].lock().unwrap();
        assert_eq!(abandoned(&dir), [killed]);
    }

    #[test]
    fn the_folder_is_beside_that_of_other_regions() {
        let named = |dir: &str, scenario: &str| folder(Path::new(dir), scenario);
        assert_eq!(named(".dev", "april-2011"), Path::new(".dev-april-2011"));
        assert_eq!(named("/tmp/x/", "/home/me/mine.toml"), Path::new("/tmp/x-mine"));
    }

    #[tokio::test]
    async fn a_folder_that_no_run_has_made_is_not_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("photos");
        fs::write(&file, "someone else's data").unwrap();
        let stop = std::future::pending();
        let started = OwnRegion::start(folder.path().to_owned(), "", stop).await;
        assert_eq!(started.unwrap_err().kind(), FailureKind::Conflict);
        assert!(file.exists());
    }

    #[test]
    fn only_a_full_zone_needs_a_region_of_its_own_and_only_if_none_runs() {
        let folder = tempfile::tempdir().unwrap();
        let place = |backend| RegionArgs::new(backend, folder.path().join("none"));
        let wanted = |name: &str, backend| {
            let scenario = Scenario::named(name).unwrap();
            wanted(&scenario, &place(backend)).unwrap().map(str::to_owned)
        };
        assert!(wanted("april-2011", BackendArg::Processes).unwrap().contains("--netns"));
        assert_eq!(wanted("april-2011", BackendArg::Compose), None);
        assert_eq!(wanted("kill-primary", BackendArg::Processes), None);
    }
}
