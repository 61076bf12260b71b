//! Faults applied at process start: another release, or clock drift.
//!
//! A file passes the fault to the launcher. So such a fault begins and ends with a graceful restart, and survives a
//! kill.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context;
use nix::unistd::Pid;

use super::{ClockControl, Release, clock};

/// Start options of a process.
#[derive(Debug)]
pub(super) enum StartOptions {
    /// As another release.
    Release(Release),
    /// With a clock that is this many percent fast; negative means slow.
    Drift(ClockControl, i8),
}

impl StartOptions {
    fn file(&self) -> PathBuf {
        match self {
            Self::Release(release) => release.mark.clone(),
            Self::Drift(clock, _) => clock.drift_file(),
        }
    }

    /// Applies these options to future starts.
    pub(super) fn begin(&self) -> anyhow::Result<()> {
        let text = match self {
            Self::Release(_) => String::new(),
            Self::Drift(_, percent) => format!("{percent}\n"),
        };
        clock::replace(&self.file(), &text)
    }

    /// Whether a process was started with these options.
    pub(super) fn is_that_of(&self, process: Pid) -> bool {
        match self {
            Self::Release(release) => release.is_run_by(process),
            Self::Drift(..) => clock::drifts(process),
        }
    }

    /// Clears the options for future starts. Returns whether the process, if `find` returns one, needs a restart.
    pub(super) fn end(
        &self,
        find: impl FnOnce() -> anyhow::Result<Option<Pid>>,
    ) -> anyhow::Result<bool> {
        let file = self.file();
        // Delete the file first: a process that is not found afterwards starts without it.
        match fs::remove_file(&file) {
            Ok(()) => Ok(find()?.is_some()),
            // The run that deleted it may have been killed right afterwards.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Ok(find()?.is_some_and(|process| self.is_that_of(process)))
            }
            Err(error) => Err(error).with_context(|| format!("delete {}", file.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_still_runs_the_other_release_starts_again_also_if_the_mark_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let release = Release { mark: folder.path().join("node-1") };
        let (start, this) = (StartOptions::Release(release.clone()), || Ok(Some(Pid::this())));
        assert!(!start.end(this).unwrap(), "there is no fault");
        start.begin().unwrap();
        assert!(release.mark.exists() && !start.is_that_of(Pid::this()));
        assert!(!start.end(|| Ok(None)).unwrap() && !release.mark.exists());
        std::os::unix::fs::symlink(std::env::current_exe().unwrap(), release.program()).unwrap();
        assert!(start.end(this).unwrap());
    }
}
