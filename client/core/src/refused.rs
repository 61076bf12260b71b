//! Writes that a node has refused because it has no room for them: a store is full.
//!
//! They wait here, so that all other requests get through. Writes to the same stores share their fate, so only one of
//! them at a time is sent again. Each one that is accepted lets two more follow, and all are under way within a few
//! round trips once there is room.
//!
//! A trim waits for the earlier writes that it overlaps, and these may wait for the space that it would free. So a
//! refused write is sent as holes if the next thing to happen to all its blocks is a trim. To any reader that is as if
//! the write had been done and the trim had followed at once.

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

/// Wait between two attempts at one node: short enough that room is used within a second.
const RETRY: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_millis(250) };
/// Most writes of one attempt, each to other stores.
const RETRIES_MAX: usize = 4;

/// Stands for the stores of a chunk's in-sync replicas. Their ids are random, so other stores have another sum.
pub(crate) type StoreSet = u128;

/// The refused writes of one node.
#[derive(Debug)]
pub(crate) struct RefusedWrites {
    /// Each as [`NodeLink::ready`].
    queues: BTreeMap<StoreSet, VecDeque<(u16, u64)>>,
    /// The queue that had its turn last.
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
    /// Takes out the entries of parts that have left, and returns those that are `wanted`.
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

    /// Takes the first write of each queue whose turn it is.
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

    /// A write in flight was refused for lack of room.
    pub(crate) fn keep_refused(&mut self, now: Time, slot: u16, out: &mut ClientOutbox) {
        let RequestPart { op, chunk, state: PartState::InFlight { node, .. }, .. } =
            *self.parts.get(slot)
        else {
            unreachable!("a refusal of a part that is not in flight")
        };
        self.take_back(slot);
        if self.is_reported(op) {
            return self.end_part(now, slot, out);
        }
        let (ticket, set) = (self.ticket_next, self.store_set(chunk));
        self.ticket_next += 1;
        let part = self.parts.get_mut(slot);
        (part.state, part.refused_by) = (PartState::Ready { node, ticket }, Some(set));
        self.node_mut(node).refused.queues.entry(set).or_default().push_back((slot, ticket));
    }

    /// A node has accepted content that was refused by these stores, which need not be the chunk's any more.
    pub(crate) fn on_refused_done(&mut self, id: NodeId, set: StoreSet) {
        let NodeLink { refused, ready, .. } = self.node_mut(id);
        refused.backoff.reset();
        if let Some(queue) = refused.queues.get_mut(&set) {
            ready.extend(queue.drain(..queue.len().min(2)));
        }
    }

    /// Queues the refused writes of a node whose turn it is, if an attempt is due.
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

    /// Whether the first write that waits for this one makes holes of all its blocks.
    fn is_trimmed_next(&self, write: &RequestPart) -> bool {
        let chunk = self.find_chunk(write.chunk);
        let next = chunk.and_then(|chunk| chunk.order.first_waiting_over(write.range));
        next.map(|slot| self.parts.get(slot)).is_some_and(|next| {
            matches!(&next.content, PartContent::Write(data) if data.data_blocks() == 0)
                && next.range.intersection(write.range) == Some(write.range)
        })
    }
}
