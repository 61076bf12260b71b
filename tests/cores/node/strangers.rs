//! A peer that holds no replica of a chunk changes nothing about it. Node 4 is that peer.

use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_node_core::durable::DurableState;
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{BlockRange, ChunkConfig, Epoch, StartNumber};
use std::time::Duration;

fn finalized(mut node: TestNode) -> TestNode {
    node.feed(NodeInput::Level(FeatureLevel::HIGHEST));
    node
}

/// Node 2 without a replica.
fn empty() -> TestNode {
    let mut node = finalized(TestNode::new(2, 1, DurableState::default()).0);
    node.link_up(4, 1);
    node
}

fn led_by_4() -> Box<ChunkConfig> {
    let (primary, in_sync) = (replica(4), vec![replica(4), replica(2)]);
    Box::new(ChunkConfig { primary, in_sync, elected: Epoch(2), ..config(2) })
}

fn fetch() -> DataMessage {
    let (epoch, range) = (Epoch(2), BlockRange::new(0, 1));
    DataMessage::Fetch { chunk: chunk(), epoch, term: term(2, 1), range }
}

#[test]
fn no_message_makes_a_stranger_a_holder_or_plants_a_replica() {
    let (base, learner_start) = (lsn(term(2, 1), 0), StartNumber(1));
    for message in [
        DataMessage::Adopt { config: led_by_4() },
        DataMessage::Collect { config: led_by_4(), term: term(2, 1) },
        DataMessage::OpenLearner { config: led_by_4(), base, learner_start },
        DataMessage::PeerRefused { chunk: chunk(), refusal: PeerRefusal::LowerEpoch(led_by_4()) },
    ] {
        for mut node in [finalized(following().0), empty()] {
            let records = node.journal.len();
            node.peer_says(4, message.clone());
            node.peer_says(4, fetch());
            assert_eq!((node.journal.len(), node.reads.len()), (records, 0), "{message:?}");
            // The real configuration of that epoch does not make the invented one true.
            node.feed(order(ControlDown::Configs(vec![config(2)])));
            assert_eq!((node.core.config(chunk()), node.reads.len()), (Some(&config(2)), 0));
        }
    }
}

#[test]
fn a_holder_passes_on_a_configuration_without_the_control_plane() {
    let mut node = finalized(following().0);
    node.peer_says(1, DataMessage::Adopt { config: led_by_4() });
    assert_eq!(node.core.config(chunk()), Some(&*led_by_4()));
}

#[test]
fn a_primary_that_is_quicker_than_the_control_plane_is_served_once_that_agrees() {
    for (ticks, reads) in [(10, 1), (50, 0)] {
        let mut node = empty();
        assert_eq!(node.peer_says(4, DataMessage::Adopt { config: led_by_4() }), []);
        assert_eq!(node.peer_says(4, fetch()), [], "a refusal would get the replica removed");
        (0..ticks).for_each(|_| drop(node.tick_after(Duration::from_millis(50))));
        assert_eq!(node.requested, [chunk()]);
        node.feed(order(ControlDown::Configs(vec![*led_by_4()])));
        assert_eq!(node.reads.len(), reads, "nothing waits for ever");
    }
}

#[test]
fn a_stranger_commits_no_write_and_is_told_no_history() {
    let (mut node, term) = following();
    let lsn = lsn(term, 1);
    node.peer_says(1, mirror(1, lsn, block(0, 1)));
    node.peer_says(4, DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn });
    assert!(node.core.durable(chunk()).unwrap().committed < lsn);
    let [_, stale] = without_2_in_sync();
    node.feed(order(ControlDown::Configs(vec![stale.clone()])));
    let sent = node.peer_says(4, DataMessage::Collect { config: Box::new(stale), term });
    assert!(matches!(refusal(&sent), Some(PeerRefusal::LowerEpoch(_))), "{sent:?}");
}
