//! A caller with a name and a connection of its own, so that the zone tells it from the others in this process.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use ashlar_client::volume::client_token;
use ashlar_proto::address::Address;
use ashlar_proto::caller::CALLER_HEADER;
use ashlar_proto::client::{is_broken, root_cause};
use ashlar_proto::connector::transport;
use ashlar_proto::deadline::DefaultDeadline;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::rpc::Rpc;
use ashlar_proto::{GRPC_MESSAGE_BYTES_MAX, v1};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// The deadline of a call, as in the CLI.
const CALL_WITHIN: Duration = Duration::from_secs(10);
/// How long a call that is not measured is retried.
const RETRIED_FOR: Duration = Duration::from_secs(120);
pub(super) const RETRIES: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(100), max: Duration::from_secs(1) };
/// Calls in flight while a zone is filled or emptied.
pub(super) const AT_ONCE: usize = 32;
/// So small that thousands fit into any zone.
const VOLUME_BYTES: u64 = 1 << 20;

/// A zone, and the members through which it is called. They may belong to another zone.
#[derive(Clone, Debug)]
pub struct ZoneTarget {
    /// Its name.
    pub zone: String,
    /// Addresses of the members.
    pub endpoints: Vec<String>,
}

/// Calls one member.
#[derive(Clone, Debug)]
pub struct NamedCaller {
    pub(super) zone: String,
    name: AsciiMetadataValue,
    channel: Channel,
}

impl NamedCaller {
    /// Callers with consecutive numbers call different members. Call it within a tokio runtime.
    ///
    /// # Errors
    /// If there is no valid address, or the name is not ASCII.
    pub fn new(target: &ZoneTarget, name: &str, number: usize) -> anyhow::Result<Self> {
        let address =
            target.endpoints.iter().cycle().nth(number).context("the zone has no member")?;
        let channel =
            transport().way(&Address::new(address).endpoint()?.connect_timeout(CALL_WITHIN));
        Ok(Self { zone: target.zone.clone(), name: name.parse()?, channel })
    }

    fn named<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(CALLER_HEADER, self.name.clone());
        request
    }

    /// Makes a call without retries.
    ///
    /// # Errors
    /// If it is refused, or takes ten seconds.
    pub async fn once<R: Rpc>(&self, request: R) -> Result<R::Reply, Status> {
        in_time(R::send_with(
            self.named(request),
            DefaultDeadline(CALL_WITHIN).on(self.channel.clone()),
        ))
        .await
    }

    /// Skips the fields of the reply: decoding a large one costs more than the zone spends on it.
    async fn undecoded(
        &self,
        path: &'static str,
        request: impl prost::Message + 'static,
    ) -> Result<(), Status> {
        let client =
            tonic::client::Grpc::new(DefaultDeadline(CALL_WITHIN).on(self.channel.clone()));
        let mut client = client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        in_time(async {
            client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let codec = tonic_prost::ProstCodec::default();
            client.unary(self.named(request), PathAndQuery::from_static(path), codec).await
        })
        .await
    }

    pub(super) async fn list_page(&self) -> Result<(), Status> {
        let request = v1::ListVolumesRequest {
            page_size: 1_000,
            zone: self.zone.clone(),
            ..Default::default()
        };
        self.undecoded("/ashlar.v1.VolumeService/ListVolumes", request).await
    }

    pub(super) async fn poll_status(&self) -> Result<(), Status> {
        let request = v1::GetStatusRequest { zone: self.zone.clone(), ..Default::default() };
        self.undecoded("/ashlar.v1.ClusterService/GetStatus", request).await
    }

    /// Makes a call, and retries it while the zone is busy.
    ///
    /// # Errors
    /// If it is refused for another reason, or for two minutes.
    pub async fn retrying<R: Rpc>(&self, request: R) -> anyhow::Result<R::Reply> {
        let (began, mut backoff) = (Instant::now(), Backoff::new(RETRIES));
        loop {
            let status = match self.once(request.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(status) => status,
            };
            let wait = shed_for(&status)
                .or_else(|| is_unanswered(&status).then(|| backoff.next_wait(rand::random())));
            let wait = wait.filter(|wait| began.elapsed().saturating_add(*wait) < RETRIED_FOR);
            sleep(wait.ok_or_else(|| anyhow!(root_cause(&status)))?).await;
        }
    }

    pub(super) async fn status(&self) -> anyhow::Result<v1::GetStatusResponse> {
        self.retrying(v1::GetStatusRequest { zone: self.zone.clone(), ..Default::default() }).await
    }

    /// The request for a small volume.
    #[must_use]
    pub fn create_request(&self, name: String) -> v1::CreateVolumeRequest {
        let (zone, client_token) = (self.zone.clone(), client_token());
        v1::CreateVolumeRequest {
            name,
            size_bytes: VOLUME_BYTES,
            zone,
            client_token,
            ..Default::default()
        }
    }

    /// The request to delete a volume, even if it is attached.
    #[must_use]
    pub fn delete_request(volume: String) -> v1::DeleteVolumeRequest {
        v1::DeleteVolumeRequest {
            volume,
            force: true,
            client_token: client_token(),
            dry_run: false,
            purge: false,
        }
    }

    /// Deletes the volumes whose names have this prefix.
    pub(super) async fn delete_all(&self, prefix: &str) -> anyhow::Result<()> {
        loop {
            let mut volumes = self.status().await?.volumes;
            volumes.retain(|volume| volume.name.starts_with(prefix));
            if volumes.is_empty() {
                return Ok(());
            }
            let deletes =
                stream::iter(volumes).map(|volume| self.retrying(Self::delete_request(volume.id)));
            deletes.buffer_unordered(AT_ONCE).map_ok(drop).try_collect::<()>().await?;
        }
    }
}

async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let answer = timeout(CALL_WITHIN, call).await;
    answer.map_err(|_| Status::deadline_exceeded("no answer in time"))?.map(Response::into_inner)
}

/// The retry-after, if the call was shed.
pub(super) fn shed_for(status: &Status) -> Option<Duration> {
    let error = ApiError::from_status(status)?;
    matches!(error.reason, Reason::Throttled | Reason::ZoneShedding)
        .then(|| error.retry_after.unwrap_or(RETRIES.first))
}

pub(super) fn is_unanswered(status: &Status) -> bool {
    is_broken(status)
        || matches!(
            status.code(),
            Code::Unavailable | Code::Cancelled | Code::Unknown | Code::DeadlineExceeded
        )
}
