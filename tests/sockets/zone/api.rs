//! The gRPC calls that tests make to a zone, on either kind of network.

use crate::wait::awaited;
use ashlar_proto::GRPC_MESSAGE_BYTES_MAX;
use ashlar_proto::deadline::{BoundedChannel, DefaultDeadline};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_proto::v1::cluster_service_client::ClusterServiceClient;
use ashlar_proto::v1::volume_service_client::VolumeServiceClient;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// The typed reason of a refusal.
pub(crate) fn reason<T: std::fmt::Debug>(result: Result<Response<T>, Status>) -> Reason {
    let status = result.unwrap_err();
    ApiError::from_status(&status).unwrap_or_else(|| panic!("untyped: {status:?}")).reason
}

pub(crate) trait ZoneCalls {
    /// Default deadline of calls.
    const CALL_WITHIN: Duration;

    /// The members that may answer.
    fn members(&self) -> impl Iterator<Item = u64>;

    /// A new connection to one member.
    fn channel(&self, member: u64) -> Channel;

    fn volumes(&self, member: u64) -> VolumeServiceClient<BoundedChannel> {
        self.volumes_within(member, Self::CALL_WITHIN)
    }

    fn volumes_within(&self, member: u64, within: Duration) -> VolumeServiceClient<BoundedChannel> {
        VolumeServiceClient::new(DefaultDeadline(within).on(self.channel(member)))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }

    fn cluster(&self, member: u64) -> ClusterServiceClient<BoundedChannel> {
        ClusterServiceClient::new(DefaultDeadline(Self::CALL_WITHIN).on(self.channel(member)))
    }

    /// The zone as its leader sees it, from the first member that has an answer.
    async fn status(&self) -> v1::GetStatusResponse {
        awaited("a status", async || {
            for member in self.members() {
                let asked = self.cluster(member).get_status(v1::GetStatusRequest::default()).await;
                if let Ok(status) = asked {
                    return Some(status.into_inner());
                }
            }
            None
        })
        .await
    }
}
