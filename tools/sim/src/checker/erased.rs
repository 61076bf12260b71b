//! Checks that no replica is retired before enough later owners are confirmed (design.md section 12, invariant 5), and
//! that no erased replica comes back.

use crate::world::World;
use ashlar_types::message::cluster::{ControlDown, ControlUp, ReplicaState};
use ashlar_types::{ChunkConfig, ChunkId, Epoch, NodeId, ReplicaId, StoreId};
use std::collections::BTreeSet;

/// Replicas that a node has reported as erased.
#[derive(Debug, Default)]
pub(crate) struct ReportedErasures(BTreeSet<(ChunkId, ReplicaId)>);

impl ReportedErasures {
    /// Whether a node has reported that it erased this replica.
    pub(crate) fn has(&self, chunk: ChunkId, replica: ReplicaId) -> bool {
        self.0.contains(&(chunk, replica))
    }
}

/// The stale replica that a change retires. Excludes one that is replaced on its own node because its store is absent
/// or has lost part of it: such a replica is no fallback anyway.
fn given_up(known: &ChunkConfig, config: &ChunkConfig) -> Option<ReplicaId> {
    // With several changes at once, the state before each is not known.
    let next = known.epoch.next() == config.epoch;
    let mut stale = known.stale.iter().map(|(replica, _)| *replica);
    stale.find(|replica| next && !config.replicas().any(|r| r.node == replica.node))
}

impl World {
    /// On a committed configuration change, checks which replicas have durably recorded ownership of the chunk.
    pub(crate) fn watch_given_up(&mut self, known: &ChunkConfig, config: &ChunkConfig) {
        let Some(replica) = given_up(known, config) else { return };
        self.tally.note("replicas given up");
        let adopted = |owner: &ReplicaId| self.adopted_durably(known.chunk, *owner);
        // A disk that was swapped since no longer counts.
        let late = known.in_sync.iter().find(|r| adopted(r).is_some_and(|e| e < known.epoch));
        let few = known.in_sync.len() < usize::from(known.copies_wanted);
        if few || late.is_some() {
            let detail = format!("{replica:?}, of {late:?} not confirmed: {known:?}");
            self.checker.violated(self.now, "given up early", detail);
        }
    }

    fn adopted_durably(&self, chunk: ChunkId, owner: ReplicaId) -> Option<Epoch> {
        let adopted = self.nodes.get(&owner.node)?.store(owner.store)?.adopted(chunk, owner);
        adopted.filter(|_| !self.snapshot.has_rolled_back(chunk, owner))
    }

    /// Checks that the zone has released a replica that a node erases.
    pub(crate) fn watch_erasure(&mut self, node: NodeId, store: StoreId, chunk: ChunkId) {
        let known = self.nodes.get(&node).and_then(|node| node.store(store));
        let Some(replica) = known.and_then(|store| store.replica(chunk)) else { return };
        self.tally.note("replicas erased");
        let config = self.watch.config(chunk);
        if let Some(config) =
            config.filter(|config| config.replicas().any(|named| named == replica))
        {
            let detail = format!("{replica:?} is one of {config:?}");
            self.checker.violated(self.now, "erased early", detail);
        }
    }

    /// Checks that a node reports no replica that it has erased.
    pub(crate) fn watch_reports(&mut self, message: &ControlUp) {
        let ControlUp::Replicas(reports) = message else { return };
        for report in reports {
            let named = (report.chunk, report.replica);
            if report.state == ReplicaState::Gone {
                self.erased.0.insert(named);
            } else if self.erased.0.contains(&named)
                && !self.snapshot.has_rolled_back(report.chunk, report.replica)
            {
                let detail = format!("{report:?}");
                self.checker.violated(self.now, "an erased replica came back", detail);
            }
        }
    }

    /// Checks that a node is allowed to forget erased replicas only for deleted volumes.
    pub(crate) fn watch_ended(&mut self, message: &ControlDown) {
        let ControlDown::Ended(volumes) = message else { return };
        self.tally.add_to("deleted volumes that a node forgets", volumes.len() as u64);
        let living = self.watch.configs().find(|config| volumes.contains(&config.chunk.volume));
        if let Some(detail) = living.map(|config| format!("{config:?}")) {
            self.checker.violated(self.now, "a volume that exists was forgotten", detail);
        }
    }
}
