//! Damps the failovers of attached volumes while most nodes pause again and again, as they do on overloaded hosts.
//!
//! A successor would soon be paused too, so each round would move thousands of primaries. Those that a client waits for
//! still move: its request would otherwise have to outlast the pauses of all three nodes, one after the other.

use crate::liveness::observe::Observations;
use crate::state::ZoneState;
use ashlar_types::{ChunkConfig, Time};
use core::time::Duration;

/// A client that waits for a primary looks up its volume more often than this.
const WAITS_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn are_most_flapping(now: Time, state: &ZoneState, seen: &Observations) -> bool {
    let views = state.nodes().filter_map(|record| seen.node(record.node));
    views.filter(|view| view.is_flapping(now)).count() * 2 > state.nodes().count()
}

/// Whether a chunk keeps its primary for now, if most nodes flap.
pub(super) fn waits_out_pause(now: Time, config: &ChunkConfig, seen: &Observations) -> bool {
    seen.node(config.primary.node).is_some_and(|view| view.is_in_short_pause(now))
        && seen.since_lookup(now, config.chunk.volume).is_none_or(|time| time > WAITS_WITHIN)
}
