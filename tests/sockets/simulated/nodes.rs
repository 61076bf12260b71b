//! Nodes whose streams break silently.

use super::calls::create;
use crate::zone::ZoneCalls;
use crate::zone::simulated::{LOST_QUORUM, ZoneLayout, member, node, simulate, timed};
use ashlar_proto::v1;
use std::time::Duration;

/// A silent peer is pinged after 2 s, and dropped after another 2 s.
const NOTICED_WITHIN: Duration = Duration::from_secs(6);

#[test]
fn nodes_find_the_next_leader_when_theirs_falls_silent() {
    simulate(ZoneLayout::ZONE, async |zone| {
        let former = zone.ready().await;
        zone.expect(LOST_QUORUM);
        zone.isolate(former);
        let (took, next) = timed(zone.ready()).await;
        assert_ne!(next, former);
        assert!(took < Duration::from_secs(10), "it took {took:?}");
        // The former leader's delayed messages arrive now.
        zone.rejoin(former);
        let ended = async || (zone.connections(former, &node(1)) == 0).then_some(());
        zone.until("the former stream has ended", ended).await;
        let volume = create(&zone, next, "made-by-the-next-one").await.unwrap();
        zone.until("all nodes have adopted it", async || {
            let ask = v1::GetVolumeRequest { volume: volume.clone(), ..Default::default() };
            let volume = zone.volumes(former).get_volume(ask).await.ok()?.into_inner().volume;
            (volume?.state() == v1::VolumeState::Available).then_some(())
        })
        .await;
    });
}

#[test]
fn a_node_that_vanishes_leaves_no_stream_behind() {
    simulate(ZoneLayout::ZONE, async |zone| {
        let leader = zone.ready().await;
        assert_eq!(zone.connections(leader, &node(1)), 1);
        // A host that loses power just goes silent.
        zone.silence(&member(leader), &node(1));
        zone.kill(node(1)).await;
        let gone = zone.until("its stream has ended", async || {
            (zone.connections(leader, &node(1)) == 0).then_some(())
        });
        let (took, ()) = timed(gone).await;
        assert!(took < NOTICED_WITHIN, "it took {took:?}");
    });
}
