//! Writes that a node has rejected because a store is full.
//!
//! They wait here, so that other requests are not blocked. Writes to the same stores succeed or fail together, so only
//! one of them is retried at a time. Each success releases two more, so all are in flight within a few round trips once
//! space is free.
//!
//! A trim waits for earlier overlapping writes, which may be waiting for the space that it would free. So a rejected
//! write is sent as holes if the next operation on all its blocks is a trim. To a reader this looks like the write
//! followed immediately by the trim.

use crate::input::ClientOutbox;
use crate::link::{NodeLink, queued};
use crate::op::{PartContent, PartState, RequestPart};
use crate::slab::Slab;
use crate::volume::VolumeCore;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::{BlockData, ChunkIndex, NodeId, Time};
use core::time::Duration;

/// Retry backoff per node: short enough that free space is used within a second.
const RETRY: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_millis(250) };
/// Maximum number of writes per retry, each to a different set of stores.
const RETRIES_MAX: usize = 4;

/// Identifies the stores of a chunk's in-sync replicas by the sum of their ids. Ids are random, so different sets have
/// different sums.
pub(crate) type StoreSet = u128;

/// The writes that one node has rejected.
#[derive(Debug)]
pub(crate) struct RefusedWrites {
    /// Each as [`NodeLink::ready`].
    queues: BTreeMap<StoreSet, VecDeque<(u16, u64)>>,
    /// The queue that was retried last.
    last: StoreSet,
    retry_at: Time,
    backoff: Backoff,
}

impl Default for RefusedWrites {
    fn default() -> Self {
        let backoff = Backoff::new(RETRY);
        Self { queues: BTreeMap::new(), last: 0, retry_at: Time::ZERO, backoff }
    }
}

impl RefusedWrites {
    /// Removes stale entries, and removes and returns the `wanted` ones.
    pub(crate) fn extract(
        &mut self,
        parts: &Slab<RequestPart>,
        wanted: impl Fn(&RequestPart) -> bool,
    ) -> Vec<(u16, u64)> {
        let mut taken = Vec::new();
        self.queues.retain(|_, queue| {
            queue.retain(|entry| {
                let is_wanted = queued(parts, *entry).map(&wanted);
                taken.extend((is_wanted == Some(true)).then_some(*entry));
                is_wanted == Some(false)
            });
            !queue.is_empty()
        });
        taken
    }

    /// Takes the first write of each of the next queues, round-robin.
    fn next_attempt(&mut self) -> Vec<(u16, u64)> {
        let (before, after): (Vec<StoreSet>, Vec<StoreSet>) =
            self.queues.keys().partition(|set| **set <= self.last);
        let turns = after.into_iter().chain(before).take(RETRIES_MAX);
        let first = turns.filter_map(|set| {
            self.last = set;
            self.queues.get_mut(&set)?.pop_front()
        });
        first.collect()
    }
}

impl VolumeCore {
    fn store_set(&self, index: ChunkIndex) -> StoreSet {
        let config = self.find_chunk(index).and_then(|chunk| chunk.config.as_ref());
        let stores = config.into_iter().flat_map(|config| &config.in_sync);
        stores.fold(0, |set, replica| set.wrapping_add(replica.store.0))
    }

    /// Queues an in-flight write that was rejected for lack of space.
    pub(crate) fn queue_refused_write(&mut self, now: Time, slot: u16, out: &mut ClientOutbox) {
        let RequestPart { op, chunk, state: PartState::InFlight { node, .. }, .. } =
            *self.parts.get(slot)
        else {
            unreachable!("a rejection of a part that is not in flight")
        };
        self.withdraw(slot);
        if self.is_reported(op) {
            return self.end_part(now, slot, out);
        }
        let (ticket, set) = (self.ticket_next, self.store_set(chunk));
        self.ticket_next += 1;
        let part = self.parts.get_mut(slot);
        (part.state, part.refused_by) = (PartState::Ready { node, ticket }, Some(set));
        self.node_mut(node).refused.queues.entry(set).or_default().push_back((slot, ticket));
    }

    /// A node has accepted a write that these stores had rejected. They may no longer be the chunk's stores.
    pub(crate) fn on_refused_done(&mut self, id: NodeId, set: StoreSet) {
        let NodeLink { refused, ready, .. } = self.node_mut(id);
        refused.backoff.reset();
        if let Some(queue) = refused.queues.get_mut(&set) {
            ready.extend(queue.drain(..queue.len().min(2)));
        }
    }

    /// If a retry is due, queues the node's next rejected writes.
    pub(crate) fn retry_refused(&mut self, now: Time, id: NodeId) {
        let refused = &mut self.node_mut(id).refused;
        if refused.queues.is_empty() || now < refused.retry_at {
            return;
        }
        let mut refused = core::mem::take(refused);
        refused.retry_at = now + refused.backoff.next_wait((self.rng)());
        let mut due = refused.extract(&self.parts, |part| self.is_trimmed_next(part));
        for (slot, _) in &due {
            let part = self.parts.get_mut(*slot);
            part.content = PartContent::Write(BlockData::holes(part.range));
        }
        due.extend(refused.next_attempt());
        let node = self.node_mut(id);
        node.ready.extend(due);
        node.refused = refused;
    }

    /// Whether the first write waiting for this one trims all its blocks.
    fn is_trimmed_next(&self, write: &RequestPart) -> bool {
        let chunk = self.find_chunk(write.chunk);
        let next = chunk.and_then(|chunk| chunk.order.first_waiting_over(write.range));
        next.map(|slot| self.parts.get(slot)).is_some_and(|next| {
            matches!(&next.content, PartContent::Write(data) if data.data_blocks() == 0)
                && next.range.intersection(write.range) == Some(write.range)
        })
    }
}
