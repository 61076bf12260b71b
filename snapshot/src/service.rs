//! The calls of `SnapshotService`. A worker serves them to its member; the command line can also make them directly.

use crate::operations::{self, NewOperation};
use crate::repository::catalog::AT_ONCE;
use crate::repository::find::volume_of;
use crate::repository::reader::SnapshotReader;
use crate::repository::{BLOCK_BYTES, READ_BYTES_MAX};
use crate::{SnapshotError, SnapshotWorker, access, restore, take, unix_millis};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};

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
    pub(crate) async fn open(&self, reference: &str) -> Result<SnapshotReader, SnapshotError> {
        let repository = self.repository().await?;
        let (volume, entry) = repository.find(reference).await?;
        SnapshotReader::open(&repository, volume, &entry).await
    }

    /// The same for a series of calls. Only an id always means the same snapshot.
    async fn reader(&self, reference: &str) -> Result<Arc<SnapshotReader>, SnapshotError> {
        match volume_of(reference) {
            Some(_) => self.readers.get(reference.to_owned(), self.open(reference)).await,
            None => self.open(reference).await.map(Arc::new),
        }
    }

    /// Readers hold no pin. Objects that are missing after a purge are no damage.
    pub(crate) async fn unless_purged<T>(
        &self,
        reference: &str,
        read: Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        if matches!(read, Err(SnapshotError::Damaged(_)))
            && let Err(gone @ SnapshotError::Refused(ErrorReason::SnapshotNotFound, _)) =
                self.repository().await?.find(reference).await
        {
            return Err(SnapshotError::Refused(
                gone.reason(),
                format!("{reference} was purged while it was read"),
            ));
        }
        read
    }

    pub(crate) async fn describe(&self, reference: &str) -> Result<v1::Snapshot, SnapshotError> {
        let repository = self.repository().await?;
        let (volume, entry) = repository.find(reference).await?;
        let doubts = repository.manifest(volume, &entry).await?.doubts;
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
        let subject = access.volumes.into_iter().take(8).map(name).collect::<Vec<_>>().join(" ");
        let new = NewOperation::new(operations::CREATE, subject, &self, &self.client_token);
        worker.follow(NewOperation { zone: access.zone, ..new }, None).await
    }
}

impl LongCall for v1::VerifySnapshotRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        self.snapshot = worker.repository().await?.find(&self.snapshot).await?.1.snapshot.id;
        let new =
            NewOperation::new(operations::VERIFY, self.snapshot.clone(), &self, &self.client_token);
        if self.dry_run { Ok(validated()) } else { worker.follow(new, None).await }
    }
}

impl LongCall for v1::CopySnapshotRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        let (volume, entry) = worker.repository().await?.find(&self.snapshot).await?;
        worker.copy_target(&self.to)?;
        self.snapshot = entry.snapshot.id;
        let new = NewOperation::new(
            operations::COPY,
            format!("{volume} to {}", self.to),
            &self,
            &self.client_token,
        );
        if self.dry_run { Ok(validated()) } else { worker.follow(new, None).await }
    }
}

impl LongCall for v1::RestoreSnapshotRequest {
    async fn serve(
        mut self,
        worker: &Arc<SnapshotWorker>,
    ) -> Result<ProgressStream, SnapshotError> {
        let control = worker.control("a restore")?;
        let (_, entry) = worker.repository().await?.find(&self.snapshot).await?;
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
            let creation = restore::creation(&self, &entry.snapshot, &self.client_token);
            return control
                .call(&v1::CreateVolumeRequest { dry_run: true, ..creation })
                .await
                .map(|_| validated());
        }
        self.snapshot.clone_from(id);
        let until = (!std::mem::take(&mut self.wait)).then_some("fill");
        // With the token, no restore waits for another.
        let subject = format!("{} from {id} ({})", self.name, self.client_token);
        let new = NewOperation::new(operations::RESTORE, subject, &self, &self.client_token);
        worker.follow(NewOperation { zone: self.zone, ..new }, until).await
    }
}

/// The answer to a dry run.
fn validated() -> ProgressStream {
    let done = v1::SnapshotProgress { phase: "done".to_owned(), ..Default::default() };
    futures::stream::iter([Ok(done)]).boxed()
}

impl UnaryCall for v1::ListSnapshotsRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        worker.repository().await?.list(&self).await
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
        if self.snapshot.ends_with("@latest") || (self.force && !self.purge) {
            return Err(SnapshotError::invalid(
                "delete a snapshot by its id or name; `force` needs `purge`",
            ));
        }
        let repository = worker.repository().await?;
        let (volume, entry) = repository.find(&self.snapshot).await?;
        let keep_millis = u64::from(worker.settings.recycle_hours) * 3_600_000;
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
        let snapshot = Some(deleted.await?);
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
        let (volume, entry) = repository.find(&self.snapshot).await?;
        let snapshot =
            repository.update(volume, |catalog| catalog.undelete(&entry.snapshot.id)).await?;
        Ok(v1::GetSnapshotResponse { snapshot: Some(snapshot) })
    }
}

impl UnaryCall for v1::DiffSnapshotsRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
        let base = match self.base.as_str() {
            "" => None,
            base => Some(worker.reader(base).await?),
        };
        let page = worker
            .reader(&self.snapshot)
            .await?
            .diff(base.as_deref(), self.offset, self.coarse)
            .await;
        worker.unless_purged(&self.snapshot, page).await
    }
}

impl UnaryCall for v1::ReadSnapshotRequest {
    async fn serve(self, worker: &Arc<SnapshotWorker>) -> Result<Self::Reply, SnapshotError> {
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
        let data = worker
            .unless_purged(&self.snapshot, reader.read(offset..offset + length).await)
            .await?;
        Ok(v1::ReadSnapshotResponse { data: data.unwrap_or_default() })
    }
}

/// The worker as a gRPC service.
pub(crate) struct WorkerService(pub(crate) Arc<SnapshotWorker>);

macro_rules! serve {
    ($($unary:ident($unary_in:ident);)* -- $($long:ident($long_in:ident) -> $stream:ident;)*) => {
        #[tonic::async_trait]
        impl v1::snapshot_service_server::SnapshotService for WorkerService {
            $(async fn $unary(&self, request: Request<v1::$unary_in>) -> Result<Response<<v1::$unary_in as Rpc>::Reply>, Status> {
                let reply = request.into_inner().serve(&self.0).await;
                Ok(Response::new(reply.inspect_err(|error| self.0.note(error))?))
            })*
            $(type $stream = BoxStream<'static, Result<v1::SnapshotProgress, Status>>;
            async fn $long(&self, request: Request<v1::$long_in>) -> Result<Response<Self::$stream>, Status> {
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
    --
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotStream;
    verify_snapshot(VerifySnapshotRequest) -> VerifySnapshotStream;
    copy_snapshot(CopySnapshotRequest) -> CopySnapshotStream;
    restore_snapshot(RestoreSnapshotRequest) -> RestoreSnapshotStream;
}
