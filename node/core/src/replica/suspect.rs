//! A suspect replica: its store has lost part of it (design.md 4.6). It reports that and does nothing else.
//!
//! Neither its positions nor its epoch can be relied on, as later ones may have been lost. It refuses every request
//! with [`PeerRefusal::NotHeld`], so that its primary removes it. It reports itself as stale, so that another primary
//! is elected if it was one. This incarnation never takes part again. It is replaced when a configuration names a
//! later incarnation on this store, which starts empty as a learner: its number is an epoch that was committed after
//! everything that was lost.

use super::Replica;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::record::Record;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{ChunkConfig, NodeId, ReplicaId};

impl Replica {
    /// Creates a replica that this store may have held and lost. It is suspect from the start.
    pub(crate) fn new_suspect(mut durable: ReplicaDurable, context: &mut Context<'_>) -> Self {
        let chunk = durable.config.chunk;
        durable.suspect = true;
        let mut replica = Self::created(durable, context);
        // If only the adoption survives a crash, the store sees that nothing was opened under it.
        context.persist(&mut replica.durable, Record::Suspect { chunk });
        replica
    }

    /// Whether `named` replaces this replica under `config`: a later incarnation that is to be filled. Any other id for
    /// a replica held here contradicts this store's state.
    ///
    /// A crash may have preserved the adoption of that configuration but not the replica that it created. Then the
    /// former replica is still held, under a configuration that does not name it.
    pub(crate) fn is_superseded_by(&self, named: ReplicaId, config: &ChunkConfig) -> bool {
        let held = &self.durable;
        let left_behind = *config == held.config && config.replicas().all(|r| r != held.replica);
        named.incarnation > held.replica.incarnation
            && (config.epoch > held.config.epoch || left_behind)
            && config.is_learner(named)
    }

    /// Whether `config` is an old, delayed configuration that is irrelevant to the current replica: it names an earlier
    /// incarnation, or one that was added and removed without this node noticing.
    pub(crate) fn is_newer_than_config(&self, named: ReplicaId, config: &ChunkConfig) -> bool {
        let held = &self.durable;
        let is_out = held.config.replicas().all(|replica| replica != held.replica);
        config.epoch < held.config.epoch && (named.incarnation < held.replica.incarnation || is_out)
    }

    /// Rejects a request, using only the configuration that it carries.
    pub(super) fn refuse_as_suspect(
        &mut self,
        from: NodeId,
        request: &DataMessage,
        context: &mut Context<'_>,
    ) {
        match request {
            DataMessage::Collect { config, .. } | DataMessage::OpenLearner { config, .. } => {
                self.adopt(config, context);
            }
            // These need no reply.
            DataMessage::Committed { .. } | DataMessage::Compare { .. } => return,
            _other => {}
        }
        let (chunk, refusal) = (self.durable.config.chunk, PeerRefusal::NotHeld);
        context.send_ungated(from, DataMessage::PeerRefused { chunk, refusal });
    }
}
