//! The control plane's API, as a program uses it.

use std::ops::Range;
use std::time::Duration;

use ashlar_proto::client::{CallLimits, ControlPlaneClient, FailedTry, PerMemberTimeout};
use ashlar_proto::connector::TcpConnector;
use ashlar_proto::reason::ApiError;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_types::limit::CHUNK_BYTES_MIN;
use futures::StreamExt;
use tokio::time::{sleep, timeout};

use super::within;

const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// How long one member may take for a call, before the next one is tried.
const TRY_WITHIN: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// Number of concurrent calls that create volumes.
const CREATORS: usize = 32;

/// Runs a client's work.
pub(crate) fn run<T>(client: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(client)
}

/// A control-plane client that keeps its connection and retries transient failures.
#[derive(Clone)]
pub(crate) struct Api(ControlPlaneClient);

impl Api {
    /// Must be called from within [`run`].
    pub(crate) fn new(members: &[String]) -> Self {
        Self(ControlPlaneClient::at(members, &TcpConnector, CONNECT_WITHIN).unwrap())
    }

    async fn call<R: Rpc>(&mut self, request: R) -> R::Reply {
        let limits = CallLimits { within: within(), each: PerMemberTimeout::AtMost(TRY_WITHIN) };
        let may_ask_next = |failed: &FailedTry<'_>| {
            let error = failed.status.and_then(ApiError::from_status);
            error.is_none_or(|error| error.reason.is_transient())
        };
        self.0.call(limits, may_ask_next, |channel| request.send(channel)).await.unwrap()
    }

    pub(crate) async fn status(&mut self) -> v1::GetStatusResponse {
        self.call(v1::GetStatusRequest::default()).await
    }

    /// Creates a volume with this many chunks.
    pub(super) async fn create(&mut self, volume: &str, chunks: u64) {
        let request = v1::CreateVolumeRequest {
            name: volume.to_owned(),
            size_bytes: chunks * CHUNK_BYTES_MIN,
            client_token: format!("create-{volume}"),
            ..Default::default()
        };
        self.call(request).await;
    }

    /// Creates volumes of one chunk, several at a time.
    pub(super) async fn create_many(&self, numbers: Range<u64>) {
        let create = async |number| self.clone().create(&format!("other-{number}"), 1).await;
        futures::stream::iter(numbers).for_each_concurrent(CREATORS, create).await;
    }

    pub(super) async fn get(&mut self, volume: &str) -> v1::GetVolumeResponse {
        let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
        self.call(request).await
    }

    /// The first page of the list of volumes.
    pub(super) async fn list(&mut self, page_size: u32) -> v1::ListVolumesResponse {
        let request = v1::ListVolumesRequest { page_size, ..Default::default() };
        self.call(request).await
    }

    /// Returns once the status meets a condition. Polls rarely, to keep the load on the leader low.
    pub(super) async fn until(
        &mut self,
        what: &str,
        shows: impl Fn(&v1::GetStatusResponse) -> bool,
    ) {
        let asked = async {
            while !shows(&self.status().await) {
                sleep(POLL_EVERY).await;
            }
        };
        assert!(timeout(within(), asked).await.is_ok(), "waited in vain for {what}");
    }

    /// Returns when all chunks of a new volume serve.
    pub(super) async fn until_available(&mut self, volume: &str) {
        let asked = async {
            while self.get(volume).await.volume.unwrap().state() == v1::VolumeState::Creating {
                sleep(POLL_EVERY / 10).await;
            }
        };
        assert!(timeout(within(), asked).await.is_ok(), "{volume} does not serve");
    }

    pub(super) async fn delete(&mut self, volume: &str) {
        let request = v1::DeleteVolumeRequest {
            volume: volume.to_owned(),
            client_token: format!("delete-{volume}"),
            ..Default::default()
        };
        self.call(request).await;
    }
}

/// Whether all nodes are up and no chunk lacks a replica.
pub(super) fn is_whole(status: &v1::GetStatusResponse) -> bool {
    let chunks = status.chunks.unwrap_or_default();
    chunks.whole == chunks.total
        && status.nodes.iter().all(|node| node.state() == v1::NodeState::Up)
}
