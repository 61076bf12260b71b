//! Acts on evidence that this primary's history was restored from a snapshot (`restores/`).

use super::Primary;
use super::opening::OpeningPhase;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::outbox::{Alarm, NodeEffect};
use crate::restores::{Comparison, PrimaryNotice, Verdict, compare};
use alloc::boxed::Box;
use ashlar_types::message::data::DataMessage;
use ashlar_types::message::history_table::HistoryTable;
use ashlar_types::{Lsn, NodeId};

impl Primary {
    /// Compares the history of another replica with this one, before the message that carries it is handled.
    pub(crate) fn compare_history(
        &mut self,
        (from, table): (NodeId, &HistoryTable),
        message: &DataMessage,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        // Only this process commits in its term, so no other replica can know of a later commit.
        let last = if durable.last.term == self.term {
            self.committed.max(Lsn::opening(self.term))
        } else {
            durable.last
        };
        let comparison = compare(&durable.history_table_upto(last), (from, table));
        self.referees.note_table(from, table, message);
        let is_sound = matches!(message, DataMessage::Collected { .. });
        let is_further_holder = matches!(self.phase, OpeningPhase::Diverged)
            && is_sound
            && comparison == Comparison::Lacks;
        if is_further_holder && self.referees.note_ahead(from) {
            // The operator salvages from the node that was named last.
            let chunk = durable.config.chunk;
            context.out.push(NodeEffect::Alarm(Alarm::RolledBack { chunk, newer: from }));
        }
        if comparison == Comparison::Contains || self.lacks_committed_writes() {
            return;
        }
        let is_electable = durable.config.secondaries().any(|replica| replica.node == from)
            && matches!(
                message,
                DataMessage::Collected { .. }
                    | DataMessage::MirrorAck { .. }
                    | DataMessage::Confirmed { .. }
            );
        if is_electable && comparison == Comparison::Lacks {
            self.stop_as_rolled_back(OpeningPhase::MissingCommitted, from, durable, context);
        } else if self.referees.is_ahead_by_table((from, comparison), message, context) {
            self.stop_as_rolled_back(OpeningPhase::Diverged, from, durable, context);
        }
    }

    /// Asks the referees that are back, until they answer.
    pub(super) fn ask_referees(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        for node in self.referees.take_due(context) {
            let config = Box::new(durable.config.clone());
            context.send_ungated(node, DataMessage::Collect { config, term: self.term });
        }
    }

    /// Whether a sole primary delays serving, briefly, for a referee that may be alive.
    pub(super) fn awaits_referee(&self, durable: &ReplicaDurable, context: &Context<'_>) -> bool {
        durable.config.in_sync.len() == 1
            && context.now.since(self.opening_since) < context.timing.silence
            && self.referees.may_confirm_resume_point(context)
    }

    /// Notes that this history has forked from that of a referee at an earlier position than its resume point.
    pub(crate) fn lower_referee_bound(&mut self, node: NodeId, bound: Lsn) {
        self.referees.lower_bound(node, bound);
    }

    /// Handles a reply from a node that has no follower.
    pub(super) fn on_referee_answer(
        &mut self,
        from: NodeId,
        message: &DataMessage,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if self.lacks_committed_writes() {
            return;
        }
        match self.referees.on_answer((from, self.term), message, durable, context) {
            Some(Verdict::Ahead) => {
                self.stop_as_rolled_back(OpeningPhase::Diverged, from, durable, context);
            }
            Some(Verdict::Passed) => {
                context.dirty.insert(durable.config.chunk);
                self.try_serve(durable, context);
            }
            None => {}
        }
    }

    /// Stops for the rest of the term. Nothing is journalled, so the data stays usable if the newer replica is lost.
    pub(super) fn stop_as_rolled_back(
        &mut self,
        phase: OpeningPhase,
        newer: NodeId,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if self.lacks_committed_writes() {
            return;
        }
        let chunk = durable.config.chunk;
        self.referees.note_ahead(newer);
        context.out.push(NodeEffect::Alarm(Alarm::RolledBack { chunk, newer }));
        *context.is_rolled_back = true;
        context.dirty.insert(chunk);
        self.dismiss(&durable.config, context);
        // It counts as unserved until it is dismissed for good.
        context.openings.begin();
        self.phase = phase;
    }

    /// Sends the resume points to all followers. Earlier releases ignore this message from a primary.
    pub(super) fn share_resume_points(&self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        let (chunk, term) = (durable.config.chunk, self.term);
        for point in durable.resumed.all().iter().copied() {
            for follower in self.followers.iter() {
                let message = PrimaryNotice::ResumePoint(point).encode(chunk, term);
                context.send_ungated(follower.replica.node, message);
            }
        }
    }
}
