//! `CloneVolume`: a snapshot, its restore and its purge.
//!
//! The tokens of both operations follow from the caller's, so a repeated call continues the clone at any member. If
//! none does, the snapshot expires.

use crate::operations::{self, NewOperation};
use crate::repository::lock;
use crate::service::{LongCall, ProgressStream, UnaryCall, validated};
use crate::worker::ControlCalls;
use crate::{SnapshotError, SnapshotWorker, restore};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use tokio::sync::watch;

type LatestProgress = watch::Sender<v1::SnapshotProgress>;

impl LongCall for v1::CloneVolumeRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        let control = worker.control("a clone")?;
        worker.repository().await?.id().await?;
        let taking = match take(worker, control, &mut self).await {
            // By now the source may be gone, or share its name with the clone.
            Err(error)
                if matches!(
                    error.reason(),
                    ErrorReason::VolumeNotFound | ErrorReason::VolumeNameAmbiguous
                ) =>
            {
                taken_before(control, &mut self).await.ok_or(error)?
            }
            taking => taking?,
        };
        if self.dry_run {
            return Ok(validated());
        }
        let restore = v1::RestoreSnapshotRequest {
            zone: self.zone,
            name: self.name,
            drive_class: self.drive_class,
            client_token: token("restore", &self.client_token),
            ..Default::default()
        };
        let (progress, news) = watch::channel(Default::default());
        let (work, worker) =
            (finish(Arc::clone(worker), taking, restore, self.wait, progress), Arc::clone(worker));
        // One task for each token outlives its caller, so that the snapshot is not left behind.
        let is_first = lock(&worker.clones).insert(self.client_token.clone());
        let work = ashlar_env::task::spawn_named("clone", async move {
            let end = work.await;
            lock(&worker.clones).retain(|token| !is_first || *token != self.client_token);
            end
        });
        let work = if is_first { work } else { work.abort_on_drop() };
        let news = stream::unfold(news, |mut news| async {
            news.changed().await.ok()?;
            let now = news.borrow_and_update().clone();
            Some((Ok(now), news))
        });
        let end = async { work.await.map_err(|stopped| SnapshotError::Cut(stopped.to_string()))? };
        Ok(news.chain(stream::once(end)).boxed())
    }
}

/// Starts or follows the snapshot, and fills in the clone's zone.
async fn take(
    worker: &Arc<SnapshotWorker>,
    control: &ControlCalls,
    clone: &mut v1::CloneVolumeRequest,
) -> Result<ProgressStream, SnapshotError> {
    let get = v1::GetVolumeRequest { volume: clone.volume.clone(), ..Default::default() };
    let source = control.call(&get).await?.volume.unwrap_or_default();
    let home = source.id.parse().map(|id: VolumeId| id.zone.to_string()).unwrap_or_default();
    if clone.zone.is_empty() {
        clone.zone.clone_from(&home);
    }
    let take = v1::CreateSnapshotRequest {
        volumes: vec![source.id.clone()],
        recut: true,
        temporary: true,
        // As a parameter, it binds the caller's token to the new volume.
        client_token: token("clone", &format!("{}/{}", clone.zone, clone.name)),
        ..Default::default()
    };
    let subject = if source.name.is_empty() { source.id } else { source.name };
    let take = NewOperation::new(operations::CREATE, subject, &take, &clone.client_token);
    let take = NewOperation { zone: home, ..take };
    if !worker.has_started(control, take.clone()).await? {
        // Refuses a name that is taken, or a zone that is full, before the upload.
        let trial = v1::CreateVolumeRequest {
            name: clone.name.clone(),
            zone: clone.zone.clone(),
            size_bytes: source.geometry.unwrap_or_default().size_bytes,
            copies: source.copies_wanted,
            drive_class: restore::class_or(&clone.drive_class, &source.drive_class),
            client_token: token("trial", &clone.client_token),
            dry_run: true,
            ..Default::default()
        };
        control.call(&trial).await?;
        worker.check_zone(control, &clone.zone).await?;
    }
    if clone.dry_run { Ok(validated()) } else { worker.follow(take, None).await }
}

/// The same from the restore that an earlier call with this token has started.
async fn taken_before(
    control: &ControlCalls,
    clone: &mut v1::CloneVolumeRequest,
) -> Option<ProgressStream> {
    let token = token("restore", &clone.client_token);
    let zones = control.call(&v1::ListZonesRequest {}).await.ok()?.with_cells().zones;
    let meant = zones
        .iter()
        .find(|cell| cell.name == clone.zone)
        .map_or(clone.zone.clone(), |cell| cell.zone().to_owned());
    for zone in zones
        .into_iter()
        .filter(|cell| cell.reachable && (meant.is_empty() || cell.zone() == meant))
        .map(|cell| cell.name)
    {
        let list = v1::ListOperationsRequest {
            zone,
            kind: operations::RESTORE.into(),
            ..Default::default()
        };
        let restores = control.call(&list).await.unwrap_or_default().operations;
        if let Some(id) =
            restores.iter().find_map(|one| restore::snapshot_of(one, &clone.name, &token))
        {
            if clone.zone.is_empty() {
                clone.zone = list.zone;
            }
            let snapshots = vec![v1::Snapshot { id: id.to_owned(), ..Default::default() }];
            let done =
                v1::SnapshotProgress { phase: "done".into(), snapshots, ..Default::default() };
            return Some(stream::iter([Ok(done)]).boxed());
        }
    }
    None
}

fn token(purpose: &str, of: &str) -> String {
    format!("{purpose}-{:.32}", blake3::hash(of.as_bytes()).to_hex().as_str())
}

async fn finish(
    worker: Arc<SnapshotWorker>,
    taking: ProgressStream,
    mut request: v1::RestoreSnapshotRequest,
    wait: bool,
    progress: LatestProgress,
) -> Result<v1::SnapshotProgress, SnapshotError> {
    let snapshots = result(taking, &progress).await?.snapshots;
    request.snapshot = snapshots.first().map(|taken| taken.id.clone()).unwrap_or_default();
    let purge =
        v1::DeleteSnapshotRequest { snapshot: request.snapshot.clone(), purge: true, force: false };
    let restore = restore::operation(&request);
    // A repeated call may come long after the snapshot was taken.
    if worker.find(&request.snapshot).await.is_ok_and(|(_, entry)| !entry.is_consistent())
        && !worker.has_started(worker.control("a clone")?, restore.clone()).await?
    {
        let why = format!(
            "{} is damaged or not proven consistent: clone with a new token",
            request.snapshot
        );
        return Err(SnapshotError::Refused(ErrorReason::IncorrectState, why));
    }
    let follow = |until| {
        let (following, progress) = (worker.follow(restore.clone(), until), &progress);
        async move { result(following.await?, progress).await }
    };
    let mut clone = follow(Some("fill")).await;
    // A purge waits for the restore's pin, which a repository that takes no writes leaves it without.
    let is_pinned =
        |clone: &v1::SnapshotProgress| clone.snapshots.iter().any(|one| !one.used_by.is_empty());
    if clone.as_ref().is_ok_and(|clone| !is_pinned(clone)) {
        clone = Ok(follow(None).await?);
    }
    // After a failure that may pass, the restore may be running, or a repeated call start it.
    if !clone.as_ref().is_err_and(SnapshotError::is_transient)
        && let Err(error) = purge.serve(&worker).await
        && error.reason() != ErrorReason::SnapshotNotFound
    {
        tracing::warn!(%error, snapshot = request.snapshot, "cannot purge the snapshot of a clone");
    }
    if wait && clone.is_ok() {
        clone = follow(None).await;
    }
    Ok(v1::SnapshotProgress { snapshots, ..clone? })
}

/// Passes the progress of an operation on, and returns its last message.
async fn result(
    mut operation: ProgressStream,
    progress: &LatestProgress,
) -> Result<v1::SnapshotProgress, SnapshotError> {
    while let Some(now) = operation.try_next().await? {
        if now.phase == "done" {
            return Ok(now);
        }
        progress.send_replace(now);
    }
    Err(SnapshotError::Cut("the operation has ended without a result".into()))
}
