//! A daemon's FUSE file and its holder: mounts the file, or takes over the previous daemon's connection.
//!
//! A file system on the file caches the volume's content, so it may only continue under the attachment with which it
//! read that content. [`present`] takes over a connection only for the same volume and generation; [`give_up`] closes
//! one whose attachment has ended, and programs that use it get errors.

use super::config::DaemonConfig;
use crate::daemon_api::error::DaemonError;
use crate::daemon_api::status::HeldBy;
use crate::device::BlockDevice;
use crate::export::fuse::{self, Connection, FuseFile};
use crate::holder::{self, HeldConnection, HolderConnection};
use crate::namespace::outside;
use crate::volume::Volume;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// Delay before another holder is started, after one has ended or failed to start.
const HOLDER_AGAIN: Duration = Duration::from_secs(1);

/// The file, and the connection to its holder; without one the mount ends with this process.
type HeldFuseFile = (FuseFile, Option<HolderConnection>);

/// Starts a holder. Blocks, possibly for long on a busy host.
type StartHolder = Box<dyn FnOnce() -> io::Result<HolderConnection> + Send>;

/// Serves the volume's file in `dir`: the existing one, if a holder kept it for this attachment, or a new one.
/// A standby gets its holder at the takeover, when it has an attachment that the next daemon can resume.
fn present(
    (volume, device): (&Volume, BlockDevice),
    config: &DaemonConfig,
    dir: &Path,
    is_standby: bool,
) -> io::Result<HeldFuseFile> {
    let again = config.holder.as_ref().map(holder::HolderCommand::again).unwrap_or_default();
    if let Some((link, held, kernel)) = HolderConnection::take(&config.state_dir, again)? {
        let HeldConnection { resends, is_all_answered, .. } = held;
        let connection = Connection { kernel, resends, is_all_answered };
        let is_ours =
            held.volume == volume.id().to_string() && held.generation == volume.generation().0;
        if connection.is_alive() && is_ours {
            if (held.read_only, held.dir.as_path()) != (config.read_only, dir) {
                link.decline()?;
                return Err(io::Error::other(format!(
                    "the volume's file is still in use from the previous attach ({}, {}); attach it in the same way, or \
                     unmount it first",
                    held.dir.display(),
                    if held.read_only { "read-only" } else { "for reading and writing" }
                )));
            }
            let file = fuse::take_over(device, dir, connection)?;
            tracing::info!(dir = %dir.display(), "took over the volume's file; programs that use it continue");
            return Ok((file, Some(link)));
        }
        drop(connection);
        link.end()?;
    }
    let place = dir.to_owned();
    outside(move || prepare(&place))?;
    let file = fuse::mount(device, dir)?;
    let link =
        start_for(&file, volume, config).filter(|_| !is_standby).and_then(|start| started(start()));
    Ok((file, link))
}

/// Creates the folder for the FUSE mount.
fn prepare(dir: &Path) -> io::Result<()> {
    // A killed daemon leaves a FUSE mount without a server.
    if std::fs::metadata(dir).is_err_and(|e| e.raw_os_error() == Some(libc::ENOTCONN)) {
        fuse::unmount_dead(dir)?;
    }
    std::fs::create_dir_all(dir)
}

/// How to start a holder for the file's connection, if one is configured.
fn start_for(file: &FuseFile, volume: &Volume, config: &DaemonConfig) -> Option<StartHolder> {
    let (command, state_dir) = (config.holder.clone()?, config.state_dir.clone());
    let (volume, generation) = (volume.id().to_string(), volume.generation().0);
    let (read_only, dir) = (config.read_only, file.dir().to_owned());
    let connection = file.connection();
    Some(Box::new(move || {
        let Connection { kernel, resends, is_all_answered } = connection?;
        let again = command.again();
        let held = HeldConnection {
            holder: 0,
            volume,
            generation,
            read_only,
            dir,
            resends,
            is_all_answered,
            again,
        };
        HolderConnection::start(&command, &state_dir, &held, &kernel)
    }))
}

/// The holder, if it has started. Otherwise the file is still served, but mounts end with this process.
fn started(link: io::Result<HolderConnection>) -> Option<HolderConnection> {
    link.inspect_err(
        |error| tracing::warn!(%error, "cannot start the holder process; mounts are lost if this process exits"),
    )
    .ok()
}

/// Starts a holder while programs use the file: this thread serves their requests meanwhile.
async fn start_apart(start: StartHolder) -> Option<HolderConnection> {
    let link = tokio::task::spawn_blocking(start).await;
    started(link.unwrap_or_else(|error| Err(io::Error::other(error))))
}

/// Ends the FUSE connection that a holder keeps for this folder, and its ublk device, because its attachment has ended.
pub(super) fn give_up(state_dir: &Path) -> Result<(), DaemonError> {
    super::ublk::end_of_folder(state_dir);
    holder::let_go(state_dir).map_err(|cause| {
        let path = state_dir.to_owned();
        DaemonError::Export { what: "FUSE", path, cause }
    })
}

/// Keeps a holder running for the daemon's file.
pub(super) struct HolderSupervisor {
    /// The holder starts the next daemon when this connection closes.
    link: Option<HolderConnection>,
    /// When the next holder is started, if there is none.
    due: Instant,
}

impl HolderSupervisor {
    pub(super) fn new() -> Self {
        Self { link: None, due: Instant::now() + HOLDER_AGAIN }
    }

    /// Serves the volume's file as [`present`] does, and supervises its holder from now on.
    pub(super) fn present_file(
        &mut self,
        exported: (&Volume, BlockDevice),
        config: &DaemonConfig,
        dir: &Path,
        is_standby: bool,
    ) -> io::Result<FuseFile> {
        let (file, link) = present(exported, config, dir, is_standby)?;
        self.link = link;
        // The volume's task runs on the daemon's only runtime.
        file.serve_on(tokio::runtime::Handle::current());
        Ok(file)
    }

    /// Returns when the holder has exited or, if there is none and one is needed, when the next one is due.
    pub(super) async fn wait_exit_or_retry(&self, is_needed: bool) {
        match &self.link {
            Some(link) => link.over().await,
            None if is_needed => tokio::time::sleep_until(self.due).await,
            None => std::future::pending().await,
        }
    }

    /// Starts another holder, shortly after the last one exited or failed to start. A service manager signals all
    /// processes of a service at once, so this process gets its own signal during that delay.
    pub(super) async fn restart(
        &mut self,
        file: Option<&FuseFile>,
        volume: Option<&Volume>,
        config: &DaemonConfig,
    ) {
        self.due = Instant::now() + HOLDER_AGAIN;
        if let Some(ended) = self.link.take() {
            ended.clean_up_exited();
            tracing::warn!("the holder process has exited; restarting it");
            return;
        }
        let start = match (file, volume) {
            (Some(file), Some(volume)) => start_for(file, volume, config),
            _ => None,
        };
        if let Some(start) = start {
            self.link = start_apart(start).await;
        }
    }

    /// Ends the holder, because the file is unmounted.
    pub(super) async fn let_go(&mut self) {
        let Some(link) = self.link.take() else { return };
        let ended = tokio::task::spawn_blocking(move || link.end()).await;
        if let Ok(Err(error)) = ended {
            tracing::warn!(%error, "cannot stop the holder process");
        }
    }

    /// Leaves the file to the next daemon; tells the holder if all of its requests were answered.
    pub(super) fn hand_over_to_next_daemon(&self, is_all_answered: bool) {
        let Some(link) = &self.link else {
            tracing::warn!(
                "the volume's file is in use, and its holder process has exited: programs that use it get I/O errors"
            );
            return;
        };
        tracing::warn!(
            "the volume's file is in use; its I/O is blocked until the next attach daemon starts (`ashlar attach`)"
        );
        // The connection stays open until the folder is unlocked: the holder starts the next daemon when it closes.
        if is_all_answered && let Err(error) = link.report_drained() {
            tracing::warn!(%error, "the holder does not answer");
        }
    }

    /// The holder of the file, for the daemon's status.
    pub(super) fn held_by(&self, file: Option<&FuseFile>) -> Option<HeldBy> {
        let (link, file) = (self.link.as_ref()?, file?);
        Some(HeldBy { pid: link.pid, after_crash: file.resends() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[tokio::test]
    async fn requests_are_served_while_another_holder_starts() {
        let (serve, served) = channel();
        let start = Box::new(move || -> io::Result<HolderConnection> {
            served.recv_timeout(Duration::from_secs(10)).map_err(io::Error::other)?;
            Err(io::ErrorKind::NotFound.into())
        });
        let (link, served) = tokio::join!(start_apart(start), async { serve.send(()) });
        assert!(link.is_none());
        served.expect("the start had everybody wait");
    }
}
