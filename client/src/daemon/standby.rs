//! Tracks how far a standby has come with its takeover. The takeover itself runs in a task of its own (`takeover.rs`).

use super::takeover::{TakenOver, Takeover};
use crate::control::VolumeMap;
use crate::device::BlockDevice;
use crate::volume::Volume;
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::oneshot;

/// The state of a daemon's takeover. The default is that of a daemon that never was a standby.
#[derive(Default)]
pub(super) struct Standby {
    /// Present until the standby has taken over, or has failed to.
    outcome: Option<oneshot::Receiver<TakenOver>>,
    /// Why the standby could not take over.
    failure: Option<String>,
    /// Since when requests wait for the takeover.
    began: Arc<OnceLock<Instant>>,
}

impl Standby {
    /// Starts the relay in front of the reader's device, and returns the device for the exports.
    pub(super) fn start(takeover: Takeover, reader: BlockDevice) -> (BlockDevice, Self) {
        let began = Arc::new(OnceLock::new());
        let (device, outcome) = takeover.relay(reader, began.clone());
        (device, Self { outcome: Some(outcome), failure: None, began })
    }

    /// Whether the daemon has not taken over, even if it never can. It has no holder then, and saves no map.
    pub(super) fn is_standby(&self) -> bool {
        self.outcome.is_some() || self.failure.is_some()
    }

    /// Why the takeover has failed, if it has.
    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Whether a takeover has begun, so that the daemon may have got an attachment.
    pub(super) fn has_begun(&self) -> bool {
        self.began.get().is_some()
    }

    /// How long requests have waited for a takeover that is in progress.
    pub(super) fn waiting_millis(&self) -> Option<u64> {
        let began = self.began.get().filter(|_| self.outcome.is_some())?;
        u64::try_from(began.elapsed().as_millis()).ok()
    }

    /// Waits for the outcome of the takeover, which goes to [`Self::conclude`]. Returns `None` at once if no outcome is
    /// to come. Cancelling the wait loses nothing.
    pub(super) async fn outcome(&mut self) -> Option<TakenOver> {
        self.outcome.as_mut()?.await.ok()
    }

    /// Records the outcome, and returns the volume for writing if the takeover has succeeded.
    pub(super) fn conclude(&mut self, outcome: TakenOver) -> Option<(Volume, VolumeMap)> {
        self.outcome = None;
        match outcome {
            Ok((volume, map)) => {
                tracing::info!(generation = %map.generation, "took over the volume");
                Some((volume, map))
            }
            Err(why) => {
                tracing::error!(why, "cannot take over the volume; its requests fail");
                self.failure = Some(why);
                None
            }
        }
    }

    /// Returns when the takeover can begin no further step. The exports must have been told to stop.
    pub(super) async fn wait_ended(&mut self) {
        if let Some(outcome) = self.outcome.as_mut().filter(|it| !it.is_terminated()) {
            drop(outcome.await);
        }
    }
}
