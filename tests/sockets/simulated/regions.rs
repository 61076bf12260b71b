//! Another zone that falls silent.

use super::calls::create;
use crate::zone::ZoneCalls;
use crate::zone::simulated::{
    CALL_WITHIN, OTHER_ZONE, SimulatedZone, ZoneLayout, member, simulate, timed,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use futures::future::join_all;
use std::time::Duration;

/// Zones missing from a list of all volumes.
async fn missing(zone: &SimulatedZone, asked: u64) -> Option<Vec<String>> {
    let ask = v1::ListVolumesRequest::default();
    let list = zone.volumes(asked).list_volumes(ask).await.ok()?.into_inner();
    Some(list.unreachable_zones.into_iter().map(|zone| zone.zone).collect())
}

#[test]
fn a_silent_zone_is_named_in_time_and_costs_the_own_one_nothing() {
    simulate(ZoneLayout { other_zone: true, ..ZoneLayout::ZONE }, async |zone| {
        zone.ready().await;
        let whole = async || missing(&zone, 1).await.filter(Vec::is_empty);
        zone.until("both zones answer", whole).await;
        for id in zone.members() {
            zone.silence(OTHER_ZONE, &member(id));
        }
        let ask = async |number: usize| {
            let volume = format!("vol-b-{number:032x}");
            let ask = v1::GetVolumeRequest { volume, ..Default::default() };
            let (took, ended) = timed(zone.volumes(1).get_volume(ask)).await;
            assert!(took <= CALL_WITHIN, "call {number} took {took:?}");
            assert!(ApiError::from_status(&ended.unwrap_err()).is_some());
        };
        let own = async {
            let (took, made) = timed(create(&zone, 1, "own")).await;
            assert!(made.is_ok() && took < Duration::from_millis(500), "{made:?} took {took:?}");
            let (took, missing) = timed(missing(&zone, 1)).await;
            assert_eq!(missing.unwrap(), ["b"]);
            assert!(took < Duration::from_millis(1_500), "the list took {took:?}");
        };
        futures::join!(join_all((0..100).map(ask)), own);
        for id in zone.members() {
            zone.reconnect(OTHER_ZONE, &member(id));
        }
        zone.until("both zones answer again", whole).await;
    });
}
