//! A node that has lost its stream to the control plane relays through a peer that has one.

use crate::zone::node::*;
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{Endpoint, NodeEffect, NodeInput, NodeOutbox, Record};
use ashlar_types::message::cluster::{
    Change, ControlDown, ControlUp, Order, Relayed, ReplicaState,
};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, ControlTerm, Epoch, NodeId, StartNumber, StoreId, Time,
};
use std::collections::BTreeSet;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(50);

/// Advances time; each listed peer answers beats and reports whether it has a stream.
fn pass(node: &mut TestNode, ticks: u32, peers: &[(u32, bool)]) -> Vec<(NodeId, DataMessage)> {
    let mut all = vec![];
    for _ in 0..ticks {
        let sent = node.tick_after(TICK);
        let beat = sent.iter().find_map(|(_, message)| match message {
            DataMessage::Beat { number, .. } => Some(*number),
            _ => None,
        });
        for (peer, has_control) in peers {
            all.extend(node.peer_says(
                *peer,
                DataMessage::Beat {
                    number: 1,
                    adopted: vec![],
                    short_of_space: vec![],
                    has_control: *has_control,
                    behind_millis: 0,
                },
            ));
            let Some(number) = beat else { continue };
            let start = StartNumber(1);
            let (granted, clock, except) = (false, Time::ZERO, vec![]);
            let message = DataMessage::BeatReply { number, start, clock, granted, except };
            node.peer_says(*peer, message);
        }
        all.extend(sent);
    }
    all
}

/// The messages sent for relaying, each with its relay.
fn relayed(sent: &[(NodeId, DataMessage)]) -> Vec<(u32, ControlUp)> {
    let of = |(to, message): &(NodeId, DataMessage)| match message {
        DataMessage::Relay { store, message } => {
            assert_eq!(*store, StoreId(1), "the sender's own store");
            Some((to.0, (**message).clone()))
        }
        _ => None,
    };
    sent.iter().filter_map(of).collect()
}

fn tells_all(ups: &[(u32, ControlUp)]) -> usize {
    ups.iter().filter(|(_, up)| matches!(up, ControlUp::Replicas(r) if !r.is_empty())).count()
}

#[test]
fn without_a_stream_a_peer_that_has_one_and_answers_is_asked() {
    let mut node = serving(config(1));
    node.feed(NodeInput::ControlUp);
    let sent = pass(&mut node, 40, &[(2, true), (3, true)]);
    assert!(relayed(&sent).is_empty(), "it has a stream");
    pass(&mut node, 4, &[(2, false), (3, false)]);
    node.feed(NodeInput::ControlLost);
    let sent = pass(&mut node, 40, &[(2, false), (3, false)]);
    assert!(relayed(&sent).is_empty(), "no peer could relay it");
    let ups = relayed(&pass(&mut node, 40, &[(2, false), (3, true)]));
    assert!(ups.iter().all(|(to, _)| *to == 3), "{ups:?}");
    let beats = ups.iter().filter(|(_, up)| matches!(up, ControlUp::Heartbeat(_))).count();
    assert!((6..=8).contains(&beats), "every 300 ms of 2 s: {beats}");
    assert_eq!(tells_all(&ups), 1, "a new receiver gets the full state, once");
    // Another peer takes over when the relay loses its stream too, or does not answer.
    let ups = relayed(&pass(&mut node, 20, &[(2, true), (3, false)]));
    assert_eq!(ups.last().map(|(to, _)| *to), Some(2));
    assert_eq!(tells_all(&ups), 1);
    let ups = relayed(&pass(&mut node, 20, &[(3, true)]));
    assert_eq!(ups.last().map(|(to, _)| *to), Some(3));
    // Lost relayed messages are not detected, so everything is repeated every 3 s.
    let ups = relayed(&pass(&mut node, 180, &[(3, true)]));
    assert_eq!(tells_all(&ups), 3, "in 9 s");
    node.feed(NodeInput::ControlUp);
    assert!(relayed(&pass(&mut node, 20, &[(3, true)])).is_empty());
}

#[test]
fn nodes_that_lose_their_streams_together_ask_different_peers() {
    let asked = |number| {
        let (mut node, _) = TestNode::with(number, config(1));
        let sent = pass(&mut node, 8, &[(3, true), (4, true)]);
        let relay = |(to, message): &(NodeId, DataMessage)| {
            matches!(message, DataMessage::Relay { .. }).then_some(*to)
        };
        sent.iter().find_map(relay).unwrap()
    };
    assert_ne!(asked(1), asked(2));
}

fn nth(index: u32) -> ChunkId {
    ChunkId { index: ChunkIndex(index), ..chunk() }
}

/// The store contents of node 1, which follows node 2.
fn three_thousand() -> DurableState {
    let mut found = DurableState::default();
    for index in 0..3_000 {
        let config = ChunkConfig { chunk: nth(index), primary: replica(2), ..config(1) };
        found.apply(&Record::Adopt { replica: replica(1), config });
    }
    found
}

/// The path may be a 10 Mbit/s network that also carries write acknowledgements.
#[test]
fn few_of_three_thousand_replicas_are_reported_again_at_a_time_and_all_in_turn() {
    let (mut node, _) = TestNode::new(1, 1, three_thousand());
    node.link_up(2, 1);
    let mut reported = vec![];
    for (_, up) in relayed(&pass(&mut node, 160, &[(2, true)])) {
        if let ControlUp::Replicas(reports) = up {
            reported.extend(reports.into_iter().map(|report| report.chunk));
        }
    }
    // A report takes some 100 bytes.
    assert!(reported.len() <= 8 * 500, "{} reports in 8 s", reported.len());
    let chunks: BTreeSet<ChunkId> = reported.into_iter().collect();
    assert_eq!(chunks.len(), 3_000);
}

/// Two replicas must be in sync, so writes wait until the control plane learns that one of them is damaged.
#[test]
fn a_replica_that_was_damaged_before_the_start_is_reported_before_three_thousand_others() {
    let mut found = three_thousand();
    found.apply(&Record::Suspect { chunk: nth(2_999) });
    let (mut node, _) = TestNode::new(1, 1, found);
    node.link_up(2, 1);
    let is_told = |(_, up): &(u32, ControlUp)| match up {
        ControlUp::Replicas(reports) => {
            reports.iter().any(|report| report.state == ReplicaState::Suspect)
        }
        _other => false,
    };
    assert!(relayed(&pass(&mut node, 20, &[(2, true)])).iter().any(is_told));
}

/// A leader that starts to hear the node through a peer sends all its configurations, and has no replica reports.
#[test]
fn a_configuration_that_is_told_although_it_is_adopted_is_answered_by_a_report() {
    let mut node = serving(config(1));
    pass(&mut node, 4, &[(3, true)]);
    let reports_after = |node: &mut TestNode, epoch| {
        let message = ControlDown::Configs(vec![config(epoch)]);
        let order = Box::new(Order { term: ControlTerm(7), message });
        tells_all(&relayed(&node.peer_says(3, DataMessage::Relayed { order })))
    };
    assert_eq!(reports_after(&mut node, 1), 1);
    assert_eq!(reports_after(&mut node, 2), 1, "it has changed");
    assert_eq!(reports_after(&mut node, 2), 0, "the adoption is not durable yet");
    assert_eq!(tells_all(&relayed(&node.sync())), 1);
    assert_eq!(reports_after(&mut node, 2), 1);
}

#[test]
fn what_a_primary_proposes_goes_through_the_peer() {
    let mut node = serving(config(1));
    node.feed(NodeInput::ControlLost);
    pass(&mut node, 4, &[(2, true), (3, true)]);
    let sent = pass(&mut node, 40, &[(2, true)]);
    let removes = |up: &ControlUp| match up {
        ControlUp::Propose(proposals) => proposals.iter().any(
            |p| matches!(p.change, Change::RemoveSecondary { replica, .. } if replica.node.0 == 3),
        ),
        _ => false,
    };
    assert!(relayed(&sent).iter().any(|(to, up)| *to == 2 && removes(up)), "{sent:?}");
    assert!(node.proposed.is_empty(), "on a stream that is gone");
}

#[test]
fn a_node_hands_on_only_while_it_has_a_stream_and_both_ways() {
    let (mut node, _) = TestNode::with(2, config(1));
    let says = |node: &mut TestNode| {
        let message = Box::new(ControlUp::Propose(vec![]));
        let message = DataMessage::Relay { store: StoreId(3), message };
        let from = Endpoint::Peer(NodeId(3), Network::Primary);
        let mut out = NodeOutbox::default();
        node.core.handle(node.now, NodeInput::Frame { from, message }, &mut out);
        out.drain().collect::<Vec<_>>()
    };
    assert!(says(&mut node).is_empty(), "it would end here");
    node.feed(NodeInput::ControlUp);
    let message = Box::new(ControlUp::Propose(vec![]));
    let expected =
        Relayed { node: NodeId(3), store: StoreId(3), start: Some(StartNumber(1)), message };
    assert_eq!(says(&mut node), [NodeEffect::Control(ControlUp::Relayed(expected))]);
    let message = ControlDown::AskToFollow(vec![(chunk(), Epoch(1))]);
    let relay = ControlDown::Relay { to: NodeId(3), message: Box::new(message.clone()) };
    let sent = node.feed(NodeInput::Control(Order { term: ControlTerm(7), message: relay }));
    let order = Box::new(Order { term: ControlTerm(7), message });
    assert_eq!(sent, [(NodeId(3), DataMessage::Relayed { order })], "under the leader's term");
}

#[test]
fn an_order_that_is_relayed_counts_like_any_other_and_a_late_one_does_not() {
    let (mut node, _) = TestNode::with(2, config(1));
    let says = |node: &mut TestNode, term, epoch| {
        let message = ControlDown::Configs(vec![config(epoch)]);
        let order = Box::new(Order { term: ControlTerm(term), message });
        node.peer_says(3, DataMessage::Relayed { order });
        node.core.config(chunk()).unwrap().epoch
    };
    assert_eq!(says(&mut node, 5, 2), Epoch(2));
    assert_eq!(says(&mut node, 4, 3), Epoch(2), "a leader that was replaced is listened to");
    assert_eq!(says(&mut node, 5, 3), Epoch(3));
}

/// All members that the node knows may have been replaced meanwhile.
#[test]
fn addresses_that_a_peer_hands_on_are_for_the_shell_unless_an_earlier_leader_says_them() {
    let mut node = serving(config(1));
    let mut told = |term: u64| {
        let message = ControlDown::Members(vec!["127.0.0.9:7".into()]);
        let order = Box::new(Order { term: ControlTerm(term), message });
        let from = Endpoint::Peer(NodeId(2), Network::Primary);
        let mut out = NodeOutbox::default();
        let relayed = NodeInput::Frame { from, message: DataMessage::Relayed { order } };
        node.core.handle(node.now, relayed, &mut out);
        out.drain()
            .any(|effect| matches!(effect, NodeEffect::RelayedOrder(ControlDown::Members(_))))
    };
    assert!(told(3));
    assert!(!told(2));
}
