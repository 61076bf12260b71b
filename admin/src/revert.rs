//! Reverts volumes to snapshots of either kind, and flattens linked clones.

mod rewrite;

use crate::connect::{client_token, from_control};
use crate::failure::{Failure, FailureKind};
use crate::layers::label;
use crate::snapshots::ProgressSink;
use crate::{Admin, v1, wait};
use ashlar_client::ClientError;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(20);

fn from_client(what: &str, error: impl Into<ClientError>) -> Failure {
    match error.into() {
        ClientError::Control(error) => from_control(what, &error),
        error => Failure::new(FailureKind::Unavailable, what)
            .because(error)
            .try_next("see `ashlar health`, then run the command again"),
    }
}

fn show(sink: &mut ProgressSink, phase: &str, done: u64, total: u64) {
    sink(&v1::SnapshotProgress { phase: phase.to_owned(), done, total, ..Default::default() });
}

impl Admin {
    /// Gives a detached volume the content of one of its snapshots, and returns the local snapshot that undoes that.
    ///
    /// With a snapshot in the repository, this process writes what differs, and nothing undoes it. If that is
    /// interrupted, the volume stays attached until the call is repeated.
    ///
    /// # Errors
    /// If the volume is attached, or the snapshot is damaged. After a timeout, a local revert goes on.
    pub async fn revert(&self, snapshot: &str) -> Result<Option<v1::Snapshot>, Failure> {
        let what = &format!("revert to {snapshot}");
        let to = self.find_any_snapshot(what, snapshot).await?;
        if !to.local {
            return Box::pin(self.rewrite(what, &to)).await.map(|()| None);
        }
        let request = v1::RevertVolumeRequest {
            volume: to.volume_id.clone(),
            snapshot: label(&to),
            client_token: client_token(),
            dry_run: false,
        };
        let (undo, began) = (self.control.request(what, &request).await?.undo, Instant::now());
        let look = v1::ListLocalSnapshotsRequest { volume: to.volume_id, ..Default::default() };
        while self.control.request(what, &look).await?.chunks_to_revert > 0 {
            if began.elapsed() > self.control.within() {
                return Err(Failure::new(FailureKind::Timeout, what)
                    .because("some chunks have not followed yet; the revert goes on, and attaches wait for it")
                    .try_next("ashlar health"));
            }
            tokio::time::sleep(LOOK_EVERY.max(began.elapsed() / 10)).await;
        }
        Ok(undo)
    }

    /// Copies into a linked clone what it shares, so that it no longer needs its parent. It may be in use. The data
    /// passes through this process. Does nothing for any other volume.
    ///
    /// # Errors
    /// If a chunk of either is stuck for a minute. It then stays a linked clone.
    pub async fn flatten(&self, volume: &str) -> Result<v1::Volume, Failure> {
        let (what, mut sink) = (&format!("flatten {volume}"), (self.progress)());
        let found = wait::get(&self.control, volume).await?.volume.unwrap_or_default();
        if let (Ok(id), false) = (found.id.parse(), found.linked_to.is_empty()) {
            let copy =
                ashlar_client::linked::flatten(self.control.for_data(what)?, id, |done, total| {
                    show(&mut sink, "flatten", done, total)
                });
            Box::pin(copy).await.map_err(|error| from_client(what, error))?;
        }
        Ok(v1::Volume { linked_to: String::new(), ..found })
    }
}
