//! Copies a snapshot to another repository. It keeps its id, and only blocks that the other one lacks are read.

use crate::progress::WorkProgress;
use crate::repository::catalog::CatalogEntry;
use crate::repository::manifest::Manifest;
use crate::repository::reader::SnapshotReader;
use crate::repository::upload::{Upload, Uploaded};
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

/// Succeeds if the copy exists already.
pub(crate) async fn copy(
    [from, to]: [&Arc<Repository>; 2],
    (volume, entry): (VolumeId, &CatalogEntry),
    owner: &str,
    progress: &WorkProgress,
) -> Result<(), SnapshotError> {
    let id = &entry.snapshot.id;
    if to.catalog(volume).await?.entry(id).is_ok() {
        return to.update(volume, |catalog| catalog.undelete(id).map(drop)).await;
    }
    to.put_name(&entry.snapshot.volume_name, volume).await?;
    let attempt = rand::random();
    let parent = to.update(volume, |catalog| catalog.begin(attempt, owner, unix_millis())).await?;
    let upload = async {
        let snapshot = SnapshotReader::open(from, volume, entry).await?;
        let parent = match &parent {
            Some(parent) => Some(SnapshotReader::open(to, volume, parent).await?),
            None => None,
        };
        let source = SnapshotSource { snapshot, parent };
        let (own, empty) = (&source.snapshot.manifest, Manifest::default());
        let parent = source.parent.as_ref().map_or(&empty, |parent| &parent.manifest);
        let (size, chunk_bytes, uploaded) = (own.size, SEGMENT_BYTES, Uploaded::default());
        progress.begin("copy", size);
        let upload = Upload {
            repository: to,
            volume,
            attempt,
            source: &source,
            size,
            chunk_bytes,
            parent,
            progress,
        };
        upload.run(&uploaded).await?;
        let mut manifest = uploaded.manifest(parent, size);
        (manifest.doubts, manifest.basis) = (own.doubts.clone(), source.basis());
        manifest.compared_unix_millis = own.compared_unix_millis;
        let name = to.put_manifest(volume, attempt, &manifest).await?;
        let (changed_bytes, uploaded_bytes) = uploaded.bytes();
        let snapshot = v1::Snapshot {
            changed_bytes,
            uploaded_bytes,
            purge_unix_millis: 0,
            damage: String::new(),
            ..entry.snapshot.clone()
        };
        to.update(volume, |catalog| catalog.publish(&snapshot, name)).await
    };
    let outcome = Box::pin(upload).await;
    if outcome.is_err() {
        to.close(volume, attempt).await;
    }
    outcome
}
