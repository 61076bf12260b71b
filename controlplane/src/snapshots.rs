//! `SnapshotService` at a member: passes each call to the member's worker, which is a process of its own.
//!
//! The calls need neither leader nor log, so they have their own limits: a slow repository takes no place from others.

use crate::conventions::{admit_call, admit_read};
use crate::errors::api_error;
use crate::methods::Permission;
use crate::pipeline::{self, CallContext};
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_proto::client::is_broken;
use ashlar_proto::deadline::DefaultDeadline;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Response, Status};

/// Most calls at the worker, of reads and of all others. Further ones wait for half of their time.
const CALLS_MAX: usize = 16;
/// Most streams of progress.
const STREAMS_MAX: usize = 128;
/// Most calls that wait.
const WAITING_MAX: usize = 1_024;

static WORKER: OnceLock<String> = OnceLock::new();

/// Tells the members of this process the abstract Unix socket of their worker.
#[doc(hidden)]
pub fn set_snapshot_worker(socket: &str) {
    WORKER.get_or_init(|| format!("unix:\0{socket}"));
}

#[derive(Debug)]
pub(crate) struct SnapshotProxy {
    worker: Option<Channel>,
    waiting: Semaphore,
    /// Attached volumes wait for these.
    reads: Semaphore,
    others: Semaphore,
    streams: Arc<Semaphore>,
}

impl SnapshotProxy {
    pub(crate) fn new() -> Result<Self, Error> {
        let endpoint =
            WORKER.get().map(|socket| Endpoint::from_shared(socket.clone())).transpose()?;
        Ok(Self {
            worker: endpoint.map(|endpoint| endpoint.connect_lazy()),
            waiting: Semaphore::new(WAITING_MAX),
            reads: Semaphore::new(CALLS_MAX),
            others: Semaphore::new(CALLS_MAX),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        })
    }

    async fn pass<R: Rpc>(
        &self,
        places: &Semaphore,
        context: CallContext,
        request: R,
    ) -> Result<R::Reply, Status> {
        let Some(worker) = self.worker.clone() else {
            let why = "this member has no repository: set `snapshots.repository` on all members, and restart them";
            return Err(ErrorReason::NoRepository.error(why).into());
        };
        let waiting = self.waiting.try_acquire().map_err(|_| busy())?;
        let _place = timeout(context.left() / 2, places.acquire()).await.map_err(|_| busy())?;
        drop(waiting);
        let left = context.left();
        let call = R::send_with(Request::new(request), DefaultDeadline(left * 2).on(worker));
        match timeout(left, call).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(of_worker(status)),
            Err(_) => {
                let why = format!(
                    "the repository or the snapshot worker did not answer in {left:.1?}; see `ashlar health`"
                );
                Err(ErrorReason::DeadlineExceeded.error(why).into())
            }
        }
    }
}

fn busy() -> Status {
    let jitter = Duration::from_millis(
        ashlar_env::rng::Rng::next_u64(&mut ashlar_env::rng::SeededRng::system()) % 500,
    );
    api_error::throttled("the snapshot worker is busy")
        .retry_after(Duration::from_millis(250) + jitter)
        .into()
}

/// Another member's worker may serve the call.
fn of_worker(status: Status) -> Status {
    match is_broken(&status) {
        true => {
            ErrorReason::ShuttingDown.error("the member's snapshot worker is restarting").into()
        }
        false => status,
    }
}

macro_rules! pass {
    ($($unary:ident($unary_in:ident): $unary_needs:ident, $places:ident;)*
     -- $($long:ident($long_in:ident) -> $stream:ident: $long_needs:ident;)*) => {
        #[tonic::async_trait]
        impl v1::snapshot_service_server::SnapshotService for SnapshotProxy {
            $(async fn $unary(&self, request: Request<v1::$unary_in>) -> Result<Response<<v1::$unary_in as Rpc>::Reply>, Status> {
                let route = |context, request| self.pass(&self.$places, context, request);
                pipeline::run(stringify!($unary), Permission::$unary_needs, request, admit_read, route).await
            })*
            $(type $stream = Pin<Box<dyn Stream<Item = Result<v1::SnapshotProgress, Status>> + Send>>;
            async fn $long(&self, request: Request<v1::$long_in>) -> Result<Response<Self::$stream>, Status> {
                let route = |context, request: v1::$long_in| async move {
                    let place = Arc::clone(&self.streams).try_acquire_owned().map_err(|_| busy())?;
                    let stream = self.pass(&self.others, context, request).await?.map(move |message| {
                        let _held = &place;
                        message.map_err(of_worker)
                    });
                    Ok(Box::pin(stream) as Self::$stream)
                };
                let admit = |metadata: &_, request: &v1::$long_in| admit_call(metadata, Some(&request.client_token), CallClass::Change);
                pipeline::run(stringify!($long), Permission::$long_needs, request, admit, route).await
            })*
        }
    };
}

pass! {
    list_snapshots(ListSnapshotsRequest): View, others;
    get_snapshot(GetSnapshotRequest): View, others;
    delete_snapshot(DeleteSnapshotRequest): Provision, others;
    undelete_snapshot(UndeleteSnapshotRequest): Provision, others;
    diff_snapshots(DiffSnapshotsRequest): Attach, reads;
    read_snapshot(ReadSnapshotRequest): Attach, reads;
    --
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotStream: Provision;
    verify_snapshot(VerifySnapshotRequest) -> VerifySnapshotStream: Provision;
    copy_snapshot(CopySnapshotRequest) -> CopySnapshotStream: Provision;
    restore_snapshot(RestoreSnapshotRequest) -> RestoreSnapshotStream: Provision;
}
