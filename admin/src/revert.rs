//! Reverts volumes to snapshots of either kind. The zone does the work; this finds the volume, and follows the revert.

pub(crate) mod in_process;

use crate::connect::client_token;
use crate::failure::{self, Failure, FailureKind};
use crate::layers::label;
use crate::operations::failure_of;
use crate::snapshots::qualified;
use crate::{Admin, ErrorReason, v1, wait};
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Options of [`Admin::revert_with`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RevertOptions {
    /// Check the revert and report what it would do, but change nothing.
    pub dry_run: bool,
    /// With a snapshot in the repository: do not save what the volume holds, which needs room on its stores.
    pub no_undo: bool,
}

/// What a revert has done, or in a dry run would do.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RevertReport {
    /// The volume, as it was before the revert.
    pub volume: v1::Volume,
    /// The snapshot whose content the volume gets.
    pub snapshot: v1::Snapshot,
    /// The local snapshot with what the volume held before. In a dry run a new one has only its name.
    pub undo: Option<v1::Snapshot>,
    /// The older undos that the revert deletes, because a volume keeps only three.
    pub deleted_undos: Vec<v1::Snapshot>,
    /// The id of the operation, if the snapshot is in the repository.
    pub operation: Option<String>,
}

impl Admin {
    /// Gives a detached volume the content of one of its snapshots, and returns the local snapshot that undoes that.
    ///
    /// # Errors
    /// As [`Admin::revert_with`].
    pub async fn revert(&self, snapshot: &str) -> Result<Option<v1::Snapshot>, Failure> {
        Ok(self.revert_with(snapshot, RevertOptions::default()).await?.undo)
    }

    /// Gives a detached volume the content of one of its snapshots, and saves what it held as an undo. `VOLUME@NAME`
    /// changes only the volume that has that name now.
    ///
    /// The revert goes on if the future is dropped. Only below feature level 5 does this process itself write a snapshot
    /// from the repository, without an undo.
    ///
    /// # Errors
    /// If the volume is in use, or the snapshot is damaged or belongs to another volume. A revert that fails for good
    /// brings back what the volume held. After a timeout, the revert goes on.
    pub async fn revert_with(
        &self,
        snapshot: &str,
        options: RevertOptions,
    ) -> Result<RevertReport, Failure> {
        let what = &format!("revert to {snapshot}");
        let reference = qualified(&self.control, snapshot).await;
        let to = self.find_any_snapshot(what, &reference).await?;
        let volume = self.volume_to_revert(what, &reference, &to).await?;
        let mut request = v1::RevertVolumeRequest {
            volume: volume.id.clone(),
            client_token: client_token(),
            dry_run: options.dry_run,
            no_undo: options.no_undo && !to.local,
            ..Default::default()
        };
        if to.local {
            request.snapshot = label(&to);
        } else if let Some(why) =
            ashlar_proto::revert::obstacle(&to, volume.geometry.unwrap_or_default().size_bytes)
        {
            return Err(Failure::new(FailureKind::Conflict, what).because(why));
        } else {
            request.repository_snapshot.clone_from(&to.id);
        }
        let started = match self.control.request(what, &request).await {
            Err(failure) if !to.local && lacks_revert_operations(&failure) => {
                Box::pin(self.revert_in_process(what, (&volume, &to), options.dry_run)).await?;
                v1::RevertVolumeResponse::default()
            }
            started => started?,
        };
        let v1::RevertVolumeResponse { undo, deleted_undos, operation, .. } = started;
        let operation = Some(operation).filter(|id| !id.is_empty());
        match &operation {
            _ if options.dry_run => {}
            Some(operation) => self.await_revert_operation(what, &volume.id, operation).await?,
            None => self.await_chunks(what, &volume.id).await?,
        }
        Ok(RevertReport { volume, snapshot: to, undo, deleted_undos, operation })
    }

    /// The snapshot's volume, if that is the one which the reference names now.
    ///
    /// A snapshot keeps the name that its volume had, and another volume may have that name since.
    async fn volume_to_revert(
        &self,
        what: &str,
        reference: &str,
        to: &v1::Snapshot,
    ) -> Result<v1::Volume, Failure> {
        let get = async |volume: &str| match wait::get(&self.control, volume).await {
            Err(failure) if failure.kind() == FailureKind::NotFound => Ok(None),
            found => found.map(|found| found.volume),
        };
        let restore = format!("ashlar snapshot restore {} NEW_VOLUME", to.id);
        let Some(owner) = get(&to.volume_id).await? else {
            return Err(Failure::new(FailureKind::NotFound, what)
                .with_reason(ErrorReason::VolumeNotFound.text())
                .because(format!(
                    "the snapshot is of {}, which was deleted or is not in this region; a later volume of that name is another one",
                    to.volume_id
                ))
                .try_next(restore));
        };
        let Some((name, _)) = reference.split_once('@') else { return Ok(owner) };
        let holder = match get(name).await? {
            Some(named) if named.id == owner.id => return Ok(owner),
            Some(named) => format!("{name} is now another volume, {}", named.id),
            None => format!("no volume is named {name} now"),
        };
        let owner_name = if owner.name.is_empty() {
            "has no name".to_owned()
        } else {
            format!("is named {}", owner.name)
        };
        Err(Failure::new(FailureKind::Conflict, what)
            .with_reason(ErrorReason::IncorrectState.text())
            .because(format!("the snapshot is of {}, which {owner_name} now; {holder}", owner.id))
            .try_next(format!(
                "`ashlar volume revert {}` reverts the snapshot's own volume; `{restore}` makes a new one",
                to.id
            )))
    }

    async fn revert_in_process(
        &self,
        what: &str,
        (volume, to): (&v1::Volume, &v1::Snapshot),
        dry_run: bool,
    ) -> Result<(), Failure> {
        failure::warn(
            "until `ashlar upgrade finalize`, a revert from the repository saves no undo, and stops if this command does",
        );
        if dry_run {
            self.check_rewrite(what, volume, to).await.map(drop)
        } else {
            self.rewrite(what, volume, to).await
        }
    }

    async fn await_chunks(&self, what: &str, volume: &str) -> Result<(), Failure> {
        let (look, began) = (
            v1::ListLocalSnapshotsRequest { volume: volume.to_owned(), ..Default::default() },
            Instant::now(),
        );
        loop {
            match self.control.request(what, &look).await {
                Err(failure) if !failure.is_unknown_call => return Err(failure),
                Ok(list) if list.chunks_to_revert > 0 => {}
                Ok(_) | Err(_) => return Ok(()),
            }
            if began.elapsed() > self.control.within() {
                return Err(Failure::new(FailureKind::Timeout, what)
                    .because("some chunks have not followed yet; the revert goes on, and attaches wait for it")
                    .try_next("ashlar health"));
            }
            tokio::time::sleep(LOOK_EVERY.max(began.elapsed() / 10)).await;
        }
    }

    async fn await_revert_operation(
        &self,
        what: &str,
        volume: &str,
        operation: &str,
    ) -> Result<(), Failure> {
        // The volume is usable once this step is done, also if the snapshot cannot be unpinned yet.
        let is_written = |operation: &v1::Operation| {
            operation.steps.iter().any(|step| step.name == "revert" && step.done)
        };
        let ended = self
            .await_operation(what, operation, |now| is_written(now) && !now.error.is_empty())
            .await?;
        if is_written(&ended) {
            return Ok(());
        }
        let failure = failure_of(what, &ended);
        Err(
            match wait::get(&self.control, volume)
                .await
                .map(|found| found.volume.unwrap_or_default().revert)
            {
                Ok(Some(unfinished)) => failure
                    .because("no client can use the volume until a revert has ended")
                    .try_next(unfinished.next_action),
                Ok(None) if ended.state() == v1::OperationState::Failed => {
                    failure.because("the volume has its old content")
                }
                Ok(None) | Err(_) => failure,
            },
        )
    }
}

/// A leader of 24d60307 ignores `repository_snapshot`, and looks for a local snapshot without a name.
fn lacks_revert_operations(failure: &Failure) -> bool {
    failure.is_unknown_call
        || matches!(
            failure.exact_reason(),
            Some(ErrorReason::UnsupportedVersion | ErrorReason::SnapshotNotFound)
        )
}
