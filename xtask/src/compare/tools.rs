//! Checks for the programs and the free space that measurements need.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use nix::sys::statvfs::statvfs;

/// A program that the comparison needs.
struct Tool {
    /// What is needed, and the Debian package that has it.
    name: &'static str,
    /// A command that prints `line` if the tool is installed.
    command: &'static [&'static str],
    line: &'static str,
}

const FIO: Tool = Tool {
    name: "fio with the nbd engine (package fio)",
    command: &["fio", "--enghelp"],
    line: "nbd",
};

const NBDKIT: Tool = Tool {
    name: "nbdkit with the memory plugin (package nbdkit)",
    command: &["nbdkit", "memory", "--dump-plugin"],
    line: "name=memory",
};

impl Tool {
    fn is_there(&self) -> bool {
        let Some((program, arguments)) = self.command.split_first() else { return false };
        let output = Command::new(program).args(arguments).output();
        output.is_ok_and(|output| has_line(&String::from_utf8_lossy(&output.stdout), self.line))
    }
}

fn has_line(text: &str, wanted: &str) -> bool {
    text.lines().any(|line| line.trim() == wanted)
}

/// Checks that all tools are installed.
///
/// # Errors
/// If some are missing; the text names each with its package.
pub(super) fn check_tools() -> anyhow::Result<()> {
    check(&[FIO, NBDKIT])
}

/// Like [`check_tools`], for fio alone.
pub(crate) fn check_fio() -> anyhow::Result<()> {
    check(&[FIO])
}

fn check(tools: &[Tool]) -> anyhow::Result<()> {
    let missing = tools.iter().filter(|tool| !tool.is_there()).map(|tool| tool.name);
    let missing: Vec<&str> = missing.collect();
    ensure!(missing.is_empty(), "missing: {}", missing.join(", "));
    Ok(())
}

/// The version of Ceph, if everything needed to compare with it is installed.
pub(super) fn ceph_version() -> Option<String> {
    let version = |program| {
        let output = Command::new(program).arg("--version").output().ok()?;
        // "ceph version 16.2.15 (...)"
        String::from_utf8_lossy(&output.stdout).split(' ').nth(2).map(str::to_owned)
    };
    let engine =
        Tool { name: "fio with the rbd engine", command: &["fio", "--enghelp"], line: "rbd" };
    version("ceph-mon").and(version("rbd")).and(version("ceph-osd")).filter(|_| engine.is_there())
}

pub(super) fn free_mib(folder: &Path) -> anyhow::Result<u64> {
    let room = statvfs(folder).with_context(|| format!("use {}", folder.display()))?;
    Ok(room.blocks_available().saturating_mul(room.fragment_size()) >> 20)
}

/// Checks that a folder has free space.
///
/// # Errors
/// If it has less than `needed_mib`, or is not a folder.
pub(crate) fn check_space(folder: &Path, needed_mib: u64) -> anyhow::Result<()> {
    let free_mib = free_mib(folder)?;
    ensure!(
        free_mib >= needed_mib,
        "{} has {free_mib} MiB free, and {needed_mib} MiB are needed",
        folder.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_is_found_among_others_and_not_in_a_part_of_a_name() {
        let engines = "Available IO engines:\n\tio_uring\n\tnbd\n\tlibaio\n";
        assert!(has_line(engines, "nbd"));
        assert!(!has_line("Available IO engines:\n\txnbd\n", "nbd"));
    }
}
