//! An open attempt in one volume's catalog: what it builds on, its upload with checkpoints, and the check of the result.

use super::Repository;
use super::catalog::{Catalog, CatalogEntry};
use super::find::snapshot_id;
use super::manifest::Manifest;
use super::upload::{Upload, Uploaded};
use crate::progress::WorkProgress;
use crate::source::UploadSource;
use crate::{SnapshotError, unix_millis};
use ashlar_client_core::cut::CutBasis;
use ashlar_env::task::spawn_named;
use ashlar_types::VolumeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Shortest and longest time between checkpoints. It grows with the upload's age, as each rewrites the catalog.
const CHECKPOINT_EVERY: [Duration; 2] = [Duration::from_secs(15), Duration::from_secs(300)];
/// How long an upload that has failed tries to leave a checkpoint.
const LAST_CHECKPOINT_WITHIN: Duration = Duration::from_secs(10);

/// Dropping it closes it too.
pub(crate) struct UploadAttempt {
    pub(crate) repository: Arc<Repository>,
    pub(crate) volume: VolumeId,
    pub(crate) id: u64,
    /// It builds on no earlier snapshot.
    is_full: bool,
    /// What the catalog has given it to build on, until that is opened.
    given: Option<Option<CatalogEntry>>,
    is_open: bool,
}

/// A volume to upload.
#[derive(Clone, Copy)]
pub(crate) struct UploadInput<'a> {
    pub(crate) source: &'a dyn UploadSource,
    pub(crate) size: u64,
    pub(crate) chunk_bytes: u64,
    /// Its basis is the one by which the source chooses its candidates.
    pub(crate) parent: &'a Manifest,
    pub(crate) progress: &'a WorkProgress,
}

impl UploadAttempt {
    /// Makes no request yet.
    pub(crate) fn new(repository: &Arc<Repository>, volume: VolumeId, is_full: bool) -> Self {
        let (repository, id) = (Arc::clone(repository), rand::random());
        Self { repository, volume, id, is_full, given: None, is_open: true }
    }

    /// From here on an earlier attempt of the owner, which may only be paused, cannot publish.
    pub(crate) async fn begin(&mut self, owner: &str) -> Result<(), SnapshotError> {
        let begin =
            |catalog: &mut Catalog| catalog.begin(self.id, owner, (self.is_full, unix_millis()));
        self.given = Some(self.repository.update(self.volume, begin).await?);
        Ok(())
    }

    /// What the next upload builds on. A manifest that is damaged is marked, and passed over.
    pub(crate) async fn parent(&mut self) -> Result<Option<Manifest>, SnapshotError> {
        let (repository, mut is_first) = (&self.repository, true);
        loop {
            let rebase =
                |catalog: &mut Catalog| catalog.rebase(self.id, (self.is_full, unix_millis()));
            let parent = match self.given.take() {
                Some(given) => given,
                None => repository.update(self.volume, rebase).await?,
            };
            let Some(parent) = parent else { return Ok(None) };
            match repository.manifest(self.volume, &parent).await {
                Err(SnapshotError::Damaged(damage)) if std::mem::take(&mut is_first) => {
                    repository.mark_damage(self.volume, &damage).await?;
                }
                read => return read.map(Some),
            }
        }
    }

    /// Uploads what differs from the parent, and checks that all that it inherits exists. Returns the manifest, which is
    /// not stored yet, with the bytes that changed and those that were sent.
    pub(crate) async fn upload(
        &self,
        input: &UploadInput<'_>,
    ) -> Result<(Manifest, (u64, u64)), SnapshotError> {
        let UploadInput { source, size, chunk_bytes, parent, progress } = *input;
        let Self { volume, id: attempt, .. } = *self;
        let (repository, uploaded) = (&*self.repository, Uploaded::default());
        let upload =
            Upload { repository, volume, attempt, source, size, chunk_bytes, parent, progress };
        let (began, mut kept) = (Instant::now(), (0, 0));
        let checkpoints = async {
            loop {
                sleep((began.elapsed() / 10).clamp(CHECKPOINT_EVERY[0], CHECKPOINT_EVERY[1])).await;
                self.checkpoint(input, &uploaded, &mut kept).await;
            }
        };
        let outcome = tokio::select! {
            outcome = upload.run(&uploaded) => outcome,
            never = checkpoints => never,
        };
        if !matches!(outcome, Ok(()) | Err(SnapshotError::Damaged(_))) {
            let last = self.checkpoint(input, &uploaded, &mut kept);
            timeout(LAST_CHECKPOINT_WITHIN, last).await.ok();
        }
        outcome?;
        let manifest = uploaded.manifest(parent, size);
        if !parent.packs.is_empty() {
            repository.check_packs((volume, &repository.objects(volume).await?), &manifest).await?;
        }
        Ok((manifest, uploaded.bytes()))
    }

    /// Keeps the finished segments, unless the last checkpoint has them all. A failure only costs their upload.
    async fn checkpoint(
        &self,
        input: &UploadInput<'_>,
        uploaded: &Uploaded,
        kept: &mut (u64, u64),
    ) {
        let (UploadInput { size, chunk_bytes, parent, .. }, bytes) = (*input, uploaded.bytes());
        if bytes == *kept {
            return;
        }
        let mut manifest = uploaded.manifest(parent, size.max(parent.size));
        if let Some(mut basis) = CutBasis::decode(&parent.basis) {
            let resized = size.min(parent.size)..manifest.size;
            uploaded
                .ranges()
                .into_iter()
                .chain([resized])
                .for_each(|range| basis.forget(range, chunk_bytes));
            (manifest.basis, manifest.compared_unix_millis) =
                (basis.encode(), parent.compared_unix_millis);
        }
        let (repository, id) = (&self.repository, snapshot_id(self.volume, rand::random()));
        let write = async {
            let name = repository.put_manifest(self.volume, self.id, &manifest).await?;
            repository
                .update(self.volume, |catalog| catalog.checkpoint(&id, name, unix_millis()))
                .await
        };
        match write.await {
            Ok(()) => *kept = bytes,
            Err(error) => tracing::debug!(%error, "cannot write a checkpoint"),
        }
    }

    /// Closes it, unless it is published.
    pub(crate) async fn close(mut self) {
        self.repository.close(self.volume, self.id).await;
        self.is_open = false;
    }
}

impl Drop for UploadAttempt {
    fn drop(&mut self) {
        if self.is_open && tokio::runtime::Handle::try_current().is_ok() {
            let (repository, volume, id) = (Arc::clone(&self.repository), self.volume, self.id);
            drop(spawn_named("close-attempt", async move { repository.close(volume, id).await }));
        }
    }
}
