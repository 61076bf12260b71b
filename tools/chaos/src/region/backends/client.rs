//! A client on this host with a mounted volume, and its faults. It uses the commands that a user would.

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use ashlar_client::daemon;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::local::{SUSPENDED, state_in};
use super::{RunningRegion, command};

/// Its name as a process.
pub(crate) const CLIENT: &str = "client";

/// The client of the runs on a region.
#[derive(Clone, Debug)]
pub(crate) struct MountClient {
    /// Exists until it is cleaned up.
    folder: PathBuf,
    endpoints: String,
}

impl MountClient {
    pub(crate) fn of(region: &RunningRegion) -> Self {
        let endpoints: Vec<String> =
            region.zones().iter().flat_map(|zone| region.endpoints(zone)).collect();
        Self { folder: region.undo.with_extension(CLIENT), endpoints: endpoints.join(",") }
    }

    pub(crate) fn mount_point(&self) -> PathBuf {
        self.folder.join("mnt")
    }

    fn attachments(&self) -> PathBuf {
        self.folder.join("attach")
    }

    fn ashlar(&self, words: &[&str]) -> anyhow::Result<()> {
        let program = std::env::current_exe()?;
        let first = [&*program.to_string_lossy(), "--timeout", "50", "--endpoint", &self.endpoints];
        command::run(&[&first, words].concat(), "").map(drop)
    }

    fn on_attachment(&self, words: &[&str]) -> anyhow::Result<()> {
        self.ashlar(
            &[words, &["--state", &std::path::absolute(self.attachments())?.to_string_lossy()]]
                .concat(),
        )
    }

    pub(crate) fn mount(&self, volume: &str, options: &[&str]) -> anyhow::Result<()> {
        fs::create_dir_all(self.attachments())?;
        self.on_attachment(
            &[&["mount", volume, &self.mount_point().to_string_lossy()], options].concat(),
        )
    }

    /// Unmounts and detaches, which drops every cache.
    pub(crate) fn unmount(&self, volume: &str) -> anyhow::Result<()> {
        self.ashlar(&["umount", &self.mount_point().to_string_lossy()])?;
        self.on_attachment(&["detach", volume])
    }

    /// Ends the mount and the daemon, if there are any.
    pub(crate) fn clean(&self) -> anyhow::Result<()> {
        if !self.folder.exists() {
            return Ok(());
        }
        for (_, volume, _) in daemon::list(&self.attachments()) {
            self.on_attachment(&["detach", &volume, "--force"])?;
        }
        fs::remove_dir_all(&self.folder)
            .with_context(|| format!("delete {}", self.folder.display()))
    }

    /// The process id of the daemon.
    pub(super) fn pid(&self) -> anyhow::Result<i32> {
        let (folder, ..) =
            daemon::list(&self.attachments()).pop().context("nothing is attached")?;
        Ok(daemon::status(&folder)?.pid.try_into()?)
    }

    /// Signals the daemon, unless it has ended: after a killed run, another process may have its id.
    pub(super) fn signal(&self, pid: i32, signal: Signal) -> anyhow::Result<()> {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        if !line.contains(&*self.folder.file_name().unwrap_or_default().to_string_lossy()) {
            return Ok(());
        }
        kill(Pid::from_raw(pid), signal).with_context(|| format!("send {signal} to process {pid}"))
    }
}

pub(super) fn is_paused(pid: i32) -> anyhow::Result<bool> {
    Ok(state_in(&fs::read_to_string(format!("/proc/{pid}/stat"))?) == Some(SUSPENDED))
}
