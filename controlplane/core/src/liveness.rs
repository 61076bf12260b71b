//! Verdicts about nodes, on evidence (design.md section 6).
//!
//! - Heartbeats over an open stream: up. Any other message on the stream counts too: after a leader change, heartbeats
//!   are queued behind the node's replica reports.
//! - Ports that refuse connections on both networks, seen by the control plane or by two peers after the last contact:
//!   dead at once. A refused connection shows that the process is gone, not slow.
//! - No heartbeats for 1.5 s: the peers vote. Each fresh peer has a vote, and the control plane casts one against the
//!   node. A tie keeps the node. The leader first waits for peers that have only just connected or may still connect;
//!   otherwise, after a leader change, the first to connect would outlive all others. It also waits for peers that are
//!   sending only other messages for now.
//! - The nodes of one host have one vote together (`votes.rs`).
//! - A leader that receives nothing from any of several nodes with open streams is itself stalled, and declares none of
//!   them dead for that.
//! - Heartbeats relayed by a peer while the node's own stream is gone: the node is alive, keeps its replicas, and gets
//!   new roles only as a last resort. Relaying does not save a node that most peers cannot reach.
//! - A leader judges no node until it has listened for two heartbeats. That includes nodes whose heartbeats arrive, as
//!   the first peers to connect may accuse them.
//!
//! A live node is *hidden* if clients cannot reach it. Clients use only the primary network, so reachability over the
//! replication network does not count here. A hidden node loses its primaries and may follow as a secondary. The rule:
//! - every fresh peer votes: against the node if the primary network between them has been down as long as in every
//!   other vote (1 s), and for it if that network is up;
//! - a voter that reaches no other node over the primary network accuses none, as the fault may be its own. If all
//!   nodes have lost that network, none is hidden;
//! - the control plane, whose streams use the primary network, has one more vote: for the node while its heartbeats
//!   arrive, against it once they have stopped for 1.5 s;
//! - at least two peers must accuse the node, whatever the control plane sees; a tie keeps the node;
//! - for 5 s after it was last seen hidden, a node is elected only if no other can be, so a flapping network moves
//!   primaries away once, not back and forth.

pub(crate) mod adoption;
pub(crate) mod blame;
pub mod client_hosts;
pub mod descriptors;
pub mod inquiry;
pub mod interruption;
pub mod observe;
pub(crate) mod progress;
pub(crate) mod proposals;
pub mod purge;
pub mod removable;
pub(crate) mod reports;
pub(crate) mod starvation;
pub(crate) mod unknown;
pub mod votes;
pub mod written;

use crate::liveness::observe::{HEARTBEAT_TIMEOUT, Observations, is_down};
use crate::liveness::votes::{Ballot, Votes};
use crate::state::ZoneState;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use ashlar_types::message::cluster::PathState;
use ashlar_types::{NodeId, Time};
use core::time::Duration;

/// Fewest peers that must agree that a node is hidden from clients: a single one may itself be at fault.
pub const ACCUSERS_MIN: u32 = 2;

/// The control plane's verdict about a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Heartbeats arrive.
    Up {
        /// Most of its peers do not reach it, on either network.
        cut: bool,
    },
    /// It is alive, but most voters cannot reach it over the primary network, which clients use.
    Hidden {
        /// Heartbeats arrive, its own or relayed: it can be asked.
        fresh: bool,
    },
    /// It is alive: a peer relays its heartbeats. Its own stream is gone.
    Relayed {
        /// The peer.
        by: NodeId,
    },
    /// No heartbeat now, not enough evidence to act on.
    Unknown {
        /// In words.
        cause: String,
        /// `None` while the leader is too new to miss any node.
        absence: Option<Absence>,
    },
    /// Dead on evidence: others take over.
    Dead {
        /// In words.
        cause: String,
        /// The evidence.
        absence: Absence,
    },
}

/// The sign by which the leader misses a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// No heartbeat arrives. The node's host may be off.
    Silent,
    /// The node's ports refuse connections, so its host is running.
    Refusing,
}

impl Verdict {
    /// Whether it can take over as primary or get new replicas.
    #[must_use]
    pub const fn is_usable(&self) -> bool {
        matches!(self, Self::Up { cut: false })
    }

    /// Whether it can take over if no better node can.
    #[must_use]
    pub const fn is_last_resort(&self) -> bool {
        matches!(self, Self::Relayed { .. })
    }

    /// Whether it can follow a primary: over the replication network that suffices.
    #[must_use]
    pub const fn can_follow(&self) -> bool {
        matches!(self, Self::Up { cut: false } | Self::Hidden { .. } | Self::Relayed { .. })
    }

    /// Whether it is declared dead.
    #[must_use]
    pub const fn is_dead(&self) -> bool {
        matches!(self, Self::Dead { .. })
    }

    /// The sign by which the node is missed, if it is.
    #[must_use]
    pub const fn absence(&self) -> Option<Absence> {
        match self {
            Self::Up { .. } | Self::Hidden { .. } | Self::Relayed { .. } => None,
            Self::Unknown { absence, .. } => *absence,
            Self::Dead { absence, .. } => Some(*absence),
        }
    }

    /// Why it is not simply up; empty if it is.
    #[must_use]
    pub fn cause(&self) -> &str {
        match self {
            Self::Up { cut: false } => "",
            Self::Up { cut: true } => "most of its peers cannot reach it",
            Self::Hidden { .. } => "most of its peers cannot reach it over the primary network",
            Self::Relayed { .. } => "its control stream is down; a peer relays its messages",
            Self::Unknown { cause, .. } | Self::Dead { cause, .. } => cause,
        }
    }
}

/// Verdicts about all nodes of a zone.
pub type Verdicts = BTreeMap<NodeId, Verdict>;

/// Judges every node.
#[must_use]
pub fn evaluate_nodes(now: Time, state: &ZoneState, seen: &Observations) -> Verdicts {
    let ballot = Ballot::new(now, state, seen);
    state.nodes().map(|record| (record.node, evaluate(now, record.node, &ballot, seen))).collect()
}

/// Whether heartbeats, or anything else, arrive over an open stream.
#[must_use]
pub fn is_fresh(now: Time, node: NodeId, seen: &Observations) -> bool {
    seen.node(node).is_some_and(|view| {
        let word = view.last_message_at.unwrap_or(view.connection_changed);
        view.connected && now.since(word) < HEARTBEAT_TIMEOUT
    })
}

/// Whether a node has a vote: its evidence about its peers is recent, and came over the current stream.
#[must_use]
pub fn has_vote(now: Time, node: NodeId, seen: &Observations) -> bool {
    seen.node(node).is_some_and(|view| {
        let is_recent =
            |at: Time| at >= view.connection_changed && now.since(at) < HEARTBEAT_TIMEOUT;
        view.connected && view.last_beat.is_some_and(is_recent)
    })
}

/// How long a node's state may take to become clear: a process restarts, a node finds a new leader, and its peers find
/// a node that has returned.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// Whether a node is unusable now but may recover in a moment, so that a call that needs it should be retried. Not so
/// for a node that has long been connected but is unreachable for its peers: that may last for days.
#[must_use]
pub fn is_settling(now: Time, node: NodeId, seen: &Observations, verdicts: &Verdicts) -> bool {
    let view = seen.node(node);
    let has_beat = view.is_some_and(|view| view.last_beat.is_some());
    if has_beat && verdicts.get(&node).is_some_and(Verdict::is_usable) {
        return false;
    }
    let since = match view {
        Some(view) if is_fresh(now, node, seen) => view.heard_since,
        _silent => view.and_then(|view| view.last_contact).unwrap_or(seen.leads_since()),
    };
    now.since(since) < SETTLES_WITHIN
}

/// Whether it is still unclear if a node is alive, so that no caller should get a final answer that it is.
#[must_use]
pub fn is_undecided(now: Time, node: NodeId, seen: &Observations, verdicts: &Verdicts) -> bool {
    !verdicts.get(&node).is_some_and(Verdict::is_dead) && is_settling(now, node, seen, verdicts)
}

/// Silence on the replication network after which it is reported to operators. It has no other effect: peers use the
/// other network meanwhile.
const REPLICATION_CUT_MILLIS: u32 = 3_000;

/// Nodes that most of their reporting peers cannot reach over the replication network.
#[must_use]
pub fn nodes_without_replication_network(
    now: Time,
    state: &ZoneState,
    seen: &Observations,
) -> BTreeSet<NodeId> {
    let mut votes: BTreeMap<NodeId, [BTreeSet<NodeId>; 2]> = BTreeMap::new();
    for voter in state.nodes().map(|record| record.node).filter(|node| has_vote(now, *node, seen)) {
        let (host, said) =
            (state.host_of(voter), seen.node(voter).into_iter().flat_map(|view| &view.evidence));
        for evidence in said.filter(|one| !state.are_siblings(voter, one.node)) {
            let [up, down] = votes.entry(evidence.node).or_default();
            up.extend((evidence.replication_net == PathState::Up).then_some(host));
            down.extend(is_down(evidence.replication_net, REPLICATION_CUT_MILLIS).then_some(host));
        }
    }
    votes
        .into_iter()
        .filter(|(_, [up, down])| down.len() > up.len())
        .map(|(node, _)| node)
        .collect()
}

/// Whether clients cannot reach a live node, by the voting rule in the module docs.
fn is_hidden(votes: Votes, fresh: bool) -> bool {
    let (for_it, against) = if fresh { (1, 0) } else { (0, 1) };
    votes.hidden >= ACCUSERS_MIN && votes.hidden + against > votes.served + votes.unheard + for_it
}

fn evaluate(now: Time, node: NodeId, ballot: &Ballot<'_>, seen: &Observations) -> Verdict {
    let votes = ballot.deciding(node);
    let fresh = is_fresh(now, node, seen);
    let view = seen.node(node);
    let contact = view.and_then(|view| view.last_contact);
    // A leader that stalls again and again must still replace a process that it has seen end.
    let has_ended =
        view.zip(contact).is_some_and(|(view, at)| !view.connected && view.refused_since(at));
    if !seen.is_grace_period_over(now) && !has_ended {
        let cause = "the leader is new or was stalled, and has too few heartbeats to decide".into();
        return if fresh {
            Verdict::Up { cut: false }
        } else {
            Verdict::Unknown { cause, absence: None }
        };
    }
    if fresh {
        // The control plane, which receives its heartbeats, is one vote for it.
        let cut = votes.down > votes.up + votes.unheard + 1;
        if !cut && is_hidden(votes, true) {
            return Verdict::Hidden { fresh: true };
        }
        return Verdict::Up { cut };
    }
    let silence = now.since(contact.unwrap_or(Time::ZERO).max(seen.listening_since));
    let millis = silence.as_millis();
    let relayed = view.and_then(|view| view.relayed_by(now));
    if let Some(by) = relayed.filter(|_| votes.down <= votes.up + votes.unheard) {
        let hidden = is_hidden(votes, false);
        return if hidden { Verdict::Hidden { fresh: true } } else { Verdict::Relayed { by } };
    }
    let refusing = |cause| Verdict::Dead { cause, absence: Absence::Refusing };
    let undecided = |cause| Verdict::Unknown { cause, absence: Some(Absence::Silent) };
    if view.is_some_and(|view| view.refused_since(contact.unwrap_or(Time::ZERO))) {
        return refusing("its ports refuse connections on both networks".into());
    }
    let connected = view.is_some_and(|view| view.connected);
    if votes.refused >= 2 && !connected {
        return refusing(format!("{} peers report its ports closed", votes.refused));
    }
    if silence < HEARTBEAT_TIMEOUT {
        return undecided(format!("no heartbeat for {millis} ms"));
    }
    if votes.up > votes.down && is_hidden(votes, false) {
        return Verdict::Hidden { fresh: false };
    }
    if votes.up > votes.down {
        let cause = format!("no heartbeat for {millis} ms, but {} peers reach it", votes.up);
        return undecided(cause);
    }
    if votes.up + votes.unheard > votes.down {
        let cause = format!("no heartbeat for {millis} ms; {} peer votes pending", votes.unheard);
        return undecided(cause);
    }
    if connected && ballot.is_leader_stalled {
        let cause = format!("no heartbeat for {millis} ms, and none from other nodes either");
        return undecided(cause);
    }
    let cause = format!("no heartbeat for {millis} ms, and most peers agree");
    Verdict::Dead { cause, absence: Absence::Silent }
}
