//! If both networks have ceilings, a pair of nodes leaves a primary network that is up but stays far too slow.

use crate::zone::node::*;
use ashlar_node_core::{Endpoint, NodeInput, NodeTiming};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{NodeId, StartNumber, Time};
use std::collections::VecDeque;
use std::time::Duration;

const TICKS_PER_SECOND: u64 = 20;
/// Delay of node 3's beat answers while the primary network is far too slow: 250 ms.
const SLOW: u64 = 5;
const GIGABIT: u64 = 125_000_000;
const TEN_MEGABIT: u64 = 1_250_000;

/// A serving primary on two networks, and the path to node 3.
struct Pair {
    node: TestNode,
    tick: u64,
    /// Beats that node 3 answers over the primary network, and when.
    late: VecDeque<(u64, u64)>,
    writes: u64,
    /// Writes of 4 KiB per second.
    load: u64,
    /// How often mirrored writes switched networks.
    moves: usize,
}

impl Pair {
    fn new(primary_bytes_per_second: u64, replication_bytes_per_second: u64) -> Self {
        let timing = NodeTiming {
            primary_bytes_per_second,
            replication_bytes_per_second,
            ..NodeTiming::default()
        };
        TIMING.set(Some(timing));
        let mut node = serving(config(1));
        for peer in [2, 3] {
            let network = Network::Replication;
            node.feed(NodeInput::LinkUp { node: NodeId(peer), network, process: process(peer, 1) });
        }
        Self { node, tick: 0, late: VecDeque::new(), writes: 0, load: 1, moves: 0 }
    }

    fn answer(&mut self, peer: u32, network: Network, number: u64) {
        let from = Endpoint::Peer(NodeId(peer), network);
        let (start, clock, granted, except) = (StartNumber(1), Time::ZERO, false, vec![]);
        let answer = DataMessage::BeatReply { number, start, clock, granted, except };
        for message in [beat(), answer] {
            self.node.feed(NodeInput::Frame { from, message });
        }
    }

    /// A write that both secondaries acknowledge. Counts a move if node 3 got it over another network.
    fn write(&mut self) {
        let before = self.over();
        self.writes += 1;
        self.node.client_says(write(self.writes, 1, block(0, 1)));
        self.node.sync();
        for peer in [2, 3] {
            self.node.ack(peer, lsn(term(1, 1), self.writes));
        }
        self.moves += usize::from(before.is_some() && before != self.over());
    }

    /// The network over which node 3 got the last write.
    fn over(&self) -> Option<Network> {
        self.node.mirrored_over.get(&NodeId(3)).copied()
    }

    /// One second in which node 3 answers the given number of ticks late over the primary network.
    fn second(&mut self, late: u64) {
        for tick in 0..TICKS_PER_SECOND {
            let sent = self.node.tick_after(Duration::from_millis(1_000 / TICKS_PER_SECOND));
            self.tick += 1;
            let number = sent.iter().find_map(|(_, message)| match message {
                DataMessage::Beat { number, .. } => Some(*number),
                _ => None,
            });
            if let Some(number) = number {
                self.answer(2, Network::Primary, number);
                self.answer(2, Network::Replication, number);
                self.answer(3, Network::Replication, number);
                self.late.push_back((self.tick + late, number));
            }
            while let Some((_, number)) = self.late.pop_front_if(|(due, _)| *due <= self.tick) {
                self.answer(3, Network::Primary, number);
            }
            if tick == 0 {
                (0..self.load).for_each(|_| self.write());
            }
        }
    }

    fn seconds(&mut self, count: usize, late: u64) {
        (0..count).for_each(|_| self.second(late));
    }
}

#[test]
fn a_pair_leaves_a_primary_network_that_is_too_slow_for_long_and_returns_once_that_is_well() {
    let mut pair = Pair::new(GIGABIT, GIGABIT);
    pair.seconds(70, SLOW);
    assert_eq!(pair.over(), Some(Network::Primary), "it has not lasted for a minute");
    pair.seconds(30, SLOW);
    assert_eq!(pair.over(), Some(Network::Replication));
    pair.seconds(60, 0);
    assert_eq!(pair.over(), Some(Network::Replication), "it was not well for a minute");
    pair.seconds(60, 0);
    assert_eq!((pair.over(), pair.moves), (Some(Network::Primary), 2));
    assert_eq!(pair.node.proposed, [], "no replica is replaced for it");
}

#[test]
fn no_pair_leaves_a_primary_network_that_is_up_unless_both_networks_have_ceilings() {
    for (primary, replication) in [(0, 0), (GIGABIT, 0), (0, GIGABIT)] {
        let mut pair = Pair::new(primary, replication);
        pair.seconds(110, SLOW);
        assert_eq!(pair.over(), Some(Network::Primary), "{primary}, {replication}");
    }
}

#[test]
fn a_primary_network_that_may_be_slow_for_our_own_data_is_not_left() {
    let mut pair = Pair::new(TEN_MEGABIT, GIGABIT);
    // Twice 4 KiB each: 60 % of the ceiling.
    pair.load = 75;
    pair.seconds(110, SLOW);
    assert_eq!((pair.over(), pair.moves), (Some(Network::Primary), 0));
}

#[test]
fn what_does_not_fit_on_the_replication_network_stays_on_the_primary_one() {
    // 600 KB a second for node 3. If its other peer sent as much, that would be more than 1 MB.
    let mut pair = Pair::new(GIGABIT, TEN_MEGABIT);
    pair.load = 150;
    pair.seconds(110, SLOW);
    assert_eq!((pair.over(), pair.moves), (Some(Network::Primary), 0));
}

#[test]
fn a_network_that_is_slow_every_other_second_moves_a_pair_once_at_most() {
    let mut pair = Pair::new(GIGABIT, GIGABIT);
    for second in 0..240 {
        pair.second(SLOW * (second % 2));
    }
    assert!(pair.moves <= 1, "{} moves", pair.moves);
}
