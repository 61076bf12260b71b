//! Client calls while members fail and return.

use crate::zone::ZoneCalls;
use crate::zone::simulated::{LOST_QUORUM, SimulatedZone, ZoneLayout, simulate, timed};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use futures::future::{join, join_all};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Status;

const MIB: u64 = 1 << 20;

/// An unnamed volume: only the client token keeps a repeated call from creating a second one.
fn volume(token: &str, chunks: u64) -> v1::CreateVolumeRequest {
    v1::CreateVolumeRequest {
        size_bytes: chunks * MIB,
        chunk_bytes: MIB,
        client_token: token.to_owned(),
        zone: "a".to_owned(),
        ..Default::default()
    }
}

/// Creates a volume through a member.
pub(crate) async fn create(
    zone: &SimulatedZone,
    member: u64,
    token: &str,
) -> Result<String, Status> {
    create_of(zone, member, token, 1).await
}

/// Likewise, with the given number of chunks.
pub(crate) async fn create_of(
    zone: &SimulatedZone,
    member: u64,
    token: &str,
    chunks: u64,
) -> Result<String, Status> {
    let made = zone.volumes(member).create_volume(volume(token, chunks)).await?.into_inner();
    Ok(made.volume.expect("the volume that was made").id)
}

#[test]
fn a_call_ends_in_time_and_counts_once_though_the_leader_is_isolated() {
    simulate(ZoneLayout::ZONE, async |zone| {
        let leader = zone.ready().await;
        let call = async |number: u64| {
            sleep(Duration::from_millis(50 * number)).await;
            let (token, within) = (number.to_string(), Duration::from_secs(number % 4 + 1));
            let mut member = zone.volumes_within(number % 3 + 1, within);
            let (took, ended) = timed(member.create_volume(volume(&token, 1))).await;
            assert!(took <= within, "call {number} took {took:?}");
            if let Err(status) = ended {
                assert!(ApiError::from_status(&status).is_some(), "call {number}: {status:?}");
            }
            token
        };
        let isolated = async {
            sleep(Duration::from_millis(700)).await;
            zone.isolate(leader);
        };
        zone.expect(LOST_QUORUM);
        let (tokens, ()) = join(join_all((0..40).map(call)), isolated).await;
        zone.rejoin(leader);
        for token in &tokens {
            zone.until("the call is answered", async || create(&zone, 1, token).await.ok()).await;
        }
        assert_eq!(zone.status().await.volumes.len(), tokens.len());
    });
}
