//! The FUSE file that a daemon serves, and the file systems that are mounted on it. Its holder is in `held.rs`.

use super::file_use;
use crate::export::fuse::{self, FuseFile};
use crate::mount;
use crate::namespace::outside;
use ashlar_env::task::spawn_thread;
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The volume's file. The default is that of a daemon without one.
#[derive(Default)]
pub(super) struct VolumeFile {
    /// The canonical path. It stays known after the session has ended.
    path: Option<PathBuf>,
    session: Option<FuseFile>,
}

impl VolumeFile {
    /// Keeps the session that serves the file in `dir`, also on an error, and returns the file's canonical path.
    pub(super) fn keep(&mut self, session: FuseFile, dir: &Path) -> io::Result<PathBuf> {
        self.session = Some(session);
        // Resolved now, because later this could hang if the volume is stuck.
        Ok(self.path.insert(dir.canonicalize()?.join(fuse::FILE_NAME)).clone())
    }

    /// The canonical path of the file, if the daemon has or had one.
    pub(super) fn path(&self) -> Option<PathBuf> {
        self.path.clone()
    }

    /// The FUSE session, while this daemon serves the file.
    pub(super) fn session(&self) -> Option<&FuseFile> {
        self.session.as_ref()
    }

    /// Takes the session, to leave the file to the next daemon.
    pub(super) fn take_session(&mut self) -> Option<FuseFile> {
        self.session.take()
    }

    /// Where file systems on the file are mounted.
    pub(super) async fn mounts(&self) -> Vec<PathBuf> {
        let file = self.path();
        let mounts = move || file.as_deref().map(mount::mounts_of).unwrap_or_default();
        // On another thread: the kernel may ask this daemon for the file's attributes.
        tokio::task::spawn_blocking(move || outside(mounts)).await.unwrap_or_default()
    }

    /// Tells the kernel the volume's new size. Loop devices are resized on another thread, because a stuck export would
    /// block the daemon's task.
    pub(super) fn note_grown(&self, size_bytes: u64) {
        let file = self.path();
        if let Some(Err(error)) = self.session.as_ref().map(FuseFile::note_grown) {
            tracing::warn!(%error, "cannot tell the kernel the volume's new size");
        }
        let grown = move || file.as_deref().map(mount::grown).unwrap_or_default();
        let tell = move || {
            for (device, taken) in outside(grown) {
                let device = device.display();
                match taken {
                    Ok(()) => tracing::info!(
                        %device, size_bytes,
                        "the loop device has grown; use resize2fs or xfs_growfs to grow its file system"
                    ),
                    Err(error) => tracing::warn!(
                        %device, %error,
                        "cannot grow the loop device; try `losetup --set-capacity`"
                    ),
                }
            }
        };
        drop(tokio::task::spawn_blocking(tell));
    }

    /// Syncs mounted file systems until `given_up` returns.
    pub(super) async fn sync_mounts(&self, given_up: impl Future<Output = ()>) {
        let Some(file) = self.path() else { return };
        let (say, done) = oneshot::channel();
        let flush = move || drop(say.send(outside(move || mount::flush_in_subprocess(&file))));
        // On a detached thread: this process must be able to exit if the volume gets stuck.
        if let Err(error) = spawn_thread("client-flush", flush) {
            tracing::warn!(%error, "cannot sync mounted file systems");
            return;
        }
        tokio::select! {
            synced = done => if let Ok(Err(error)) = synced {
                tracing::warn!(%error, "cannot sync mounted file systems");
            },
            () = given_up => tracing::warn!("timed out syncing mounted file systems"),
        }
    }

    /// Why [`Self::unmount`] would fail now; none if unknown.
    pub(super) async fn busy_reason(&self) -> Option<String> {
        file_use::busy_reason(self.path().filter(|_| self.session.is_some())?).await
    }

    /// Unmounts the file, and returns whether there was one. If the file is in use, nothing changes, and the error is
    /// the reason.
    pub(super) async fn unmount(&mut self) -> Result<bool, String> {
        let Some(session) = self.session.take() else { return Ok(false) };
        let ended = tokio::task::spawn_blocking(move || file_use::unmount(session)).await;
        if let Ok(Err((session, reason))) = ended {
            self.session = Some(session);
            return Err(reason);
        }
        Ok(true)
    }

    /// No daemon will follow: requests fail once the volume is closed.
    pub(super) fn stop_sharing(&self) {
        if let Some(session) = &self.session {
            session.stop_sharing();
        }
    }

    /// Begins to unmount the file and its file systems, even if they are in use. The task returns the loop devices that
    /// programs still have open.
    pub(super) fn abandon(&mut self) -> JoinHandle<Vec<PathBuf>> {
        let (file, session) = (self.path(), self.session.take());
        tokio::task::spawn_blocking(move || {
            let abandon = |file: &Path| {
                mount::abandon_ublk(file);
                mount::abandon(file)
            };
            let held = outside(move || file.as_deref().map(abandon).unwrap_or_default());
            if let Some(session) = session {
                session.end_abandoned();
            }
            held
        })
    }
}
