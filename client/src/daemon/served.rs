//! The volume that a daemon serves, and what remains known of it after it is closed.

use crate::control::VolumeMap;
use crate::device::BlockDevice;
use crate::volume::Volume;
use ashlar_env::task::spawn_named;
use std::time::Duration;
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;

/// The volume of a daemon.
pub(super) struct ServedVolume {
    /// `None` once a stop has taken the volume to close it.
    volume: Option<Volume>,
    /// The id of the volume, or of the local snapshot that the daemon serves instead.
    id: String,
    map: VolumeMap,
    /// Size of the volume; changes are passed on to the kernel.
    size: watch::Receiver<u64>,
}

impl ServedVolume {
    /// `exported` is the device that the exports use: the volume's own, or the relay of a standby.
    pub(super) fn new(volume: Volume, map: VolumeMap, exported: &BlockDevice) -> Self {
        Self {
            volume: Some(volume),
            id: exported.info.id.clone(),
            map,
            size: exported.size.clone(),
        }
    }

    /// The volume, unless it is closed.
    pub(super) fn open(&self) -> Option<&Volume> {
        self.volume.as_ref()
    }

    /// Takes the volume for closing it.
    pub(super) fn take(&mut self) -> Option<Volume> {
        self.volume.take()
    }

    /// Continues with the volume that a standby has taken over, and closes the reader in the background.
    pub(super) fn replace(&mut self, volume: Volume, map: VolumeMap) {
        self.map = map;
        if let Some(reader) = self.volume.replace(volume) {
            spawn_named("client-close-reader", reader.close(Duration::MAX));
        }
    }

    /// The id of the volume, or of the local snapshot that is served instead.
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// The map as it was when the volume was attached.
    pub(super) fn map(&self) -> &VolumeMap {
        &self.map
    }

    pub(super) fn size_bytes(&self) -> u64 {
        *self.size.borrow()
    }

    /// Makes the next [`Self::grown`] return at once.
    pub(super) fn assume_grown(&mut self) {
        self.size.mark_changed();
    }

    /// Waits until the size changes, and returns it. Cancelling the wait loses nothing.
    pub(super) async fn grown(&mut self) -> Result<u64, RecvError> {
        self.size.changed().await?;
        Ok(*self.size.borrow_and_update())
    }

    /// Aborts a running export of the volume's content.
    pub(super) async fn end_copy(&self) {
        if let Some(volume) = &self.volume {
            volume.end_copy().await;
        }
    }
}
