//! The network that a pair of nodes uses: failover to the replication network and back.

use crate::zone::node::*;
use ashlar_node_core::{Endpoint, NodeInput};
use ashlar_types::message::cluster::Change;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{Lsn, NodeId, StartNumber, Time};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(50);

/// Lets time pass; peers beat, and answer every beat, over the networks named.
fn pass(node: &mut TestNode, ticks: u32, answers: &[(u32, Network)]) -> Vec<(NodeId, DataMessage)> {
    let mut all = vec![];
    for _ in 0..ticks {
        let sent = node.tick_after(TICK);
        let number = sent.iter().find_map(|(_, message)| match message {
            DataMessage::Beat { number, .. } => Some(*number),
            _ => None,
        });
        all.extend(sent);
        let Some(number) = number else { continue };
        for (peer, network) in answers {
            let start = StartNumber(1);
            let (granted, clock, except) = (false, Time::ZERO, vec![]);
            let message = DataMessage::BeatReply { number, start, clock, granted, except };
            let from = Endpoint::Peer(NodeId(*peer), *network);
            node.feed(NodeInput::Frame { from, message: beat() });
            node.feed(NodeInput::Frame { from, message });
        }
    }
    all
}

const ALL_BUT_3_ON_PRIMARY: [(u32, Network); 3] =
    [(2, Network::Primary), (2, Network::Replication), (3, Network::Replication)];
const ALL: [(u32, Network); 4] = [
    (2, Network::Primary),
    (2, Network::Replication),
    (3, Network::Primary),
    (3, Network::Replication),
];

/// A serving primary with both networks to both secondaries.
fn on_two_networks() -> TestNode {
    let mut node = serving(config(1));
    for peer in [2, 3] {
        node.feed(NodeInput::LinkUp {
            node: NodeId(peer),
            network: Network::Replication,
            process: process(peer, 1),
        });
    }
    pass(&mut node, 6, &ALL);
    node
}

fn over(node: &TestNode, peer: u32) -> Option<Network> {
    node.mirrored_over.get(&NodeId(peer)).copied()
}

#[test]
fn a_pair_without_its_primary_network_mirrors_over_the_other_one() {
    let mut node = on_two_networks();
    node.client_says(write(1, 1, block(0, 1)));
    node.sync();
    assert_eq!(over(&node, 3), Some(Network::Primary));
    let at = lsn(term(1, 1), 1);
    node.ack(2, at);
    let sent = pass(&mut node, 12, &ALL_BUT_3_ON_PRIMARY);
    lacks(&mut node, &sent, (3, Network::Replication), Lsn::opening(term(1, 1)));
    assert_eq!(over(&node, 3), Some(Network::Replication), "what was on its way is sent again");
    assert_eq!(over(&node, 2), Some(Network::Primary), "only the pair that needs it moves");
    pass(&mut node, 6, &ALL_BUT_3_ON_PRIMARY);
    assert!(node.proposed.is_empty(), "a secondary that answers on one network is not lost");
    let epoch = node.core.config(chunk()).unwrap().epoch;
    let message = DataMessage::MirrorAck {
        chunk: chunk(),
        epoch,
        lsn: at,
        start: StartNumber(1),
        fill: None,
    };
    let from = Endpoint::Peer(NodeId(3), Network::Replication);
    assert!(is_done(&node.feed(NodeInput::Frame { from, message }), 1));
}

#[test]
fn a_pair_returns_to_its_primary_network_when_it_has_been_good_for_a_while() {
    let mut node = on_two_networks();
    pass(&mut node, 12, &ALL_BUT_3_ON_PRIMARY);
    let write_at = |node: &mut TestNode, counter: u64| {
        node.client_says(write(counter, 1, block(0, 1)));
        node.sync();
        for peer in [2, 3] {
            node.ack(peer, lsn(term(1, 1), counter));
        }
    };
    write_at(&mut node, 1);
    assert_eq!(over(&node, 3), Some(Network::Replication));
    // Good for a second, bad again, then good: it must stay good without interruption.
    pass(&mut node, 20, &ALL);
    pass(&mut node, 12, &ALL_BUT_3_ON_PRIMARY);
    pass(&mut node, 36, &ALL);
    write_at(&mut node, 2);
    assert_eq!(over(&node, 3), Some(Network::Replication), "returned too early");
    pass(&mut node, 10, &ALL);
    write_at(&mut node, 3);
    assert_eq!(over(&node, 3), Some(Network::Primary));
}

#[test]
fn a_broken_primary_connection_moves_the_pair_at_the_next_tick() {
    let mut node = on_two_networks();
    let (peer, network) = (NodeId(3), Network::Primary);
    node.feed(NodeInput::LinkDown { node: peer, network, refused: false });
    node.client_says(write(1, 1, block(0, 1)));
    node.sync();
    assert_eq!(over(&node, 3), None);
    let sent = node.tick_after(TICK);
    lacks(&mut node, &sent, (3, Network::Replication), Lsn::opening(term(1, 1)));
    assert_eq!(over(&node, 3), Some(Network::Replication));
}

#[test]
fn a_silent_node_moves_nothing_and_is_proposed_for_removal() {
    let mut node = on_two_networks();
    let only_2 = [(2, Network::Primary), (2, Network::Replication)];
    pass(&mut node, 25, &only_2);
    assert!(matches!(
        node.proposed.first(),
        Some(Change::RemoveSecondary { replica: lost, .. }) if *lost == replica(3)
    ));
    node.client_says(write(1, 1, block(0, 1)));
    assert_eq!(over(&node, 3), Some(Network::Primary));
}

/// Positions of the writes that node 3 is sent.
fn mirrored_to_3(sent: &[(NodeId, DataMessage)]) -> Vec<u64> {
    let mirror = |(node, message): &(NodeId, DataMessage)| match message {
        DataMessage::Mirror { lsn, .. } if node.0 == 3 => Some(lsn.counter),
        _ => None,
    };
    sent.iter().filter_map(mirror).collect()
}

/// A write waits for node 3 over the replication network when the pair returns to the primary one.
fn returning() -> (TestNode, Vec<(NodeId, DataMessage)>) {
    let mut node = on_two_networks();
    pass(&mut node, 12, &ALL_BUT_3_ON_PRIMARY);
    assert_eq!(mirrored_to_3(&node.client_says(write(1, 1, block(0, 1)))), [1]);
    node.sync();
    node.ack(2, lsn(term(1, 1), 1));
    assert_eq!(over(&node, 3), Some(Network::Replication));
    let sent = pass(&mut node, 50, &ALL);
    assert_eq!(mirrored_to_3(&sent), [0; 0], "no connection broke");
    assert_eq!(mirrored_to_3(&node.client_says(write(2, 1, block(0, 1)))), [0; 0]);
    (node, sent)
}

#[test]
fn a_return_to_the_primary_network_overtakes_nothing_and_sends_nothing_twice() {
    let (mut node, sent) = returning();
    let question = sent.into_iter().rev().find_map(|(to, message)| match message {
        DataMessage::Confirm { chunk, term, round, .. } if to.0 == 3 => {
            Some(DataMessage::Confirmed { chunk, term, round })
        }
        _ => None,
    });
    let from = Endpoint::Peer(NodeId(3), Network::Replication);
    let sent = node.feed(NodeInput::Frame { from, message: question.unwrap() });
    assert_eq!(mirrored_to_3(&sent), [2]);
    assert_eq!(over(&node, 3), Some(Network::Primary));
    assert_eq!(mirrored_to_3(&node.client_says(write(3, 1, block(0, 1)))), [3]);
}

#[test]
fn a_return_does_not_wait_for_a_connection_that_breaks() {
    let by_tick = |node: &mut TestNode| node.tick_after(TICK);
    let anew = |node: &mut TestNode| {
        let process = process(3, 1);
        node.feed(NodeInput::LinkUp { node: NodeId(3), network: Network::Replication, process })
    };
    for next in [by_tick as fn(&mut TestNode) -> _, anew] {
        let (mut node, _) = returning();
        let (peer, network) = (NodeId(3), Network::Replication);
        node.feed(NodeInput::LinkDown { node: peer, network, refused: false });
        let sent = next(&mut node);
        let sent = lacks(&mut node, &sent, (3, Network::Primary), Lsn::opening(term(1, 1)));
        assert_eq!(mirrored_to_3(&sent), [1, 2]);
    }
}
