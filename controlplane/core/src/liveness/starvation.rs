//! Slow is not dead: a node that says that it waits for a processor is given longer to answer.
//!
//! It loses its primaries once, to nodes that are not starved, and gets none back. Between starved nodes a failover, or
//! the removal of a secondary, would only add work for all.

use crate::liveness::observe::Observations;
use crate::liveness::votes::votes;
use crate::state::ZoneState;
use ashlar_types::{NodeId, Time};
use core::time::Duration;

/// How long a node counts as starved after it has said so.
const STARVED_FOR: Duration = Duration::from_secs(30);
/// The silence that starvation explains.
const SILENT_MILLIS_MAX: u32 = 15_000;

impl Observations {
    /// Whether a node has lately said that it waits for a processor.
    #[must_use]
    pub fn is_starved(&self, now: Time, node: NodeId) -> bool {
        self.node(node)
            .and_then(|view| view.starved_at)
            .is_some_and(|at| now.since(at) < STARVED_FOR)
    }
}

/// Whether starvation explains why a node seems dead or cut off. It does not explain closed ports.
pub(crate) fn is_only_slow(
    now: Time,
    node: NodeId,
    state: &ZoneState,
    seen: &Observations,
) -> bool {
    let Some(view) = seen.node(node).filter(|_| seen.is_starved(now, node)) else { return false };
    let is_heard =
        |at| now.since(at).as_millis() < SILENT_MILLIS_MAX.into() && !view.refused_since(at);
    let votes = votes(now, node, None, SILENT_MILLIS_MAX, state, seen);
    view.last_contact.is_some_and(is_heard) && votes.down == 0 && votes.hidden == 0
}
