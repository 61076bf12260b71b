//! A primary's share of the first writes that its node has in flight (`allocations.rs`).
//!
//! Each required replica's store is charged for the parts that it has not acknowledged. So a hung store blocks no
//! writes to other stores. Other learners are not charged: no write waits for them, and they accept nothing while their
//! store is full (`replica/secondary.rs`).

use super::Primary;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use ashlar_types::{Lsn, ReplicaId, StoreId, Time};

/// A primary's first writes in flight.
#[derive(Debug, Default)]
pub(super) struct FirstWrites {
    /// Uncommitted first writes, each with its number of new parts.
    writes: VecDeque<(Lsn, usize)>,
    booked: Vec<(StoreId, usize)>,
    /// The chunk is in the node's queue.
    is_queued: bool,
    /// Since when further first writes have waited.
    waits_since: Option<Time>,
}

impl FirstWrites {
    pub(super) fn any_in_flight(&self) -> bool {
        !self.writes.is_empty()
    }

    fn parts_after(&self, lsn: Lsn) -> usize {
        self.writes.iter().filter(|(at, _)| *at > lsn).map(|(_, parts)| parts).sum()
    }
}

impl Primary {
    /// The replicas that a write waits for, this one first, each with what it has acknowledged.
    pub(super) fn required(
        &self,
        durable: &ReplicaDurable,
    ) -> impl Iterator<Item = (ReplicaId, Lsn)> {
        let others = self.followers.iter().filter(|f| self.is_required(f.replica, durable));
        let others = others.map(|follower| (follower.replica, follower.acked));
        core::iter::once((durable.replica, self.own_durable)).chain(others)
    }

    /// Whether another first write may get a position.
    pub(super) fn may_allocate(&self, durable: &ReplicaDurable, context: &Context<'_>) -> bool {
        context.allocations.admits(self.required(durable).map(|(replica, _)| replica.store))
    }

    /// Records how many parts of the newest write may have no slot.
    pub(super) fn note_first_write(
        &mut self,
        parts: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.first_writes.writes.push_back((durable.last, parts));
        self.account_first_writes(durable, context);
    }

    /// Updates the node's count from the acknowledgements and the current required replicas.
    pub(super) fn account_first_writes(
        &mut self,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if self.first_writes.writes.is_empty() {
            return;
        }
        let committed = self.committed;
        self.first_writes.writes.retain(|(lsn, _)| *lsn > committed);
        let mut before = core::mem::take(&mut self.first_writes.booked);
        let mut booked = Vec::new();
        for (ReplicaId { store, .. }, acked) in self.required(durable) {
            let had = before.extract_if(.., |(of, _)| *of == store).map(|(_, parts)| parts).sum();
            let parts = self.first_writes.parts_after(acked);
            if parts > had {
                context.allocations.enter(store, parts - had);
            } else if parts < had {
                context.allocations.leave(store, had - parts);
                context.allocations.note_answer(store);
            }
            booked.extend((parts > 0).then_some((store, parts)));
        }
        before.into_iter().for_each(|(store, parts)| context.allocations.leave(store, parts));
        self.first_writes.booked = booked;
    }

    /// Releases all charges when this replica stops being primary.
    pub(super) fn release_first_writes(&mut self, context: &mut Context<'_>) {
        for (store, parts) in core::mem::take(&mut self.first_writes).booked {
            context.allocations.leave(store, parts);
        }
    }

    /// The parts that this primary has charged to each store.
    pub(crate) fn booked(&self) -> impl Iterator<Item = (StoreId, usize)> {
        self.first_writes.booked.iter().copied()
    }

    fn waits_for_slow_store(&self, durable: &ReplicaDurable, context: &Context<'_>) -> bool {
        let mut stores = self.required(durable).map(|(replica, _)| replica.store);
        stores.any(|store| context.allocations.waits_for_slow(context.now, store))
    }

    /// Records whether first writes wait for others, and if so queues the chunk. Behind a slow store it retries on each
    /// tick instead, so that it does not delay queued chunks on other stores.
    pub(super) fn note_first_writes_wait(
        &mut self,
        wait: bool,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let queues = wait && !self.waits_for_slow_store(durable, context);
        let FirstWrites { is_queued, waits_since, .. } = &mut self.first_writes;
        *waits_since = wait.then(|| waits_since.unwrap_or(context.now));
        if queues && !core::mem::replace(is_queued, true) {
            context.allocations.queue.push_back(durable.config.chunk);
        }
    }

    /// Since when first writes have waited for others.
    pub(super) const fn first_writes_wait_since(&self) -> Option<Time> {
        self.first_writes.waits_since
    }

    /// Called when the node's queue reaches this chunk. Returns false if the chunk must keep its position there.
    pub(crate) fn on_first_writes_turn(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) -> bool {
        let is_busy =
            self.first_writes.waits_since.is_some() && !self.may_allocate(durable, context);
        if is_busy && !self.waits_for_slow_store(durable, context) {
            return false;
        }
        self.first_writes.is_queued = false;
        self.begin_waiting(durable, context);
        true
    }
}
