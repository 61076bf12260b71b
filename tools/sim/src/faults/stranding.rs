//! A swarm fault that requires a salvage: a node dies, its replicas become stale, and the remaining in-sync nodes are
//! lost. An operator salvages the volume, and the lost nodes come back with empty disks.
//!
//! Unlike the losses in `beyond.rs`, it leaves a replica of every chunk, so the zone must recover fully.

use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::node::ProcessExit;
use crate::world::{SimEvent, World};
use ashlar_env::rng::Rng;
use ashlar_types::{ChunkConfig, NodeId, ReplicaId, StaleInfo};
use std::collections::BTreeSet;
use std::time::Duration;

/// Polling interval while waiting for a suitable moment.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// How long the first node is down: long enough to leave the in-sync set, too short for a search.
const AWAY: Duration = Duration::from_millis(2_500);
/// Longest time until the operator acts, and until a lost node comes back after that.
const WAIT_MAX: Duration = Duration::from_secs(2);

impl World {
    /// Loses all in-sync replicas of the first chunk if a salvage can recover it now. Otherwise kills one of them, to
    /// make that possible later.
    pub(crate) fn strand(&mut self) {
        let Some(first) = self.watch.configs().next() else { return };
        let holders: Vec<NodeId> = first.in_sync.iter().map(|replica| replica.node).collect();
        if self.can_be_salvaged(&holders) {
            self.tally.count_injection(FaultKind::Salvage.name());
            self.journal.remark(self.now, &format!("injected: {holders:?} are lost"));
            for node in holders {
                self.lost.nodes.insert(node);
                self.salvages.stranded_by.insert(node);
                self.end_node(node, ProcessExit::Killed);
            }
            let wait = self.draw_fault_time(WAIT_MAX);
            // Not scheduled as a fault, because those are dropped when the fault phase ends.
            return self.schedule_in(wait, SimEvent::SalvageAgain);
        }
        if holders.len() > 2 && holders.iter().all(|node| self.is_up(*node)) {
            let at = usize::try_from(self.fault_rng.below(holders.len() as u64)).unwrap_or(0);
            let crash = holders.get(at).map(|node| SimFault::Crash { node: *node, away: AWAY });
            if let Some(crash) = crash.filter(|crash| self.may_inject(crash)) {
                self.inject_and_log(crash);
            }
        }
        self.schedule_in(LOOK_AGAIN, SimEvent::Fault(SimFault::Strand));
    }

    /// Whether the first chunk needs a salvage without these nodes, and every chunk has a replica to continue with. The
    /// operator salvages the first volume only.
    fn can_be_salvaged(&self, lost: &[NodeId]) -> bool {
        // A stale replica whose node is up may be about to be filled, and is of no use then.
        let is_kept = |config: &ChunkConfig, (replica, info): &(ReplicaId, StaleInfo)| {
            !info.suspect
                && !lost.contains(&replica.node)
                && !self.is_up(replica.node)
                && self.is_sound(config, *replica)
        };
        let goes_on = |config: &ChunkConfig| {
            let is_stranded = config.in_sync.iter().all(|replica| lost.contains(&replica.node));
            let is_salvaged = is_stranded
                && Some(config.chunk.volume) == self.volume()
                // Otherwise its stale replica may be about to be retired.
                && config.in_sync.len() < usize::from(config.copies_wanted)
                && config.learners.is_empty()
                && config.stale.iter().any(|stale| is_kept(config, stale));
            is_salvaged || self.leaves_a_replica(config, lost)
        };
        self.promise.bad_disk.is_none() && self.watch.configs().all(goes_on)
    }

    /// Lost nodes with an in-sync replica of a chunk that has none elsewhere.
    pub(crate) fn stranded_on(&self) -> BTreeSet<NodeId> {
        let is_lost = |replica: &ReplicaId| self.salvages.stranded_by.contains(&replica.node);
        let configs = self.watch.configs().filter(|c| Some(c.chunk.volume) == self.volume());
        let stranded = configs.filter(|config| config.in_sync.iter().all(is_lost));
        stranded.flat_map(|config| &config.in_sync).map(|replica| replica.node).collect()
    }

    /// The salvage is over: the lost nodes are restarted with new disks, as the operator has declared.
    pub(crate) fn end_stranding(&mut self) {
        for node in core::mem::take(&mut self.salvages.stranded_by) {
            self.lost.nodes.remove(&node);
            if let Some(known) = self.nodes.get_mut(&node) {
                (0..known.stores.len()).for_each(|at| known.replace_disk(at, &mut self.fault_rng));
            }
            let wait = self.draw_fault_time(WAIT_MAX);
            self.schedule_in(wait, SimEvent::Start { node });
        }
    }
}
