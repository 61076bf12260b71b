//! Advances fills and copies between ticks.

use super::DataCore;
use crate::outbox::NodeOutbox;
use crate::replica::ReplicaRole;
use alloc::vec::Vec;
use ashlar_types::{ChunkId, Time};

/// Learners that may begin to be filled when a fill has ended. Not all of them can.
const TRIES_PER_PLACE: usize = 4;

impl DataCore {
    /// Most fills after a short absence are over within a moment: the next ones do not wait for a tick.
    pub(super) fn begin_next_fills(&mut self, now: Time, out: &mut NodeOutbox) {
        let tries = self.fills.take_ended().saturating_mul(TRIES_PER_PLACE);
        let next = self.next_fills.len().min(tries);
        let next: Vec<ChunkId> = self.next_fills.drain(..next).collect();
        let (replicas, mut common) = self.split(now, out);
        for chunk in next {
            if let Some(replica) = replicas.get_mut(&chunk) {
                let store = replica.store();
                replica.on_tick(&mut common.at(store));
            }
        }
    }

    /// Sends the copies and the acknowledgements that are due (`copy_pace.rs`). With ticks alone they would leave in
    /// bursts, behind which requests wait.
    pub(super) fn continue_copies(&mut self, now: Time, out: &mut NodeOutbox) {
        while let Some(ack) = self.copy_pace.next_held(now) {
            self.with_replica(now, ack.chunk, out, |replica, context| {
                // Behind the records of this replica's store, as it would have been at first.
                if replica.durable.replica == ack.replica
                    && matches!(replica.role, ReplicaRole::Secondary(_))
                {
                    context.send(ack.to, ack.message);
                }
            });
        }
        for _ in 0..self.copy_pace.waiting() {
            let Some(chunk) = self.copy_pace.next_waiting(now, &self.timing) else { break };
            self.with_replica(now, chunk, out, |replica, context| {
                if let ReplicaRole::Primary(primary) = &mut replica.role {
                    primary.send_ready_copies(&replica.durable, context);
                }
            });
        }
        self.copy_pace.note_woken(now);
    }
}
