//! Finds out that this replica and its primary were restored together (decisions/0027).
//!
//! The restarted primary opens a term without the control plane, and its positions outrank the writes that both have
//! forgotten. But every in-sync replica has all committed writes of a term. So a position that another replica knows
//! to be committed, in the term that this one has left and beyond its end here, proves the restore.

use super::rolled_back::joined;
use super::{Replica, ReplicaRole};
use crate::context::Context;
use crate::resume_points::ResumePoint;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, NodeId, Term};

impl Replica {
    /// Called before it follows a primary into a term.
    pub(super) fn note_left_term(&mut self, next: Term) {
        let (last, me) = (self.durable.last, self.durable.replica);
        // An election may be a salvage, which drops committed writes on purpose.
        let is_restart = next.elected == last.term.elected;
        if is_restart && self.is_unconfirmed && self.durable.config.is_in_sync(me) {
            self.left_term_at.get_or_insert(last);
        }
    }

    /// Called before a configuration is adopted.
    pub(super) fn review_left_term(&mut self, next: &ChunkConfig) {
        let me = self.durable.replica;
        if next.is_stale(me) {
            self.left_term_at = None;
        }
        // The primary that has confirmed this replica may not know who has joined. If this one is elected, it asks them.
        self.is_unconfirmed |= self.left_term_at.is_some()
            && joined(&self.durable.config, next).any(|replica| replica != me);
    }

    /// Checks the committed position in a message, before it is handled.
    pub(super) fn check_left_term(
        &mut self,
        from: NodeId,
        message: &DataMessage,
        context: &mut Context<'_>,
    ) {
        let Some(end) = self.left_term_at.filter(|_| !self.durable.suspect) else { return };
        let committed = match message {
            DataMessage::Collected { history, .. } => history.committed,
            DataMessage::OpenTerm { base: lsn, .. } | DataMessage::Committed { lsn, .. } => *lsn,
            _other => return,
        };
        if committed.term != end.term || committed <= end {
            return;
        }
        let config = &self.durable.config;
        let stale = config.stale.iter().find(|(replica, _)| replica.node == from);
        if config.in_sync.iter().any(|replica| replica.node == from) {
            self.mark_rolled_back(from, config.primary.node, context);
            self.take_role(context);
        } else if let (Some((_, info)), ReplicaRole::Primary(primary)) = (stale, &mut self.role) {
            // As a witness it stops the chunk. The point does so again after a restart.
            let point = ResumePoint { epoch: info.last_in_sync.next(), last: end };
            context.note_resume_point(&mut self.durable, point);
            primary.lower_witness_bound(from, end);
        }
    }
}
