//! Limits the first writes that this node's primaries have in flight to each store (design.md section 8).
//!
//! The first write to a part of a chunk makes a store allocate a slot. A write that has a position cannot be withdrawn,
//! and it blocks everything behind it until it has its slot, including a trim that would free one. So a node has at
//! most [`ALLOCATIONS_MAX`] such parts unacknowledged at a store, and each store reserves that many slots per node.
//!
//! Chunks with further first writes wait in one queue, which advances when a store acknowledges.

use alloc::collections::{BTreeMap, VecDeque};
use ashlar_types::limit::{IO_BLOCKS_MAX, PART_BLOCKS};
use ashlar_types::{ChunkId, StoreId, Time};
use core::time::Duration;

/// Maximum pending slot allocations in one store for one node's writes that have a position.
pub(crate) const ALLOCATIONS_MAX: usize = 16;

/// Maximum number of parts that one write touches.
const PARTS_OF_WRITE_MAX: usize = 2;

const _: () = assert!(IO_BLOCKS_MAX <= PART_BLOCKS && 2 * PARTS_OF_WRITE_MAX < ALLOCATIONS_MAX);

/// Queue position of the chunk that wants to start a first write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AllocationCaller {
    /// A chunk served outside the queue. It gets only the capacity that the queue has left over.
    #[default]
    Unqueued,
    /// A queued chunk.
    Queued,
    /// The head of the queue. Capacity for one write is reserved for it: otherwise it would starve if other chunks kept
    /// each of its stores busy.
    First,
}

/// Pending slot allocations per store, and the queue of waiting chunks.
#[derive(Debug, Default)]
pub(crate) struct Allocations {
    /// Unacknowledged parts per store; never 0.
    pending: BTreeMap<StoreId, usize>,
    /// Until when a store counts as slow, unless it acknowledges.
    slow: BTreeMap<StoreId, Time>,
    /// May contain chunks that no longer wait, or are gone.
    pub(crate) queue: VecDeque<ChunkId>,
    /// Capacity was released since the queue was last served.
    has_news: bool,
    pub(crate) turn: AllocationCaller,
}

impl Allocations {
    /// Whether a first write to all of these stores may get a position.
    pub(crate) fn admits(&self, mut stores: impl Iterator<Item = StoreId>) -> bool {
        let is_reserved = self.turn == AllocationCaller::Unqueued && self.has_news;
        !is_reserved && stores.all(|store| self.has_space(store))
    }

    fn has_space(&self, store: StoreId) -> bool {
        let writes = if self.turn == AllocationCaller::First { 1 } else { 2 };
        let pending = self.pending.get(&store).copied().unwrap_or(0);
        pending + writes * PARTS_OF_WRITE_MAX <= ALLOCATIONS_MAX
    }

    /// Adds pending allocations for a store.
    pub(crate) fn enter(&mut self, store: StoreId, parts: usize) {
        *self.pending.entry(store).or_default() += parts;
    }

    /// Removes pending allocations for a store.
    pub(crate) fn leave(&mut self, store: StoreId, parts: usize) {
        let Some(pending) = self.pending.get_mut(&store) else {
            unreachable!("store {store} has nothing to allocate")
        };
        *pending -= parts;
        if *pending == 0 {
            self.pending.remove(&store);
        }
        self.has_news = !self.queue.is_empty();
    }

    /// A store has acknowledged a first write.
    pub(crate) fn note_answer(&mut self, store: StoreId) {
        self.slow.remove(&store);
    }

    /// Marks a store as slow for `lasts`, after a primary has waited too long for its acknowledgement. Queued chunks
    /// have no write in flight there, so they cannot detect this themselves.
    pub(crate) fn note_slow(&mut self, now: Time, store: StoreId, lasts: Duration) {
        self.slow.retain(|_, until| now < *until);
        self.slow.insert(store, now + lasts);
    }

    /// Whether first writes wait because this store is slow.
    pub(crate) fn waits_for_slow(&self, now: Time, store: StoreId) -> bool {
        self.is_slow(now, store) && !self.has_space(store)
    }

    pub(crate) fn is_slow(&self, now: Time, store: StoreId) -> bool {
        self.slow.get(&store).is_some_and(|until| now < *until)
    }

    /// Whether the queue should be served now.
    pub(crate) fn take_wakeup(&mut self) -> bool {
        core::mem::take(&mut self.has_news)
    }

    /// Panics unless these counts match the primaries' own.
    pub(crate) fn check(&self, booked: impl Iterator<Item = (StoreId, usize)>) {
        let mut counted = Self::default();
        booked.for_each(|(store, parts)| counted.enter(store, parts));
        assert!(counted.pending == self.pending, "first writes in flight are miscounted");
    }
}
