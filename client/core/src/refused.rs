//! Writes that a node has refused because it has no room for them: a store is full.
//!
//! They wait here, so that all other requests get through. Few of them at a time are sent again, in turn. Each one that
//! is accepted lets twice its bytes follow, so all are under way within a few round trips once there is room.
//!
//! A trim waits for the earlier writes that it overlaps, and these may wait for the space that it would free. So a
//! refused write is sent as holes if the next thing to happen to all its blocks is a trim. To any reader that is as if
//! the write had been done and the trim had followed at once.

use crate::input::Outbox;
use crate::link::{Node, queued};
use crate::op::{Part, PartContent, PartState};
use crate::slab::Slab;
use crate::volume::VolumeCore;
use alloc::collections::VecDeque;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::limit::IO_BYTES_MAX;
use ashlar_types::{BlockData, NodeId, Time};
use core::time::Duration;

/// Wait between two attempts at one node: short enough that room is used within a second.
const RETRY: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_millis(250) };
/// Bytes of one attempt.
const RETRY_BYTES: usize = IO_BYTES_MAX;

/// The refused writes of one node.
#[derive(Debug)]
pub(crate) struct RefusedWrites {
    /// As [`Node::ready`].
    pub(crate) queue: VecDeque<(u16, u64)>,
    retry_at: Time,
    backoff: Backoff,
}

impl Default for RefusedWrites {
    fn default() -> Self {
        Self { queue: VecDeque::new(), retry_at: Time::ZERO, backoff: Backoff::new(RETRY) }
    }
}

impl Node {
    /// Queues refused writes to be sent, until they have so many bytes.
    fn release_refused(&mut self, mut bytes: usize, parts: &Slab<Part>) {
        while bytes > 0
            && let Some(entry) = self.refused.queue.pop_front()
        {
            if let Some(part) = queued(parts, entry) {
                bytes = bytes.saturating_sub(part.content_bytes());
                self.ready.push_back(entry);
            }
        }
    }
}

impl VolumeCore {
    /// A write in flight was refused for lack of room.
    pub(crate) fn keep_refused(&mut self, now: Time, slot: u16, out: &mut Outbox) {
        let Part { op, state: PartState::InFlight { node, .. }, .. } = *self.parts.get(slot) else {
            unreachable!("a refusal of a part that is not in flight")
        };
        self.take_back(slot);
        if self.is_reported(op) {
            return self.end_part(now, slot, out);
        }
        let ticket = self.ticket_next;
        self.ticket_next += 1;
        let part = self.parts.get_mut(slot);
        (part.state, part.was_refused) = (PartState::Ready { node, ticket }, true);
        self.node_mut(node).refused.queue.push_back((slot, ticket));
    }

    /// A node has accepted so many bytes that were refused before.
    pub(crate) fn on_refused_done(&mut self, id: NodeId, bytes: usize) {
        let Some(node) = self.nodes.get_mut(&id) else { unreachable!("{id} was never dialled") };
        node.refused.backoff.reset();
        node.release_refused(2 * bytes, &self.parts);
    }

    /// Queues the refused writes of a node whose turn it is, if an attempt is due.
    pub(crate) fn retry_refused(&mut self, now: Time, id: NodeId) {
        let refused = &mut self.node_mut(id).refused;
        if refused.queue.is_empty() || now < refused.retry_at {
            return;
        }
        for entry in core::mem::take(&mut refused.queue) {
            if queued(&self.parts, entry).is_some_and(|part| self.is_trimmed_next(part)) {
                let part = self.parts.get_mut(entry.0);
                part.content = PartContent::Write(BlockData::holes(part.range));
                self.node_mut(id).ready.push_back(entry);
            } else {
                self.node_mut(id).refused.queue.push_back(entry);
            }
        }
        let Some(node) = self.nodes.get_mut(&id) else { unreachable!("{id} was never dialled") };
        node.refused.retry_at = now + node.refused.backoff.next_wait((self.dice)());
        node.release_refused(RETRY_BYTES, &self.parts);
    }

    /// Whether the first write that waits for this one makes holes of all its blocks.
    fn is_trimmed_next(&self, write: &Part) -> bool {
        let chunk = self.find_chunk(write.chunk);
        let next = chunk.and_then(|chunk| chunk.order.first_waiting_over(write.range));
        next.map(|slot| self.parts.get(slot)).is_some_and(|next| {
            matches!(&next.content, PartContent::Write(data) if data.data_blocks() == 0)
                && next.range.intersection(write.range) == Some(write.range)
        })
    }
}
