//! Collects the events of all stores for the machine's task, merged per store.
//!
//! A store never waits for the machine, and the machine wakes once for everything that has arrived.
//! A later durable position replaces an earlier one; the number of reads is limited by the core's
//! requests.

use crate::store::{ReadDone, StoreEvent, StoreFailure};
use crate::sync::{Mutex, PoisonError};
use ashlar_node_core::JournalSeq;
use std::collections::BTreeMap;
use tokio::sync::Notify;

/// Events of one store since the last [`StoreEvents::take`].
#[derive(Debug, Default)]
pub(crate) struct MergedEvents {
    /// Everything up to here is on stable media.
    pub(crate) durable: Option<JournalSeq>,
    /// Completed reads.
    pub(crate) reads: Vec<ReadDone>,
    /// The available space has changed.
    pub(crate) space: bool,
    /// The store has failed.
    pub(crate) failed: Option<StoreFailure>,
}

/// The collected events.
#[derive(Debug, Default)]
pub(crate) struct StoreEvents {
    /// By index of the store in this process.
    events: Mutex<BTreeMap<usize, MergedEvents>>,
    notified: Notify,
}

impl StoreEvents {
    /// Adds an event of a store; called from its threads.
    pub(crate) fn put(&self, store: usize, event: StoreEvent) {
        // A panic while the lock is held aborts the process.
        let mut all = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        let events = all.entry(store).or_default();
        match event {
            StoreEvent::Durable(seq) => events.durable = events.durable.max(Some(seq)),
            StoreEvent::Read(done) => events.reads.extend(done),
            StoreEvent::Space(_) => events.space = true,
            StoreEvent::Failed(failure) => {
                events.failed.get_or_insert(failure);
            }
        }
        drop(all);
        self.notified.notify_one();
    }

    /// Takes all events.
    pub(crate) fn take(&self) -> BTreeMap<usize, MergedEvents> {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        core::mem::take(&mut events)
    }

    /// Waits until an event has been added since the last wait.
    pub(crate) async fn notified(&self) {
        self.notified.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn events_of_many_threads_are_merged_and_none_is_lost() {
        let store_events = StoreEvents::default();
        std::thread::scope(|scope| {
            for seq in [3, 9, 5] {
                let store_events = &store_events;
                scope.spawn(move || store_events.put(1, StoreEvent::Durable(JournalSeq(seq))));
            }
        });
        store_events.put(0, StoreEvent::Durable(JournalSeq(20)));
        store_events.notified().await;
        let durable = store_events.take().into_values().map(|events| events.durable);
        assert!(durable.eq([Some(JournalSeq(20)), Some(JournalSeq(9))]));
        assert!(store_events.take().is_empty());
    }
}
