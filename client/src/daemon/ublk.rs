//! The ublk device of a daemon: made for a mount, and taken over from the daemon before.

use super::control_socket::{ControlReply, PendingCommand};
use super::{Daemon, end};
use crate::device::BlockDevice;
use crate::export::ublk::{self, control};
use crate::mount::outside;
use crate::mount::ublk::UblkNote;
use ashlar_env::task::spawn_thread;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Older kernels notice a dead server only when its requests time out, after 30 s.
const NOTICED_WITHIN: Duration = Duration::from_secs(90);

#[derive(Debug, Default)]
pub(super) struct UblkState {
    is_last: Arc<AtomicBool>,
    turn: Arc<Mutex<()>>,
}

impl UblkState {
    /// No daemon will follow: requests fail once the volume is closed.
    pub(super) fn stop_sharing(&self) {
        self.is_last.store(true, Ordering::Release);
    }
}

/// Its methods wait for the volume.
struct UblkExport {
    file: PathBuf,
    attachment: String,
    device: BlockDevice,
    is_last: Arc<AtomicBool>,
}

impl UblkExport {
    fn found(&self) -> Option<UblkNote> {
        let file = self.file.clone();
        outside(move || UblkNote::started(&file))
    }

    fn end(&self) {
        let file = self.file.clone();
        outside(move || crate::mount::ublk::end(&file));
    }

    fn recover(&self) -> io::Result<()> {
        let Some(UblkNote { number, attachment, .. }) = self.found() else { return Ok(()) };
        if attachment != self.attachment {
            return Err(io::Error::other("it belongs to an attachment that has ended"));
        }
        let until = Instant::now() + NOTICED_WITHIN;
        while let Err(error) = control::begin_recovery(number) {
            if error.kind() != io::ErrorKind::ResourceBusy || Instant::now() >= until {
                return Err(error);
            }
            std::thread::sleep(end::CHECK_EVERY);
        }
        ublk::serve(number, self.device.clone(), self.is_last.clone())?;
        control::end_recovery(number)
    }

    /// The device that is in use, or else a new one.
    fn provide(&self, sector_bytes: u32) -> io::Result<PathBuf> {
        if let Some(note) = self.found().filter(|note| {
            let note = note.clone();
            outside(move || note.is_in_use())
        }) {
            return Ok(note.device());
        }
        self.end();
        let (file, attachment) = (self.file.clone(), self.attachment.clone());
        let number = outside(move || UblkNote::add(&file, &attachment))?;
        ublk::serve(number, self.device.clone(), self.is_last.clone())
            .and_then(|()| control::start(number, self.device.size_bytes(), sector_bytes))
            .inspect_err(|_| self.end())?;
        Ok(self.found().ok_or(io::ErrorKind::NotFound)?.device())
    }
}

impl Daemon {
    /// On a detached thread, because this process must be able to exit if the volume is stuck.
    fn with_ublk(&self, work: impl FnOnce(UblkExport) + Send + 'static) {
        let (Some(file), Some(volume)) = (self.fuse_file(), &self.volume) else { return };
        let attachment = format!("{} {}", volume.id(), volume.generation());
        let (is_last, turn) = (self.ublk.is_last.clone(), self.ublk.turn.clone());
        let export = UblkExport { file, attachment, device: volume.device(), is_last };
        let in_turn = move || {
            let _turn = turn.lock().unwrap_or_else(PoisonError::into_inner);
            work(export);
        };
        if let Err(error) = spawn_thread("client-ublk-control", in_turn) {
            tracing::error!(%error, "cannot start a thread for the ublk device");
        }
    }

    pub(super) fn recover_ublk(&self) {
        self.with_ublk(|export| {
            if let Err(error) = export.recover() {
                tracing::error!(%error, "cannot take over the ublk device; its mount is lost");
                export.end();
            }
        });
    }

    pub(super) fn provide_ublk(&self, sector_bytes: u32, request: PendingCommand) {
        self.with_ublk(move |export| {
            let failed = |error: io::Error| ControlReply::Failed(error.to_string());
            request.reply(export.provide(sector_bytes).map_or_else(failed, ControlReply::Device));
        });
    }

    /// Makes I/O on the device fail, instead of waiting for a daemon that will not come.
    pub(super) async fn end_ublk(&self) {
        let Some(file) = self.fuse_file() else { return };
        self.ublk.stop_sharing();
        let (say, said) = tokio::sync::oneshot::channel();
        let end = move || {
            outside(move || crate::mount::ublk::end(&file));
            say.send(())
        };
        if spawn_thread("client-ublk-control", end).is_ok() {
            tokio::time::timeout(super::CLOSE_WITHIN, said).await.ok();
        }
    }
}

/// Ends the device that an earlier daemon of this folder has left, and none will take over.
pub(super) fn end_of_folder(state_dir: &Path) {
    let folder = state_dir.canonicalize().unwrap_or_else(|_| state_dir.to_owned());
    let file = folder.join("fuse").join(crate::export::fuse::FILE_NAME);
    outside(move || crate::mount::ublk::end(&file));
}
