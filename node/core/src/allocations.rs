//! Limits the first writes that this node's primaries have in flight to each store (design.md section 8).
//!
//! The first write to a part of a chunk makes a store allocate a slot. A write that has a position cannot be withdrawn,
//! and it blocks everything behind it until it has its slot, including a trim that would free one. So a node has at
//! most [`ALLOCATIONS_MAX`] such parts unacknowledged at a store, and each store reserves that many slots per node.
//!
//! Chunks with further first writes wait in one queue, which advances when a store acknowledges.

use alloc::collections::{BTreeMap, VecDeque};
use ashlar_types::limit::{IO_BLOCKS_MAX, ROOM_BLOCKS};
use ashlar_types::{ChunkId, StoreId, Time};
use core::time::Duration;

/// Most parts that one node's writes with a position may still have to allocate in one store.
pub(crate) const ALLOCATIONS_MAX: usize = 16;

/// Most parts that one write touches.
const PARTS_OF_WRITE_MAX: usize = 2;

const _: () = assert!(IO_BLOCKS_MAX <= ROOM_BLOCKS && 2 * PARTS_OF_WRITE_MAX < ALLOCATIONS_MAX);

/// Who asks whether a first write may get a position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AllocationCaller {
    /// A chunk out of turn. It gets only what the queue has left.
    #[default]
    Nobody,
    /// A chunk of the queue.
    Queued,
    /// The first of the queue. Room for one write is its alone: otherwise it would wait for ever if others kept each
    /// of its stores busy.
    First,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Allocations {
    /// Parts that each store has not acknowledged; never 0.
    pending: BTreeMap<StoreId, usize>,
    /// Until when a store counts as slow, unless it answers.
    slow: BTreeMap<StoreId, Time>,
    /// Some of the chunks may wait no more, or be gone.
    pub(crate) queue: VecDeque<ChunkId>,
    /// Room has come back since the queue had its turns.
    has_news: bool,
    pub(crate) turn: AllocationCaller,
}

impl Allocations {
    /// Whether a first write to all of these stores may get a position.
    pub(crate) fn lets(&self, mut stores: impl Iterator<Item = StoreId>) -> bool {
        let is_reserved = self.turn == AllocationCaller::Nobody && self.has_news;
        !is_reserved && stores.all(|store| self.has_room(store))
    }

    fn has_room(&self, store: StoreId) -> bool {
        let writes = if self.turn == AllocationCaller::First { 1 } else { 2 };
        let pending = self.pending.get(&store).copied().unwrap_or(0);
        pending + writes * PARTS_OF_WRITE_MAX <= ALLOCATIONS_MAX
    }

    /// A store has so many more parts to allocate.
    pub(crate) fn enter(&mut self, store: StoreId, parts: usize) {
        *self.pending.entry(store).or_default() += parts;
    }

    /// Nobody waits for a store to allocate so many parts any more.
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

    /// A primary has waited too long for a store's acknowledgement. That is remembered for `lasts`: chunks of the queue
    /// have no write there by which they could see it themselves.
    pub(crate) fn note_slow(&mut self, now: Time, store: StoreId, lasts: Duration) {
        self.slow.retain(|_, until| now < *until);
        self.slow.insert(store, now + lasts);
    }

    /// Whether first writes wait because this store is slow.
    pub(crate) fn waits_for_slow(&self, now: Time, store: StoreId) -> bool {
        self.is_slow(now, store) && !self.has_room(store)
    }

    pub(crate) fn is_slow(&self, now: Time, store: StoreId) -> bool {
        self.slow.get(&store).is_some_and(|until| now < *until)
    }

    /// Whether the queue is to have its turns now.
    pub(crate) fn take_news(&mut self) -> bool {
        core::mem::take(&mut self.has_news)
    }

    /// Panics unless the primaries have booked what is counted here.
    pub(crate) fn check(&self, booked: impl Iterator<Item = (StoreId, usize)>) {
        let mut counted = Self::default();
        booked.for_each(|(store, parts)| counted.enter(store, parts));
        assert!(counted.pending == self.pending, "first writes in flight are miscounted");
    }
}
