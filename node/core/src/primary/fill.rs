//! Fills a learner (design.md section 3): the blocks it lacks are copied while live writes continue.
//!
//! ```text
//! [Collect -> its history] -> OpenLearner(base) -> acknowledged -> copies, a window at a time
//!    -> all acknowledged -> its end acknowledged -> prefix complete -> promotion journalled, then proposed
//!    -> a later epoch decides
//! ```
//! Rules:
//! - the learner gets every write after `base`, and blocks are read after `base`, so together they cover everything
//!   that it lacks (`missed_writes.rs`);
//! - `base` is committed. So the learner knows of every write that may be uncommitted, and a fill need not wait for an
//!   unresponsive in-sync replica;
//! - a copy carries the position at which it was read, and contains only writes that are committed or that the learner
//!   has journalled itself (`copies.rs`);
//! - a fill belongs to one process of the learner: a different start number invalidates it;
//! - an acknowledgement counts only if it names the fill's base and the epoch in which the fill began, or a later one.
//!   Copy numbers are unique within a term. So replies for an earlier fill are ignored, even from a former replica on
//!   the same node with the same base;
//! - once the proposal is journalled, writes wait for the learner (`Primary::is_required`);
//! - until then, a learner whose store is full is sent nothing: a write without free space there would block all
//!   records behind it, including those of other chunks;
//! - a fill is aborted if its learner lags too far behind the writes or does not respond, and the next fill resumes
//!   with the remainder. Once everything is copied, writes are throttled more and more, or the last step would never
//!   finish under load (`tail.rs`).

mod copies;
mod missed_writes;
mod pieces;
mod tail;

pub(crate) use missed_writes::MissedWrites;
pub(super) use missed_writes::initial_missed_writes;

use super::Primary;
use super::follower::Follower;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::outbox::NodeEffect;
use crate::record::Record;
use crate::retry::Retry;
use crate::urgency::FillPermit;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use ashlar_types::level::Feature;
use ashlar_types::limit::BLOCK_STATUS_BLOCKS_MAX;
use ashlar_types::message::cluster::{Change, ControlUp, Proposal};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{BlockRange, Epoch, Lsn, StartNumber, Time};

use copies::PendingCopies;
use missed_writes::{CopiedRanges, FillPlan};
pub(crate) use pieces::PieceSet;

/// A fill of up to this many copies is small, and needs no fill permit.
const SMALL_COPIES_MAX: u32 = 4;

/// One fill of one learner's process.
#[derive(Debug)]
pub(super) struct Fill {
    pub(super) learner_start: StartNumber,
    /// Epoch of the opening: a learner that has received the opening has adopted it.
    pub(super) epoch: Epoch,
    /// The committed position when the fill began: the learner's stream has every write after it.
    pub(super) base: Lsn,
    /// The last write when the fill began. A late acknowledgement from before cannot exceed it.
    upto: Lsn,
    /// Its share of the node's fill capacity.
    place: FillPermit,
    /// See [`MissedWrites`]: how far the learner was complete before.
    complete_to: Option<Lsn>,
    began: Time,
    /// Retry timer for the opening sent to the learner.
    opening: Retry,
    /// Since when nothing is left to copy and no other learner's promotion is pending.
    tail_since: Option<Time>,
    /// Not yet read or queried.
    missing: PieceSet,
    /// What the learner has acknowledged, in this fill and in the aborted ones that it resumes.
    copied: CopiedRanges,
    /// Size of the next status query in blocks. It grows while only holes are found.
    block_status_blocks: u32,
    /// Queried, and not read yet.
    known_data: VecDeque<BlockRange>,
    copies: PendingCopies,
    /// All content is acknowledged: a copy that is pending only tells the learner so.
    is_ending: bool,
}

impl Fill {
    pub(super) const fn place(&self) -> FillPermit {
        self.place
    }

    /// Blocks still to be read or queried.
    pub(super) fn left(&self) -> u32 {
        let known = self.known_data.iter().map(|range| range.count).sum();
        self.missing.blocks().saturating_add(known)
    }

    /// Whether the learner has acknowledged all copies.
    pub(super) fn is_copied(&self) -> bool {
        self.is_read() && self.copies.is_empty()
    }

    /// Whether everything has been read.
    fn is_read(&self) -> bool {
        self.known_data.is_empty() && self.missing.is_empty()
    }

    /// Whether nothing is in flight although more is to be copied: the fill waits for room, or has yielded.
    pub(super) fn waits(&self) -> bool {
        self.copies.is_empty() && !self.is_read()
    }

    /// Whether the fill is blocked until the learner replies, given its acknowledged position.
    pub(super) fn waits_for_answer(&self, acked: Lsn, committed: Lsn) -> bool {
        self.copies.is_sent()
            || self.copies.holds_copy_newer_than(acked.max(committed))
            || (self.is_copied() && acked < committed.max(self.upto))
    }

    /// Send time of the oldest copy not known to have arrived.
    pub(super) fn oldest_sent(&self) -> Option<Time> {
        self.copies.oldest_sent()
    }

    /// Records that the learner has received everything sent before `before`.
    pub(super) fn note_received_before(&mut self, before: Time, now: Time) {
        self.copies.note_received_before(before, now);
    }
}

impl Follower {
    /// Ends a fill, if there is one.
    pub(super) fn end_fill(&mut self, context: &mut Context<'_>) -> Option<Fill> {
        let fill = self.fill.take()?;
        context.fills.leave(fill.place);
        Some(*fill)
    }
}

impl Primary {
    /// Starts fills of learners that are reachable, as far as the node's bound allows.
    pub(super) fn begin_fills(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        let learners = |f: &Follower| durable.config.is_learner(f.replica) && f.fill.is_none();
        for at in 0..self.followers.len() {
            if learners(&self.followers[at]) {
                self.begin_fill(at, durable, context);
            }
        }
        for at in 0..self.followers.len() {
            self.tick_fill(at, durable, context);
        }
        self.drop_finished(context);
    }

    fn begin_fill(&mut self, at: usize, durable: &ReplicaDurable, context: &mut Context<'_>) {
        let (follower, now) = (&self.followers[at], context.now);
        let replica = follower.replica;
        let ready = self.repairs.allows_fill(now)
            && now >= follower.rests_until
            && !follower.silence.is_cooling_down(now)
            && durable.proposal.is_none_or(|proposed| proposed.learner != replica)
            && !context.is_short_of_space(replica)
            && context.peers.reachable(replica.node);
        let process = context.peers.process(replica.node);
        let holds = process.filter(|process| ready && process.has_store_of(replica));
        let Some(learner_start) = holds.map(|process| process.start) else { return };
        if self.is_known(replica) && follower.history.is_none() {
            return self.request_learner_history(at, durable, context);
        }
        let urgency = self.urgency(&durable.config);
        let (copy_blocks, fills_max) = (context.timing.copy_blocks, context.timing.fills_max);
        let is_small = self.is_small_fill(replica, durable.config.blocks, copy_blocks);
        // Check before cloning the pieces, as a fill may wait long for a permit.
        if !context.fills.has_place(urgency, is_small.then_some(0), fills_max) {
            return;
        }
        let Some(missing) = self.plan_fill(at, learner_start, durable, context) else { return };
        let FillPlan { pieces: missing, mut copied, complete_to } = missing;
        self.followers[at].lost_copies |= copied.by != learner_start && !copied.pieces.is_empty();
        copied.by = learner_start;
        let small = missing.weight_within(SMALL_COPIES_MAX);
        let Some(place) = context.fills.take(urgency, small, fills_max) else { return };
        let (base, upto) = (self.committed, durable.last);
        assert!(base.term == self.term, "a fill started before the term's opening was committed");
        let follower = &mut self.followers[at];
        follower.acked = Lsn::ZERO;
        follower.silence.begin_fill();
        follower.fill = Some(Box::new(Fill {
            learner_start,
            epoch: durable.config.epoch,
            base,
            upto,
            place,
            complete_to,
            began: now,
            opening: Retry::default(),
            tail_since: None,
            missing,
            copied,
            block_status_blocks: BLOCK_STATUS_BLOCKS_MAX,
            known_data: VecDeque::new(),
            copies: PendingCopies::new(context.timing),
            is_ending: false,
        }));
    }

    /// Requests a learner's history, and retries until it replies.
    fn request_learner_history(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &mut self.followers[at];
        if follower.collect.is_due(context.now, context.timing.retry) {
            follower.asked_behind = context.gate.needed();
            let config = Box::new(durable.config.clone());
            let message = DataMessage::Collect { config, term: self.term };
            context.send(follower.replica.node, message);
        }
    }

    /// Retries the fill's opening and lost copies. Aborts the fill if the learner lags too far, has no free space, or
    /// does not respond.
    fn tick_fill(&mut self, at: usize, durable: &ReplicaDurable, context: &mut Context<'_>) {
        if self.followers[at].fill.is_some()
            && self.awaits_learner(&self.followers[at], durable, context)
        {
            // Until it resumes it holds no permit, and no write waits or is retained for it.
            return self.abort_fill(at, context);
        }
        let is_behind = self.is_too_far_behind(at, context);
        let urgency = self.urgency(&durable.config);
        let follower = &mut self.followers[at];
        let replica = follower.replica;
        let Some(fill) = &mut follower.fill else { return };
        let hangs = follower.silence.hangs();
        let ends = is_behind || hangs || context.is_short_of_space(replica);
        let proposed = durable.proposal.is_some_and(|p| p.learner == replica);
        if ends && !proposed {
            if hangs {
                follower.silence.start_cooldown(context.now);
            }
            follower.was_outrun |= is_behind;
            return self.abort_fill(at, context);
        }
        let place = fill.place.with_urgency(urgency);
        context.fills.change(&mut fill.place, place);
        let is_open = follower.acked.term == self.term;
        if !is_open && !proposed && fill.opening.is_due(context.now, context.timing.stall) {
            follower.asked_behind = context.gate.needed();
            let (base, learner_start) = (fill.base, fill.learner_start);
            let config = Box::new(durable.config.clone());
            self.referees.tell_left_terms(replica.node, (config.chunk, self.term), context);
            let message = DataMessage::OpenLearner { config, base, learner_start };
            context.send(replica.node, message);
        }
        self.retry_overdue_copies(at, durable, context);
    }

    /// Handles a new connection to the learner. If its process is new too, the fill restarts; otherwise messages in
    /// flight may be lost.
    pub(super) fn restart_lost_fill(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &mut self.followers[at];
        follower.silence.clear_backoff();
        let start = context.peers.process(follower.replica.node).map(|process| process.start);
        let proposed = durable.proposal.is_some_and(|p| p.learner == follower.replica);
        let lost = follower.fill.as_deref().is_some_and(|fill| Some(fill.learner_start) != start);
        if follower.fill.is_none() && !follower.in_sync && !proposed {
            // It may be a new process that has lost the tail of its journal.
            follower.history = None;
            follower.collect = Retry::default();
        }
        if lost && !proposed {
            self.abort_fill(at, context);
        } else {
            self.retry_sent_copies(at, durable, context);
        }
    }

    /// Reads the next pieces, up to the window; when all are acknowledged, proposes promotion.
    pub(super) fn continue_filling(
        &mut self,
        at: usize,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &self.followers[at];
        let (replica, acked) = (follower.replica, follower.acked);
        if follower.fill.is_none() || acked.term != self.term {
            return;
        }
        // The fill of a learner without free space is aborted on the next tick.
        if !context.is_short_of_space(replica) {
            self.read_next_copies(at, durable, context);
        }
        let Some(fill) = &mut self.followers[at].fill else { return };
        if fill.is_copied() {
            // Release the permit: the control plane may be slow to decide, or unreachable.
            let place = fill.place.empty_permit();
            context.fills.change(&mut fill.place, place);
            if !fill.is_ending && context.level.allows(Feature::FillEnds) {
                self.copies += 1;
                fill.queue_end(self.copies);
                return self.send_ready_copies(durable, context);
            }
        }
        // Only one promotion is proposed at a time: meanwhile writes need not be throttled for the next one.
        let may_end = fill.is_copied() && durable.proposal.is_none();
        fill.tail_since = fill.tail_since.or(may_end.then_some(context.now)).filter(|_| may_end);
        let has_all = acked >= self.committed.max(fill.upto);
        if may_end && has_all && durable.config.is_learner(replica) {
            let (chunk, epoch) = (durable.config.chunk, durable.config.epoch);
            context.persist(durable, Record::ProposePromotion { chunk, epoch, learner: replica });
            self.propose_promotion(durable, context);
        }
    }

    /// The proposed promotion, while its outcome is unknown.
    pub(super) fn undecided_promotion(&self, durable: &ReplicaDurable) -> Option<Change> {
        let replica = durable.proposal?.learner;
        let learner = self.followers.iter().find(|follower| follower.replica == replica)?;
        let acked = learner.acked;
        (acked.term == self.term).then_some(Change::PromoteLearner { replica, durable: acked })
    }

    /// Sends the journalled proposal once its record is durable.
    pub(super) fn propose_promotion(&self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        let Some(change) = self.undecided_promotion(durable) else { return };
        let config = &durable.config;
        let (chunk, epoch, proposer) = (config.chunk, config.epoch, durable.replica);
        let proposal = Proposal { chunk, epoch, proposer, change };
        context.effect(NodeEffect::Control(ControlUp::Propose(vec![proposal])));
    }

    /// Lets every complete fill try its proposal again after the epoch has changed.
    pub(super) fn retry_promotions(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        for at in 0..self.followers.len() {
            self.continue_filling(at, durable, context);
        }
    }
}
