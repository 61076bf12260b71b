//! Runs a process as another release of Ashlar, as during an upgrade or downgrade.
//!
//! `ashlar dev --other-release` puts the binary into a folder. If that folder has a marker with a process's name, its
//! launcher runs that binary instead.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use nix::unistd::Pid;

/// The variable that names the marker file in a container (`docker/entry.sh`).
pub const MARK_VARIABLE: &str = "ASHLAR_RELEASE_MARK";

/// The location of another release for a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// While this file exists, the process starts as the other release.
    pub mark: PathBuf,
}

impl Release {
    /// The other program.
    #[must_use]
    pub fn program(&self) -> PathBuf {
        self.mark.with_file_name("ashlar")
    }

    /// Whether a process runs that program. Its path may differ in a container.
    pub(super) fn is_run_by(&self, process: Pid) -> bool {
        let file = |path: PathBuf| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let other = file(self.program());
        other.is_some() && other == file(format!("/proc/{process}/exe").into())
    }
}
