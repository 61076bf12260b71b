//! Which side is at fault if a primary reports a secondary as unreachable (design.md section 6).
//!
//! Only their connections to third nodes count, because their evidence about each other is in question. A tie keeps the
//! primary.

use crate::liveness::has_vote;
use crate::liveness::observe::{Observations, ObservedNode, SILENT_TIEBREAK_MILLIS};
use crate::liveness::votes::host_votes;
use crate::state::ZoneState;
use ashlar_types::{ChunkConfig, NodeId, Time};

/// What the evidence says about the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// Nothing speaks against its report.
    None,
    /// The secondary accuses it back, and more peers have lost it than the secondary.
    Unreachable,
    /// It has lost more peers than the secondary has, and than have lost the secondary. Peers that still hear the
    /// primary accuse it only seconds later, when it would already have one secondary too few to be replaced.
    Deaf,
}

impl Blame {
    pub(crate) fn of(
        now: Time,
        (primary, secondary): (NodeId, NodeId),
        state: &ZoneState,
        seen: &Observations,
    ) -> Self {
        let Some(accused) = seen.node(secondary).filter(|_| has_vote(now, secondary, seen)) else {
            return Self::None;
        };
        let lost_by_peers = |about, without| {
            host_votes(now, about, Some(without), SILENT_TIEBREAK_MILLIS, state, seen).down
        };
        let against_secondary = lost_by_peers(secondary, primary);
        let accuses_back = accused.has_lost(primary);
        if accuses_back && lost_by_peers(primary, secondary) > against_secondary {
            return Self::Unreachable;
        }
        let peers_lost = |node: NodeId| {
            let is_third = |peer: &NodeId| {
                [primary, secondary].iter().all(|one| state.host_of(*one) != state.host_of(*peer))
            };
            let lost = seen.node(node).into_iter().flat_map(ObservedNode::lost_peers);
            state.hosts_of(lost.filter(is_third).filter(|peer| has_vote(now, *peer, seen))).len()
        };
        let is_deaf = peers_lost(primary) > peers_lost(secondary).max(against_secondary as usize);
        if is_deaf { Self::Deaf } else { Self::None }
    }
}

/// Whether the only other secondary can work with the primary, but not with this one. An election would then leave two
/// replicas that cannot open a term together, whoever is to blame. Of more replicas, one could still be removed.
pub(crate) fn is_odd_one_out(
    now: Time,
    config: &ChunkConfig,
    secondary: NodeId,
    seen: &Observations,
) -> bool {
    let has_lost = |node, peer| seen.node(node).is_some_and(|view| view.has_lost(peer));
    let are_apart = |one, other| has_lost(one, other) || has_lost(other, one);
    let mut others = config.secondaries().map(|other| other.node).filter(|node| *node != secondary);
    let (Some(other), None) = (others.next(), others.next()) else { return false };
    has_vote(now, other, seen)
        && are_apart(other, secondary)
        && !are_apart(other, config.primary.node)
}
