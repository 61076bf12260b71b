//! A stalled disk: writes and syncs block, while reads continue.
//!
//! The kernel freezes the file system (FIFREEZE). It stays frozen until thawed, and blocks sync(2) on the whole host.
//! So a guard shell waits on a pipe from the run. However the run ends, the kernel closes the pipe and the shell thaws
//! the file system.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::libc;

use super::{FaultyDisk, PROBE, ask};

/// Freezes a file system (`linux/fs.h`).
const FIFREEZE: libc::Ioctl = 0xc004_5877;

/// Thaws it.
const FITHAW: libc::Ioctl = 0xc004_5878;

/// Confirms that the thaw tool exists, waits for end of input, then thaws. The wait has a timeout, because a suspended
/// run (Ctrl-Z) never closes the pipe.
const GUARD: &str =
    "command -v timeout >/dev/null && command -v fsfreeze && timeout \"$1\" cat; fsfreeze -u .";

/// Guard timeout in seconds: the longest stall of a scenario, plus time to verify it.
const GUARD_SECONDS: &str = "120";

/// Writes a file, and deletes it.
const WRITE: &str = "echo >\"$0\"; rm \"$0\"";

/// Timeout of a write to a healthy disk.
const WRITTEN_WITHIN: Duration = Duration::from_secs(1);

/// Timeout for the thaw.
const THAWED_WITHIN: Duration = Duration::from_secs(10);

/// Polling interval for a child process.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Stalls a disk until this value is dropped or its process exits, for at most [`GUARD_SECONDS`].
#[derive(Debug)]
pub(super) struct Stall {
    /// Thaws the file system at the end of its input.
    guard: Child,
    /// The last probe writer. It is a child process, because a blocked thread could not be killed and would keep the
    /// pipe open.
    writer: Option<Child>,
}

impl Stall {
    /// Freezes the file system with this root folder.
    pub(super) fn begin(root: &File) -> anyhow::Result<Self> {
        let mut guard = shell(root, GUARD);
        guard.arg(GUARD_SECONDS).stdin(Stdio::piped()).stdout(Stdio::piped());
        let guard = guard.spawn();
        let mut stall = Self { guard: guard.context("run `sh`")?, writer: None };
        let mut said = String::new();
        if let Some(output) = stall.guard.stdout.take() {
            BufReader::new(output).read_line(&mut said).context("read the output of `sh`")?;
        }
        ensure!(!said.is_empty(), "`fsfreeze` is missing, and is needed to end the stall");
        ask(root, FIFREEZE, 0).context("freeze the file system")?;
        Ok(stall)
    }

    /// Whether writes to the disk block.
    pub(super) fn holds_writes(&mut self, disk: &FaultyDisk) -> anyhow::Result<bool> {
        let writer = shell(&disk.open()?, WRITE).spawn().context("run `sh`")?;
        Ok(!ends_within(self.writer.insert(writer), WRITTEN_WITHIN)?)
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        drop(self.guard.stdin.take());
        for program in std::iter::once(&mut self.guard).chain(&mut self.writer) {
            if !ends_within(program, THAWED_WITHIN).unwrap_or(false) {
                tracing::warn!("a stalled disk has not resumed yet");
            }
        }
    }
}

impl FaultyDisk {
    /// Thaws the disk if it is frozen.
    ///
    /// # Errors
    /// If the ioctl fails.
    pub fn resume(&self) -> anyhow::Result<()> {
        let Ok(root) = self.open() else { return Ok(()) };
        match ask(&root, FITHAW, 0) {
            // Not frozen.
            Err(Errno::EINVAL) => Ok(()),
            thawed => thawed.with_context(|| format!("thaw {}", self.folder.display())),
        }
    }
}

/// A shell in the disk's root folder, which must stay open until the shell runs. A lookup by path would miss a disk
/// that was unmounted meanwhile, and leave it frozen.
fn shell(root: &File, script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell
        .args(["-c", script, PROBE])
        .current_dir(format!("/proc/self/fd/{}", root.as_raw_fd()))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Ctrl-C must reach only the run, which ends the fault.
        .process_group(0);
    shell
}

fn ends_within(program: &mut Child, time: Duration) -> anyhow::Result<bool> {
    let deadline = Instant::now() + time;
    while program.try_wait().context("poll `sh`")?.is_none() {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        std::thread::sleep(LOOK_INTERVAL);
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::super::tests::Mounted;
    use super::*;
    use crate::region::backends::command;

    #[test]
    fn a_disk_stands_still_until_its_run_has_ended_however_that_happens() {
        let Some(mounted) = Mounted::new() else { return };
        let disk = &mounted.disk;
        let mut stall = Stall::begin(&disk.open().unwrap()).unwrap();
        assert!(stall.holds_writes(disk).unwrap());
        disk.resume().unwrap();
        disk.resume().unwrap();
        // On a loaded host, a write to a healthy disk may take longer, too.
        assert!((0..60).any(|_| !stall.holds_writes(disk).unwrap()));
        drop(stall);

        let mut stall = Stall::begin(&disk.open().unwrap()).unwrap();
        assert!(stall.holds_writes(disk).unwrap());
        // As the kernel does when the run is killed.
        drop(stall.guard.stdin.take());
        assert!(ends_within(stall.writer.as_mut().unwrap(), THAWED_WITHIN).unwrap());
    }

    #[test]
    fn a_disk_that_is_unmounted_when_its_stall_begins_does_not_stay_frozen() {
        let Some(mounted) = Mounted::new() else { return };
        let root = mounted.disk.open().unwrap();
        command::run(&["umount", "-l", mounted.disk.folder.to_str().unwrap()], "").unwrap();
        drop(Stall::begin(&root).unwrap());
        assert_eq!(ask(&root, FITHAW, 0), Err(Errno::EINVAL), "the disk was still frozen");
    }

    #[test]
    fn a_stall_ends_even_if_its_run_is_suspended() {
        let folder = tempfile::tempdir().unwrap();
        // Stub for the thaw tool.
        std::os::unix::fs::symlink("/bin/true", folder.path().join("fsfreeze")).unwrap();
        let tools = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
        let root = File::open(folder.path()).unwrap();
        let mut guard = shell(&root, GUARD);
        guard.arg("1").env("PATH", tools).stdin(Stdio::piped());
        // The pipe stays open.
        assert!(ends_within(&mut guard.spawn().unwrap(), Duration::from_secs(60)).unwrap());
    }
}
