//! A primary checks its history against the replicas that were away, its *referees*.
//!
//! - A referee is asked for its history while it is stale. It is not filled before it has answered. If the primary has
//!   a history table, every stale replica is a referee. Otherwise only those with a resume point are.
//! - If it has committed more than the history contains, the chunk stops until an operator salvages it. The followers
//!   share this history, so they are removed first: otherwise one of them would be elected.
//! - A salvage cannot use a suspect referee, so its committed writes are discarded with a warning. So are those of a
//!   referee that a salvage may have passed over.
//! - Further writes that it does not know to be committed are normal after a power cut. They stop the chunk only if
//!   another chunk shows that this store was rolled back. Otherwise they are discarded with a warning.
//! - Followers are sent the resume points, as one of them may be primary when the referee returns.

use super::history_table::{Comparison, committed_before_opening};
use super::left_terms::LeftTerms;
use super::resume_points::ResumePoint;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::outbox::{Alarm, NodeEffect};
use crate::record::Record;
use crate::retry::Retry;
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::data::{DataMessage, History, PeerRefusal};
use ashlar_types::message::history_table::{Departure, HistoryTable};
use ashlar_types::{ChunkId, Epoch, Generation, Lsn, NodeId, ReplicaId, StaleInfo, Term};

/// What a referee's answer means for its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The referee may be filled.
    Passed,
    /// The referee has committed writes that the primary lacks.
    Ahead,
}

/// A stale replica that has not answered yet.
#[derive(Clone, Copy, Debug)]
struct Referee {
    replica: ReplicaId,
    last_in_sync: Epoch,
    /// The check against its resume point, if it has one.
    point: Option<PointCheck>,
}

#[derive(Clone, Copy, Debug)]
struct PointCheck {
    /// The most that the referee may know to be committed.
    bound: Lsn,
    /// When the term opened, no second replica confirmed the bound.
    is_bound_unconfirmed: bool,
    /// The referee has reported uncommitted writes beyond the bound.
    has_shown_tail: bool,
    /// What its table says that it has committed, if that is less than its position.
    committed_by_table: Option<Lsn>,
}

/// The checks of one term.
#[derive(Debug)]
pub(crate) struct Referees {
    /// The primary's history comes from its disk alone.
    is_unconfirmed: bool,
    /// Its election is known not to be a salvage.
    is_failover: bool,
    /// Passed on to learners.
    left_terms: LeftTerms,
    /// The stale replicas that have been made referees. `None` until the term is open.
    listed: Option<Vec<(ReplicaId, StaleInfo)>>,
    pending: Vec<Referee>,
    asked: Retry,
    /// Of the referees that are ahead, the last epoch in which one was in sync.
    newest_ahead: Option<Epoch>,
}

impl Referees {
    pub(super) fn new(is_unconfirmed: bool, is_failover: bool, left_terms: LeftTerms) -> Self {
        Self {
            is_unconfirmed,
            is_failover,
            left_terms,
            listed: None,
            pending: Vec::new(),
            asked: Retry::default(),
            newest_ahead: None,
        }
    }

    /// Lists the referees when a term opens, with so many overwrites, on a history that ends at `last`.
    pub(crate) fn open(
        &mut self,
        opening: (Term, usize),
        last: Lsn,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let config = &durable.config;
        // A snapshot may be older than the replica, which is then created anew.
        let may_be_recreated =
            last == Lsn::ZERO && config.in_sync.len() == 1 && config.generation > Generation(0);
        // A salvage drops committed writes on purpose. It leaves no sound replica that was in sync until then.
        let may_be_salvaged = !self.is_failover
            && last.term.elected < config.elected
            && config
                .stale
                .iter()
                .all(|(_, i)| i.suspect || i.last_in_sync.next() < config.elected);
        self.left_terms.note(last, durable.term);
        if (self.is_unconfirmed || may_be_recreated) && !may_be_salvaged {
            context.note_resume_point(durable, ResumePoint { epoch: config.epoch, last });
        }
        // The level is not known yet when a sole primary opens its term at the start.
        if durable.table.is_kept() || context.level.allows(Feature::HistoryTables) {
            let table = durable.table_for_opening(opening, (context.me.nonce, may_be_salvaged));
            context.persist(durable, Record::HistoryTable { chunk: durable.config.chunk, table });
        }
        for &(replica, info) in &durable.config.stale {
            let point = durable.resumed.refereed_by(info).map(|point| PointCheck {
                bound: point.last,
                is_bound_unconfirmed: has_one_source(durable, info.last_in_sync),
                has_shown_tail: false,
                committed_by_table: None,
            });
            if point.is_some() || durable.table.is_kept() {
                self.pending.push(Referee { replica, last_in_sync: info.last_in_sync, point });
            }
        }
        self.listed = Some(durable.config.stale.clone());
    }

    /// Tells a learner where the history that it is filled with has left former terms (`left_terms.rs`).
    pub(crate) fn tell_left_terms(
        &self,
        to: NodeId,
        (chunk, term): (ChunkId, Term),
        context: &mut Context<'_>,
    ) {
        for notice in self.left_terms.notices() {
            context.send_ungated(to, notice.encode(chunk, term));
        }
    }

    /// Follows a new configuration. `committed` is the primary's committed position, once that is in its own term.
    pub(crate) fn on_reconfigured(
        &mut self,
        committed: Option<Lsn>,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.pending.retain(|referee| durable.config.is_stale(referee.replica));
        let Some(listed) = self.listed.as_mut().filter(|_| durable.table.is_kept()) else { return };
        let before = core::mem::replace(listed, durable.config.stale.clone());
        let new: Vec<_> = listed.iter().filter(|stale| !before.contains(stale)).copied().collect();
        for (replica, StaleInfo { last_in_sync, suspect }) in new {
            if !self.is_pending(replica) {
                self.pending.push(Referee { replica, last_in_sync, point: None });
                self.asked = Retry::default();
            }
            if let Some(committed) = committed.filter(|_| !suspect) {
                let departure = Departure { node: replica.node, last_in_sync, committed };
                let (chunk, table) =
                    (durable.config.chunk, durable.table_with_departure(departure));
                context.persist(durable, Record::HistoryTable { chunk, table });
            }
        }
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn is_pending(&self, replica: ReplicaId) -> bool {
        self.pending.iter().any(|referee| referee.replica == replica)
    }

    fn with_resume_point(&self) -> impl Iterator<Item = &Referee> {
        self.pending.iter().filter(|referee| referee.point.is_some())
    }

    /// Whether a referee must not be retired although the chunk is whole: all its data has come from one disk since.
    pub(crate) fn are_held(&self, durable: &ReplicaDurable) -> bool {
        let is_held = |referee: &Referee| has_one_source(durable, referee.last_in_sync);
        durable.config.is_whole() && self.with_resume_point().any(is_held)
    }

    /// Whether a referee may be alive that has to confirm a history which was resumed from a disk.
    pub(crate) fn may_confirm_resume_point(&self, context: &Context<'_>) -> bool {
        self.with_resume_point().any(|referee| referee.may_answer(context))
    }

    /// Whether a referee has just returned, so that its answer takes no more than a round trip.
    pub(crate) fn is_answer_imminent(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> bool {
        durable.table.is_kept()
            && self.asked.is_first_attempt(context.now, context.timing.retry)
            && self.pending.iter().any(|one| one.is_back(context) && one.may_answer(context))
    }

    /// The nodes of the referees that are to be asked now: those that are back, until they answer.
    pub(crate) fn take_due(&mut self, context: &Context<'_>) -> Vec<NodeId> {
        let back = self.pending.iter().filter(|referee| referee.is_back(context));
        let nodes: Vec<NodeId> = back.map(|referee| referee.replica.node).collect();
        let is_due = !nodes.is_empty() && self.asked.is_due(context.now, context.timing.retry);
        if is_due { nodes } else { Vec::new() }
    }

    /// Notes that this history has forked from that of a referee at an earlier position than its resume point.
    pub(crate) fn lower_bound(&mut self, node: NodeId, bound: Lsn) {
        let referee = self.pending.iter_mut().find(|referee| referee.replica.node == node);
        if let Some(point) = referee.and_then(|referee| referee.point.as_mut()) {
            point.bound = point.bound.min(bound);
        }
    }

    /// Notes what a referee's table says about the committed position in its answer. A restored referee may have opened
    /// a term alone, whose positions outrank the resume point.
    pub(crate) fn note_table(&mut self, node: NodeId, table: &HistoryTable, answer: &DataMessage) {
        let referee = self.pending.iter_mut().find(|referee| referee.replica.node == node);
        if let Some(point) = referee.and_then(|referee| referee.point.as_mut())
            && let DataMessage::Collected { history, .. } = answer
        {
            point.committed_by_table = committed_before_opening(table, history.committed);
        }
    }

    /// Notes that a referee is ahead. Returns whether it has stayed in sync longer than all that were so far, which
    /// makes it the one to salvage from.
    pub(crate) fn note_ahead(&mut self, node: NodeId) -> bool {
        let referee = self.pending.iter().find(|referee| referee.replica.node == node);
        let left = referee.map(|referee| referee.last_in_sync);
        let is_newest = left > self.newest_ahead;
        self.newest_ahead = self.newest_ahead.max(left);
        is_newest
    }

    /// Judges the history table in a referee's answer. Returns whether it stops the chunk.
    pub(crate) fn is_ahead_by_table(
        &self,
        (node, comparison): (NodeId, Comparison),
        answer: &DataMessage,
        context: &mut Context<'_>,
    ) -> bool {
        let (chunk, is_sound) = match *answer {
            DataMessage::Collected { chunk, .. } => (chunk, true),
            DataMessage::PeerRefused { chunk, refusal: PeerRefusal::NotHeld } => (chunk, false),
            _ => return false,
        };
        let is_asked = self.pending.iter().any(|referee| referee.replica.node == node);
        match (comparison, is_sound) {
            (Comparison::Lacks, true) => return is_asked,
            (Comparison::Lacks, false) | (Comparison::Overruled, true) if is_asked => {
                context.out.push(NodeEffect::Alarm(Alarm::CommittedDiscarded { chunk, node }));
            }
            // A salvage leaves the replicas that were in sync suspect, and the operator has chosen to drop their writes.
            _contained_or_salvaged => {}
        }
        false
    }

    /// Judges a referee's answer to the primary of `term`. `None` if it is no answer, or the referee is asked again.
    pub(crate) fn on_answer(
        &mut self,
        (from, term): (NodeId, Term),
        message: &DataMessage,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) -> Option<Verdict> {
        let referee = self.pending.iter_mut().find(|referee| referee.replica.node == from)?;
        let is_ahead = match message {
            DataMessage::Collected { term: asked_in, history, .. } if *asked_in == term => {
                referee.is_ahead(history, self.is_unconfirmed, durable, context)?
            }
            // It is damaged, or runs a release that does not tell.
            DataMessage::PeerRefused { refusal: PeerRefusal::NotHeld, .. }
                if referee.is_back(context) =>
            {
                false
            }
            _other => return None,
        };
        if is_ahead {
            return Some(Verdict::Ahead);
        }
        self.pending.retain(|referee| referee.replica.node != from);
        self.asked = Retry::default();
        Some(Verdict::Passed)
    }
}

/// Whether at most one of the in-sync replicas was in sync in that epoch too.
fn has_one_source(durable: &ReplicaDurable, epoch: Epoch) -> bool {
    let is_source = |replica: &&ReplicaId| {
        replica.incarnation.0 <= epoch.0 && !durable.table.was_absent(replica.node, epoch)
    };
    durable.config.in_sync.iter().filter(is_source).count() <= 1
}

impl Referee {
    /// Whether its history is beyond its resume point, and so stops the chunk. `None` if it must be asked again.
    fn is_ahead(
        &mut self,
        history: &History,
        is_own_history: bool,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) -> Option<bool> {
        let Some(point) = &mut self.point else { return Some(false) };
        let writes = history.uncommitted.iter().filter(|write| write.lsn > point.bound).count();
        let by_table = point.committed_by_table.take();
        let committed = by_table.map_or(history.committed, |most| most.min(history.committed));
        if committed > point.bound || writes == 0 || !point.is_bound_unconfirmed {
            return Some(committed > point.bound);
        }
        if is_own_history && *context.is_rolled_back {
            return Some(true);
        }
        // Before its second answer, its node has answered for the store's other chunks.
        if !core::mem::replace(&mut point.has_shown_tail, true) {
            return None;
        }
        let (chunk, node) = (durable.config.chunk, self.replica.node);
        context.out.push(NodeEffect::Alarm(Alarm::TailDiscarded { chunk, node, writes }));
        Some(false)
    }

    fn is_back(&self, context: &Context<'_>) -> bool {
        let process = context.peers.process(self.replica.node);
        context.peers.reachable(self.replica.node)
            && process.is_some_and(|process| process.has_store_of(self.replica))
    }

    fn may_answer(&self, context: &Context<'_>) -> bool {
        let silence = context.timing.silence;
        context.peers.unresponsive_reason(context.now, self.replica.node, silence).is_none()
    }
}
