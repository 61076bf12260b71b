//! Checks that queues and retries stay bounded under any fault, and that abandoned requests leave no state behind
//! (design.md section 12, invariant 7; I11).

use crate::net::CONNECTION_TIMEOUT;
use crate::node::SimNode;
use crate::world::World;
use ashlar_node_core::{Backlog, NodeTiming};
use ashlar_types::limit::UNCOMMITTED_RANGES_MAX;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkId, Time};
use std::time::Duration;

/// Maximum writes in flight per chunk. Clients' writes stop at `WRITES_IN_FLIGHT_PER_CHUNK_MAX`; the primary's own
/// writes (repairs, overwriting by a new term) come on top, and a new term needs capacity for those of three members.
const WRITES_MAX: usize = UNCOMMITTED_RANGES_MAX / 3;

/// After recovery, everything in progress ends within this time: a round trip and a sync, on a new connection if
/// the old one is stuck.
const REST_WITHIN: Duration = Duration::from_secs(2).saturating_add(CONNECTION_TIMEOUT);

/// Rejections allowed per run for each request of a full queue, by nodes that lost the chunk or are no longer primary,
/// on top of the allowed share of all requests. Eleven were seen (seed 1472).
const REFUSED_MAX: u64 = 15;

/// Extra rejections allowed per second while a new primary has not learned of its election (seed 3102). The client then
/// backs off for 250 ms on average.
const REFUSED_PER_SECOND_MAX: u64 = 5;

/// A description of what exceeds the limits of a chunk's primary, if anything.
fn beyond(held: Backlog, uncommitted: usize, timing: &NodeTiming) -> Option<String> {
    let bounds = [
        ("queued requests", held.waiting, timing.waiting_max),
        ("reads in progress", held.reads, timing.waiting_max),
        ("writes in flight", held.writes, WRITES_MAX),
        ("writes kept for a learner", held.kept, 2 * timing.learner_lag_max),
        ("uncommitted ranges", uncommitted, UNCOMMITTED_RANGES_MAX),
    ];
    let over = bounds.iter().find(|(_, count, most)| count > most);
    over.map(|(what, count, most)| format!("{count} {what}, at most {most} allowed"))
}

impl World {
    /// Counts requests that clients send, for the first time or again.
    pub(crate) fn note_request(&mut self, message: &DataMessage) {
        let counts = matches!(message, DataMessage::Read { .. } | DataMessage::Write { .. });
        self.requests_sent += u64::from(counts);
    }

    /// Checks that clients back off: at most one in ten requests may be rejected, plus those in flight when a chunk
    /// began to reject.
    pub(crate) fn check_retries(&mut self, most_open: usize) {
        let (sent, refused) = (self.requests_sent, self.requests_refused);
        let seconds = self.now.since(Time::ZERO).as_secs();
        let of_each = REFUSED_MAX + REFUSED_PER_SECOND_MAX * seconds;
        if refused > sent / 10 + of_each * most_open as u64 {
            let detail =
                format!("{refused} of {sent} requests were rejected with a retryable error");
            self.checker.violated(self.now, "storm of requests", detail);
        }
    }

    /// Checks that queues are within their bounds.
    pub(crate) fn watch_bounds(&mut self) {
        let timing = NodeTiming::default();
        let (mut most, mut wrong) = (0, None);
        for (id, core) in self.nodes.iter().filter_map(|(id, node)| Some((id, node.core()?))) {
            for (chunk, held) in core.backlogs() {
                most = most.max(held.waiting + held.reads + held.writes);
                let uncommitted = core.durable(chunk).map_or(0, |known| known.uncommitted.len());
                if let Some(what) = beyond(held, uncommitted, &timing) {
                    wrong = Some(format!("{id} holds too much for {chunk}: {what}"));
                }
            }
        }
        self.tally.measure("most requests held for a chunk", most as u64);
        if let Some(detail) = wrong {
            self.checker.violated(self.now, "more held than may be", detail);
        }
    }

    /// Checks that primaries keep nothing for requests that no longer exist.
    pub(crate) fn check_rest(&mut self) {
        if !self.checker.violations.is_empty() {
            return;
        }
        self.run_until(self.now + REST_WITHIN, |world| world.left_over().is_none());
        if let Some((chunk, held)) = self.left_over() {
            let detail = format!("{held:?} for {chunk}");
            self.checker.violated(self.now, "held for nobody", detail);
        }
    }

    fn left_over(&self) -> Option<(ChunkId, Backlog)> {
        let cores = self.nodes.values().filter_map(SimNode::core);
        cores.flat_map(|core| core.backlogs()).find(|(_, held)| *held != Backlog::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_is_over_its_bound_is_named() {
        let timing = NodeTiming::default();
        let full = Backlog {
            waiting: timing.waiting_max,
            withheld: 0,
            reads: timing.waiting_max,
            writes: WRITES_MAX,
            kept: 2 * timing.learner_lag_max,
        };
        assert_eq!(beyond(full, UNCOMMITTED_RANGES_MAX, &timing), None);
        let named = |held, uncommitted| beyond(held, uncommitted, &timing).unwrap_or_default();
        assert!(named(Backlog { waiting: full.waiting + 1, ..full }, 0).contains("queued"));
        assert!(named(Backlog { reads: full.reads + 1, ..full }, 0).contains("reads"));
        assert!(named(Backlog { writes: full.writes + 1, ..full }, 0).contains("writes"));
        assert!(named(Backlog { kept: full.kept + 1, ..full }, 0).contains("learner"));
        assert!(named(full, UNCOMMITTED_RANGES_MAX + 1).contains("uncommitted"));
    }
}
