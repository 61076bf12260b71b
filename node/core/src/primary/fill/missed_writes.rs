//! Tracks the writes missed by replicas that left the in-sync set, so that a returning replica is filled with only
//! those (design.md section 7).
//!
//! - A replica that left in this term has all writes up to its last acknowledgement. One that left before the term was
//!   opened has all writes up to the term's base. Later writes are recorded here, by piece.
//! - Before it is filled, such a replica reports its history, which lists the writes that it does not know to be
//!   committed.
//! - The history must reach the position recorded here, as the store may have lost the tail of its journal. If it does
//!   not, or if there is no record of the replica, everything is copied.
//! - An aborted fill records here what was not copied and acknowledged, and the next fill resumes with that. Copies do
//!   not advance the position. So a restarted learner gets all copies again: its journal may have lost some, and its
//!   position would not show that.
//! - The record is in memory, and is lost when the primary restarts or steps down. A newly elected primary starts from
//!   the record that it kept as a secondary, if any (`replica/absent.rs`).

use super::{Fill, PieceSet, SMALL_COPIES_MAX};
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::primary::Primary;
use crate::retry::Retry;
use alloc::vec::Vec;
use ashlar_types::message::data::{History, Uncommitted};
use ashlar_types::{BlockRange, ChunkConfig, Lsn, ReplicaId, StartNumber};

/// The writes that one replica has missed.
#[derive(Debug)]
pub(crate) struct MissedWrites {
    replica: ReplicaId,
    /// Recorded as a secondary. Another primary may since have begun to fill the replica, so its history must account
    /// for fills.
    by_secondary: bool,
    /// The replica has everything up to here except `pieces`; `None`: up to the term's base.
    complete_to: Option<Lsn>,
    pieces: PieceSet,
    copied: CopiedRanges,
}

/// What was copied to a learner, and which process of it acknowledged that.
#[derive(Clone, Debug)]
pub(super) struct CopiedRanges {
    pub(super) by: StartNumber,
    pub(super) pieces: PieceSet,
}

/// What a fill is to copy.
pub(super) struct FillPlan {
    pub(super) pieces: PieceSet,
    pub(super) copied: CopiedRanges,
    pub(super) complete_to: Option<Lsn>,
}

/// The initial records of a new primary. Replicas that left in its election were in sync until then and have missed
/// nothing, unless an earlier term of the same election has written. For the others it uses the records in `noted`.
pub(in crate::primary) fn initial_missed_writes(
    durable: &ReplicaDurable,
    mut noted: Vec<MissedWrites>,
    context: &Context<'_>,
) -> Vec<MissedWrites> {
    let config = &durable.config;
    if durable.last.term.elected >= config.elected {
        return noted;
    }
    let left_now = config
        .stale
        .iter()
        .filter(|(_, info)| !info.suspect && info.last_in_sync.next() >= config.elected);
    for (replica, _) in left_now {
        noted.retain(|lacks| lacks.replica != *replica);
        noted.push(MissedWrites::of(*replica, None, context));
    }
    noted
}

impl MissedWrites {
    /// An empty record.
    fn of(replica: ReplicaId, complete_to: Option<Lsn>, context: &Context<'_>) -> Self {
        let pieces = PieceSet::none(context.timing.copy_blocks);
        let copied = CopiedRanges { by: StartNumber(0), pieces: pieces.clone() };
        Self { replica, by_secondary: false, complete_to, pieces, copied }
    }

    /// The record that a secondary starts for a replica that leaves.
    pub(crate) fn started_by_secondary(
        replica: ReplicaId,
        complete_to: Lsn,
        context: &Context<'_>,
    ) -> Self {
        Self { by_secondary: true, ..Self::of(replica, Some(complete_to), context) }
    }

    pub(crate) const fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Records a missed write to this range.
    pub(crate) fn note(&mut self, range: BlockRange) {
        self.pieces.note(range);
    }

    /// Adds the ranges that the replica does not know to be committed, as their content is undefined. Entries at
    /// position zero differed before its first fill, and have been in `pieces` since then, unless another primary began
    /// that fill.
    fn note_uncommitted(&mut self, history: &History, blocks: u32) {
        let is_new = |entry: &&Uncommitted| entry.lsn > Lsn::ZERO || self.by_secondary;
        let all = BlockRange::new(0, blocks);
        let new = history.uncommitted.iter().filter(is_new);
        for range in new.filter_map(|entry| entry.range.intersection(all)) {
            self.pieces.note(range);
        }
    }
}

impl Primary {
    /// Records a write as missed by the absent replicas.
    pub(in crate::primary) fn record_missed_write(&mut self, range: BlockRange) {
        for lacks in &mut self.lacks {
            lacks.note(range);
        }
    }

    /// Starts a record for each follower that was in sync and is stale under the new configuration.
    pub(in crate::primary) fn track_stale_followers(
        &mut self,
        config: &ChunkConfig,
        context: &Context<'_>,
    ) {
        let is_left = |replica: ReplicaId| config.is_sound_stale(replica);
        for follower in self.followers.iter().filter(|f| f.in_sync && is_left(f.replica)) {
            let complete_to = (follower.acked.term == self.term).then_some(follower.acked);
            let mut lacks = MissedWrites::of(follower.replica, complete_to, context);
            for write in self.after(follower.acked) {
                lacks.pieces.note(write.data.range);
            }
            self.lacks.push(lacks);
        }
        let learners = |replica| config.is_learner(replica);
        self.lacks.retain(|lacks| is_left(lacks.replica) || learners(lacks.replica));
    }

    /// Whether a learner is to be asked for its history before it is filled.
    pub(super) fn is_known(&self, learner: ReplicaId) -> bool {
        self.lacks.iter().any(|lacks| lacks.replica == learner)
    }

    /// How many blocks a replica that may return lacks, if that is certain without its history.
    pub(in crate::primary) fn known_missing_blocks(&self, replica: ReplicaId) -> Option<u32> {
        let known = |lacks: &&MissedWrites| lacks.replica == replica && !lacks.by_secondary;
        Some(self.lacks.iter().find(known)?.pieces.blocks())
    }

    /// Whether a learner's fill is small, going by the local record.
    pub(super) fn is_small_fill(&self, learner: ReplicaId, blocks: u32, copy_blocks: u32) -> bool {
        let known = self.lacks.iter().find(|lacks| lacks.replica == learner);
        let is_short = blocks <= SMALL_COPIES_MAX * copy_blocks;
        known.map_or(is_short, |lacks| lacks.pieces.weight_within(SMALL_COPIES_MAX).is_some())
    }

    /// What a learner lacks, from its own history and the record here.
    pub(super) fn plan_fill(
        &mut self,
        at: usize,
        start: StartNumber,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> Option<FillPlan> {
        let follower = &self.followers[at];
        let known = self.lacks.iter_mut().find(|lacks| lacks.replica == follower.replica);
        if let Some(lacks) = known {
            // Its history is requested, but has not arrived yet.
            let history = follower.history.as_ref()?;
            let needed = lacks.complete_to.unwrap_or(self.base);
            // A term in between proves nothing: restored replicas may have opened it on their old history.
            let is_known_term = [needed.term, self.term].contains(&history.last.term);
            let reaches = needed == Lsn::ZERO || (history.last >= needed && is_known_term);
            if reaches && (!lacks.by_secondary || history.knows_fills()) {
                lacks.note_uncommitted(history, durable.config.blocks);
                if lacks.copied.by != start {
                    lacks.pieces.join(&lacks.copied.pieces);
                }
                let (pieces, complete_to) = (lacks.pieces.clone(), lacks.complete_to);
                return Some(FillPlan { pieces, copied: lacks.copied.clone(), complete_to });
            }
        }
        let MissedWrites { mut pieces, copied, .. } =
            MissedWrites::of(follower.replica, None, context);
        pieces.note(BlockRange::new(0, durable.config.blocks));
        Some(FillPlan { pieces, copied, complete_to: Some(Lsn::ZERO) })
    }

    /// Aborts a fill, and records its progress for the next one.
    pub(in crate::primary) fn abort_fill(&mut self, at: usize, context: &mut Context<'_>) {
        let follower = &mut self.followers[at];
        let (replica, acked) = (follower.replica, follower.acked);
        let Some(fill) = follower.end_fill(context) else { return };
        follower.acked = Lsn::ZERO;
        follower.history = None;
        follower.collect = Retry::default();
        let opened = acked.term == self.term;
        if !opened && fill.complete_to == Some(Lsn::ZERO) {
            // As before the fill, nothing is known about the replica.
            return self.lacks.retain(|lacks| lacks.replica != replica);
        }
        let from = if opened { fill.base.max(acked) } else { fill.base };
        // If the learner has received the opening, its position is the base, even if it had more.
        let complete_to =
            if opened { Some(from) } else { fill.complete_to.map(|to| to.min(fill.base)) };
        let known = self.lacks.iter().find(|lacks| lacks.replica == replica);
        let by_secondary = !opened && known.is_some_and(|lacks| lacks.by_secondary);
        let (mut pieces, copied) = fill.into_missing();
        for write in self.after(from) {
            pieces.note(write.data.range);
        }
        self.lacks.retain(|lacks| lacks.replica != replica);
        self.lacks.push(MissedWrites { replica, by_secondary, complete_to, pieces, copied });
    }
}

impl Fill {
    /// Splits the fill into what the learner has not acknowledged as durable, and what it has.
    fn into_missing(mut self) -> (PieceSet, CopiedRanges) {
        self.known_data.iter().for_each(|range| self.missing.note(*range));
        self.copies.ranges().for_each(|range| self.missing.note(range));
        (self.missing, self.copied)
    }
}
