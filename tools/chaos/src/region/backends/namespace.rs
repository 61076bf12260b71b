//! Network namespaces, where network faults are injected. Like Docker, `ashlar dev --netns` gives each process one.
//!
//! A namespace is identified by its `ip netns` name, or by the full path of its file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, anyhow};
use nix::sched::{CloneFlags, setns};
use nix::sys::statfs::{NSFS_MAGIC, statfs};

use super::command;

/// Where `ip netns` keeps them.
const FOLDER: &str = "/run/netns";

/// The one that this process is in.
pub(super) const HOST: &str = "/proc/self/ns/net";

fn path(name: &str) -> PathBuf {
    Path::new(FOLDER).join(name)
}

/// Whether the namespace exists. Namespaces, and all faults in them, end with `ashlar dev`.
pub(super) fn exists(name: &str) -> bool {
    // Docker leaves an empty file in its place for a while.
    statfs(&path(name)).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC)
}

/// Runs a command in a namespace, with `input` on its standard input; returns its output.
///
/// # Errors
/// If it fails, or there is no such namespace.
pub(super) fn run(name: &str, words: &[&str], input: &str) -> anyhow::Result<String> {
    let namespace = format!("--net={}", path(name).display());
    command::run(&[&["nsenter", namespace.as_str()], words].concat(), input)
}

/// Runs `work` in a namespace, e.g. to open a socket there. Uses a dedicated thread, because the thread never leaves
/// the namespace.
///
/// # Errors
/// Those of `work`, or if this process may not enter.
pub(super) fn enter<T: Send>(
    name: &str,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let what = || format!("enter the network namespace {name}");
    let namespace = File::open(path(name)).with_context(what)?;
    let inside = || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).with_context(what)?;
        work()
    };
    let ended = thread::scope(|scope| scope.spawn(inside).join());
    ended.map_err(|_panic| anyhow!("the thread in the namespace {name} has panicked"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_a_namespace_has_left_is_none() {
        let left = tempfile::NamedTempFile::new().unwrap();
        assert!(exists(HOST) && !exists(left.path().to_str().unwrap()) && !exists(""));
    }
}
