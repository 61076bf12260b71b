//! The ublk device of a daemon: made for a mount, and taken over from the daemon before.

use super::control_socket::PendingCommand;
use super::file::VolumeFile;
use super::served::ServedVolume;
use super::timeouts::{CHECK_EVERY, CLOSE_WITHIN};
use crate::daemon_api::protocol::ControlReply;
use crate::device::BlockDevice;
use crate::export::ublk::note::{self, UblkNote};
use crate::export::ublk::{self, control};
use crate::namespace::outside;
use ashlar_env::task::spawn_thread;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Older kernels notice a dead server only when its requests time out, after 30 s.
const NOTICED_WITHIN: Duration = Duration::from_secs(90);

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
        outside(move || note::end(&file));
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
            std::thread::sleep(CHECK_EVERY);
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

/// Controls the daemon's ublk device, one operation at a time.
#[derive(Debug, Default)]
pub(super) struct UblkDevice {
    is_last: Arc<AtomicBool>,
    turn: Arc<Mutex<()>>,
}

impl UblkDevice {
    /// On a detached thread, because this process must be able to exit if the volume is stuck.
    fn with_export(
        &self,
        file: &VolumeFile,
        served: &ServedVolume,
        work: impl FnOnce(UblkExport) + Send + 'static,
    ) {
        let (Some(file), Some(volume)) = (file.path(), served.open()) else { return };
        let attachment = format!("{} {}", volume.id(), volume.generation());
        let (is_last, turn) = (self.is_last.clone(), self.turn.clone());
        let export = UblkExport { file, attachment, device: volume.device(), is_last };
        let in_turn = move || {
            let _turn = turn.lock().unwrap_or_else(PoisonError::into_inner);
            work(export);
        };
        if let Err(error) = spawn_thread("client-ublk-control", in_turn) {
            tracing::error!(%error, "cannot start a thread for the ublk device");
        }
    }

    /// Takes over the device of the previous daemon, if there is one.
    pub(super) fn recover(&self, file: &VolumeFile, served: &ServedVolume) {
        self.with_export(file, served, |export| {
            if let Err(error) = export.recover() {
                tracing::error!(%error, "cannot take over the ublk device; its mount is lost");
                export.end();
            }
        });
    }

    /// Answers a request with the device that is in use, or else a new one.
    pub(super) fn provide(
        &self,
        file: &VolumeFile,
        served: &ServedVolume,
        sector_bytes: u32,
        request: PendingCommand,
    ) {
        self.with_export(file, served, move |export| {
            let failed = |error: io::Error| ControlReply::Failed(error.to_string());
            request.reply(export.provide(sector_bytes).map_or_else(failed, ControlReply::Device));
        });
    }

    /// No daemon will follow: requests fail once the volume is closed.
    pub(super) fn stop_sharing(&self) {
        self.is_last.store(true, Ordering::Release);
    }

    /// Makes I/O on the device fail, instead of waiting for a daemon that will not come.
    pub(super) async fn end(&self, file: &VolumeFile) {
        let Some(file) = file.path() else { return };
        self.stop_sharing();
        let (say, said) = tokio::sync::oneshot::channel();
        let end = move || {
            outside(move || note::end(&file));
            say.send(())
        };
        if spawn_thread("client-ublk-control", end).is_ok() {
            tokio::time::timeout(CLOSE_WITHIN, said).await.ok();
        }
    }
}

/// Ends the device that an earlier daemon of this folder has left, and none will take over.
pub(super) fn end_of_folder(state_dir: &Path) {
    let folder = state_dir.canonicalize().unwrap_or_else(|_| state_dir.to_owned());
    let file = folder.join("fuse").join(crate::export::fuse::FILE_NAME);
    outside(move || note::end(&file));
}
