//! The steps of the operation `volume-revert`. Each may run again, also beside an earlier run.
//!
//! The zone has saved the undo and locked the volume before the first step (docs/internals/layers.md).

mod write;

use crate::operations::parameters;
use crate::progress::WorkProgress;
use crate::repository::catalog::CatalogEntry;
use crate::repository::reader::SnapshotReader;
use crate::take::volume_id;
use crate::worker::ControlCalls;
use crate::{SnapshotError, SnapshotWorker};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use std::time::Duration;
use tokio::time::sleep;

/// Interval between tries to pin a snapshot in a repository that takes no writes.
const PIN_EVERY: Duration = Duration::from_millis(500);
/// Interval between looks at the chunks that have yet to return to the undo.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// One attempt at a step.
struct RevertRun<'a> {
    worker: &'a SnapshotWorker,
    control: &'a ControlCalls,
    operation: &'a str,
    volume: VolumeId,
    snapshot: String,
    progress: &'a WorkProgress,
}

/// Runs the operation's present step.
pub(crate) async fn step(
    worker: &SnapshotWorker,
    control: &ControlCalls,
    operation: &v1::Operation,
    progress: &WorkProgress,
) -> Result<(), SnapshotError> {
    let request: v1::RevertVolumeRequest = parameters(operation)?;
    let (volume, snapshot) = (volume_id(&request.volume)?, request.repository_snapshot);
    let run = RevertRun { worker, control, operation: &operation.id, volume, snapshot, progress };
    progress.begin(&operation.step, 0);
    match operation.step.as_str() {
        "check" => worker.unless_purged(&run.snapshot, Box::pin(run.check()).await).await,
        "revert" => worker.unless_purged(&run.snapshot, Box::pin(run.revert()).await).await,
        "unpin" => run.unpin().await,
        _ => run.roll_back().await,
    }
}

fn refusal(why: String) -> SnapshotError {
    SnapshotError::Refused(ErrorReason::IncorrectState, why)
}

impl RevertRun<'_> {
    async fn volume(&self) -> Result<v1::Volume, SnapshotError> {
        let request =
            v1::GetVolumeRequest { volume: self.volume.to_string(), ..Default::default() };
        Ok(self.control.call(&request).await?.volume.unwrap_or_default())
    }

    async fn entry(&self) -> Result<CatalogEntry, SnapshotError> {
        Ok(self.worker.repository().await?.find(&self.snapshot).await?.1)
    }

    async fn pin(&self) -> Result<(), SnapshotError> {
        let repository = self.worker.repository().await?;
        repository.update(self.volume, |catalog| catalog.pin(&self.snapshot, self.operation)).await
    }

    async fn unpin(&self) -> Result<(), SnapshotError> {
        let repository = self.worker.repository().await?;
        let is_pinned =
            |entry: &CatalogEntry| entry.snapshot.used_by.iter().any(|pin| pin == self.operation);
        // A repository that takes no writes has no pin either.
        if repository.catalog(self.volume).await?.entries.iter().any(is_pinned) {
            repository.change(self.volume, |catalog| catalog.unpin(self.operation)).await?;
        }
        self.worker.collect_purged(&repository, &[self.volume]).await;
        Ok(())
    }

    /// Pins the snapshot, and refuses one that would not make the volume whole. Nothing is written yet.
    async fn check(&self) -> Result<(), SnapshotError> {
        match self.pin().await {
            // A full repository must not block the way back. The next step keeps trying.
            Err(SnapshotError::Repository(_)) => {}
            other => other?,
        }
        let (entry, volume) = (self.entry().await?, self.volume().await?);
        let size_bytes = volume.geometry.unwrap_or_default().size_bytes;
        if let Some(why) = ashlar_proto::revert::obstacle(&entry.snapshot, size_bytes) {
            return Err(refusal(why));
        }
        // Without an undo, damage that showed halfway would leave neither the old content nor the new.
        if volume.revert.is_some_and(|revert| revert.undo.is_empty() && !revert.has_written) {
            self.worker.repository().await?.verify(self.volume, &entry, self.progress).await?;
        }
        Ok(())
    }

    async fn revert(&self) -> Result<(), SnapshotError> {
        if self.volume().await?.revert.is_none_or(|revert| revert.operation != self.operation) {
            // An earlier attempt may have finished it and died. The zone refuses this call otherwise.
            return self.end(v1::RevertOutcome::Written, 0).await;
        }
        let (repository, entry) = (self.worker.repository().await?, self.entry().await?);
        let snapshot = SnapshotReader::open(&repository, self.volume, &entry).await?;
        let id = self.volume.to_string();
        let volume =
            ashlar_client::revert::open(self.control.client().clone(), &id, self.operation).await?;
        let pin_at_last = async {
            while self.pin().await.is_err_and(|error| !error.is_permanent()) {
                sleep(PIN_EVERY).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            written = write::differences(&snapshot, &volume, self.progress) => written?,
            never = pin_at_last => never,
        }
        // The next attempt finds out whether the call has ended the revert, and compares again if it has not.
        let ended = self.end(v1::RevertOutcome::Written, volume.generation().0).await;
        ended.map_err(|error| SnapshotError::Cut(error.to_string()))
    }

    async fn end(&self, outcome: v1::RevertOutcome, generation: u64) -> Result<(), SnapshotError> {
        let (volume, operation) = (self.volume.to_string(), self.operation.to_owned());
        let request =
            v1::EndRevertRequest { volume, operation, outcome: outcome.into(), generation };
        self.control.call(&request).await.map(drop)
    }

    /// Gives the volume its old content back before it needs the repository, which may be what has failed.
    async fn roll_back(&self) -> Result<(), SnapshotError> {
        self.end(v1::RevertOutcome::GivenUp, 0).await?;
        let look =
            v1::ListLocalSnapshotsRequest { volume: self.volume.to_string(), ..Default::default() };
        loop {
            match self.control.call(&look).await {
                Ok(list) if list.chunks_to_revert > 0 => sleep(LOOK_EVERY).await,
                Err(error) if error.reason() != ErrorReason::VolumeNotFound => return Err(error),
                Ok(_) | Err(_) => return self.unpin().await,
            }
        }
    }
}
