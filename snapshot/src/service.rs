//! The calls of `SnapshotService`. A worker serves them to its member; the command line can also make them directly.

use crate::operations::{self, NewOperation};
use crate::repository::catalog::{AT_ONCE, Catalog};
use crate::repository::find::volume_of;
use crate::repository::reader::SnapshotReader;
use crate::repository::{BLOCK_BYTES, READ_BYTES_MAX};
use crate::{SnapshotError, SnapshotWorker, access, restore, take, unix_millis};
use ashlar_client::snapshot_name::SnapshotUse::{BackupOnly, Read};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

/// How long the start of a copy looks at its target.
const TARGET_WITHIN: Duration = Duration::from_secs(2);

/// The progress of long work; its last message has the result.
pub type ProgressStream = BoxStream<'static, Result<v1::SnapshotProgress, SnapshotError>>;

/// A call with one reply.
pub trait UnaryCall: Rpc {
    /// Answers it.
    fn serve(
        self,
        worker: &Arc<SnapshotWorker>,
    ) -> impl Future<Output = Result<Self::Reply, SnapshotError>> + Send;
}

/// A call that starts long work.
pub trait LongCall: Rpc<Reply = Streaming<v1::SnapshotProgress>> {
    /// Checks it, and starts the work.
    fn serve(
        self,
        worker: &Arc<SnapshotWorker>,
    ) -> impl Future<Output = Result<ProgressStream, SnapshotError>> + Send;
}

impl SnapshotWorker {
    async fn open(&self, reference: &str) -> Result<SnapshotReader, SnapshotError> {
        let (volume, entry) = self.find_for(reference, Read).await?;
        SnapshotReader::open(&self.repository().await?, volume, &entry).await
    }

    /// The same for a series of calls. Only an id always means the same snapshot.
    async fn reader(&self, reference: &str) -> Result<Arc<SnapshotReader>, SnapshotError> {
        match volume_of(reference) {
            Some(_) => self.readers.get(reference.to_owned(), Box::pin(self.open(reference))).await,
            None => Box::pin(self.open(reference)).await.map(Arc::new),
        }
    }

    /// Reads from snapshots, again if that meets damage: a copy may have replaced one since it was opened.
    async fn read<T, F: Future<Output = Result<T, SnapshotError>>>(
        &self,
        references: &[&String],
        read: impl Fn() -> F,
    ) -> Result<T, SnapshotError> {
        let mut outcome = read().await;
        if matches!(outcome, Err(SnapshotError::Damaged(_))) {
            references.iter().for_each(|reference| self.readers.remove(reference));
            outcome = read().await;
        }
        for reference in references.iter().filter(|reference| !reference.is_empty()) {
            outcome = self.unless_purged(reference, outcome).await;
        }
        outcome
    }

    /// Notes the damage that a read has met. Readers hold no pin: objects that are missing after a purge are no damage.
    pub(crate) async fn unless_purged<T>(
        &self,
        reference: &str,
        read: Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        let Err(SnapshotError::Damaged(damage)) = &read else { return read };
        match Box::pin(self.find_for(reference, BackupOnly)).await {
            Ok((volume, entry)) if entry.snapshot.damage.is_empty() => {
                self.faults.note_damage(volume, damage)
            }
            Err(gone @ SnapshotError::Refused(ErrorReason::SnapshotNotFound, _)) => {
                let why = format!("{reference} was purged while it was read");
                return Err(SnapshotError::Refused(gone.reason(), why));
            }
            _ => {}
        }
        read
    }

    pub(crate) async fn describe(&self, reference: &str) -> Result<v1::Snapshot, SnapshotError> {
        let (volume, entry) = self.find_for(reference, BackupOnly).await?;
        let read = self.repository().await?.manifest(volume, &entry).await;
        let doubts = match self.unless_purged(&entry.snapshot.id, read).await {
            // Its mark says so, and it can still be shown and deleted.
            Err(SnapshotError::Damaged(_)) if !entry.snapshot.damage.is_empty() => Vec::new(),
            read => read?.doubts,
        };
        Ok(v1::Snapshot { doubts, ..entry.snapshot })
    }
}

impl LongCall for v1::CreateSnapshotRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        take::check(&self)?;
        let repository = worker.repository().await?;
        repository.id().await?;
        if self.from_any_committed {
            if self.dry_run {
                return access::find(worker.control.as_ref(), &repository, &self)
                    .await
                    .map(|_| validated());
            }
            return Ok(worker.run_here(NewOperation::new(
                operations::CREATE,
                String::new(),
                &self,
                "",
            )));
        }
        let control = worker.control("without --from-any-committed, a snapshot")?;
        let access = access::fetch(control, &self.volumes).await?;
        if self.dry_run {
            return Ok(validated());
        }
        self.volumes = access.volumes.iter().map(|volume| volume.id.clone()).collect();
        let name = |volume: v1::SnapshotVolume| {
            if volume.name.is_empty() { volume.id } else { volume.name }
        };
        let names = access.volumes.into_iter().take(8).map(name);
        // With the token, it waits for no other.
        let token = self.at_once.then(|| format!("({})", self.client_token));
        let subject = names.chain(token).collect::<Vec<_>>().join(" ");
        let new = NewOperation::new(operations::CREATE, subject, &self, &self.client_token);
        worker.follow(NewOperation { zone: access.zone, ..new }, None).await
    }
}

impl LongCall for v1::VerifySnapshotRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        let found = worker.find_for(&self.snapshot, BackupOnly).await?.1.snapshot;
        self.snapshot = found.id;
        let new =
            NewOperation::new(operations::VERIFY, self.snapshot.clone(), &self, &self.client_token);
        let progress = if self.dry_run { validated() } else { worker.follow(new, None).await? };
        Ok(with_warnings(progress, found.warnings))
    }
}

impl LongCall for v1::CopySnapshotRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        let (volume, entry) = worker.find_for(&self.snapshot, BackupOnly).await?;
        // Other failures, and a target that is slow, are left to the operation's attempts.
        if let Ok(Err(refused @ SnapshotError::Refused(..))) =
            timeout(TARGET_WITHIN, worker.check_target(&self.to)).await
        {
            return Err(refused);
        }
        self.snapshot = entry.snapshot.id;
        let new = NewOperation::new(
            operations::COPY,
            format!("{volume} to {}", self.to),
            &self,
            &self.client_token,
        );
        let progress = if self.dry_run { validated() } else { worker.follow(new, None).await? };
        Ok(with_warnings(progress, entry.snapshot.warnings))
    }
}

impl LongCall for v1::RestoreSnapshotRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        let control = worker.control("a restore")?;
        let (volume, entry) = worker.find_for(&self.snapshot, Read).await?;
        let id = &entry.snapshot.id;
        let refuse = |why| Err(SnapshotError::Refused(ErrorReason::IncorrectState, why));
        if !entry.is_live() {
            return refuse(format!(
                "{id} is deleted; `ashlar snapshot undelete {id}` brings it back"
            ));
        }
        if !entry.is_consistent() && !self.accept_doubts {
            return refuse(format!(
                "{id} is damaged or not proven consistent: see `ashlar snapshot show {id}`, then add --accept-doubts"
            ));
        }
        if self.dry_run {
            worker.check_zone(control, &self.zone).await?;
            let creation = restore::creation(&self, &entry.snapshot, &self.client_token);
            let trial = v1::CreateVolumeRequest { dry_run: true, ..creation };
            let calls = (&worker.repository().await?, control);
            Box::pin(crate::room::create_volume(calls, trial, &Default::default())).await?;
            return Ok(validated());
        }
        if !self.wait && !std::mem::take(&mut self.allow_unpinned) {
            worker.repository().await?.touch(volume).await.map_err(|error| match error {
                SnapshotError::Repository(why) => SnapshotError::Refused(
                    ErrorReason::IncorrectState,
                    format!("{id} cannot be pinned, so a purge during the restore would make the volume hang: {why}. Add --wait, or --allow-unpinned"),
                ),
                _ => error,
            })?;
        }
        self.snapshot.clone_from(id);
        let until = (!std::mem::take(&mut self.wait)).then_some("fill");
        let progress = worker.follow(restore::operation(&self), until).await?;
        Ok(with_warnings(progress, entry.snapshot.warnings))
    }
}

/// Adds the warnings about a name to the result of an operation, which knows only the id.
fn with_warnings(progress: ProgressStream, warnings: Vec<String>) -> ProgressStream {
    let add = move |mut now: v1::SnapshotProgress| {
        now.snapshots.iter_mut().for_each(|snapshot| snapshot.warnings.clone_from(&warnings));
        now
    };
    progress.map_ok(add).boxed()
}

/// The answer to a dry run.
pub(crate) fn validated() -> ProgressStream {
    let done = v1::SnapshotProgress { phase: "done".to_owned(), ..Default::default() };
    futures::stream::iter([Ok(done)]).boxed()
}

impl UnaryCall for v1::ListSnapshotsRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        worker.list_backups(&self).await
    }
}

impl UnaryCall for v1::GetSnapshotRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        Ok(v1::GetSnapshotResponse { snapshot: Some(worker.describe(&self.snapshot).await?) })
    }
}

impl UnaryCall for v1::DeleteSnapshotRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        // A repeated call would delete the one before.
        if self.snapshot.ends_with("@latest")
            || self.snapshot.contains(':')
            || (self.force && !self.purge)
        {
            return Err(SnapshotError::invalid(
                "delete a snapshot by its id or name; `force` needs `purge`",
            ));
        }
        let repository = worker.repository().await?;
        let (volume, entry) = worker.find_own(&self.snapshot).await?;
        let keep_millis = u64::from(worker.settings().recycle_hours) * 3_600_000;
        let when =
            if self.purge || keep_millis == 0 { AT_ONCE } else { unix_millis() + keep_millis };
        let deleted = repository.update(volume, |catalog| {
            if self.force {
                catalog.release(&entry.snapshot.id);
            }
            let snapshot = catalog.delete(&entry.snapshot.id, when)?.clone();
            catalog.expire(unix_millis());
            Ok(snapshot)
        });
        let snapshot = Some(v1::Snapshot { foreign: entry.snapshot.foreign, ..deleted.await? });
        worker.faults.look_soon();
        match worker.control {
            _ if when != AT_ONCE => {}
            Some(_) => worker.collect_soon([volume]),
            None => repository.collect(volume, unix_millis()).await?,
        }
        Ok(v1::GetSnapshotResponse { snapshot })
    }
}

impl UnaryCall for v1::UndeleteSnapshotRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        let repository = worker.repository().await?;
        let (volume, entry) = worker.find_for(&self.snapshot, BackupOnly).await?;
        let name = self.snapshot.split_once('@').map(|(_, name)| name);
        let undelete = |catalog: &mut Catalog| {
            // Here a name means the deleted one, also if a listed one has it too.
            let id = name
                .and_then(|name| catalog.deleted_as(name))
                .unwrap_or(&entry.snapshot.id)
                .to_owned();
            catalog.undelete(&id)
        };
        let mut snapshot = repository.update(volume, undelete).await?;
        if !snapshot.damage.is_empty() {
            repository.flag_damage(volume).await?;
        }
        worker.mark_foreign(&mut snapshot);
        Ok(v1::GetSnapshotResponse { snapshot: Some(snapshot) })
    }
}

impl UnaryCall for v1::RewrapSnapshotKeyRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        let (volume, entry) = worker.find_own(&self.snapshot).await?;
        let change = self.encryption_key.unwrap_or_default();
        let rewrap =
            |catalog: &mut Catalog| catalog.rewrap(&entry.snapshot.id, &change, &self.master_key);
        let mut snapshot = worker.repository().await?.update(volume, rewrap).await?;
        worker.mark_foreign(&mut snapshot);
        Ok(v1::GetSnapshotResponse { snapshot: Some(snapshot) })
    }
}

impl UnaryCall for v1::DiffSnapshotsRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        let diff = || async {
            let base = match self.base.as_str() {
                "" => None,
                base => Some(worker.reader(base).await?),
            };
            worker
                .reader(&self.snapshot)
                .await?
                .diff(base.as_deref(), self.offset, self.coarse)
                .await
        };
        worker.read(&[&self.snapshot, &self.base], diff).await
    }
}

impl UnaryCall for v1::ReadSnapshotRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        let read = || async {
            let reader = worker.reader(&self.snapshot).await?;
            let (offset, length, size) = (self.offset, self.length, reader.manifest.size);
            if !(offset | length).is_multiple_of(BLOCK_BYTES)
                || length > READ_BYTES_MAX
                || offset.saturating_add(length) > size
            {
                return Err(SnapshotError::invalid(format!(
                    "read whole blocks of 4096 bytes, at most 1 MiB, within the snapshot's {size} bytes"
                )));
            }
            reader.read(offset..offset + length).await
        };
        let data = worker.read(&[&self.snapshot], read).await?;
        Ok(v1::ReadSnapshotResponse { data: data.unwrap_or_default() })
    }
}

impl UnaryCall for v1::AcceptRepositoryRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        match self.to.as_str() {
            "" => worker.accept_own(worker.control("without --to, this")?).await,
            name => worker.accept_target(name).await,
        }
    }
}

/// The worker as a gRPC service.
pub(crate) struct WorkerService(pub(crate) Arc<SnapshotWorker>);

macro_rules! serve {
    ($($unary:ident($unary_in:ident);)* -- $($long:ident($long_in:ident) $(-> $stream:ident)?;)*) => {
        #[tonic::async_trait]
        impl v1::snapshot_service_server::SnapshotService for WorkerService {
            $(async fn $unary(&self, request: Request<v1::$unary_in>) -> Result<Response<<v1::$unary_in as Rpc>::Reply>, Status> {
                let reply = request.into_inner().serve(&self.0).await;
                Ok(Response::new(reply.inspect_err(|error| self.0.note(error))?))
            })*
            $($(type $stream = BoxStream<'static, Result<v1::SnapshotProgress, Status>>;)?
            async fn $long(&self, request: Request<v1::$long_in>) -> Result<Response<BoxStream<'static, Result<v1::SnapshotProgress, Status>>>, Status> {
                let stream = request.into_inner().serve(&self.0).await;
                Ok(Response::new(stream.inspect_err(|error| self.0.note(error))?.err_into().boxed()))
            })*
        }
    };
}

serve! {
    list_snapshots(ListSnapshotsRequest);
    get_snapshot(GetSnapshotRequest);
    delete_snapshot(DeleteSnapshotRequest);
    undelete_snapshot(UndeleteSnapshotRequest);
    diff_snapshots(DiffSnapshotsRequest);
    read_snapshot(ReadSnapshotRequest);
    rewrap_snapshot_key(RewrapSnapshotKeyRequest);
    accept_repository(AcceptRepositoryRequest);
    --
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotStream;
    verify_snapshot(VerifySnapshotRequest) -> VerifySnapshotStream;
    copy_snapshot(CopySnapshotRequest) -> CopySnapshotStream;
    clone_volume(CloneVolumeRequest);
    restore_snapshot(RestoreSnapshotRequest) -> RestoreSnapshotStream;
}
