//! Graceful shutdown of members.

use crate::zone::ZoneCalls;
use crate::zone::simulated::{Leaks, SimulatedZone, ZoneLayout, simulate, timed};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use std::time::Duration;
use tonic::Streaming;

/// Calls in flight may take 3 s.
const ENDS_WITHIN: Duration = Duration::from_secs(3);

async fn watch(zone: &SimulatedZone, member: u64) -> Streaming<v1::WatchVolumesResponse> {
    let ask = v1::WatchVolumesRequest::default();
    let mut news = zone.volumes(member).watch_volumes(ask).await.unwrap().into_inner();
    news.message().await.unwrap().expect("what there is");
    news
}

#[test]
fn members_end_in_order_with_streams_open_and_leave_nothing() {
    simulate(ZoneLayout::ZONE, async |zone| {
        let leader = zone.ready().await;
        // First a follower, which forwards the watch from the leader.
        let follower = zone.members().find(|id| *id != leader).unwrap();
        for id in [follower, leader] {
            let mut news = watch(&zone, id).await;
            let (took, leaks) = timed(zone.stop_member(id)).await;
            assert!(took < ENDS_WITHIN, "member {id} took {took:?}");
            assert_eq!(leaks, Leaks { tasks: 0, connections: 0 }, "member {id}");
            let end = loop {
                match news.message().await {
                    Ok(Some(_)) => {}
                    Ok(None) => panic!("the watch of member {id} ended without a status"),
                    Err(status) => break status,
                }
            };
            assert!(ApiError::from_status(&end).is_some(), "member {id}: {end:?}");
        }
    });
}
