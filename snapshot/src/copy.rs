//! Copies a snapshot to another repository. It keeps its id, and only blocks that the other one lacks are read.

use crate::progress::WorkProgress;
use crate::repository::attempt::{UploadAttempt, UploadInput};
use crate::repository::catalog::{Catalog, CatalogEntry};
use crate::repository::manifest::Manifest;
use crate::repository::reader::SnapshotReader;
use crate::repository::{Repository, SEGMENT_BYTES};
use crate::source::{CandidateRange, UploadSource};
use crate::{SnapshotError, unix_millis};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;

/// A snapshot as the source of an upload; its chunks are its segments.
struct SnapshotSource {
    snapshot: SnapshotReader,
    parent: Option<SnapshotReader>,
}

impl UploadSource for SnapshotSource {
    fn open(&self, chunk: u64) -> BoxFuture<'_, Result<Vec<CandidateRange>, SnapshotError>> {
        Box::pin(self.snapshot.candidates(self.parent.as_ref(), chunk))
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SnapshotError>> {
        self.snapshot.read_data(range)
    }

    fn close(&self, _: u64) {}

    fn basis(&self) -> Vec<u8> {
        self.snapshot.manifest.basis.clone()
    }
}

/// A copy that exists already is verified, and replaced if it is damaged. Of a new one, `verify_bytes` are read back.
pub(crate) async fn copy(
    [from, to]: [&Arc<Repository>; 2],
    (volume, entry): (VolumeId, &CatalogEntry),
    (owner, verify_bytes): (&str, u64),
    progress: &WorkProgress,
) -> Result<(), SnapshotError> {
    let id = &entry.snapshot.id;
    to.put_name(&entry.snapshot.volume_name, volume).await?;
    let there = to.catalog(volume).await?.entry(id).ok().cloned();
    if let Some(there) = &there {
        match to.verify(volume, there, progress).await {
            Ok(()) => return to.update(volume, |catalog| catalog.undelete(id).map(drop)).await,
            Err(SnapshotError::Damaged(damage)) => to.mark_damage(volume, &damage).await?,
            Err(error) => return Err(error),
        }
    }
    let mut attempt = UploadAttempt::new(to, volume, false);
    let work = async {
        attempt.begin(owner).await?;
        match upload(from, (entry, verify_bytes), &mut attempt, progress).await {
            // If it is the target's, the second upload builds on something else.
            Err(SnapshotError::Damaged(damage)) => to.mark_damage(volume, &damage).await?,
            other => return other,
        }
        upload(from, (entry, verify_bytes), &mut attempt, progress).await
    };
    let outcome = Box::pin(work).await;
    attempt.close().await;
    // No worker sweeps a copy target. A failure only leaves garbage.
    let has_garbage = |catalog: Catalog| there.is_some() || catalog.has_expired(unix_millis());
    if outcome.is_ok() && to.catalog(volume).await.is_ok_and(has_garbage) {
        drop(to.collect(volume, unix_millis()).await);
    }
    outcome
}

async fn upload(
    from: &Arc<Repository>,
    (entry, verify_bytes): (&CatalogEntry, u64),
    attempt: &mut UploadAttempt,
    progress: &WorkProgress,
) -> Result<(), SnapshotError> {
    let (to, volume) = (&Arc::clone(&attempt.repository), attempt.volume);
    let snapshot = SnapshotReader::open(from, volume, entry).await?;
    // Its candidates come from no marks.
    let open = |mut parent: Manifest| {
        parent.basis.clear();
        SnapshotReader::over(to, volume, parent)
    };
    let source = SnapshotSource { snapshot, parent: attempt.parent().await?.map(open) };
    let (own, empty) = (&source.snapshot.manifest, Manifest::default());
    let parent = source.parent.as_ref().map_or(&empty, |parent| &parent.manifest);
    let (size, chunk_bytes) = (own.size, SEGMENT_BYTES);
    progress.begin("copy", size);
    let input = UploadInput { source: &source, size, chunk_bytes, parent, progress };
    let (mut manifest, (changed_bytes, uploaded_bytes)) = attempt.upload(&input).await?;
    (manifest.doubts, manifest.basis) = (own.doubts.clone(), source.basis());
    manifest.compared_unix_millis = own.compared_unix_millis;
    let mut copy = SnapshotReader::over(to, volume, manifest);
    if verify_bytes > 0 {
        copy.manifest.verified_to = copy.verify_some(verify_bytes, progress).await?;
    }
    let name = to.put_manifest(volume, attempt.id, &copy.manifest).await?;
    let snapshot = v1::Snapshot {
        changed_bytes,
        uploaded_bytes,
        purge_unix_millis: 0,
        damage: String::new(),
        foreign: false,
        ..entry.snapshot.clone()
    };
    to.update(volume, |catalog| catalog.publish(&snapshot, name, Some(entry))).await
}
