//! Gathers the core's statistics. Their cost follows the chunks in use, not all replicas.

use super::DataCore;
use crate::replica::{Replica, ReplicaRole};
use crate::stats::{CoreStats, IoCounts, QueueState};
use alloc::collections::BTreeMap;
use alloc::vec;
use ashlar_types::{ChunkId, Time, VolumeId};

impl DataCore {
    /// The requests that primaries have taken since the last call.
    pub fn take_io(&mut self) -> BTreeMap<VolumeId, IoCounts> {
        core::mem::take(&mut self.io)
    }

    /// What it has just sent over the replication network took this many bytes less, which its ceiling gets back.
    #[inline]
    pub fn on_compressed(&mut self, saved_bytes: usize) {
        if saved_bytes > 0 {
            self.networks.refund(saved_bytes);
        }
    }

    /// Whether it is the primary of a chunk with blocks that it has found lost, and that nothing has overwritten.
    #[must_use]
    pub fn has_lost_blocks(&self, chunk: ChunkId) -> bool {
        let role = self.replicas.get(&chunk).map(|replica| &replica.role);
        matches!(role, Some(ReplicaRole::Primary(primary)) if primary.has_lost_blocks())
    }

    /// Its state now.
    #[must_use]
    pub fn stats(&self, now: Time) -> CoreStats {
        let (mut requests, mut fills, mut waiting) =
            (QueueState::default(), QueueState::default(), vec![]);
        for chunk in self.tick_schedule.in_use() {
            if let Some(Replica { role: ReplicaRole::Primary(primary), durable, .. }) =
                self.replicas.get(&chunk)
                && let Some(oldest) = primary.oldest_request(durable)
            {
                let backlog = primary.backlog();
                requests.add(
                    backlog.waiting + backlog.withheld + backlog.reads + backlog.writes,
                    Some(oldest.since),
                );
                waiting.push(oldest);
            }
        }
        for replica in self.next_fills.iter().filter_map(|chunk| self.replicas.get(chunk)) {
            fills.add(1, replica.urgency().1);
        }
        let journals = self.stores.states().into_iter().filter_map(|state| {
            let gate = &self.stores.get(state.store)?.gate;
            Some((state, gate.numbered().0, gate.durable().0))
        });
        CoreStats {
            replicas: self.replicas.len(),
            stores: journals.collect(),
            peers: self.peers.evidence(now, self.timing.beat),
            copied_bytes: self.copied_bytes,
            searches: self.searches.times.begun(),
            queues: vec![
                ("requests", requests),
                ("volume-limits", self.queues.state()),
                ("ceilings", QueueState { depth: self.networks.queued(), oldest: None }),
                ("openings", QueueState { depth: self.unserved(), oldest: None }),
                ("fills", fills),
            ],
            waiting,
        }
    }
}
