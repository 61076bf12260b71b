//! Runs the tools that inject faults, such as `docker`, `ip` and `nft`.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};

/// Timeout of one command in seconds: a graceful container stop may take 20.
const SECONDS_MAX: &str = "60";

/// Runs a command with `input` on its standard input; returns its output.
///
/// # Errors
/// If it cannot be run, times out, or fails. The error includes its output.
pub(crate) fn run(words: &[&str], input: &str) -> anyhow::Result<String> {
    let line = words.join(" ");
    let mut child = Command::new("timeout")
        .arg(SECONDS_MAX)
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // Ctrl-C must reach only this process, which needs these commands to heal.
        .process_group(0)
        .spawn()
        .with_context(|| format!("run `{line}`"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that exits without reading its input reports its own error.
        stdin.write_all(input.as_bytes()).ok();
    }
    let output = child.wait_with_output().with_context(|| format!("wait for `{line}`"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("`{line}` failed ({}): {}", output.status, said.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_is_returned_and_a_failure_says_why() {
        assert_eq!(run(&["cat"], "one\n").unwrap(), "one\n");
        let error = run(&["sh", "-c", "echo no such network >&2; exit 3"], "").unwrap_err();
        assert!(error.to_string().contains("no such network"), "{error}");
        assert!(run(&["no-such-program"], "").is_err());
    }
}
