//! Tallies the nodes' evidence about each other, by the node it concerns (design.md section 6).
//!
//! Each node reports on every other three times a second, and a leader judges all of them twenty times a second. So
//! evidence is tallied on arrival, and only if it has changed. A verdict then needs no scan of individual reports.

use crate::liveness::observe::{Observations, ObservedNode, SILENT_VOTE_MILLIS, is_down};
use crate::liveness::{has_vote, is_fresh};
use crate::state::ZoneState;
use crate::state::index::count_lookup;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::message::cluster::{PathState, PeerEvidence};
use ashlar_types::{NodeId, Time};

/// The votes about a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Votes {
    /// Peers that reach it on some network.
    pub(crate) up: u32,
    /// Peers that reach it on neither.
    pub(crate) down: u32,
    /// Of these: both its ports refuse.
    pub(crate) refused: u32,
    /// Peers that reach it by the primary network.
    pub(crate) served: u32,
    /// Peers that do not, although they reach others by it.
    pub(crate) hidden: u32,
    /// Peers whose vote is still awaited: they have connected to this leader and sent no heartbeat
    /// lately, only other messages, or they may still connect to it.
    pub(crate) unheard: u32,
}

impl Votes {
    /// The vote of one peer; silence counts from `silent_millis` on.
    fn of(said: &PeerEvidence, has_network: bool, silent_millis: u32) -> Self {
        let paths = [said.primary_net, said.replication_net];
        let is_hidden = has_network && is_down(said.primary_net, silent_millis);
        Self {
            up: u32::from(paths.contains(&PathState::Up)),
            down: u32::from(paths.iter().all(|path| is_down(*path, silent_millis))),
            refused: u32::from(paths.iter().all(|path| *path == PathState::Refused)),
            served: u32::from(said.primary_net == PathState::Up),
            hidden: u32::from(is_hidden),
            unheard: 0,
        }
    }

    fn each(self, other: Self, with: impl Fn(u32, u32) -> u32) -> Self {
        Self {
            up: with(self.up, other.up),
            down: with(self.down, other.down),
            refused: with(self.refused, other.refused),
            served: with(self.served, other.served),
            hidden: with(self.hidden, other.hidden),
            unheard: with(self.unheard, other.unheard),
        }
    }

    fn and(self, other: Self) -> Self {
        self.each(other, u32::saturating_add)
    }

    fn without(self, other: Self) -> Self {
        self.each(other, u32::saturating_sub)
    }
}

/// A node's votes about all others.
fn ballots(voter: NodeId, said: &[PeerEvidence]) -> impl Iterator<Item = (NodeId, Votes)> {
    let has_network = said.iter().any(|one| one.primary_net == PathState::Up);
    let of_others = said.iter().filter(move |one| one.node != voter);
    of_others.map(move |one| (one.node, Votes::of(one, has_network, SILENT_VOTE_MILLIS)))
}

/// Running totals of all votes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VoteTally {
    about: BTreeMap<NodeId, Votes>,
    /// The voters in the totals: all nodes with a vote, and some that had one at the last tick.
    counted: BTreeSet<NodeId>,
}

impl VoteTally {
    pub(crate) const fn new() -> Self {
        Self { about: BTreeMap::new(), counted: BTreeSet::new() }
    }

    /// Replaces a voter's previous evidence with its new evidence.
    pub(crate) fn count(&mut self, voter: NodeId, before: &[PeerEvidence], said: &[PeerEvidence]) {
        let before: &[PeerEvidence] = if self.counted.insert(voter) { &[] } else { before };
        if ballots(voter, before).eq(ballots(voter, said)) {
            return;
        }
        self.add_up(ballots(voter, before), Votes::without);
        self.add_up(ballots(voter, said), Votes::and);
    }

    /// Removes a node's votes from the totals.
    pub(crate) fn forget(&mut self, voter: NodeId, said: &[PeerEvidence]) {
        if self.counted.remove(&voter) {
            self.add_up(ballots(voter, said), Votes::without);
        }
    }

    fn add_up(
        &mut self,
        ballots: impl Iterator<Item = (NodeId, Votes)>,
        with: impl Fn(Votes, Votes) -> Votes,
    ) {
        for (node, ballot) in ballots {
            count_lookup();
            let sum = self.about.entry(node).or_default();
            *sum = with(*sum, ballot);
            if *sum == Votes::default() {
                self.about.remove(&node);
            }
        }
    }

    /// The voters in the totals.
    pub(crate) fn counted(&self) -> impl Iterator<Item = NodeId> {
        self.counted.iter().copied()
    }
}

/// The votes about all nodes at one moment.
#[derive(Debug)]
pub struct Ballot<'a> {
    now: Time,
    state: &'a ZoneState,
    seen: &'a Observations,
    tally: &'a VoteTally,
    /// Nodes whose vote is awaited.
    unheard: BTreeSet<NodeId>,
    /// Nodes whose votes are in the totals but no longer count.
    void: Vec<(NodeId, &'a ObservedNode)>,
    /// This leader receives nothing from any of several nodes with open streams, so it is itself stalled.
    pub(crate) is_leader_stalled: bool,
}

impl<'a> Ballot<'a> {
    /// Tallies what all voters say now.
    pub fn new(now: Time, state: &'a ZoneState, seen: &'a Observations) -> Self {
        let nodes = || state.nodes().map(|record| record.node);
        let is_awaited = |node: &NodeId| {
            let speaks = is_fresh(now, *node, seen);
            if speaks { !has_vote(now, *node, seen) } else { seen.is_awaited(now, *node) }
        };
        let is_open = |node: &NodeId| seen.node(*node).is_some_and(|view| view.connected);
        let has_streams = nodes().filter(is_open).nth(1).is_some();
        let has_no_vote =
            |node: &NodeId| !has_vote(now, *node, seen) || state.node(*node).is_none();
        let void = seen.tally().counted().filter(has_no_vote);
        Self {
            now,
            state,
            seen,
            tally: seen.tally(),
            unheard: nodes().filter(is_awaited).collect(),
            void: void.filter_map(|node| Some((node, seen.node(node)?))).collect(),
            is_leader_stalled: has_streams && !nodes().any(|node| is_fresh(now, node, seen)),
        }
    }

    /// The votes that decide about a node: those of [`host_votes`]. Nearly always nobody accuses it, and no scan is needed.
    pub(crate) fn deciding(&self, node: NodeId) -> Votes {
        let votes = self.about(node);
        if votes.down + votes.hidden == 0 || !self.state.has_shared_hosts() {
            return votes;
        }
        host_votes(self.now, node, None, SILENT_VOTE_MILLIS, self.state, self.seen)
    }

    /// The votes about a node.
    pub fn about(&self, node: NodeId) -> Votes {
        let mut votes = self.tally.about.get(&node).copied().unwrap_or_default();
        for (_, view) in self.void.iter().filter(|(voter, _)| *voter != node) {
            count_lookup();
            if let Some(said) = view.evidence_about(node) {
                let ballot = Votes::of(&said, view.has_primary_network(), SILENT_VOTE_MILLIS);
                votes = votes.without(ballot);
            }
        }
        let awaited = self.unheard.len() - usize::from(self.unheard.contains(&node));
        Votes { unheard: u32::try_from(awaited).unwrap_or(u32::MAX), ..votes }
    }
}

/// The votes about one node, excluding that of another; silence counts from `silent_millis` on. Scans all voters.
pub fn votes(
    now: Time,
    about: NodeId,
    without: Option<NodeId>,
    silent_millis: u32,
    state: &ZoneState,
    seen: &Observations,
) -> Votes {
    let voters = state.nodes().map(|record| record.node);
    voters
        .filter(|voter| *voter != about && Some(*voter) != without)
        .map(|voter| vote_of(now, voter, about, silent_millis, seen))
        .fold(Votes::default(), Votes::and)
}

/// The same with one vote for each host, because its nodes share their networks. A host reaches the node if any of its
/// nodes does. The node's own host reaches it without a network, so it can only accuse it.
pub(crate) fn host_votes(
    now: Time,
    about: NodeId,
    without: Option<NodeId>,
    silent_millis: u32,
    state: &ZoneState,
    seen: &Observations,
) -> Votes {
    let mut hosts = BTreeMap::<NodeId, Votes>::new();
    for voter in state.nodes().map(|record| record.node).filter(|voter| *voter != about) {
        let any = hosts.entry(state.host_of(voter)).or_default();
        *any = any.each(vote_of(now, voter, about, silent_millis, seen), u32::max);
    }
    without.and_then(|node| hosts.remove(&state.host_of(node)));
    let of_host = |(host, any): (NodeId, Votes)| {
        let vote = any.without(Votes {
            down: any.up,
            refused: any.up,
            hidden: any.served,
            unheard: any.up + any.down,
            ..Votes::default()
        });
        if host == state.host_of(about) {
            Votes { up: 0, served: 0, unheard: 0, ..vote }
        } else {
            vote
        }
    };
    hosts.into_iter().map(of_host).fold(Votes::default(), Votes::and)
}

fn vote_of(
    now: Time,
    voter: NodeId,
    about: NodeId,
    silent_millis: u32,
    seen: &Observations,
) -> Votes {
    count_lookup();
    if !is_fresh(now, voter, seen) {
        return Votes { unheard: seen.is_awaited(now, voter).into(), ..Votes::default() };
    }
    let Some(view) = seen.node(voter).filter(|_| has_vote(now, voter, seen)) else {
        return Votes { unheard: 1, ..Votes::default() };
    };
    let said = view.evidence_about(about);
    said.map(|said| Votes::of(&said, view.has_primary_network(), silent_millis)).unwrap_or_default()
}
