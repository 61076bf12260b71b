//! The steps of the operation `volume-restore`. Each may run again, also beside an earlier run.

use crate::SnapshotError;
use crate::operations::{NewOperation, RESTORE};
use crate::progress::WorkProgress;
use crate::repository::Repository;
use crate::worker::ControlCalls;
use crate::worker::faults::KnownFaults;
use ashlar_client::restore;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::limit::{CHUNK_BYTES_MIN, CHUNKS_AT_CREATION_MAX};
use std::sync::Arc;
use std::time::Duration;

/// Interval between tries to pin a snapshot in a repository that takes no writes.
const PIN_EVERY: Duration = Duration::from_millis(500);

/// The operation for a request that names its snapshot by id.
pub(crate) fn operation(request: &v1::RestoreSnapshotRequest) -> NewOperation {
    let v1::RestoreSnapshotRequest { name, snapshot, client_token, zone, .. } = request;
    // With the token, no restore waits for another.
    let subject = format!("{name} from {snapshot} ({client_token})");
    NewOperation {
        zone: zone.clone(),
        ..NewOperation::new(RESTORE, subject, request, client_token)
    }
}

/// The snapshot of such an operation, if it has this name and token. Lists have no parameters.
pub(crate) fn snapshot_of<'a>(
    listed: &'a v1::Operation,
    name: &str,
    token: &str,
) -> Option<&'a str> {
    listed.subject.strip_prefix(&format!("{name} from "))?.strip_suffix(&format!(" ({token})"))
}

/// The id of the new volume; empty until it exists.
pub(crate) fn volume_of(operation: &v1::Operation) -> String {
    let created = operation.steps.iter().find(|step| step.name == "create");
    created.map(|step| String::from_utf8_lossy(&step.output).into_owned()).unwrap_or_default()
}

/// Runs the operation's present step, and returns its output.
pub(crate) async fn step(
    (repository, control): (&Arc<Repository>, &ControlCalls),
    faults: &KnownFaults,
    operation: &v1::Operation,
    request: &v1::RestoreSnapshotRequest,
    progress: &WorkProgress,
) -> Result<String, SnapshotError> {
    let source = crate::repository::find::volume_of(&request.snapshot);
    let source = source.ok_or_else(|| SnapshotError::invalid("the snapshot needs its id"))?;
    let (holder, volume) = (&operation.id, volume_of(operation));
    let pin = || repository.update(source, |catalog| catalog.pin(&request.snapshot, holder));
    let unpin = || repository.change(source, |catalog| catalog.unpin(holder));
    let failed = |error: restore::RestoreError| match error.reason() {
        // No further attempt would find it.
        Some(gone @ ErrorReason::VolumeNotFound) => SnapshotError::Refused(gone, error.to_string()),
        _ => SnapshotError::Cut(error.to_string()),
    };
    let fill = |volume: String| async move {
        let report = |done, total, waits_for: &str| {
            progress.set(if waits_for.is_empty() { "fill" } else { waits_for }, done, total);
        };
        let pin_at_last = async {
            let mut unpinned = None;
            while pin().await.is_err_and(|error| !error.is_permanent()) {
                unpinned.get_or_insert_with(|| faults.note_unpinned(&volume, &request.snapshot));
                tokio::time::sleep(PIN_EVERY).await;
            }
            drop(unpinned);
            std::future::pending().await
        };
        tokio::select! {
            filled = restore::fill(control.client().clone(), &volume, report) => filled.map_err(failed),
            never = pin_at_last => never,
        }
    };
    match operation.step.as_str() {
        "pin" => match pin().await {
            // A full repository must not block a restore. The fill tries again, and tells `health`.
            Err(SnapshotError::Repository(_)) => drop(repository.find(&request.snapshot).await?),
            other => other?,
        },
        "create" => return create((repository, control), holder, request, progress).await,
        "prepare" => restore::prepare(control.client().clone(), &volume).await.map_err(failed)?,
        "fill" => fill(volume).await?,
        "unpin" => unpin().await?,
        _ => {
            let may_exist = operation.steps.first().is_some_and(|pin| pin.done);
            // The reply to the creation may have been lost. The same token gives it again.
            let volume = match volume.is_empty() && may_exist {
                true => create((repository, control), holder, request, progress).await,
                false => Ok(volume),
            };
            match volume {
                Ok(volume) if !volume.is_empty() && !remove(control, &volume, holder).await? => {
                    fill(volume).await?
                }
                Err(error) if !error.is_permanent() => return Err(error),
                _ => {}
            }
            unpin().await?;
        }
    }
    Ok(String::new())
}

pub(crate) fn class_or(requested: &str, of_source: &str) -> String {
    if requested.is_empty() { of_source } else { requested }.to_owned()
}

/// The request that makes the volume.
pub(crate) fn creation(
    request: &v1::RestoreSnapshotRequest,
    snapshot: &v1::Snapshot,
    token: &str,
) -> v1::CreateVolumeRequest {
    let old = snapshot.limits.unwrap_or_default();
    let limits = v1::VolumeLimits {
        iops: request.iops.unwrap_or(old.iops),
        bytes_per_second: request.bytes_per_second.unwrap_or(old.bytes_per_second),
    };
    // A volume that has grown may have more chunks than a new one is given.
    let fits = |bytes: &u64| {
        *bytes >= CHUNK_BYTES_MIN && snapshot.size_bytes.div_ceil(*bytes) <= CHUNKS_AT_CREATION_MAX
    };
    let kept_chunk_bytes = Some(snapshot.chunk_bytes).filter(fits).unwrap_or(0);
    v1::CreateVolumeRequest {
        limits: (limits != v1::VolumeLimits::default()).then_some(limits),
        error_after_millis: request.error_after_millis.unwrap_or(snapshot.error_after_millis),
        chunk_bytes: if request.chunk_bytes == 0 { kept_chunk_bytes } else { request.chunk_bytes },
        name: request.name.clone(),
        zone: request.zone.clone(),
        size_bytes: snapshot.size_bytes,
        copies: if request.copies == 0 { snapshot.copies } else { request.copies },
        restore_source: snapshot.id.clone(),
        drive_class: class_or(&request.drive_class, &snapshot.drive_class),
        encryption_key: snapshot.encryption_key.clone(),
        master_key: snapshot.master_key.clone(),
        client_token: token.to_owned(),
        ..Default::default()
    }
}

async fn create(
    (repository, control): (&Arc<Repository>, &ControlCalls),
    token: &str,
    request: &v1::RestoreSnapshotRequest,
    progress: &WorkProgress,
) -> Result<String, SnapshotError> {
    let (_, entry) = repository.find(&request.snapshot).await?;
    let creation = creation(request, &entry.snapshot, token);
    let created =
        Box::pin(crate::room::create_volume((repository, control), creation, progress)).await?;
    Ok(created.volume.unwrap_or_default().id)
}

/// Deletes the volume if nobody can have written to it. Returns false if it still needs its snapshot.
async fn remove(control: &ControlCalls, volume: &str, token: &str) -> Result<bool, SnapshotError> {
    let volume = volume.to_owned();
    let found =
        control.call(&v1::GetVolumeRequest { volume: volume.clone(), ..Default::default() }).await;
    match found.map(|found| found.volume.unwrap_or_default().restore) {
        Ok(Some(restore)) if restore.prepared => Ok(false),
        Ok(Some(_)) => {
            let client_token = format!("{token}-undo");
            control
                .call(&v1::DeleteVolumeRequest { volume, client_token, ..Default::default() })
                .await
                .map(|_| true)
        }
        Err(error) if error.reason() != ErrorReason::VolumeNotFound => Err(error),
        _ => Ok(true),
    }
}
