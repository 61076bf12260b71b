//! fio as the client of an NBD export, or of another store.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::loads::{BenchLoad, BenchRun};
use crate::programs;

/// How fio reaches a volume.
#[derive(Debug)]
pub(super) struct Fio {
    /// Working directory.
    pub(super) folder: PathBuf,
    /// Its options for the engine and the volume.
    pub(super) target: String,
    /// Builds a command from a command line, with the environment that the engine needs.
    pub(super) command: fn(&str) -> Command,
}

impl Fio {
    /// For an NBD socket. The path is relative to the folder, so it is always short and has no special characters.
    pub(super) fn nbd(folder: &Path, socket: &str) -> Self {
        let target = format!("--ioengine=nbd --uri=nbd+unix:///?socket={socket}");
        Self { folder: folder.to_owned(), target, command }
    }

    /// Writes the whole volume.
    ///
    /// # Errors
    /// If a write fails.
    pub(super) fn fill(&self) -> anyhow::Result<()> {
        self.report("--rw=write --bs=1m --iodepth=4").map(drop)
    }

    /// Runs a load. `servers` are the processes that serve the volume, whose CPU time counts too.
    ///
    /// # Errors
    /// If an operation fails.
    pub(super) fn run(&self, load: &BenchLoad, servers: &[u32]) -> anyhow::Result<BenchRun> {
        let before = programs::cpu_time(servers);
        // In a file system, fsync would also commit the file's time. Databases avoid that too.
        let flush = if self.target.contains("--filename") { "--fdatasync" } else { "--fsync" };
        let report = self.report(&load.for_fio().replace("--fsync", flush))?;
        BenchRun::of_fio(&report, programs::cpu_time(servers).saturating_sub(before))
    }

    fn report(&self, options: &str) -> anyhow::Result<String> {
        // As a thread, the job exits with fio. The map of written blocks would cost time, and `ashlar bench` has none.
        let always = "fio --name=compare --thread --norandommap --output-format=json";
        let line = format!("{always} {} {options}", self.target);
        programs::run("fio", &mut (self.command)(&line), &self.folder)
    }
}

/// A program with its arguments, which must not contain spaces.
pub(super) fn command(line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words);
    command
}
