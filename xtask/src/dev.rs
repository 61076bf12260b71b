//! A region of `ashlar dev` that ends with this program.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;

use crate::programs::{self, ChildProcess};

/// Folder of the region, seen from the one in which commands are run: paths of its sockets must be short.
pub(crate) const FOLDER: &str = "region";

/// Time limit for its start.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Part of the last line that `ashlar dev` prints when everything is up.
const UP: &str = "Ctrl-C stops everything";

/// A running region, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct DevRegion {
    _program: ChildProcess,
}

impl DevRegion {
    /// Starts it in a folder, with what [`command`] returns for `dev`, and waits until it is up.
    ///
    /// # Errors
    /// If it does not start; the text is what it said.
    pub(crate) fn start(mut command: Command, folder: &Path) -> anyhow::Result<Self> {
        // It ends with this program, also if that is killed.
        command.env("ASHLAR_DIE_WITH_PARENT", std::process::id().to_string());
        let mut program = ChildProcess::start("dev", &mut command, folder)?;
        programs::wait("the start of the region", READY_WITHIN, || {
            ensure!(!program.has_ended()?, "`ashlar dev` has ended");
            Ok(program.printed()?.contains(UP).then_some(()))
        })?;
        Ok(Self { _program: program })
    }
}

/// A command of `ashlar` that finds the region in the folder in which it is run, and no other.
pub(crate) fn command(ashlar: &Path, arguments: &str) -> Command {
    let mut command = Command::new(ashlar);
    command.args(arguments.split(' ')).env("ASHLAR_DEV_DIR", FOLDER).env("NO_COLOR", "1");
    // It has precedence, and what it names is not to be touched.
    command.env_remove("ASHLAR_ENDPOINT");
    command
}
