//! Peers that exceed message size limits.

use super::calls::create;
use crate::zone::ZoneCalls;
use crate::zone::simulated::{SimulatedZone, TESTER, ZoneLayout, simulate};
use ashlar_proto::GRPC_MESSAGE_BYTES_MAX;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_proto::v1::node_service_client::NodeServiceClient;
use ashlar_proto::v1::raft_service_client::RaftServiceClient;
use ashlar_zone_raft::PAYLOAD_VERSION;
use tokio_stream::iter;
use tonic::{Code, Status};

/// Poses as another member and sends one part of a message with the given total size.
async fn claim(zone: &SimulatedZone, to: u64, total: u64) -> Status {
    let part = v1::MessagePart { offset: 0, total, data: vec![0; 1_024].into() };
    let envelope = v1::RaftEnvelope {
        version: PAYLOAD_VERSION,
        zone: "a".into(),
        from: to % 3 + 1,
        to,
        part: Some(part),
        ..Default::default()
    };
    RaftServiceClient::new(zone.channel(to)).exchange(iter([envelope])).await.unwrap_err()
}

/// A node whose first message exceeds the size limit.
async fn register_oversized(zone: &SimulatedZone, to: u64) -> Status {
    let registration =
        v1::Registration { rack: "r".repeat(GRPC_MESSAGE_BYTES_MAX), ..Default::default() };
    let message = Some(v1::node_up::Message::Registration(registration));
    let mut node = NodeServiceClient::new(zone.channel(to));
    node.session(iter([v1::NodeUp { message }])).await.unwrap_err()
}

#[test]
fn what_lies_beyond_limits_ends_its_own_stream_and_no_other() {
    simulate(ZoneLayout::ZONE, async |zone| {
        let leader = zone.ready().await;
        let refused = claim(&zone, leader, u64::MAX).await;
        assert_eq!(ApiError::from_status(&refused).unwrap().reason, Reason::InvalidParameter);
        assert_eq!(register_oversized(&zone, leader).await.code(), Code::OutOfRange);
        let long = "x".repeat(8 << 20);
        assert_eq!(create(&zone, leader, &long).await.unwrap_err().code(), Code::OutOfRange);
        // Nodes and members are unaffected.
        assert_eq!(zone.ready().await, leader);
        let gone = async || (zone.connections(leader, TESTER) == 0).then_some(());
        zone.until("nothing of it is left", gone).await;
    });
}
