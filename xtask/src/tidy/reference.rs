//! Checks that `docs/reference/cli.md` and `docs/reference/configuration.md` match the program.
//!
//! The binary prints these pages, so this check builds it. That is quick after a workspace build, and no other check
//! compiles anything. `cargo xtask reference` uses the same build to regenerate the pages.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

use super::{SourceFile, TidyReport};

/// The pages, each with the name under which the binary prints it.
pub(crate) const PAGES: [(&str, &str); 2] =
    [("docs/reference/cli.md", "cli"), ("docs/reference/configuration.md", "configuration")];

/// Compares the pages with the binary's output.
///
/// # Errors
/// When the binary cannot be built or run.
pub(crate) fn check(
    root: &Path,
    files: &[SourceFile],
    report: &mut TidyReport,
) -> anyhow::Result<()> {
    for (page, name) in PAGES {
        compare(page, &text(root, name)?, files, report);
    }
    Ok(())
}

fn compare(page: &str, wanted: &str, files: &[SourceFile], report: &mut TidyReport) {
    let found = files.iter().find(|file| file.path == page).map(|file| file.text.as_str());
    if found == Some(wanted) {
        return;
    }
    let mut lines = (1..).zip(wanted.lines());
    let found: Vec<&str> = found.unwrap_or_default().lines().collect();
    let differs = lines.find(|(number, line)| found.get(number - 1) != Some(line));
    let (number, line) = differs.unwrap_or((found.len(), "nothing more"));
    report.problems.push(format!(
        "{page}:{number}: differs from the program's output (`{line}`): cargo xtask reference"
    ));
}

/// The expected text of a page.
///
/// # Errors
/// When the binary cannot be built or run.
pub(crate) fn text(root: &Path, name: &str) -> anyhow::Result<String> {
    let output = Command::new(binary(root)?)
        .args(["reference", name])
        .output()
        .context("run ashlar reference")?;
    if !output.status.success() {
        bail!("ashlar reference: {}", String::from_utf8_lossy(&output.stderr));
    }
    String::from_utf8(output.stdout).context("read the output of ashlar reference")
}

/// The binary, built with the features of the whole workspace so that nothing is compiled twice.
fn binary(root: &Path) -> anyhow::Result<PathBuf> {
    let built = crate::programs::cargo()
        .current_dir(root)
        // Also build a test: without one, libraries get other features and everything is recompiled.
        .args(["build", "--quiet", "--locked", "--workspace", "--bin", "ashlar", "--test", "live"])
        .status()
        .context("run cargo build")?;
    if !built.success() {
        bail!("cargo build failed");
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
    Ok(root.join(target).join("debug/ashlar"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems_of(page: Option<&str>) -> Vec<String> {
        let file =
            |text: &str| SourceFile { path: "docs/reference/cli.md".into(), text: text.into() };
        let files: Vec<SourceFile> = page.map(file).into_iter().collect();
        let mut report = TidyReport::default();
        compare("docs/reference/cli.md", "one\ntwo\n", &files, &mut report);
        report.problems
    }

    #[test]
    fn a_page_that_is_gone_cut_or_different_is_refused_with_the_first_line_that_differs() {
        assert!(problems_of(Some("one\ntwo\n")).is_empty());
        assert!(problems_of(Some("one\nthree\n"))[0].contains("cli.md:2"));
        assert!(problems_of(Some("one\ntwo\nthree\n"))[0].contains("nothing more"));
        assert!(problems_of(None)[0].contains("cli.md:1"));
    }
}
