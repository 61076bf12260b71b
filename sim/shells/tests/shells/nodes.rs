//! Nodes whose streams break silently.

use crate::calls::create;
use crate::play::play;
use crate::stage::{Cast, LEFT_ALONE, member, node, timed};
use ashlar_proto::v1;
use std::time::Duration;

/// A silent peer is pinged after 2 s, and dropped after another 2 s.
const NOTICED_WITHIN: Duration = Duration::from_secs(6);

#[test]
fn nodes_find_the_next_leader_when_theirs_falls_silent() {
    play(Cast::ZONE, async |stage| {
        let former = stage.ready().await;
        stage.expect(LEFT_ALONE);
        stage.isolate(former);
        let (took, next) = timed(stage.ready()).await;
        assert_ne!(next, former);
        assert!(took < Duration::from_secs(10), "it took {took:?}");
        // The former leader's delayed messages arrive now.
        stage.rejoin(former);
        let ended = async || (stage.connections(former, &node(1)) == 0).then_some(());
        stage.until("the former stream has ended", ended).await;
        let volume = create(&stage, next, "made-by-the-next-one").await.unwrap();
        stage
            .until("all nodes have adopted it", async || {
                let ask = v1::GetVolumeRequest { volume: volume.clone(), ..Default::default() };
                let volume = stage.volumes(former).get_volume(ask).await.ok()?.into_inner().volume;
                (volume?.state() == v1::VolumeState::Available).then_some(())
            })
            .await;
    });
}

#[test]
fn a_node_that_vanishes_leaves_no_stream_behind() {
    play(Cast::ZONE, async |stage| {
        let leader = stage.ready().await;
        assert_eq!(stage.connections(leader, &node(1)), 1);
        // A host that loses power just goes silent.
        stage.silence(&member(leader), &node(1));
        stage.kill(node(1)).await;
        let gone = stage.until("its stream has ended", async || {
            (stage.connections(leader, &node(1)) == 0).then_some(())
        });
        let (took, ()) = timed(gone).await;
        assert!(took < NOTICED_WITHIN, "it took {took:?}");
    });
}
