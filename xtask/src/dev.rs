//! An `ashlar dev` region that stops when this program exits.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;

use crate::programs::{self, ChildProcess};

/// Folder of the region, relative to the commands' working directory because socket paths must be short.
pub(crate) const FOLDER: &str = "region";

/// Time limit for its start, and for replicas to be complete.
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
        die_with_this_program(&mut command);
        let mut program = ChildProcess::start("dev", &mut command, folder)?;
        programs::wait("the start of the region", READY_WITHIN, || {
            ensure!(!program.has_ended()?, "`ashlar dev` has ended");
            Ok(program.printed()?.contains(UP).then_some(()))
        })?;
        Ok(Self { _program: program })
    }
}

/// Makes an `ashlar` command exit with this program, even if this program is killed.
pub(crate) fn die_with_this_program(command: &mut Command) {
    command.env("ASHLAR_DIE_WITH_PARENT", std::process::id().to_string());
}

/// An `ashlar` command that uses only the region in its working directory.
pub(crate) fn command(ashlar: &Path, arguments: &str) -> Command {
    let mut command = Command::new(ashlar);
    command.args(arguments.split(' ')).env("ASHLAR_DEV_DIR", FOLDER).env("NO_COLOR", "1");
    // These may point at a region that must not be touched.
    command.env_remove("ASHLAR_ENDPOINT").env_remove("ASHLAR_ATTACH_DIR").env("ASHLAR_CONFIG", "");
    // Logs would change what is measured.
    command.env_remove("ASHLAR_LOG");
    command
}

/// Waits until no replica is missing in the first zone of the region in `folder`.
///
/// # Errors
/// If that takes too long.
pub(crate) fn wait_until_whole(ashlar: &Path, folder: &Path) -> anyhow::Result<()> {
    programs::wait("filling the replicas", READY_WITHIN, || {
        let status = programs::run("ashlar", &mut command(ashlar, "status -o json"), folder);
        // The command fails until a member answers.
        let Ok(status) = status else { return Ok(None) };
        Ok(is_whole(&serde_json::from_str(&status)?).then_some(()))
    })
}

fn is_whole(status: &Value) -> bool {
    let count = |name: &str| status.pointer(&format!("/zones/0/chunks/{name}"))?.as_u64();
    count("total").is_some_and(|total| total > 0) && count("total") == count("whole")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_whole_when_every_chunk_is() {
        let status = |total: u32, whole: u32| {
            let chunks = serde_json::json!({ "total": total, "whole": whole });
            serde_json::json!({ "zones": [{ "chunks": chunks }] })
        };
        assert!(is_whole(&status(32, 32)));
        assert!(!is_whole(&status(32, 31)));
        assert!(!is_whole(&status(0, 0)));
        assert!(!is_whole(&serde_json::json!({ "zones": [] })));
    }
}
