//! Per-process clocks that can jump or drift.
//!
//! libfaketime intercepts the process's calls to the C library. It offsets the wall clock by the seconds in a file,
//! which it rereads every second. Monotonic clocks are unaffected. `ashlar dev --clocks` starts its processes with it.
//!
//! Drift applies to the clock used for leases and timeouts. The process simulates it itself if an environment variable
//! is set.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use ashlar_env::clock::{Clock as _, DRIFT_VARIABLE, SystemClock};
use nix::unistd::Pid;

use super::command;
use crate::region::faults::ClockJump;

/// The multi-threaded variant of the library, relative to a library directory.
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// Environment variables that load and configure the library.
const VARIABLES: [&str; 3] = ["LD_PRELOAD=", "FAKETIME", "NO_FAKE_STAT="];

/// The variable that names the file.
pub(super) const FILE_VARIABLE: &str = "FAKETIME_TIMESTAMP_FILE";

/// Controls the clock of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockControl {
    /// The file with the offset in seconds.
    pub file: PathBuf,
}

impl ClockControl {
    /// The prerequisite that this host lacks, if any.
    #[must_use]
    pub fn missing() -> Option<&'static str> {
        if cfg!(target_feature = "crt-static") {
            return Some(
                "this binary links the C library statically, so libfaketime cannot be preloaded",
            );
        }
        Self::library().is_none().then_some("this host has no libfaketime")
    }

    /// Path of the library. A container needs it at the same path.
    #[must_use]
    pub fn library() -> Option<PathBuf> {
        let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
        let folders = [debian.as_str(), "/usr/lib64", "/usr/lib", "/usr/local/lib"].into_iter();
        folders.map(|folder| Path::new(folder).join(LIBRARY)).find(|library| library.exists())
    }

    /// Environment variables for the process; none if the library is missing.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let Some(library) = Self::library() else { return Vec::new() };
        let mut all = vec![
            ("LD_PRELOAD", library.into()),
            (FILE_VARIABLE, self.file.clone().into()),
            ("FAKETIME_CACHE_DURATION", "0".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("NO_FAKE_STAT", "1".into()),
        ];
        let drift = fs::read_to_string(self.drift_file()).ok();
        all.extend(drift.map(|percent| (DRIFT_VARIABLE, percent.trim().into())));
        all
    }

    /// Sets the clock's offset to `jump`; zero restores the correct time.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set(&self, jump: ClockJump) -> anyhow::Result<()> {
        replace(&self.file, &format!("{:+}\n", jump.seconds()))
    }

    /// Clears jump and drift for the next start of the process.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn reset(&self) -> anyhow::Result<()> {
        fs::remove_file(self.drift_file()).ok();
        self.set(ClockJump::default())
    }

    /// While this file exists, the process starts with the drift in it (`docker/entry.sh` too).
    pub(super) fn drift_file(&self) -> PathBuf {
        self.file.with_extension("drift")
    }

    /// Deletes the shared memory that the library leaks when its process is killed.
    pub fn clean_up_after(process: u32) {
        for name in [format!("sem.faketime_sem_{process}"), format!("faketime_shm_{process}")] {
            fs::remove_file(Path::new("/dev/shm").join(name)).ok();
        }
    }
}

/// Replaces a file atomically, because a process may be reading it.
pub(super) fn replace(file: &Path, text: &str) -> anyhow::Result<()> {
    let what = || format!("write {}", file.display());
    let draft = file.with_extension("new");
    fs::write(&draft, text).with_context(what)?;
    fs::rename(&draft, file).with_context(what)
}

/// Whether a process has started with a drift.
pub(super) fn drifts(process: Pid) -> bool {
    let environment = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|line| line.starts_with(DRIFT_VARIABLE.as_bytes()))
}

/// Whether a process's clock has jumped, checked by running a program with the same clock settings.
pub(super) fn has_jumped(process: Pid, jump: ClockJump) -> anyhow::Result<bool> {
    // A library that is incompatible with the container image is silently skipped.
    let loaded =
        fs::read_to_string(format!("/proc/{process}/maps")).context("read its libraries")?;
    ensure!(loaded.contains("libfaketime"), "it has not loaded libfaketime");
    let path = format!("/proc/{process}/environ");
    let environment = fs::read(&path).with_context(|| format!("read {path}"))?;
    let environment = String::from_utf8_lossy(&environment);
    // Skip the variable that names shared memory private to the container.
    let is_meant = |line: &&str| {
        VARIABLES.iter().any(|name| line.starts_with(name)) && !line.starts_with("FAKETIME_SHARED=")
    };
    let variables = environment.split('\0').filter(is_meant);
    let words: Vec<&str> = ["env"].into_iter().chain(variables).chain(["date", "+%s"]).collect();
    let shown = command::run(&words, "")?;
    let shown: i64 = shown.trim().parse().context("parse the output of `date`")?;
    let right = i64::try_from(SystemClock.wall_millis() / 1_000)?;
    // The program may have been slow, so take the nearer value.
    let ahead = shown.saturating_sub(right);
    Ok(ahead.abs_diff(jump.seconds()) < ahead.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::process::{Command, Stdio};

    #[test]
    fn a_process_has_the_time_that_its_file_names() {
        if let Some(missing) = ClockControl::missing() {
            ashlar_test_size::skip_outside_ci(&format!("clocks: {missing}"));
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let clock = ClockControl { file: folder.path().join("node-1") };
        clock.set(ClockJump::default()).unwrap();
        let mut cat = Command::new("cat");
        let cat = cat.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = cat.envs(clock.environment()).spawn().unwrap();
        // Once it answers, it has loaded the library.
        child.stdin.as_mut().unwrap().write_all(b"?").unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
        for text in ["+5y", "-5y"] {
            let jump = ClockJump::try_from(text.to_owned()).unwrap();
            assert!(!has_jumped(pid, jump).unwrap());
            clock.set(jump).unwrap();
            assert!(has_jumped(pid, jump).unwrap());
            clock.set(ClockJump::default()).unwrap();
        }
        let left = format!("/dev/shm/faketime_shm_{}", child.id());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(Path::new(&left).exists());
        ClockControl::clean_up_after(child.id());
        assert!(!Path::new(&left).exists());
    }
}
