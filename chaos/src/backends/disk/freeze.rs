//! A disk that stands still: writes and syncs wait, reads of what is there go on.
//!
//! The kernel freezes the file system (FIFREEZE). It stays so until somebody thaws it, and sync(2)
//! waits for it on the whole host. So a shell waits beside the run, at one end of a pipe. The kernel
//! closes the other end however the run ends, and the shell thaws the file system.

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

/// Says that there is the tool that ends the fault, waits for the end of its input, and ends it.
/// Waits for so many seconds at most: a run that is suspended, as by Ctrl-Z, does not end.
const GUARD: &str =
    "command -v timeout >/dev/null && command -v fsfreeze && timeout \"$1\" cat; fsfreeze -u .";

/// Seconds for the longest stall of a scenario, and for seeing that it has begun.
const GUARD_SECONDS: &str = "120";

/// Writes a file, and deletes it.
const WRITE: &str = "echo >\"$0\"; rm \"$0\"";

/// Time for a write to a sound disk.
const WRITTEN_WITHIN: Duration = Duration::from_secs(1);

/// Time for everything to go on again.
const THAWED_WITHIN: Duration = Duration::from_secs(10);

/// Interval between looks at a program.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// A disk that stands still until this value is dropped, or the process that has it ends; for
/// [`GUARD_SECONDS`] at most.
#[derive(Debug)]
pub(super) struct Stall {
    /// Thaws the file system at the end of its input.
    guard: Child,
    /// The last program that has tried to write there. A thread of this process could not be killed
    /// while it waits, and would keep the pipe open.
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
            BufReader::new(output).read_line(&mut said).context("listen to `sh`")?;
        }
        ensure!(!said.is_empty(), "there is no `fsfreeze`, which would end it");
        ask(root, FIFREEZE, 0).context("freeze the file system")?;
        Ok(stall)
    }

    /// Whether a write to the disk waits.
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
                tracing::warn!("a disk that stood still does not go on yet");
            }
        }
    }
}

impl FaultyDisk {
    /// Lets the disk go on, if it stands still.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn resume(&self) -> anyhow::Result<()> {
        let Ok(root) = self.open() else { return Ok(()) };
        match ask(&root, FITHAW, 0) {
            // It does not stand still.
            Err(Errno::EINVAL) => Ok(()),
            thawed => thawed.with_context(|| format!("thaw {}", self.folder.display())),
        }
    }
}

/// A shell in the root folder of a disk, which has to be open until the shell runs. By its path, a
/// disk that is unmounted meanwhile would not be found, and would stay frozen.
fn shell(root: &File, script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell
        .args(["-c", script, PROBE])
        .current_dir(format!("/proc/self/fd/{}", root.as_raw_fd()))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Ctrl-C in the terminal is for the run alone, which ends the fault.
        .process_group(0);
    shell
}

fn ends_within(program: &mut Child, time: Duration) -> anyhow::Result<bool> {
    let deadline = Instant::now() + time;
    while program.try_wait().context("look at `sh`")?.is_none() {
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
    use crate::backends::command;

    #[test]
    fn a_disk_stands_still_until_its_run_has_ended_however_that_happens() {
        let Some(mounted) = Mounted::new() else { return };
        let disk = &mounted.disk;
        let mut stall = Stall::begin(&disk.open().unwrap()).unwrap();
        assert!(stall.holds_writes(disk).unwrap());
        disk.resume().unwrap();
        disk.resume().unwrap();
        // On a loaded host, a write to a sound disk may take longer, too.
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
        assert_eq!(ask(&root, FITHAW, 0), Err(Errno::EINVAL), "it still was");
    }

    #[test]
    fn a_stall_ends_even_if_its_run_is_suspended() {
        let folder = tempfile::tempdir().unwrap();
        // Stands in for the tool that ends it.
        std::os::unix::fs::symlink("/bin/true", folder.path().join("fsfreeze")).unwrap();
        let tools = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
        let root = File::open(folder.path()).unwrap();
        let mut guard = shell(&root, GUARD);
        guard.arg("1").env("PATH", tools).stdin(Stdio::piped());
        // The pipe stays open.
        assert!(ends_within(&mut guard.spawn().unwrap(), Duration::from_secs(60)).unwrap());
    }
}
