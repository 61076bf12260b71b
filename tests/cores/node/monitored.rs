//! In a large zone a node sends beats to, and reports on, only some peers.

use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_node_core::durable::DurableState;
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{ControlDown, PathState};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{ChunkConfig, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// An empty node that is connected to all of its zone.
fn node_among(number: u32, count: u32, level: u32) -> TestNode {
    let (mut node, _) = TestNode::new(number, 1, DurableState::default());
    node.feed(NodeInput::Level(FeatureLevel(level)));
    node.feed(NodeInput::KnownPeers((1..=count).map(NodeId).collect()));
    (1..=count).filter(|peer| *peer != number).for_each(|peer| drop(node.link_up(peer, 1)));
    node
}

fn next_beats(node: &mut TestNode) -> Sent {
    let mut sent = node.tick_after(Duration::from_millis(150));
    sent.retain(|(_, message)| matches!(message, DataMessage::Beat { .. }));
    sent
}

/// Runs two nodes for 4.5 s. Returns whether each has sent the other a beat at the end.
fn run_pair(one: &mut TestNode, other: &mut TestNode) -> [bool; 2] {
    let beat = |from: &mut TestNode, to: &mut TestNode| {
        let found = next_beats(from).into_iter().find(|(node, _)| node.0 == to.number);
        found.map(|(_, beat)| to.peer_says(from.number, beat)).is_some()
    };
    (0..30).fold([false; 2], |_, _| [beat(one, other), beat(other, one)])
}

fn evidence(node: &TestNode, about: u32) -> Option<PathState> {
    node.last_heartbeat.peers.iter().find(|peer| peer.node.0 == about).map(|peer| peer.primary_net)
}

/// Node 1 adopts a configuration with these stale replicas.
fn adopt(node: &mut TestNode, epoch: u64, stale: &[u32]) {
    let stale = stale.iter().map(|node| (replica(*node), Default::default())).collect();
    node.feed(order(ControlDown::Configs(vec![ChunkConfig { stale, ..config(epoch) }])));
    node.sync();
}

#[test]
fn the_beats_of_a_node_do_not_grow_with_its_zone() {
    let beats = |(count, level)| next_beats(&mut node_among(1, count, level)).len();
    assert_eq!([(24, 4), (48, 4), (240, 4), (48, 3)].map(beats), [23, 8, 8, 47]);
}

#[test]
fn neighbours_are_mutual_and_on_several_hosts() {
    let of = |number| -> BTreeSet<u32> {
        next_beats(&mut node_among(number, 36, 4)).iter().map(|(to, _)| to.0).collect()
    };
    let own = of(6);
    assert!(own.iter().all(|other| of(*other).contains(&6)));
    for host_of in [|node: &u32| node % 3, |node: &u32| node.div_ceil(12)] {
        assert_eq!(own.iter().map(host_of).collect::<BTreeSet<_>>().len(), 3);
    }
}

#[test]
fn a_pair_beats_as_long_as_one_of_them_has_a_chunk_that_names_the_other() {
    let [mut one, mut other] = [1, 9].map(|number| node_among(number, 48, 4));
    assert_eq!((run_pair(&mut one, &mut other), evidence(&one, 9)), ([false; 2], None));
    adopt(&mut one, 1, &[9]);
    (0..2).for_each(|_| drop(next_beats(&mut one)));
    assert_eq!(evidence(&one, 9), Some(PathState::Up), "its earlier silence does not count");
    assert_eq!(run_pair(&mut one, &mut other), [true; 2]);
    assert_eq!((evidence(&one, 9), evidence(&other, 1)), (Some(PathState::Up), None));
    adopt(&mut one, 2, &[]);
    assert_eq!((run_pair(&mut one, &mut other), evidence(&one, 9)), ([false; 2], None));
}

#[test]
fn a_silent_peer_is_reported_until_it_answers() {
    let [mut one, mut other] = [1, 9].map(|number| node_among(number, 48, 4));
    for (epoch, stale) in [(1, &[9][..]), (2, &[])] {
        adopt(&mut one, epoch, stale);
        (0..10).for_each(|_| drop(next_beats(&mut one)));
        assert!(matches!(evidence(&one, 9), Some(PathState::Silent { millis: 1_000.. })));
    }
    assert_eq!((run_pair(&mut one, &mut other), evidence(&one, 9)), ([false; 2], None));
}

#[test]
fn a_peer_without_beats_is_reached_over_the_network_that_is_connected() {
    let (mut one, node) = (node_among(1, 48, 4), NodeId(9));
    one.feed(NodeInput::LinkUp { node, network: Network::Replication, process: process(9, 1) });
    (0..10).for_each(|_| drop(next_beats(&mut one)));
    assert_eq!(one.core.network_to(node), Network::Primary);
    one.feed(NodeInput::LinkDown { node, network: Network::Primary, refused: false });
    next_beats(&mut one);
    assert_eq!(one.core.network_to(node), Network::Replication);
}
