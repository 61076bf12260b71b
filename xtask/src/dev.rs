//! An `ashlar dev` region that stops when this program exits.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;

use crate::programs::{self, ChildProcess};

/// Folder of the region, relative to the commands' working directory because socket paths must be short.
pub(crate) const FOLDER: &str = "region";

/// Time limit for its start.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Part of the last line that `ashlar dev` prints when everything is up.
const UP: &str = "Ctrl-C stops everything";

/// A running region; stops when dropped.
#[derive(Debug)]
pub(crate) struct DevRegion {
    _program: ChildProcess,
}

impl DevRegion {
    /// Starts it in a folder, with what [`command`] returns for `dev`, and waits until it is up.
    ///
    /// # Errors
    /// If it does not start; the error contains its output.
    pub(crate) fn start(mut command: Command, folder: &Path) -> anyhow::Result<Self> {
        // The region exits with this program, even if this program is killed.
        command.env("ASHLAR_DIE_WITH_PARENT", std::process::id().to_string());
        let mut program = ChildProcess::start("dev", &mut command, folder)?;
        programs::wait("the start of the region", READY_WITHIN, || {
            ensure!(!program.has_ended()?, "`ashlar dev` has ended");
            Ok(program.printed()?.contains(UP).then_some(()))
        })?;
        Ok(Self { _program: program })
    }
}

/// An `ashlar` command that uses only the region in its working directory.
pub(crate) fn command(ashlar: &Path, arguments: &str) -> Command {
    let mut command = Command::new(ashlar);
    command.args(arguments.split(' ')).env("ASHLAR_DEV_DIR", FOLDER).env("NO_COLOR", "1");
    // The variable would take precedence and point at a region that must not be touched.
    command.env_remove("ASHLAR_ENDPOINT");
    command
}
