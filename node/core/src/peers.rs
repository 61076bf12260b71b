//! The state of connections to peers, over both networks: up, silent or refused.
//!
//! This is evidence only. The control plane decides which nodes are dead (design.md section 6). This file decides which
//! network a pair of nodes uses (section 5): the primary network, or the replication network while beats are answered
//! there and not on the primary one, or while that is much too slow or lossy (`peers/overflow.rs`).

use crate::bulk::BulkTrafficDetector;
use crate::shortage::Shortage;
use crate::timing::NodeTiming;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{PathState, PeerEvidence, PoorPath, RemovalReason};
use ashlar_types::message::data::Network;
use ashlar_types::{NodeId, ReplicaId, StartNumber, StoreId, Time};
use core::time::Duration;

mod monitored;
mod overflow;

pub(crate) use monitored::neighbours;
use overflow::Overflow;

/// Unanswered beats in a row after which a network counts as down.
const BEATS_UNANSWERED_MAX: u32 = 3;

/// A path with no beat reply for this long counts as silent, whatever else arrives over it: large packets may not be
/// reaching the peer, or a firewall may block only the connections of this node. Replies need both directions, so
/// packet loss delays them more than beats.
const UNANSWERED_SILENT: Duration = Duration::from_secs(3);

/// The path to one peer over one network.
#[derive(Clone, Copy, Debug, Default)]
struct Path {
    /// The connection that this node dialled is up.
    linked: bool,
    /// The last connection attempt was refused: no process listens there.
    refused: bool,
    /// Last frame from the peer over this network, or when watching began.
    heard: Time,
    /// Time of the last beat reply over this network, or of the connect: both directions worked then.
    answered: Time,
    /// When watching began, unless a connection has been established since.
    watched: Time,
    /// The problem that beats have measured on it, if any.
    poor: Option<PoorPath>,
}

impl Path {
    /// Whether beats over it are answered. Silence before `since` does not count.
    fn works(&self, now: Time, since: Time, timing: &NodeTiming) -> bool {
        let timeout = timing.beat.saturating_mul(BEATS_UNANSWERED_MAX);
        self.linked && now.since(self.answered.max(since)) <= timeout
    }

    /// When the peer was last heard; or when it last answered, if it has answered no beat for long. A peer that this
    /// node only hears is of no use to it. Silence before `since` does not count.
    fn last_contact(&self, now: Time, since: Time) -> Time {
        let answered = self.answered.max(self.watched);
        let is_deaf = now.since(answered.max(since)) >= UNANSWERED_SILENT;
        if is_deaf { self.heard.min(answered) } else { self.heard }
    }

    /// Whether its first connection may still be established.
    fn is_first_connect_pending(&self, now: Time, since: Time, timing: &NodeTiming) -> bool {
        let timeout = timing.beat.saturating_mul(BEATS_UNANSWERED_MAX);
        let was_linked = self.answered > Time::ZERO;
        !was_linked && !self.refused && now.since(self.heard.max(since)) <= timeout
    }
}

/// Which network the pair uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerRoute {
    Primary,
    Replication {
        /// Since when the primary network has been healthy again.
        good_since: Option<Time>,
        /// The primary network was up, but too poor, when the pair left it.
        overflows: bool,
    },
}

/// Messages to a peer switch to another network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteChange {
    /// The peer.
    pub node: NodeId,
    /// The previous network, if messages sent there still arrive.
    pub left: Option<Network>,
}

/// A process of another node, as described by its hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerProcess {
    /// Its stores.
    pub stores: Vec<StoreId>,
    /// Its start number.
    pub start: StartNumber,
}

impl PeerProcess {
    /// Whether it shares no store with a former process: the node was wiped, or is another machine.
    pub(crate) fn replaces(&self, former: &Self) -> bool {
        !self.stores.iter().any(|store| former.stores.contains(store))
    }

    /// Whether it has the replica's store.
    #[must_use]
    pub fn has_store_of(&self, replica: ReplicaId) -> bool {
        self.stores.contains(&replica.store)
    }
}

#[derive(Clone, Debug)]
struct Peer {
    /// The process at the other end, from its hello.
    process: Option<PeerProcess>,
    primary: Path,
    replication: Path,
    route: PeerRoute,
    overflow: Overflow,
    bulk: BulkTrafficDetector,
    /// Stores that its last beat reported as low on free space.
    short_of_space: Vec<StoreId>,
    /// Its last beat reported an open stream to the control plane.
    has_control: bool,
    /// It was unresponsive at the last check of all peers.
    is_unresponsive: bool,
    /// See `peers/monitored.rs`.
    is_monitored: bool,
    /// Counts changes that may affect the control plane's view of the peer.
    changes: u64,
}

impl Default for Peer {
    fn default() -> Self {
        let (primary, replication) = (Path::default(), Path::default());
        Self {
            process: None,
            primary,
            replication,
            route: PeerRoute::Primary,
            overflow: Overflow::default(),
            bulk: BulkTrafficDetector::default(),
            short_of_space: Vec::new(),
            has_control: false,
            is_unresponsive: false,
            is_monitored: true,
            changes: 0,
        }
    }
}

impl Peer {
    const fn network_in_use(&self) -> Network {
        match self.route {
            PeerRoute::Primary => Network::Primary,
            PeerRoute::Replication { .. } => Network::Replication,
        }
    }

    const fn active_path(&self) -> &Path {
        match self.route {
            PeerRoute::Primary => &self.primary,
            PeerRoute::Replication { .. } => &self.replication,
        }
    }

    fn last_contact(&self, now: Time, since: Time) -> Time {
        self.primary.last_contact(now, since).max(self.replication.last_contact(now, since))
    }

    const fn path(&mut self, network: Network) -> &mut Path {
        match network {
            Network::Primary => &mut self.primary,
            Network::Replication => &mut self.replication,
        }
    }
}

/// All peers of this node.
#[derive(Debug, Default)]
pub struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    /// Silence before this time does not count: this node itself was not running then.
    listening_since: Time,
    /// The nodes of the zone, as the control plane last listed them to this process.
    pub(crate) listed: Vec<NodeId>,
    /// Those that this node monitors even if they share no chunk with it. `None`: all.
    pub(crate) neighbours: Option<Vec<NodeId>>,
    /// Some peer is short of space.
    any_short: bool,
    /// Counts route changes to any peer: a new connection, or a failover to the other network.
    route_change_count: u64,
    /// When a pair last left a primary network that was up.
    overflowed: Time,
    /// Nodes that have exited because all their stores failed, according to the control plane.
    pub(crate) storeless: Vec<NodeId>,
}

impl Peers {
    /// This node was paused. Messages of its peers may still be unread, so their silence counts from now on
    /// (design.md section 6).
    pub fn reset_silence_timers(&mut self, now: Time) {
        self.listening_since = now;
    }

    /// Since when this node has run without a pause.
    #[must_use]
    pub const fn listening_since(&self) -> Time {
        self.listening_since
    }

    /// How long a path has been silent, as far as this node can tell.
    fn quiet(&self, now: Time, heard: Time) -> Duration {
        now.since(heard.max(self.listening_since))
    }

    /// Adds a peer, unless it is known.
    pub fn watch(&mut self, now: Time, node: NodeId) {
        let path = Path { heard: now, watched: now, ..Path::default() };
        let peer = Peer { primary: path, replication: path, ..Peer::default() };
        self.peers.entry(node).or_insert(peer);
    }

    /// A dialled connection is up.
    pub fn linked(&mut self, now: Time, node: NodeId, network: Network, process: PeerProcess) {
        self.watch(now, node);
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.process = Some(process);
            let path = Path { linked: true, heard: now, answered: now, ..Path::default() };
            *peer.path(network) = path;
            peer.changes += 1;
            self.route_change_count += u64::from(peer.network_in_use() == network);
        }
    }

    /// A connection to the peer broke or could not be established.
    pub fn on_disconnect(&mut self, now: Time, node: NodeId, network: Network, refused: bool) {
        self.watch(now, node);
        if let Some(peer) = self.peers.get_mut(&node) {
            let path = peer.path(network);
            let is_news = path.linked || path.refused != refused;
            path.linked = false;
            path.refused = refused;
            peer.changes += u64::from(is_news);
        }
    }

    /// Records a frame from the peer.
    pub fn heard(&mut self, now: Time, node: NodeId, network: Network) {
        if let Some(peer) = self.peers.get_mut(&node) {
            let path = peer.path(network);
            // The beat core may report a beat after a later frame was read.
            path.heard = path.heard.max(now);
            let was_refused = core::mem::take(&mut path.refused);
            peer.changes += u64::from(was_refused);
        }
    }

    /// Counts bytes of content received from the peer.
    pub(crate) fn received(&mut self, now: Time, node: NodeId, bytes: usize) {
        if bytes > 0
            && let Some(peer) = self.peers.get_mut(&node)
        {
            peer.bulk.note(now, bytes);
        }
    }

    /// Whether the peer has recently sent bulk data.
    pub(crate) fn sends_bulk(&self, now: Time, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.bulk.is_sent(now))
    }

    /// The peer has answered a beat.
    pub fn answered(&mut self, now: Time, node: NodeId, network: Network) {
        if let Some(peer) = self.peers.get_mut(&node) {
            let path = peer.path(network);
            path.answered = path.answered.max(now);
        }
    }

    /// Records the measured problem of a path to the peer, or its absence.
    pub fn measured(&mut self, node: NodeId, network: Network, poor: Option<PoorPath>) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.path(network).poor = poor;
        }
    }

    /// Records which of the peer's stores are low on free space.
    pub fn record_low_space(&mut self, node: NodeId, short: &[StoreId]) {
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.short_of_space != short
        {
            peer.short_of_space = short.to_vec();
            peer.changes += 1;
            self.any_short = self.peers.values().any(|peer| !peer.short_of_space.is_empty());
        }
    }

    /// Records whether the peer's stream to the control plane is open.
    pub fn record_control_stream(&mut self, node: NodeId, open: bool) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.changes += u64::from(peer.has_control != open);
            peer.has_control = open;
        }
    }

    /// Whether the peer can relay: it has a stream to the control plane and answers beats.
    #[must_use]
    pub fn can_relay(&self, now: Time, node: NodeId, timing: &NodeTiming) -> bool {
        self.peers.get(&node).is_some_and(|peer| {
            peer.has_control && peer.active_path().works(now, self.listening_since, timing)
        })
    }

    /// Peers that can be asked to relay.
    pub fn relays(&self, now: Time, timing: &NodeTiming) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied().filter(move |node| self.can_relay(now, *node, timing))
    }

    /// Whether the peer last reported this shortage of the replica's store.
    #[must_use]
    pub(crate) fn has_shortage(&self, replica: ReplicaId, shortage: Shortage) -> bool {
        // Every write checks this, and nearly always no peer is short of space.
        self.any_short
            && self
                .peers
                .get(&replica.node)
                .is_some_and(|peer| shortage.is_listed(replica.store, &peer.short_of_space))
    }

    /// The network that messages to the peer take.
    #[must_use]
    pub fn network_in_use(&self, node: NodeId) -> Network {
        self.peers.get(&node).map_or(Network::Primary, Peer::network_in_use)
    }

    /// Whether messages can be sent to the peer, over the network that the pair uses.
    #[must_use]
    pub fn reachable(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| match peer.network_in_use() {
            Network::Primary => peer.primary.linked,
            Network::Replication => peer.replication.linked,
        })
    }

    /// Whether beats over that network are answered.
    #[must_use]
    pub fn is_responsive_on(
        &self,
        now: Time,
        node: NodeId,
        network: Network,
        timing: &NodeTiming,
    ) -> bool {
        self.peers.get(&node).is_some_and(|peer| {
            let path = match network {
                Network::Primary => &peer.primary,
                Network::Replication => &peer.replication,
            };
            path.works(now, self.listening_since, timing)
        })
    }

    /// Chooses the network for each peer. `may_overflow`: whether this node's own traffic is ruled out as the cause of
    /// a poor primary network, and the traffic to a peer fits on the replication network.
    pub fn choose_routes(
        &mut self,
        now: Time,
        timing: &NodeTiming,
        may_overflow: impl Fn(NodeId) -> bool,
    ) -> Vec<RouteChange> {
        let since = self.listening_since;
        let works = |path: &Path| path.works(now, since, timing);
        let mut changed = Vec::new();
        for (node, peer) in &mut self.peers {
            let (primary, replication) = match (works(&peer.primary), works(&peer.replication)) {
                // Without beats, only TCP's keepalive shows that a network is down.
                (false, false) if !peer.is_monitored => {
                    (peer.primary.linked, peer.replication.linked)
                }
                by_beats => by_beats,
            };
            let before = peer.network_in_use();
            let has_left = matches!(peer.route, PeerRoute::Replication { overflows: true, .. });
            // A lossy network appears down at times, and still counts as poor then.
            let is_better = !has_left
                && replication
                && overflow::is_poor_enough_to_leave(peer.primary.poor)
                && peer.replication.poor.is_none()
                && may_overflow(*node);
            let leaves = peer.overflow.is_due(now, is_better, self.overflowed, timing);
            peer.route = match peer.route {
                PeerRoute::Primary if !peer.is_monitored && !primary && replication => {
                    PeerRoute::Replication { good_since: None, overflows: false }
                }
                // On first contact use the primary network, even if the other one connects slightly earlier.
                PeerRoute::Primary if peer.primary.is_first_connect_pending(now, since, timing) => {
                    PeerRoute::Primary
                }
                PeerRoute::Primary if leaves || (!primary && replication) => {
                    PeerRoute::Replication { good_since: None, overflows: leaves }
                }
                PeerRoute::Primary => PeerRoute::Primary,
                PeerRoute::Replication { .. } if primary && !replication => PeerRoute::Primary,
                PeerRoute::Replication { good_since, overflows } => {
                    let overflows = overflows || leaves;
                    let is_good = primary && !(overflows && peer.primary.poor.is_some());
                    let good_since = is_good.then_some(good_since.unwrap_or(now));
                    let enough =
                        if overflows { timing.overflow_return } else { timing.return_to_primary };
                    match good_since {
                        Some(since) if now.since(since) >= enough => PeerRoute::Primary,
                        _not_for_long => PeerRoute::Replication { good_since, overflows },
                    }
                }
            };
            if leaves {
                self.overflowed = now;
            }
            if peer.network_in_use() != before {
                let is_whole = primary && replication;
                self.route_change_count += u64::from(!is_whole);
                changed.push(RouteChange { node: *node, left: is_whole.then_some(before) });
            }
        }
        changed
    }

    /// The peer's process as of its last hello.
    #[must_use]
    pub fn process(&self, node: NodeId) -> Option<&PeerProcess> {
        self.peers.get(&node).and_then(|peer| peer.process.as_ref())
    }

    /// Why the peer counts as unresponsive, if it does: refused on both networks, or silent on
    /// both for at least `silence`.
    #[must_use]
    pub fn unresponsive_reason(
        &self,
        now: Time,
        node: NodeId,
        silence: Duration,
    ) -> Option<RemovalReason> {
        let peer = self.peers.get(&node)?;
        if peer.primary.refused && peer.replication.refused {
            return Some(RemovalReason::Refused);
        }
        let quiet = self.quiet(now, peer.last_contact(now, self.listening_since));
        (quiet >= silence).then(|| RemovalReason::Silent { millis: millis(quiet) })
    }

    /// Updates which peers count as unresponsive. Returns those that have become so since the last call, in order.
    pub fn note_unresponsive(&mut self, now: Time, silence: Duration) -> Vec<NodeId> {
        let is_lost = |node: &NodeId| self.unresponsive_reason(now, *node, silence).is_some();
        let lost: Vec<NodeId> = self.peers.keys().copied().filter(is_lost).collect();
        let mut newly_lost = Vec::new();
        for (node, peer) in &mut self.peers {
            let is_unresponsive = lost.binary_search(node).is_ok();
            if peer.is_unresponsive != is_unresponsive {
                peer.is_unresponsive = is_unresponsive;
                peer.changes += 1;
                if is_unresponsive {
                    newly_lost.push(*node);
                }
            }
        }
        newly_lost
    }

    /// For how long a peer has been silent. If nothing was heard at all, pauses of this node count too.
    pub(crate) fn silent_for(&self, now: Time, node: NodeId) -> Duration {
        let contact = |peer: &Peer| peer.last_contact(now, self.listening_since);
        now.since(self.peers.get(&node).map_or(Time::ZERO, contact))
    }

    /// A monotonic count of changes that may affect the control plane's view of a peer: its connections, its stores,
    /// its stream to the control plane, its silence.
    #[must_use]
    pub fn changes(&self, node: NodeId) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.changes)
    }

    /// A monotonic count of how often any peer became reachable again, over either network.
    #[must_use]
    pub const fn route_change_count(&self) -> u64 {
        self.route_change_count
    }

    /// All peers.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// Dialled connections that are up.
    pub fn links(&self) -> impl Iterator<Item = (NodeId, Network)> + '_ {
        self.peers.iter().flat_map(|(node, peer)| {
            let primary = peer.primary.linked.then_some((*node, Network::Primary));
            let replication = peer.replication.linked.then_some((*node, Network::Replication));
            primary.into_iter().chain(replication)
        })
    }

    /// The evidence as it goes into a heartbeat.
    #[must_use]
    pub fn evidence(&self, now: Time, beat: Duration) -> Vec<PeerEvidence> {
        let state = |path: &Path| {
            let quiet = self.quiet(now, path.last_contact(now, self.listening_since));
            if path.refused {
                PathState::Refused
            } else if path.linked && quiet <= beat.saturating_mul(3) {
                PathState::Up
            } else {
                PathState::Silent { millis: millis(quiet) }
            }
        };
        let poor = |path: &Path| path.poor.filter(|_| state(path) == PathState::Up);
        self.peers
            .iter()
            .filter(|(_, peer)| peer.is_monitored)
            .map(|(node, peer)| PeerEvidence {
                node: *node,
                primary_net: state(&peer.primary),
                replication_net: state(&peer.replication),
                primary_poor: poor(&peer.primary),
                replication_poor: poor(&peer.replication),
            })
            .collect()
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_beats_and_answers_none_is_silent_after_three_seconds() {
        let (beat, node) = (NodeTiming::default().beat, NodeId(2));
        let process = PeerProcess { stores: Vec::new(), start: StartNumber(1) };
        let mut peers = Peers::default();
        peers.linked(Time::from_millis(1_000), node, Network::Primary, process);
        let told = [3_900, 4_000].map(|millis| {
            peers.heard(Time::from_millis(millis), node, Network::Primary);
            peers.evidence(Time::from_millis(millis), beat)[0].primary_net
        });
        assert_eq!(told, [PathState::Up, PathState::Silent { millis: 3_000 }]);
    }

    #[test]
    fn so_is_one_that_this_node_could_never_connect_to() {
        let (node, at) = (NodeId(2), Time::from_millis);
        let mut peers = Peers::default();
        peers.watch(at(1_000), node);
        let reasons = [3_900, 4_000].map(|millis| {
            peers.heard(at(millis), node, Network::Primary);
            peers.unresponsive_reason(at(millis), node, Duration::from_secs(1))
        });
        assert_eq!(reasons, [None, Some(RemovalReason::Silent { millis: 3_000 })]);
    }

    #[test]
    fn what_is_wrong_with_a_path_is_told_while_it_is_up() {
        let (beat, node) = (NodeTiming::default().beat, NodeId(2));
        let process = PeerProcess { stores: Vec::new(), start: StartNumber(1) };
        let mut peers = Peers::default();
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        peers.linked(at(1), node, Network::Primary, process.clone());
        let slow = PoorPath { round_trip_millis: 500, lost_permille: 0, since_millis: 15_000 };
        peers.measured(node, Network::Primary, Some(slow));
        peers.measured(NodeId(9), Network::Primary, Some(slow));
        let told = |peers: &Peers, now| {
            let all = peers.evidence(now, beat);
            all.iter().map(|of| (of.primary_poor, of.replication_poor)).collect::<Vec<_>>()
        };
        assert_eq!(told(&peers, at(1)), [(Some(slow), None)]);
        assert_eq!(told(&peers, at(9)), [(None, None)], "it is silent now");
        peers.linked(at(10), node, Network::Primary, process);
        assert_eq!(told(&peers, at(10)), [(None, None)], "another connection is judged anew");
    }

    /// Otherwise every new process would load the smaller network for seconds.
    #[test]
    fn nodes_that_meet_use_the_primary_network_whichever_is_connected_first() {
        let (timing, node) = (NodeTiming::default(), NodeId(2));
        let process = PeerProcess { stores: Vec::new(), start: StartNumber(1) };
        let mut peers = Peers::default();
        let began = Time::ZERO + Duration::from_secs(1);
        peers.linked(began, node, Network::Replication, process);
        assert!(peers.choose_routes(began, &timing, |_| false).is_empty());
        assert_eq!(peers.network_in_use(node), Network::Primary);
        let later = began + timing.beat * (BEATS_UNANSWERED_MAX + 1);
        peers.answered(later, node, Network::Replication);
        let changes = peers.choose_routes(later, &timing, |_| false);
        assert_eq!(changes, [RouteChange { node, left: None }], "there is no primary network");
        assert_eq!(peers.network_in_use(node), Network::Replication);
    }
}
