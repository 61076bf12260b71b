//! `SnapshotService` at a member: passes each call to the member's worker, which is a process of its own.
//!
//! The calls need neither leader nor log, so each member admits and throttles them by itself.

use crate::errors::api_error;
use crate::methods::direct::{CallQueue, DirectCall};
use crate::pipeline::conventions::{admit_call, admit_read};
use crate::pipeline::{CallContext, CallTerms};
use crate::region::Gateway;
use crate::region::projects;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_proto::client::is_broken;
use ashlar_proto::deadline::DefaultDeadline;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::codegen::BoxStream;
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Response, Status};

/// Most streams of progress. One caller gets at most half of those that the others leave.
const STREAMS_MAX: usize = 128;
/// The worker refuses a larger group.
const NAMED_MAX: usize = 32;

/// How long a project may read a snapshot without another check.
const READER_TRUSTED: Duration = Duration::from_secs(30);

static WORKER: OnceLock<String> = OnceLock::new();

/// Tells the members of this process the abstract Unix socket of their worker.
#[doc(hidden)]
pub fn set_snapshot_worker(socket: &str) {
    WORKER.get_or_init(|| format!("unix:\0{socket}"));
}

#[derive(Clone, Debug)]
pub(crate) struct SnapshotProxy {
    gateway: Gateway,
    worker: Option<Channel>,
    /// The caller of each open stream.
    streams: Arc<Mutex<Vec<Weak<CallerId>>>>,
    /// When a project was last found to be allowed to read a snapshot.
    readers: Arc<Mutex<BTreeMap<(String, String), Instant>>>,
}

impl SnapshotProxy {
    pub(crate) fn new(gateway: Gateway) -> Result<Self, Error> {
        let endpoint =
            WORKER.get().map(|socket| Endpoint::from_shared(socket.clone())).transpose()?;
        Ok(Self {
            gateway,
            worker: endpoint.map(|endpoint| endpoint.connect_lazy()),
            streams: Arc::default(),
            readers: Arc::default(),
        })
    }

    /// A place for a stream, until it is dropped.
    fn stream_place(&self, caller: &CallerId) -> Result<Arc<CallerId>, Status> {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        streams.retain(|stream| stream.strong_count() > 0);
        let own =
            streams.iter().filter_map(Weak::upgrade).filter(|other| **other == *caller).count();
        if streams.len() + own >= STREAMS_MAX {
            return Err(api_error::jittered(api_error::throttled(
                "too many snapshot commands are in progress",
            ))
            .into());
        }
        let place = Arc::new(caller.clone());
        streams.push(Arc::downgrade(&place));
        Ok(place)
    }

    /// Checks that a snapshot is in the caller's project. A reader may also be restoring from it.
    async fn check_project(
        &self,
        context: &CallContext,
        snapshot: &str,
        (is_read, may_destroy): (bool, bool),
    ) -> Result<(), Status> {
        let caller = &context.principal;
        let Some(project) = caller.project() else { return Ok(()) };
        let (key, readers) = ((project.to_owned(), snapshot.to_owned()), || {
            self.readers.lock().unwrap_or_else(PoisonError::into_inner)
        });
        if is_read && readers().get(&key).is_some_and(|at| at.elapsed() < READER_TRUSTED) {
            return Ok(());
        }
        if let Some((volume, _)) = snapshot.split_once('@') {
            projects::check_volume(&self.gateway, context, volume, true).await?;
        }
        let found = self
            .call_worker(context, v1::GetSnapshotRequest { snapshot: snapshot.to_owned() })
            .await?
            .snapshot
            .unwrap_or_default();
        projects::check(
            caller,
            // A project of the same name in another installation is a stranger.
            (caller.owns(&found.volume_name) && !(may_destroy && found.foreign))
                || (is_read && projects::restores_from(&self.gateway, context, snapshot).await?),
        )?;
        if found.id == snapshot {
            let mut readers = readers();
            readers.retain(|_, at| at.elapsed() < READER_TRUSTED);
            readers.insert(key, Instant::now());
        }
        Ok(())
    }

    /// Throttles and admits a call that names these volumes and snapshots, and passes it on.
    async fn pass<R: Rpc + DirectCall>(
        &self,
        context: CallContext,
        (named, snapshots): (Vec<String>, Vec<String>),
        request: R,
    ) -> Result<R::Reply, Status> {
        let volumes =
            named.iter().cloned().chain(snapshots.iter().flat_map(|one| volume_of(one))).collect();
        let (name, is_read) = (R::NAME, matches!(R::QUEUE, CallQueue::SnapshotReads(_)));
        let call = async {
            let _turn = self.gateway.own().turn::<R>(&context, volumes).await?;
            for volume in named.iter().take(NAMED_MAX) {
                let may_be_gone = matches!(name, "ListSnapshots" | "CloneVolume");
                projects::check_volume(&self.gateway, &context, volume, may_be_gone).await?;
            }
            for snapshot in &snapshots {
                let may_destroy = matches!(name, "DeleteSnapshot" | "RewrapSnapshotKey");
                self.check_project(&context, snapshot, (is_read, may_destroy)).await?;
            }
            self.call_worker(&context, request).await
        };
        self.gateway.pipeline().meter.time(&context, (self.gateway.zone(), name), call).await
    }

    async fn call_worker<R: Rpc>(
        &self,
        context: &CallContext,
        request: R,
    ) -> Result<R::Reply, Status> {
        let known = self.gateway.own().member().members();
        let has_repository = [&known.config, &known.file_config]
            .iter()
            .any(|values| values.contains_key("snapshots.repository"));
        let Some(worker) = self.worker.clone().filter(|_| has_repository) else {
            let why = "this member has no repository: run `ashlar config set snapshots.repository LOCATION`";
            return Err(ErrorReason::NoRepository.error(why).with("configured", "false").into());
        };
        let left = context.left();
        let call = R::send_with(context.pass_on(request), DefaultDeadline(left * 2).on(worker));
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

/// Another member's worker may serve the call.
fn of_worker(status: Status) -> Status {
    match is_broken(&status) {
        true => {
            ErrorReason::ShuttingDown.error("the member's snapshot worker is restarting").into()
        }
        false => status,
    }
}

/// Each row has the volumes and the snapshots that its request names, and may hide parts of the reply from a project.
macro_rules! pass {
    (|$request:ident| $($unary:ident($unary_in:ident): $unary_names:expr $(, $confine:ident)?;)*
     -- $($long:ident($long_in:ident) $(-> $stream:ident)?: $long_names:expr;)*) => {
        #[tonic::async_trait]
        impl v1::snapshot_service_server::SnapshotService for SnapshotProxy {
            $(async fn $unary(&self, request: Request<v1::$unary_in>) -> Result<Response<<v1::$unary_in as Rpc>::Reply>, Status> {
                let route = |context: CallContext, $request: v1::$unary_in| async move {
                    self.pass(context.clone(), $unary_names, $request).await$(.map(|reply| $confine(&context, reply)))?
                };
                self.gateway.pipeline().run(CallTerms::of::<v1::$unary_in>(), request, admit_read, route).await
            })*
            $($(type $stream = BoxStream<v1::SnapshotProgress>;)?
            async fn $long(&self, request: Request<v1::$long_in>) -> Result<Response<BoxStream<v1::SnapshotProgress>>, Status> {
                let route = |context: CallContext, $request: v1::$long_in| async move {
                    let place = self.stream_place(&context.caller)?;
                    let stream = self.pass(context, $long_names, $request).await?.map(move |message| {
                        let _held = &place;
                        message.map_err(of_worker)
                    });
                    Ok(Box::pin(stream) as BoxStream<v1::SnapshotProgress>)
                };
                let admit = |metadata: &_, request: &v1::$long_in| admit_call(metadata, Some(&request.client_token), CallClass::Change);
                self.gateway.pipeline().run(CallTerms::of::<v1::$long_in>(), request, admit, route).await
            })*
        }
    };
}

/// The volume of a snapshot that is named `VOLUME@NAME`, or by its id.
fn volume_of(snapshot: &str) -> Vec<String> {
    let of_id = || Some(format!("vol-{}", snapshot.strip_prefix("snap-")?.rsplit_once('-')?.0));
    snapshot
        .split_once('@')
        .map(|(volume, _)| volume.to_owned())
        .or_else(of_id)
        .into_iter()
        .collect()
}

fn given(names: &[&String]) -> Vec<String> {
    names.iter().filter(|name| !name.is_empty()).map(|name| (*name).clone()).collect()
}

fn only(snapshot: &str) -> (Vec<String>, Vec<String>) {
    (Vec::new(), vec![snapshot.to_owned()])
}

fn of_project(
    context: &CallContext,
    mut list: v1::ListSnapshotsResponse,
) -> v1::ListSnapshotsResponse {
    list.snapshots.retain(|snapshot| context.principal.owns(&snapshot.volume_name));
    list.damaged.retain(|_| context.principal.project().is_none());
    list
}

pass! { |request|
    list_snapshots(ListSnapshotsRequest): (given(&[&request.volume]), Vec::new()), of_project;
    get_snapshot(GetSnapshotRequest): only(&request.snapshot);
    delete_snapshot(DeleteSnapshotRequest): only(&request.snapshot);
    undelete_snapshot(UndeleteSnapshotRequest): only(&request.snapshot);
    diff_snapshots(DiffSnapshotsRequest): (Vec::new(), given(&[&request.snapshot, &request.base]));
    read_snapshot(ReadSnapshotRequest): only(&request.snapshot);
    rewrap_snapshot_key(RewrapSnapshotKeyRequest): only(&request.snapshot);
    accept_repository(AcceptRepositoryRequest): (Vec::new(), Vec::new());
    --
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotStream: (request.volumes.clone(), Vec::new());
    verify_snapshot(VerifySnapshotRequest) -> VerifySnapshotStream: only(&request.snapshot);
    copy_snapshot(CopySnapshotRequest) -> CopySnapshotStream: only(&request.snapshot);
    clone_volume(CloneVolumeRequest): (vec![request.volume.clone(), request.name.clone()], Vec::new());
    restore_snapshot(RestoreSnapshotRequest) -> RestoreSnapshotStream: (vec![request.name.clone()], vec![request.snapshot.clone()]);
}
