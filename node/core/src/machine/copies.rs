//! Advances fills and copies between ticks.

use super::DataCore;
use crate::outbox::NodeOutbox;
use crate::replica::ReplicaRole;
use alloc::vec::Vec;
use ashlar_types::{ChunkId, Time};

/// Waiting learners to try for each fill that has ended. Not all of them can begin.
const TRIES_PER_PLACE: usize = 4;

impl DataCore {
    /// Starts waiting fills without waiting for a tick: most fills after a short absence finish almost at once.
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

    /// Sends the copies and acknowledgements that are due (`copy_pace.rs`). On ticks alone they would be sent in bursts
    /// that delay requests.
    pub(super) fn continue_copies(&mut self, now: Time, out: &mut NodeOutbox) {
        while let Some(ack) = self.copy_pace.next_held(now) {
            self.with_replica(now, ack.chunk, out, |replica, context| {
                // Gate it on this replica's journal, like an undelayed acknowledgement.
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
