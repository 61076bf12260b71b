//! Clocks of its own for a process, which can jump or drift.
//!
//! The library libfaketime stands between the process and the C library. To the wall clock it adds the
//! seconds that a file names, which it reads again every second. Clocks that tell how time passes are
//! as they were. `ashlar dev --clocks` starts its processes with it.
//!
//! A drift is that of the clock of leases and time-outs. The process makes it itself, if a variable asks for it.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use ashlar_env::clock::{Clock as _, DRIFT_VARIABLE, SystemClock};
use nix::unistd::Pid;

use super::command;
use crate::faults::ClockJump;

/// The library for programs with threads, in a folder for libraries.
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// Variables with which the library is loaded and told what to do.
const VARIABLES: [&str; 3] = ["LD_PRELOAD=", "FAKETIME", "NO_FAKE_STAT="];

/// The variable that names the file.
pub(super) const FILE_VARIABLE: &str = "FAKETIME_TIMESTAMP_FILE";

/// Where a process finds its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockControl {
    /// The file with the seconds.
    pub file: PathBuf,
}

impl ClockControl {
    /// What this host lacks for it; `None` if nothing.
    #[must_use]
    pub fn missing() -> Option<&'static str> {
        if cfg!(target_feature = "crt-static") {
            return Some("this binary contains the C library, so that nothing can stand between");
        }
        Self::library().is_none().then_some("this host has no libfaketime")
    }

    /// The library, which a container needs at the same place.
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

    /// Lets the clock jump to where it is so far ahead; without a jump, it is right.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set(&self, jump: ClockJump) -> anyhow::Result<()> {
        replace(&self.file, &format!("{:+}\n", jump.seconds()))
    }

    /// Makes it a clock without jump and drift, for the next start of its process.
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

    /// Deletes what the library leaves in memory when its process is killed.
    pub fn clean_up_after(process: u32) {
        for name in [format!("sem.faketime_sem_{process}"), format!("faketime_shm_{process}")] {
            fs::remove_file(Path::new("/dev/shm").join(name)).ok();
        }
    }
}

/// Writes a file in one step: a process may be reading it.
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

/// Whether the clock of a process has jumped: a program that is started with the same one tells.
pub(super) fn has_jumped(process: Pid, jump: ClockJump) -> anyhow::Result<bool> {
    // A library that does not fit the image of a container is left out without an error.
    let loaded =
        fs::read_to_string(format!("/proc/{process}/maps")).context("read its libraries")?;
    ensure!(loaded.contains("libfaketime"), "it has not loaded libfaketime");
    let path = format!("/proc/{process}/environ");
    let environment = fs::read(&path).with_context(|| format!("read {path}"))?;
    let environment = String::from_utf8_lossy(&environment);
    // That one names memory which only its container has.
    let is_meant = |line: &&str| {
        VARIABLES.iter().any(|name| line.starts_with(name)) && !line.starts_with("FAKETIME_SHARED=")
    };
    let variables = environment.split('\0').filter(is_meant);
    let words: Vec<&str> = ["env"].into_iter().chain(variables).chain(["date", "+%s"]).collect();
    let shown = command::run(&words, "")?;
    let shown: i64 = shown.trim().parse().context("read what `date` says")?;
    let right = i64::try_from(SystemClock.wall_millis() / 1_000)?;
    // The program may have been slow: what is nearer counts.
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
            assert!(std::env::var_os("ASHLAR_CI").is_none(), "no clocks, where they must be");
            eprintln!("SKIP clocks: {missing}");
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
