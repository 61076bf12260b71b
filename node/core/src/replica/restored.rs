//! Acts on evidence that this replica was restored from a snapshot (`restores/`).

use super::{Replica, ReplicaRole};
use crate::context::Context;
use crate::outbox::{Alarm, NodeEffect};
use crate::record::Record;
use crate::restores::{EarlyAnnouncement, Finding, ResumePoint};
use alloc::boxed::Box;
use ashlar_types::NodeId;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::message::history_table::HistoryTable;
use ashlar_types::message::peer::PeerMessage;

impl Replica {
    /// The table that goes with a message of this replica. `changes` counts the changes of the receiver's node.
    pub(crate) fn table_for(
        &mut self,
        message: &DataMessage,
        changes: u64,
    ) -> Option<Box<HistoryTable>> {
        let is_primary = matches!(self.role, ReplicaRole::Primary(_));
        let is_wanted = match message {
            DataMessage::MirrorAck { .. } | DataMessage::Confirmed { .. } => {
                self.evidence.owes_table(changes)
            }
            DataMessage::Collected { .. } | DataMessage::PeerRefused { .. } => !is_primary,
            _request => is_primary,
        };
        (is_wanted && self.durable.table.is_kept()).then(|| self.durable.history_table())
    }

    /// Checks what a message says about the sender's history, before the message is handled.
    pub(super) fn check_history_of(
        &mut self,
        from: NodeId,
        message: &PeerMessage,
        context: &mut Context<'_>,
    ) {
        match (
            self.evidence.check_left_terms(&self.durable, from, &message.released),
            &mut self.role,
        ) {
            (Some(Finding::RolledBack), _) => {
                self.mark_rolled_back(from, self.durable.config.primary.node, context);
                self.take_role(context);
            }
            (
                Some(Finding::ForkedFromStale { end, last_in_sync }),
                ReplicaRole::Primary(primary),
            ) => {
                // As a referee it stops the chunk. The point does so again after a restart.
                let point = ResumePoint { epoch: last_in_sync.next(), last: end };
                context.note_resume_point(&mut self.durable, point);
                primary.lower_referee_bound(from, end);
            }
            (Some(Finding::ForkedFromStale { .. }) | None, _) => {}
        }
        if let (Some(table), ReplicaRole::Primary(primary)) =
            (&message.history_table, &mut self.role)
        {
            primary.compare_history((from, table), &message.released, &self.durable, context);
        }
    }

    /// Reports a stale replica's history, which promises nothing (`restores/referees.rs`). A node that has just returned
    /// is often asked before its own connection to the primary is up. A lost answer would delay the chunk's fill.
    pub(super) fn answer_as_referee(&mut self, context: &mut Context<'_>) {
        let Some((from, term)) = self.asked.take_if(|(from, _)| context.peers.reachable(*from))
        else {
            return;
        };
        let (config, history) = (&self.durable.config, self.durable.history());
        let (chunk, epoch) = (config.chunk, config.epoch);
        context.send_ungated(from, DataMessage::Collected { chunk, epoch, term, history });
    }

    /// Checks a committed position that a primary has announced, now or before its epoch was adopted.
    pub(crate) fn check_announcement(
        &mut self,
        announced: Option<EarlyAnnouncement>,
        context: &mut Context<'_>,
    ) {
        let Some(announced) = announced.filter(|_| !self.durable.suspect) else { return };
        let from = announced.from;
        if self.evidence.lacks_announced(&self.durable, announced) {
            self.mark_rolled_back(from, from, context);
            self.take_role(context);
        }
    }

    pub(super) fn mark_rolled_back(
        &mut self,
        newer: NodeId,
        primary: NodeId,
        context: &mut Context<'_>,
    ) {
        let chunk = self.durable.config.chunk;
        context.out.push(NodeEffect::Alarm(Alarm::RolledBack { chunk, newer }));
        *context.is_rolled_back = true;
        context.persist(&mut self.durable, Record::Suspect { chunk });
        context.dirty.insert(chunk);
        if primary != context.me.node {
            let refusal = PeerRefusal::NotHeld;
            context.send_ungated(primary, DataMessage::PeerRefused { chunk, refusal });
        }
    }
}
