//! The binary of the last release, for mixed-version scenarios.
//!
//! It is built once, from the repository's history, with the fastest-building profile.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};

/// The last release: `CHANGELOG.md` is about upgrades from it.
const COMMIT: &str = "98057294";

/// Builds the binary if necessary and returns its path. `None` if the repository lacks that commit.
///
/// # Errors
/// If the build fails.
pub(crate) fn program() -> anyhow::Result<Option<PathBuf>> {
    let folder = crate::target_folder().join("released");
    let (sources, program) = (folder.join(COMMIT), folder.join(format!("ashlar-{COMMIT}")));
    if program.exists() {
        return Ok(Some(program));
    }
    let git = || {
        let mut git = Command::new("git");
        git.current_dir(crate::repository());
        git
    };
    if !git().args(["cat-file", "-e", COMMIT]).output().is_ok_and(|found| found.status.success()) {
        eprintln!("cannot build the last release: commit {COMMIT} is not in the history");
        return Ok(None);
    }
    eprintln!("building release {COMMIT} (once, a few minutes)");
    fs::create_dir_all(&sources)?;
    let archive = sources.join("sources.tar");
    run(git().args(["archive", COMMIT, "--output"]).arg(&archive))?;
    run(Command::new("tar").current_dir(&sources).arg("-xf").arg(&archive))?;
    let mut cargo = crate::programs::cargo();
    cargo.current_dir(&sources).args(["build", "--locked", "--target-dir", "target"]);
    run(cargo.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0"))?;
    fs::rename(sources.join("target/debug/ashlar"), &program).context("move the binary")?;
    fs::remove_dir_all(&sources).context("delete its sources")?;
    Ok(Some(program))
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let status = command.status().with_context(|| format!("run {command:?}"))?;
    ensure!(status.success(), "{command:?} has failed");
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_is_the_release_of_the_changelog() {
        let line = format!("## From commit {}", super::COMMIT);
        assert!(include_str!("../../../CHANGELOG.md").contains(&line));
    }
}
