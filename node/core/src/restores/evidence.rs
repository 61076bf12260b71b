//! What one replica knows about its own restore: evidence, from a configuration or from another replica, that it has
//! forgotten records which were durable (decisions/0027). It then becomes suspect.

use super::history_table::{Comparison, compare, is_in_term};
use super::left_terms::LeftTerms;
use super::notices::PrimaryNotice;
use super::referees::Referees;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::outbox::{Alarm, NodeEffect};
use crate::record::Record;
use alloc::boxed::Box;
use ashlar_types::message::data::DataMessage;
use ashlar_types::message::history_table::HistoryTable;
use ashlar_types::{ChunkConfig, Epoch, Lsn, NodeId, ReplicaId, Term};

/// The replicas that were promoted between two configurations, even if they have left again.
fn joined<'a>(
    held: &'a ChunkConfig,
    next: &'a ChunkConfig,
) -> impl Iterator<Item = ReplicaId> + 'a {
    let left_again = next.stale.iter().filter(|(_, info)| info.last_in_sync > held.epoch);
    let all = next.in_sync.iter().copied().chain(left_again.map(|(replica, _)| *replica));
    all.filter(|replica| !held.is_in_sync(*replica))
}

/// A primary's committed position, kept until its epoch is adopted. The primary of an idle chunk announces it once for
/// each connection, and the refusal that would make it do so again is lost if no connection leads back yet.
#[derive(Debug)]
pub(crate) struct EarlyAnnouncement {
    pub(crate) from: NodeId,
    pub(crate) epoch: Epoch,
    pub(crate) committed: Lsn,
}

/// What another replica's message shows about this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// This replica lacks what the sender, which is in sync, has committed.
    RolledBack,
    /// This history has forked at `end` from that of the sender, which is stale since `last_in_sync`.
    ForkedFromStale { end: Lsn, last_in_sync: Epoch },
}

/// The volatile evidence of one replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaEvidence {
    /// It was found on disk, and no primary has shown since that it is up to date.
    is_unconfirmed: bool,
    /// It was found on disk in the middle of a fill, and none has begun since.
    has_found_fill: bool,
    /// It has seen that the latest election kept the generation, which no salvage does.
    has_seen_failover: bool,
    left_terms: LeftTerms,
    /// A committed position that was announced under an epoch which it has not adopted yet.
    early_announcement: Option<Box<EarlyAnnouncement>>,
    /// The count of changes of the primary's node when that was last sent this replica's table.
    table_sent_at: u64,
}

impl ReplicaEvidence {
    /// The evidence of a replica that was found on disk.
    pub(crate) fn recovered(durable: &ReplicaDurable) -> Self {
        Self { is_unconfirmed: true, has_found_fill: durable.is_filling, ..Self::default() }
    }

    /// The checks of the term that this replica opens as a primary.
    pub(crate) fn referees(&self) -> Referees {
        Referees::new(self.is_unconfirmed, self.has_seen_failover, self.left_terms.clone())
    }

    pub(crate) const fn has_found_fill(&self) -> bool {
        self.has_found_fill
    }

    /// The primary has sent the write that follows this replica's last one.
    pub(crate) const fn confirm(&mut self) {
        self.is_unconfirmed = false;
    }

    /// Whether the next acknowledgement has to carry the table. A primary that was resumed with its memory opens no
    /// term, but it needs new connections.
    pub(crate) const fn owes_table(&mut self, primary_changes: u64) -> bool {
        core::mem::replace(&mut self.table_sent_at, primary_changes) != primary_changes
    }

    /// Checks a configuration before it is adopted. Returns a node that is newer, if it shows a restore.
    pub(crate) fn before_adoption(
        &mut self,
        durable: &ReplicaDurable,
        next: &ChunkConfig,
    ) -> Option<NodeId> {
        let (held, me) = (&durable.config, durable.replica);
        if next.elected != held.elected {
            self.has_seen_failover = next.generation == held.generation;
        }
        let is_same_fill =
            held.is_learner(me) && next.is_learner(me) && held.elected == next.elected;
        if !next.is_in_sync(me) && !is_same_fill {
            self.left_terms = LeftTerms::default();
        }
        // The primary that has confirmed this replica may not know who has joined. If this one is elected, it asks them.
        self.is_unconfirmed |=
            !self.left_terms.is_empty() && joined(held, next).any(|replica| replica != me);
        forgotten_promotion(durable, next).filter(|_| !durable.suspect).map(|other| other.node)
    }

    pub(crate) fn take_early_announcement(&mut self) -> Option<EarlyAnnouncement> {
        self.early_announcement.take().map(|early| *early)
    }

    /// Whether this replica lacks the committed position that its primary announces: every in-sync replica has
    /// acknowledged it. In an idle chunk nothing else would show the loss.
    pub(crate) fn lacks_announced(
        &mut self,
        durable: &ReplicaDurable,
        announced: EarlyAnnouncement,
    ) -> bool {
        let (config, EarlyAnnouncement { from, epoch, committed }) = (&durable.config, announced);
        // Only a replica that was found on disk can have been restored.
        let is_early = epoch > config.epoch && self.is_unconfirmed;
        if is_early && self.early_announcement.as_ref().is_none_or(|known| known.epoch <= epoch) {
            self.early_announcement = Some(Box::new(EarlyAnnouncement { from, epoch, committed }));
        }
        let is_current = epoch == config.epoch && from == config.primary.node;
        if !is_current || !config.is_in_sync(durable.replica) {
            return false;
        }
        self.is_unconfirmed = false;
        committed > durable.last
    }

    /// Checks the committed position in a message against the terms that this history has left.
    pub(crate) fn check_left_terms(
        &self,
        durable: &ReplicaDurable,
        from: NodeId,
        message: &DataMessage,
    ) -> Option<Finding> {
        if self.left_terms.is_empty() || durable.suspect {
            return None;
        }
        let committed = match message {
            // Without an epoch it has the end of a term, which may be uncommitted.
            DataMessage::Collected { epoch: Epoch(1..), history, .. } => history.committed,
            DataMessage::OpenTerm { base: lsn, .. } | DataMessage::Committed { lsn, .. } => *lsn,
            _other => return None,
        };
        let (end, config) = (self.left_terms.fork_before(committed)?, &durable.config);
        // Once a primary has confirmed this replica, all that are in sync share its history. One that differs after that
        // is the restored one.
        if self.is_unconfirmed && config.in_sync.iter().any(|replica| replica.node == from) {
            return Some(Finding::RolledBack);
        }
        let (_, info) = config.stale.iter().find(|(replica, _)| replica.node == from)?;
        Some(Finding::ForkedFromStale { end, last_in_sync: info.last_in_sync })
    }

    /// Whether this in-sync replica is merely behind the primary that collects its history. If both have writes that
    /// the other lacks, the primary gives way, and only one of the two may do so.
    pub(crate) fn is_behind(durable: &ReplicaDurable, primary: &HistoryTable) -> bool {
        let (own, config) = (durable.history_table(), &durable.config);
        config.is_in_sync(durable.replica)
            && compare(&own, (config.primary.node, primary)) == Comparison::Lacks
            && compare(primary, (durable.replica.node, &own)) == Comparison::Contains
    }

    pub(crate) fn on_notice(
        &mut self,
        notice: PrimaryNotice,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        match notice {
            PrimaryNotice::ResumePoint(point) => context.note_resume_point(durable, point),
            PrimaryNotice::LeftTerm { end, next } if durable.config.is_learner(durable.replica) => {
                self.left_terms.note(end, next);
            }
            PrimaryNotice::LeftTerm { .. } => {}
        }
    }

    /// Called before it follows a primary into a term.
    pub(crate) fn note_left_term(&mut self, durable: &ReplicaDurable, next: Term) {
        let may_be_restored = self.is_unconfirmed || !self.left_terms.is_empty();
        if may_be_restored && durable.config.is_in_sync(durable.replica) {
            self.left_terms.note(durable.last, next);
        }
    }

    /// Takes over the table of the primary that opens a term.
    pub(crate) fn follow_table(
        (term, table): (Term, Option<Box<HistoryTable>>),
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let is_new = |table: &HistoryTable| {
            is_in_term(table, term)
                && (durable.last.term < term || durable.table.is_repeated_by(table))
        };
        if let Some(table) = table.filter(|table| is_new(table)) {
            context.persist(durable, Record::HistoryTable { chunk: durable.config.chunk, table });
        }
    }

    /// Called before a fill replaces this learner's history by the primary's. A learner cannot be salvaged, so stopping
    /// the chunk would not bring its writes back. A real salvage forgets all learners, so an election that only looks
    /// like one excuses nothing here.
    pub(crate) fn begin_fill(
        &mut self,
        (term, table): (Term, Option<Box<HistoryTable>>),
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.has_found_fill = false;
        let Some(table) = table.filter(|table| is_in_term(table, term)) else { return };
        let (chunk, node) = (durable.config.chunk, durable.replica.node);
        let own = durable.table_with_opening_writes();
        if compare(&table, (node, &own)) != Comparison::Contains {
            context.out.push(NodeEffect::Alarm(Alarm::CommittedDiscarded { chunk, node }));
        }
        context.persist(durable, Record::HistoryTable { chunk, table });
    }
}

/// The other side of a promotion that this replica has no record of. Both sides journal their part before it is
/// proposed.
fn forgotten_promotion(durable: &ReplicaDurable, next: &ChunkConfig) -> Option<ReplicaId> {
    let (held, me) = (&durable.config, durable.replica);
    // A sole replica is succeeded only after a promotion, or by a salvage, which leaves it suspect.
    let is_sound = next.is_in_sync(me) || next.is_learner(me) || next.is_sound_stale(me);
    let was_alone = held.in_sync == [me] && durable.proposal.is_none() && is_sound;
    if was_alone || (held.primary == me && held.elected == next.elected) {
        let proposed = durable.proposal.map(|proposal| proposal.learner);
        return joined(held, next).find(|replica| proposed != Some(*replica));
    }
    let is_empty = held.is_learner(me) && durable.last == Lsn::ZERO;
    // A learner that was not promoted leaves as suspect.
    let was_promoted = next.is_in_sync(me) || next.is_sound_stale(me);
    let is_unfilled = (is_empty && next.is_in_sync(me)) || (durable.is_filling && was_promoted);
    is_unfilled.then_some(held.primary)
}
