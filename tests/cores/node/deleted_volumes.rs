//! Records of erased replicas are dropped only once the control plane reports that their volume has ended. One record
//! remains for the volume.

use crate::zone::node::{TestNode, beat, chunk, config, following, order, replica};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{NodeEffect, NodeInput, NodeOutbox};
use ashlar_types::message::cluster::{ControlDown, ControlUp, HeldConfig, NotedVolume};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, Epoch, VolumeId};
use std::time::Duration;

const HEARTBEAT: Duration = Duration::from_millis(300);

/// Node 2 with a stream and an erased replica.
fn erased() -> TestNode {
    let (mut node, _) = following();
    node.feed(NodeInput::ControlUp);
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    node.sync();
    node
}

/// Sends heartbeats for the given time.
fn pass(node: &mut TestNode, time: Duration) {
    let end = node.now + time;
    while node.now < end {
        node.tick_after(HEARTBEAT);
    }
}

/// An old configuration names the replica again.
fn may_reclaim_space(node: &mut TestNode) -> bool {
    node.peer_says(1, DataMessage::Adopt { config: Box::new(config(1)) });
    node.core.durable(chunk()).is_some()
}

#[test]
fn the_control_plane_is_told_of_volumes_with_notes_again_and_again() {
    let mut node = erased();
    pass(&mut node, Duration::from_secs(9));
    assert_eq!(node.noted, [], "a leader that was replaced may not know of it");
    pass(&mut node, Duration::from_secs(2));
    let noted = NotedVolume { volume: chunk().volume, upto: Epoch(1) };
    assert_eq!(node.noted, [noted]);
    pass(&mut node, Duration::from_secs(120));
    assert_eq!(node.noted, [noted; 3]);
    // Without a stream there would be no answer.
    node.feed(NodeInput::ControlLost);
    pass(&mut node, Duration::from_secs(120));
    assert_eq!(node.noted.len(), 3);
}

#[test]
fn notes_go_when_their_volume_has_ended_and_not_before() {
    let mut node = erased();
    assert_eq!(node.core.erased_note_count(), 1);
    let other = VolumeId { uuid: 7, ..chunk().volume };
    node.feed(order(ControlDown::Ended(vec![other])));
    assert_eq!(node.core.erased_note_count(), 1);
    assert!(!may_reclaim_space(&mut node), "its volume lives");
    node.feed(order(ControlDown::Ended(vec![chunk().volume])));
    assert_eq!(node.core.erased_note_count(), 0);
    assert!(!may_reclaim_space(&mut node), "sent before it ended");
}

#[test]
fn leases_except_erased_chunks_until_their_volume_has_ended() {
    let excepted = |node: &mut TestNode| {
        let answers = node.peer_says(1, beat());
        answers.into_iter().find_map(|(_, answer)| match answer {
            DataMessage::BeatReply { except, .. } => Some(except.len()),
            _other => None,
        })
    };
    let mut node = erased();
    node.feed(order(ControlDown::Ended(vec![VolumeId { uuid: 7, ..chunk().volume }])));
    assert_eq!(excepted(&mut node), Some(1));
    node.feed(order(ControlDown::Ended(vec![chunk().volume])));
    assert_eq!(excepted(&mut node), Some(0));
}

#[test]
fn a_volume_that_has_ended_does_not_come_back_after_a_restart() {
    let mut node = erased();
    let second = ChunkId { index: ChunkIndex(1), ..chunk() };
    node.feed(order(ControlDown::Ended(vec![chunk().volume])));
    node.sync();
    let mut checkpoint = DurableState::default();
    for bytes in node.crash().encode() {
        checkpoint.load(&bytes).unwrap();
    }
    assert_eq!(checkpoint.erased().count(), 1, "one note for all of it");
    let (mut node, _) = TestNode::new(2, 2, checkpoint);
    node.link_up(1, 1);
    assert!(!may_reclaim_space(&mut node), "by a primary that was away");
    // A rescued control plane that does not know of the deletion asks for all chunks of the volume.
    let mut out = NodeOutbox::default();
    let asked = order(ControlDown::TellConfigs(vec![chunk(), second]));
    node.core.handle(node.now, asked, &mut out);
    let told = out.drain().find_map(|effect| match effect {
        NodeEffect::Control(ControlUp::Configs(held)) => Some(held),
        _other => None,
    });
    let gone = |chunk| HeldConfig { chunk, config: None, erased: true };
    assert_eq!(told, Some(vec![gone(chunk()), gone(second)]));
    // The node does not ask about the volume again.
    node.feed(NodeInput::ControlUp);
    pass(&mut node, Duration::from_secs(30));
    assert_eq!(node.noted, []);
}

#[test]
fn a_replica_that_is_here_keeps_the_notes_of_its_volume() {
    let mut node = erased();
    let second = ChunkId { index: ChunkIndex(1), ..chunk() };
    node.feed(order(ControlDown::Configs(vec![ChunkConfig { chunk: second, ..config(1) }])));
    node.feed(order(ControlDown::Ended(vec![chunk().volume])));
    assert_eq!(node.core.erased_note_count(), 1);
    assert!(node.core.durable(second).is_some(), "nothing is erased without an order");
    assert!(!may_reclaim_space(&mut node));
}

#[test]
fn volumes_that_come_and_go_leave_little() {
    let (mut node, _) = TestNode::new(2, 1, DurableState::default());
    node.feed(NodeInput::ControlUp);
    let mut kept = 0;
    for uuid in 2..5_000 {
        let volume = VolumeId { uuid, ..chunk().volume };
        let chunk = ChunkId { volume, index: ChunkIndex(0) };
        node.feed(order(ControlDown::Configs(vec![ChunkConfig { chunk, ..config(1) }])));
        node.feed(order(ControlDown::Erase(vec![(chunk, replica(2))])));
        node.sync();
        node.tick_after(HEARTBEAT);
        let ended: Vec<VolumeId> = node.noted.drain(..).map(|noted| noted.volume).collect();
        if !ended.is_empty() {
            node.feed(order(ControlDown::Ended(ended)));
        }
        kept = kept.max(node.core.erased_note_count());
    }
    assert!(kept < 50, "{kept} notes at a time");
    node.sync();
    let found = node.crash();
    let ended =
        found.erased().filter(|(_, upto)| *upto == Epoch(u64::MAX)).map(|(of, _)| of.volume.uuid);
    let ended: Vec<u128> = ended.collect();
    assert!(found.erased().count() - ended.len() < 50);
    assert_eq!(ended.len(), 4_096);
    assert!(ended[0] > 800, "not the newest ones");
}
