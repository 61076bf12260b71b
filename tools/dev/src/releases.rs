//! A second release (`ashlar dev --other-release`), to which `ashlar chaos` can switch processes.
//!
//! At each start, all processes run the current release.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::region::backends::Release;

use super::layout::Layout;

/// The environment that starts new zones at a feature level which every release supports.
pub(super) const INITIAL_LEVEL: (&str, &str) = (ashlar_controlplane::INITIAL_LEVEL_VARIABLE, "1");

/// The other release of a process, if there is one.
pub(super) fn release_of(layout: &Layout, process: &str) -> Option<Release> {
    Some(place(layout, process)).filter(|release| release.program().exists())
}

fn place(layout: &Layout, process: &str) -> Release {
    Release { mark: layout.releases().join(process) }
}

/// The binary that a process should run now.
///
/// # Errors
/// If the current executable cannot be found.
pub(super) fn program(layout: &Layout, process: &str) -> anyhow::Result<PathBuf> {
    match release_of(layout, process).filter(|release| release.mark.exists()) {
        Some(release) => Ok(release.program()),
        None => std::env::current_exe().context("find this binary"),
    }
}

/// Copies `other` as the second release, which no process runs yet. Without `other`, there is no second release.
///
/// # Errors
/// If `other` is not an Ashlar binary, or a file cannot be written.
pub(super) fn prepare(layout: &Layout, other: Option<&Path>) -> Result<(), Failure> {
    if let Some(other) = other {
        let what = format!("use {} as the other release", other.display());
        check(other).map_err(|error| {
            Failure::new(FailureKind::Usage, what).because(format!("{error:#}"))
        })?;
    }
    let kept = keep(layout, other);
    kept.map_err(|error| Failure::new(FailureKind::Error, "copy the other release").because(error))
}

/// Keeps the folder, because containers may have it mounted. `other` may be the previous run's copy.
fn keep(layout: &Layout, other: Option<&Path>) -> io::Result<()> {
    let (folder, program) = (layout.releases(), place(layout, "any").program());
    if let Some(other) = other {
        let draft = program.with_extension("new");
        fs::create_dir_all(&folder)?;
        fs::copy(other, &draft)?;
        fs::rename(draft, &program)?;
    } else if !folder.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if other.is_none() || path != program {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn check(program: &Path) -> anyhow::Result<()> {
    // A plain name would be looked up in the search path.
    let said = Command::new(std::path::absolute(program)?).arg("--version").output()?;
    ensure!(said.stdout.starts_with(b"ashlar "), "its `--version` output is not from `ashlar`");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_release_is_refused_and_no_process_begins_as_that_of_the_last_run() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(folder.path());
        let left = place(&layout, "node-1");
        fs::create_dir_all(layout.releases()).unwrap();
        for file in [&left.mark, &left.program()] {
            fs::write(file, "").unwrap();
        }
        assert_eq!(program(&layout, "node-1").unwrap(), left.program());
        assert_ne!(program(&layout, "node-2").unwrap(), left.program());
        for wrong in ["/bin/true", "/nonexistent", "/"] {
            assert_eq!(
                prepare(&layout, Some(Path::new(wrong))).unwrap_err().kind(),
                FailureKind::Usage
            );
        }
        keep(&layout, Some(&left.program())).unwrap();
        assert!(left.program().exists() && !left.mark.exists());
        prepare(&layout, None).unwrap();
        assert_eq!(release_of(&layout, "node-1"), None);
    }
}
