//! Creates and erases replicas.

use super::DataCore;
use crate::beats::BeatOrder;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::outbox::{Alarm, NodeEffect, NodeOutbox};
use crate::replica::Replica;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ControlUp, HeldConfig, ReplicaReport, ReplicaState};
use ashlar_types::message::data::Refusal;
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, Epoch, Generation, ReplicaId, StoreId, Time, VolumeId,
};

/// Where a configuration came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConfigSource {
    /// This process's own stream to the control plane: no earlier process has seen a later configuration.
    Stream,
    /// A peer, which may be far behind.
    Peer,
}

impl DataCore {
    pub(super) fn watch_replica_nodes(&mut self, now: Time, config: &ChunkConfig) {
        for replica in config.replicas().filter(|replica| replica.node != self.me.node) {
            self.peers.watch(now, replica.node);
        }
    }

    /// The replica, in sync or learner, that a configuration names on a store of this node.
    pub(super) fn local_replica_in(&self, config: &ChunkConfig) -> Option<ReplicaId> {
        config
            .in_sync
            .iter()
            .chain(&config.learners)
            .copied()
            .find(|replica| self.is_ours(*replica))
    }

    /// Whether a replica is on a working store of this node.
    pub(super) fn is_ours(&self, replica: ReplicaId) -> bool {
        replica.node == self.me.node && self.stores.has(replica.store)
    }

    /// Creates an empty replica if a configuration names one here that does not exist yet. An intact store without this
    /// incarnation has never had it, so empty is correct. A store that has lost records cannot know that: there the
    /// replica is suspect, unless it is a learner, which is empty in any case.
    pub(super) fn create_if_named(
        &mut self,
        now: Time,
        config: &ChunkConfig,
        source: ConfigSource,
        out: &mut NodeOutbox,
    ) {
        self.watch_replica_nodes(now, config);
        let Some(named) = self.local_replica_in(config) else { return };
        let chunk = config.chunk;
        if self.erased.refuses(chunk, named) {
            // A rescued control plane may rely on this replica.
            if config.is_in_sync(named) && !self.replicas.contains(&chunk) {
                self.report_erased(chunk, named, out);
            }
            return;
        }
        let refused = match self.replicas.get(&chunk) {
            Some(held) if held.durable.replica == named => return,
            Some(held) if held.is_newer_than_config(named, config) => return,
            Some(held) => !held.is_superseded_by(named, config),
            None => false,
        };
        if refused {
            out.push(NodeEffect::Alarm(Alarm::ConfigRefused { chunk }));
            // The store was rolled back to an earlier incarnation. If the lost one is primary, no peer would report it.
            let is_earlier = |held: &ReplicaDurable| held.replica.incarnation < named.incarnation;
            if config.is_in_sync(named) && self.durable(chunk).is_some_and(is_earlier) {
                self.report_erased(chunk, named, out);
            }
            return;
        }
        let has_gaps = self.stores.get(named.store).is_some_and(|part| part.has_gaps);
        if has_gaps && config.is_learner(named) && source == ConfigSource::Peer {
            // The learner may have been promoted and elected since, and would now confirm a deposed primary.
            return;
        }
        let may_be_lost = has_gaps && !config.is_learner(named);
        let early = self.guard.announced.remove(&chunk);
        self.with_replica(now, chunk, out, |former, context| former.adopt(config, context));
        self.erase_on_other_store(chunk, named, out);
        self.snapshots.forget(chunk, out);
        let (_, mut common) = self.split(now, out);
        let mut context = common.at(named.store);
        let durable = ReplicaDurable::new(named, config.clone());
        let mut replica = if may_be_lost {
            Replica::new_suspect(durable, &mut context)
        } else {
            Replica::created(durable, &mut context)
        };
        replica.check_announcement(early, &mut context);
        self.tick_schedule.wake(&mut replica);
        self.replicas.insert(chunk, replica);
        self.doubt_if_restored(chunk, named.store);
        self.dirty.insert(chunk);
    }

    /// The newest configuration of a chunk that this node knows, for a rescued control plane. `None` if a store has
    /// lost records, which may have included a newer one.
    pub(super) fn held_config(&self, chunk: ChunkId) -> Option<HeldConfig> {
        match self.replicas.get(&chunk) {
            Some(replica) if replica.durable.suspect => None,
            Some(replica) => {
                let config = Some(replica.durable.config.clone());
                Some(HeldConfig { chunk, config, erased: false })
            }
            None if self.stores.iter().any(|part| part.has_gaps) => None,
            None => {
                let erased = self.erased.knows(chunk);
                Some(HeldConfig { chunk, config: None, erased })
            }
        }
    }

    /// Erases the former replica if the new one is on another store.
    pub(super) fn erase_on_other_store(
        &mut self,
        chunk: ChunkId,
        named: ReplicaId,
        out: &mut NodeOutbox,
    ) {
        let Some(former) = self.replicas.get(&chunk).map(Replica::store) else { return };
        if former != named.store
            && let Some(part) = self.stores.get_mut(former)
        {
            part.erase(chunk, out);
        }
    }

    /// Erases a replica on order of the control plane. Node, store and incarnation must match. The control plane
    /// repeats the order until it is confirmed, so an order for a replica that does not exist is confirmed too.
    pub(super) fn erase(
        &mut self,
        now: Time,
        chunk: ChunkId,
        replica: ReplicaId,
        out: &mut NodeOutbox,
    ) {
        if !self.is_ours(replica) {
            return;
        }
        let named = |held: &Replica| held.durable.replica == replica;
        // Keep a different incarnation. The requested one is gone or does not exist yet: a configuration that names it
        // may still arrive, and must not create it.
        if self.replicas.get(&chunk).is_some_and(named) {
            self.drop_replica(now, chunk, out, Replica::leave);
            if let Some(part) = self.stores.get_mut(replica.store) {
                part.erase(chunk, out);
            }
        } else if replica.incarnation.0 > 0 && !self.erased.refuses(chunk, replica) {
            let upto = Epoch(replica.incarnation.0);
            self.erased.note(now, chunk, upto, &self.timing);
            if let Some(part) = self.stores.get_mut(replica.store) {
                part.refuse(chunk, upto, out);
            }
        }
        self.report_erased(chunk, replica, out);
    }

    /// Tells the control plane that a replica is erased, once that is durable.
    fn report_erased(&mut self, chunk: ChunkId, replica: ReplicaId, out: &mut NodeOutbox) {
        let report = ReplicaReport {
            chunk,
            replica,
            adopted: Epoch(0),
            generation: Generation(0),
            state: ReplicaState::Gone,
        };
        let effect = NodeEffect::Control(ControlUp::Replicas(alloc::vec![report]));
        let part = self.stores.get_mut(replica.store);
        if let Some(effect) = part.and_then(|part| part.gate.hold_answer((chunk, replica), effect))
        {
            out.push(effect);
        }
    }

    /// Drops the notes of volumes that the control plane reports as ended. A replica that is still here contradicts the
    /// report: it is kept, with all notes of its volume.
    pub(super) fn forget_ended(&mut self, volumes: &[VolumeId], out: &mut NodeOutbox) {
        for volume in volumes {
            if !self.has_replica_of_volume(*volume) && self.erased.end(*volume) {
                self.stores.iter_mut().for_each(|part| part.forget(*volume, out));
                out.order(BeatOrder::Ended(*volume));
            }
        }
    }

    pub(super) fn has_replica_of_volume(&self, volume: VolumeId) -> bool {
        let first = ChunkId { volume, index: ChunkIndex(0) };
        self.replicas.range(first..).next().is_some_and(|(next, _)| next.volume == volume)
    }

    /// Number of chunks whose former replicas this node refuses.
    #[must_use]
    pub fn erased_note_count(&self) -> usize {
        self.erased.len()
    }

    /// The volumes that have notes of erased replicas.
    pub fn volumes_with_erased_notes(&self) -> impl Iterator<Item = VolumeId> {
        self.erased.volumes()
    }

    /// Handles a store failure. Its replicas are dropped at once, with all messages that depend on its journal. Waiting
    /// clients are rejected, and primaries are notified. The shell registers the node without the store, and the
    /// control plane then removes the replicas from all configurations.
    pub(super) fn on_store_failed(&mut self, now: Time, store: StoreId, out: &mut NodeOutbox) {
        if !self.stores.has(store) {
            return;
        }
        let on_it =
            |(chunk, replica): (ChunkId, &Replica)| (replica.store() == store).then_some(chunk);
        let chunks: Vec<ChunkId> = self.replicas.iter().filter_map(on_it).collect();
        for chunk in &chunks {
            self.drop_replica(now, *chunk, out, Replica::lost);
        }
        self.stores.remove(store);
        // The replicas have already rejected all other waiting clients.
        if let Some(inspection) = self.tickets.forget(store) {
            inspection.refuse(Refusal::UnknownChunk, out);
        }
        out.push(NodeEffect::Alarm(Alarm::StoreLost { store, replicas: chunks.len() }));
    }

    /// Drops a replica and releases what it used of the node's budgets. Its incarnation stays refused.
    fn drop_replica(
        &mut self,
        now: Time,
        chunk: ChunkId,
        out: &mut NodeOutbox,
        before_drop: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) {
        self.with_replica(now, chunk, out, before_drop);
        let Some(ended) = self.replicas.remove(&chunk) else {
            unreachable!("{chunk}: no replica to drop")
        };
        self.shared.leave(self.me.node, &ended.durable.config);
        let upto = ended.durable.highest_refused_incarnation();
        self.erased.note(now, chunk, upto, &self.timing);
        self.dirty.remove(&chunk);
        self.guard.doubted.remove(&chunk);
        self.searches.times.forget(chunk);
        self.snapshots.forget(chunk, out);
        let volume = chunk.volume;
        if !self.has_replica_of_volume(volume) {
            self.sessions.remove(&volume);
            self.queues.set_limit(volume, Default::default());
            out.push(NodeEffect::VolumeLeft(volume));
        }
    }
}
