//! Starts child processes and stops them when this program exits, including on failure and Ctrl-C.
//!
//! They run in a folder that also receives their output and is removed at the end.

use std::ffi::c_int;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::unistd::Pid;

/// Cargo, without the variables that it has set for this program. ring watches them, and would be built again.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|own| text.starts_with(own)) {
            cargo.env_remove(&name);
        }
    }
    // `.ci/run` sets it so that tests print their times. Build scripts watch it too.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    // The sources of an earlier release name an earlier toolchain, which need not be installed.
    cargo.envs(option_env!("RUSTUP_TOOLCHAIN").map(|name| ("RUSTUP_TOOLCHAIN", name)));
    cargo
}

/// Polling interval.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// Time limit for a program to exit after a signal. `ashlar dev` needs a few seconds to stop its processes.
const ENDS_WITHIN: Duration = Duration::from_secs(60);

/// Time limit for a program that exits by itself. Filling a volume on a slow disk takes longest.
const RUNS_WITHIN: Duration = Duration::from_secs(600);

/// The kernel counts CPU time in units of 10 ms on all supported systems (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// Set by a termination signal.
static IS_STOPPED: AtomicBool = AtomicBool::new(false);

extern "C" fn stop(_signal: c_int) {
    IS_STOPPED.store(true, Ordering::Relaxed);
}

/// After this call, Ctrl-C, SIGTERM and a closed terminal make [`wait`] fail instead of killing this program, so that
/// it can stop its children.
///
/// # Errors
/// If a handler cannot be installed.
pub(crate) fn catch_signals() -> anyhow::Result<()> {
    for number in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let former = handle(number, SigHandler::Handler(stop))?;
        // Leave an ignored signal ignored, as under `nohup`.
        if matches!(former, SigHandler::SigIgn) {
            handle(number, SigHandler::SigIgn)?;
        }
    }
    Ok(())
}

#[allow(unsafe_code, reason = "std has no API for signal handlers")]
fn handle(number: Signal, handler: SigHandler) -> nix::Result<SigHandler> {
    // SAFETY: the only handler sets a flag, which is allowed at any time.
    unsafe { signal(number, handler) }
}

/// Fails if a termination signal has arrived.
///
/// # Errors
/// If a termination signal has arrived.
pub(crate) fn check_signals() -> anyhow::Result<()> {
    ensure!(!IS_STOPPED.load(Ordering::Relaxed), "interrupted");
    Ok(())
}

/// Polls until `look` returns a value.
///
/// # Errors
/// If `look` fails, `within` elapses, or a termination signal arrives.
pub(crate) fn wait<T>(
    what: &str,
    within: Duration,
    mut look: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let until = Instant::now() + within;
    loop {
        check_signals()?;
        if let Some(found) = look()? {
            return Ok(found);
        }
        ensure!(Instant::now() < until, "{what} timed out after {} s", within.as_secs());
        std::thread::sleep(CHECK_EVERY);
    }
}

/// A folder, removed when it is dropped.
#[derive(Debug)]
pub(crate) struct Folder(PathBuf);

impl Folder {
    /// Creates it.
    ///
    /// # Errors
    /// If it already exists or cannot be created.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        fs::create_dir(&path)?;
        Ok(Self(path))
    }

    /// Its path.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("{} is left, remove it: {error}", self.0.display());
        }
    }
}

/// A child process; stopped when dropped.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    name: String,
    folder: PathBuf,
    child: Child,
}

impl ChildProcess {
    /// Starts it in `folder`. Its output goes to files there whose names start with `name`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn start(name: &str, command: &mut Command, folder: &Path) -> anyhow::Result<Self> {
        let file = |ending: &str| File::create(folder.join(name).with_extension(ending));
        command.current_dir(folder).stdin(Stdio::null()).stdout(file("out")?).stderr(file("err")?);
        // Use a separate process group: Ctrl-C must reach only this program, which then stops its children.
        let child = command.process_group(0).spawn().with_context(|| format!("start {name}"))?;
        Ok(Self { name: name.to_owned(), folder: folder.to_owned(), child })
    }

    /// Its process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether it has exited successfully.
    ///
    /// # Errors
    /// If it has failed; the error contains its output.
    pub(crate) fn has_ended(&mut self) -> anyhow::Result<bool> {
        let Some(status) = self.child.try_wait()? else { return Ok(false) };
        if status.success() {
            return Ok(true);
        }
        bail!("{} failed ({status}): {}", self.name, self.said("err")?.trim())
    }

    /// Its standard output so far.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub(crate) fn printed(&self) -> anyhow::Result<String> {
        self.said("out")
    }

    fn said(&self, ending: &str) -> anyhow::Result<String> {
        let bytes = fs::read(self.folder.join(&self.name).with_extension(ending))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None))
            && let Ok(pid) = i32::try_from(self.child.id())
        {
            kill(Pid::from_raw(pid), Signal::SIGTERM).ok();
        }
        let until = Instant::now() + ENDS_WITHIN;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < until {
            std::thread::sleep(CHECK_EVERY);
        }
        // Both calls are no-ops if the program has exited.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Runs a program to completion and returns its standard output.
///
/// # Errors
/// If it cannot be started or fails; see also [`wait`].
pub(crate) fn run(name: &str, command: &mut Command, folder: &Path) -> anyhow::Result<String> {
    let mut program = ChildProcess::start(name, command, folder)?;
    wait(name, RUNS_WITHIN, || Ok(program.has_ended()?.then_some(())))?;
    program.printed()
}

/// The result of a program that is allowed to fail.
#[derive(Debug)]
pub(crate) struct ProgramOutput {
    pub(crate) status: ExitStatus,
    /// Its standard output.
    pub(crate) output: String,
    /// Its standard error.
    pub(crate) error: String,
}

/// Runs a program to completion, successful or not.
///
/// # Errors
/// If it cannot be started; see also [`wait`].
pub(crate) fn run_to_end(
    name: &str,
    command: &mut Command,
    folder: &Path,
) -> anyhow::Result<ProgramOutput> {
    let mut program = ChildProcess::start(name, command, folder)?;
    let status = wait(name, RUNS_WITHIN, || Ok(program.child.try_wait()?))?;
    Ok(ProgramOutput { status, output: program.said("out")?, error: program.said("err")? })
}

/// CPU time so far of running processes, and of all programs that [`run`] has run.
pub(crate) fn cpu_time(running: &[u32]) -> Duration {
    let of_running = running.iter().filter_map(|process| Some(ticks(&process.to_string())?.own));
    let of_ended = ticks("self").map_or(0, |ticks| ticks.of_ended_children);
    TICK * (of_running.sum::<u32>() + of_ended)
}

#[derive(Debug, PartialEq)]
struct Ticks {
    own: u32,
    of_ended_children: u32,
}

fn ticks(process: &str) -> Option<Ticks> {
    parse_ticks(&fs::read_to_string(format!("/proc/{process}/stat")).ok()?)
}

fn parse_ticks(stat: &str) -> Option<Ticks> {
    // The name in parentheses may contain any character, so count the fields after it (proc(5): 14 to 17).
    let fields = stat.rsplit(')').next()?.split_whitespace().skip(11).take(4);
    let fields: Vec<u32> = fields.map_while(|field| field.parse().ok()).collect();
    let &[user, system, user_ended, system_ended] = fields.as_slice() else { return None };
    Some(Ticks { own: user + system, of_ended_children: user_ended + system_ended })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_behind_any_name() {
        let stat = "7 (a) 1 2) S 1 7 7 0 -1 4194560 9 8 7 6 100 20 30 4 20 0 1 0";
        assert_eq!(parse_ticks(stat), Some(Ticks { own: 120, of_ended_children: 34 }));
        assert_eq!(parse_ticks("7 (a) S 1 7"), None);
    }

    #[test]
    fn a_program_that_fails_says_why() {
        let folder = std::env::temp_dir().join(format!("ashlar-programs-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let shell = |line: &str| run("shell", Command::new("sh").args(["-c", line]), &folder);
        let (good, bad) = (shell("echo done"), shell("echo no room >&2; exit 3"));
        fs::remove_dir_all(&folder).unwrap();
        assert_eq!(good.unwrap(), "done\n");
        let error = bad.unwrap_err().to_string();
        assert!(error.contains("no room") && error.contains('3'), "{error}");
    }
}
