//! The zone's API, as clients and operators use it: any member answers, and calls are retried while there is no leader.

use ashlar_proto::client::{
    CallError, CallLimits, ControlPlaneClient, FailedTry, PerMemberTimeout,
};
use ashlar_proto::connector::TcpConnector;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_types::limit::{CHUNK_BYTES_MIN, CHUNKS_AT_CREATION_MAX, GROWTH_CHUNKS_MAX};
use std::time::Duration;
use tonic::Status;

/// Deadline of a call, including its retries.
const CALL_WITHIN: Duration = Duration::from_secs(600);
/// Deadline of one attempt: the time that an attach may take. Other calls are refused sooner.
const TRY_WITHIN: Duration = Duration::from_secs(60);
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
const COPIES: u32 = 3;

#[derive(Clone)]
pub(crate) struct Api(ControlPlaneClient);

impl Api {
    /// The API through these members, `ip:port`.
    pub(crate) fn new(addresses: &[String]) -> Self {
        Self(ControlPlaneClient::at(addresses, &TcpConnector, CONNECT_WITHIN).unwrap())
    }

    async fn call<R: Rpc>(&mut self, request: R) -> Result<R::Reply, Status> {
        let limits = CallLimits { within: CALL_WITHIN, each: PerMemberTimeout::AtMost(TRY_WITHIN) };
        let may_ask_next = |failed: &FailedTry<'_>| failed.status.is_none_or(is_passing);
        match self.0.call(limits, may_ask_next, |channel| request.send(channel)).await {
            Ok(answer) => Ok(answer),
            Err(CallError::Refused(status)) => Err(status),
            Err(CallError::Unanswered { last, .. }) => panic!("no member answers: {last}"),
        }
    }

    pub(crate) async fn status(&mut self) -> v1::GetStatusResponse {
        self.call(v1::GetStatusRequest::default()).await.unwrap()
    }

    /// Reads a volume. "Not found" also counts as an answer.
    pub(crate) async fn read(&mut self, volume: &str) {
        let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
        self.call(request).await.ok();
    }

    /// Creates a volume with the given number of chunks, growing it if they cannot be created at once.
    pub(crate) async fn make(&mut self, volume: &str, chunks: u64) {
        let mut size = chunks.min(CHUNKS_AT_CREATION_MAX);
        self.create(volume, size).await;
        while size < chunks {
            size = chunks.min(size + GROWTH_CHUNKS_MAX);
            self.grow(volume, size).await.unwrap();
        }
    }

    async fn create(&mut self, volume: &str, chunks: u64) {
        let request = v1::CreateVolumeRequest {
            name: volume.to_owned(),
            size_bytes: chunks * CHUNK_BYTES_MIN,
            chunk_bytes: CHUNK_BYTES_MIN,
            copies: COPIES,
            client_token: format!("create-{volume}"),
            ..Default::default()
        };
        self.call(request).await.unwrap();
    }

    /// Grows a volume to the given number of chunks, or returns the refusal.
    pub(crate) async fn grow(&mut self, volume: &str, chunks: u64) -> Result<(), Status> {
        let request = v1::GrowVolumeRequest {
            volume: volume.to_owned(),
            size_bytes: chunks * CHUNK_BYTES_MIN,
            client_token: format!("grow-{volume}-{chunks}"),
            ..Default::default()
        };
        self.call(request).await.map(drop)
    }

    /// Attaches a volume; on return its nodes have adopted the attachment.
    pub(crate) async fn attach(&mut self, volume: &str) {
        let request = v1::AttachVolumeRequest {
            volume: volume.to_owned(),
            client_name: "trial".into(),
            client_token: format!("attach-{volume}"),
            ..Default::default()
        };
        self.call(request).await.unwrap();
    }

    pub(crate) async fn delete(&mut self, volume: &str) {
        let request = v1::DeleteVolumeRequest {
            volume: volume.to_owned(),
            force: true,
            client_token: format!("delete-{volume}"),
            ..Default::default()
        };
        self.call(request).await.unwrap();
    }

    /// The last applied entry, as the member itself reports it.
    pub(crate) async fn applied(&mut self) -> u64 {
        let consistency = v1::Consistency::Stale.into();
        let request = v1::ListMembersRequest { consistency, ..Default::default() };
        self.call(request).await.unwrap().revision.unwrap().index
    }
}

/// Whether a retry may succeed, for example because there is no leader or an earlier growth is unfinished.
fn is_passing(status: &Status) -> bool {
    ApiError::from_status(status).is_none_or(|error| match error.reason {
        Reason::IncorrectState => true,
        Reason::VolumeLimitExceeded | Reason::InsufficientVolumeCapacity => false,
        reason => reason.is_transient(),
    })
}
