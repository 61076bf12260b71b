//! Serves the queue of chunks whose first writes wait for those of other chunks (`allocations.rs`).

use super::DataCore;
use crate::allocations::{ALLOCATIONS_MAX, AllocationCaller};
use crate::outbox::NodeOutbox;
use crate::replica::{Replica, ReplicaRole};
use alloc::vec::Vec;
use ashlar_types::Time;

/// Maximum chunks with busy stores to skip in one pass over the queue. Chunks behind them retry on each tick.
const BUSY_MAX: usize = 64;

impl DataCore {
    /// Slots that each local store must reserve for writes that have a position, from this node and its peers.
    #[must_use]
    pub fn slots_to_keep(&self) -> usize {
        (self.shared.peers() + 1) * ALLOCATIONS_MAX
    }

    /// Gives released capacity to the chunks that have waited longest.
    pub(super) fn begin_next_first_writes(&mut self, now: Time, out: &mut NodeOutbox) {
        if !self.allocations.take_wakeup() {
            return;
        }
        let (replicas, mut common) = self.split(now, out);
        let mut busy = Vec::new();
        for _ in 0..common.allocations.queue.len() {
            let Some(chunk) = common.allocations.queue.pop_front() else { break };
            let Some(Replica { role: ReplicaRole::Primary(primary), durable, .. }) =
                replicas.get_mut(&chunk)
            else {
                continue;
            };
            common.allocations.turn =
                if busy.is_empty() { AllocationCaller::First } else { AllocationCaller::Queued };
            let store = durable.replica.store;
            if !primary.on_first_writes_turn(durable, &mut common.at(store)) {
                busy.push(chunk);
            }
            if busy.len() == BUSY_MAX {
                break;
            }
        }
        common.allocations.turn = AllocationCaller::Unqueued;
        busy.into_iter().rev().for_each(|chunk| common.allocations.queue.push_front(chunk));
    }
}
