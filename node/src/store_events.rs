//! Collects the events of all stores for the machine's thread, merged per store.
//!
//! A store never waits for the machine, and the machine wakes once for everything that has arrived.
//! A later durable position replaces an earlier one; the number of reads is limited by the core's
//! requests.

use crate::store::{ReadDone, StoreEvent, StoreFailure};
use crate::sync::{Mutex, PoisonError};
use ashlar_node_core::{JournalSeq, ReadTicket, SnapshotInput};
use bytes::Bytes;
use std::task::Waker;

/// Events of one store since the last [`StoreEvents::take`].
#[derive(Debug, Default)]
pub(crate) struct MergedEvents {
    /// Everything up to here is on stable media.
    pub(crate) durable: Option<JournalSeq>,
    /// Completed reads.
    pub(crate) reads: Vec<ReadDone>,
    /// Completed jobs of its scratch file.
    pub(crate) scratch: Vec<SnapshotInput>,
    /// The available space has changed.
    pub(crate) space: bool,
    /// The store has failed.
    pub(crate) failed: Option<StoreFailure>,
}

/// The collected events.
#[derive(Debug)]
pub(crate) struct StoreEvents {
    /// By index of the store in this process.
    events: Mutex<Vec<MergedEvents>>,
    /// Woken after each event.
    waker: Waker,
}

impl StoreEvents {
    pub(crate) fn new(stores: usize, waker: Waker) -> Self {
        Self { events: Mutex::new((0..stores).map(|_| MergedEvents::default()).collect()), waker }
    }

    /// Adds an event of a store; called from its threads.
    pub(crate) fn put(&self, store: usize, event: StoreEvent) {
        self.update(store, |events| match event {
            StoreEvent::Durable(seq) => events.durable = events.durable.max(Some(seq)),
            StoreEvent::Read(done) => events.reads.extend(done),
            StoreEvent::Space(_) => events.space = true,
            StoreEvent::Failed(failure) => {
                events.failed.get_or_insert(failure);
            }
        });
    }

    /// Adds the outcome of a job of a store's scratch file.
    pub(crate) fn put_scratch(&self, store: usize, ticket: ReadTicket, outcome: Option<Bytes>) {
        self.update(store, |events| {
            events.scratch.push(SnapshotInput::Scratch { ticket, outcome })
        });
    }

    fn update(&self, store: usize, change: impl FnOnce(&mut MergedEvents)) {
        // A panic while the lock is held aborts the process.
        let mut all = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(events) = all.get_mut(store) else { unreachable!("there is no store {store}") };
        change(events);
        drop(all);
        self.waker.wake_by_ref();
    }

    /// Takes the events of a store.
    pub(crate) fn take(&self, store: usize) -> MergedEvents {
        let mut all = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        all.get_mut(store).map(core::mem::take).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_many_threads_are_merged_and_none_is_lost() {
        let doorbell = ashlar_env::poller::Poller::new(crate::task::TICK).unwrap().doorbell();
        let store_events = StoreEvents::new(2, doorbell.waker());
        std::thread::scope(|scope| {
            for seq in [3, 9, 5] {
                let store_events = &store_events;
                scope.spawn(move || store_events.put(1, StoreEvent::Durable(JournalSeq(seq))));
            }
        });
        store_events.put(0, StoreEvent::Durable(JournalSeq(20)));
        assert!(doorbell.take());
        let durable = [0, 1, 1].map(|store| store_events.take(store).durable);
        assert_eq!(durable, [Some(JournalSeq(20)), Some(JournalSeq(9)), None]);
    }
}
