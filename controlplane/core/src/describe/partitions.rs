//! Finds pairs of healthy nodes that cannot reach each other on either network.
//!
//! For display only. No verdict shows such a pair, and once their shared chunks have moved, nothing else does either.

use crate::liveness::observe::{Observations, is_down};
use crate::liveness::{Verdicts, has_vote};
use alloc::collections::BTreeSet;
use ashlar_types::{NodeId, Time};
use core::time::Duration;

/// How long it must last, as with slow networks: nodes that restart or return find each other sooner.
const LASTS_MILLIS: u32 = 15_000;

/// All such pairs, each with the lower number first. One report suffices, because a firewall may block only one way.
#[must_use]
pub fn partitioned_pairs(
    now: Time,
    seen: &Observations,
    verdicts: &Verdicts,
) -> BTreeSet<(NodeId, NodeId)> {
    // Refused connections are reported without a duration.
    let is_steady = |node: &NodeId| {
        let connected_for = seen.node(*node).map(|view| now.since(view.connection_changed));
        has_vote(now, *node, seen)
            && connected_for >= Some(Duration::from_millis(LASTS_MILLIS.into()))
    };
    let usable = verdicts.iter().filter(|(_, verdict)| verdict.is_usable());
    let healthy: BTreeSet<NodeId> = usable.map(|(node, _)| *node).filter(is_steady).collect();
    let mut pairs = BTreeSet::new();
    for node in &healthy {
        for peer in seen.node(*node).into_iter().flat_map(|view| &view.evidence) {
            let is_lost = is_down(peer.primary_net, LASTS_MILLIS)
                && is_down(peer.replication_net, LASTS_MILLIS);
            if is_lost && healthy.contains(&peer.node) {
                pairs.insert((peer.node.min(*node), peer.node.max(*node)));
            }
        }
    }
    pairs
}
