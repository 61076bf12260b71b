//! Timers: retries, silent nodes, reconnects, and the timeout of the volume's policy.

use crate::OpId;
use crate::input::{ClientOutbox, OpError, WaitPolicy};
use crate::link::LinkState;
use crate::op::PartState;
use crate::volume::{TICK, VolumeCore};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::backoff::BackoffPolicy;
use ashlar_types::{ChunkIndex, NodeId, SessionId, Time};
use core::time::Duration;

/// Backoff before a temporarily rejected part is retried: short, because a takeover lasts tens of milliseconds.
pub(crate) const PART_RETRY: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(10), max: Duration::from_millis(500) };
/// After this long without a reply, the other replicas are queried for the current primary.
const SILENCE: Duration = Duration::from_millis(500);
/// A connection is reset when a request is unanswered and nothing else has arrived for this long. Not earlier, because
/// a request may be slow for a good reason (too few replicas, a slow network under load), and a reset resends
/// everything in flight.
const SILENCE_RESET: Duration = Duration::from_secs(15);
/// After a request has been unanswered for this long, its connection is reset even if other messages arrive.
const REQUEST_LOST: Duration = Duration::from_secs(30);
/// How often requests in flight are checked for timeouts and silence.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

const _: () = assert!(
    TICK.as_nanos() <= TIMEOUT_CHECK_INTERVAL.as_nanos()
        && TIMEOUT_CHECK_INTERVAL.as_nanos() < SILENCE.as_nanos()
);

impl VolumeCore {
    pub(crate) fn on_tick(&mut self, now: Time, out: &mut ClientOutbox) {
        if self.fenced.is_some() {
            return;
        }
        self.retry_waiting(now, out);
        if now.since(self.looked) >= TIMEOUT_CHECK_INTERVAL {
            self.looked = now;
            self.time_out(now, out);
            self.check_silent_nodes(now, out);
        }
        self.ask_again(now, out);
        self.request_map_if_due(now, out);
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in nodes {
            self.retry_refused(now, node);
            self.send_or_dial(now, node, out);
        }
    }

    /// A node delays requests for the volume's limit. That is no fault, so the timers restart for all that wait for it.
    pub(crate) fn on_throttled(&mut self, now: Time, node: NodeId) {
        let delayed = self.parts.iter().filter(|(_, part)| {
            let is_refused =
                part.refused_by.is_some() || matches!(part.state, PartState::Waiting { .. });
            !is_refused && self.primary_of(part.chunk) == Some(node)
        });
        for slot in delayed.map(|(slot, _)| slot).collect::<Vec<_>>() {
            let part = self.parts.get_mut(slot);
            if let PartState::InFlight { sent, .. } = &mut part.state {
                *sent = now;
            }
            let (op, chunk) = (part.op, part.chunk);
            self.op_mut(op).submitted = now;
            self.chunk_mut(chunk).lookup = None;
        }
    }

    fn retry_waiting(&mut self, now: Time, out: &mut ClientOutbox) {
        let due: Vec<u16> = self
            .parts
            .iter()
            .filter(|(_, part)| matches!(part.state, PartState::Waiting { until } if until <= now))
            .map(|(slot, _)| slot)
            .collect();
        for slot in due {
            self.resend_part(now, slot, out);
        }
    }

    fn time_out(&mut self, now: Time, out: &mut ClientOutbox) {
        let WaitPolicy::EioAfter(limit) = self.settings.policy else { return };
        let late: Vec<OpId> = self
            .ops
            .iter()
            .filter(|(_, op)| !op.reported && now.since(op.submitted) >= limit)
            .map(|(id, _)| *id)
            .collect();
        for id in late {
            self.fail_early(now, id, OpError::TimedOut, out);
        }
    }

    fn check_silent_nodes(&mut self, now: Time, out: &mut ClientOutbox) {
        let mut silent: BTreeSet<ChunkIndex> = BTreeSet::new();
        let mut reset: BTreeMap<NodeId, SessionId> = BTreeMap::new();
        let mut unreachable: BTreeSet<ChunkIndex> = BTreeSet::new();
        for (_, part) in self.parts.iter() {
            match part.state {
                PartState::InFlight { node, session, sent, .. } => {
                    let quiet = now.since(sent);
                    if quiet >= SILENCE {
                        silent.insert(part.chunk);
                    }
                    let heard = self.nodes.get(&node).map_or(sent, |node| node.heard);
                    if quiet.min(now.since(heard)) >= SILENCE_RESET || quiet >= REQUEST_LOST {
                        reset.insert(node, session);
                    }
                }
                // The host accepts connections and does not answer the hello.
                PartState::Ready { node, .. } => {
                    let link = self.nodes.get(&node).map(|node| node.link);
                    if matches!(link, Some(LinkState::Dialling(_, at)) if now.since(at) >= SILENCE)
                    {
                        unreachable.insert(part.chunk);
                    }
                }
                PartState::Ordered | PartState::Unrouted | PartState::Waiting { .. } => {}
            }
        }
        for chunk in silent {
            self.lookup(now, chunk, false, out);
        }
        for chunk in unreachable {
            self.lookup(now, chunk, true, out);
        }
        for (node, session) in reset {
            self.disconnect(now, node, session, out);
        }
    }

    fn ask_again(&mut self, now: Time, out: &mut ClientOutbox) {
        let mut due: Vec<ChunkIndex> = Vec::new();
        let chunks = &self.chunks;
        self.pending_lookups.retain(|index| {
            let chunk = chunks.get(index.0 as usize);
            let lookup = chunk.filter(|chunk| chunk.parts > 0).and_then(|c| c.lookup.as_ref());
            if lookup.is_some_and(|lookup| lookup.next <= now) {
                due.push(*index);
            }
            lookup.is_some()
        });
        for index in due {
            self.ask(now, index, out);
        }
    }
}
