//! The scrub at a replica: repairs what cannot be read, and compares secondaries with the primary.

use super::{Replica, ReplicaRole};
use crate::context::{Context, ReadPurpose};
use crate::scrub::digest;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{BlockData, BlockRange, Epoch, Lsn, NodeId};

impl Replica {
    /// Whether the scrub reads this replica now. Learners and stale replicas are neither read nor repaired.
    pub(crate) fn is_scrubbed(&self) -> bool {
        match &self.role {
            ReplicaRole::Primary(primary) => primary.is_serving(),
            ReplicaRole::Secondary(_) => self.durable.config.is_in_sync(self.durable.replica),
            ReplicaRole::Stale | ReplicaRole::Suspect => false,
        }
    }

    /// Handles a scrub read that was issued when the local prefix ended at `at`.
    pub(crate) fn on_scrubbed(
        &mut self,
        at: Lsn,
        range: BlockRange,
        content: Option<BlockData>,
        context: &mut Context<'_>,
    ) {
        let (chunk, epoch) = (self.durable.config.chunk, self.durable.config.epoch);
        match (&mut self.role, content) {
            (ReplicaRole::Primary(primary), None) => {
                primary.on_scrub_damage(range, &mut self.durable, context);
            }
            (ReplicaRole::Primary(primary), Some(data)) => {
                let last = self.durable.last;
                if primary.is_serving() && primary.untouched_since(at, range, last) {
                    let digest = digest(&data, context.level);
                    let secondaries = self.durable.config.secondaries();
                    for secondary in secondaries.filter(|s| context.peers.reachable(s.node)) {
                        let at = last;
                        let message = DataMessage::Compare { chunk, epoch, at, range, digest };
                        context.send_ungated(secondary.node, message);
                    }
                }
            }
            (ReplicaRole::Secondary(_), None) => {
                let to = self.durable.config.primary.node;
                let refusal = PeerRefusal::Damaged(range);
                context.send_ungated(to, DataMessage::PeerRefused { chunk, refusal });
            }
            (ReplicaRole::Secondary(_), Some(_))
            | (ReplicaRole::Stale | ReplicaRole::Suspect, _) => {}
        }
    }

    /// Compares the content here with the primary's digest. Both must be at the same position; otherwise the next
    /// cycle of the scrub compares them.
    pub(super) fn on_compare(
        &self,
        from: NodeId,
        (epoch, at): (Epoch, Lsn),
        range: BlockRange,
        digest: u64,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.fence_epoch(from, epoch)?;
        self.fence_term(at.term)?;
        let config = &self.durable.config;
        let comparable = config.is_in_sync(self.durable.replica)
            && self.durable.last == at
            && range.count > 0
            && range.end() <= config.blocks;
        if comparable {
            context.read(config.chunk, range, ReadPurpose::Compare(from, digest));
        }
        Ok(())
    }
}
