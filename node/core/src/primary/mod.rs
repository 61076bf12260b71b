//! The primary of a chunk: the one replica that orders writes and acknowledges them.
//!
//! ```text
//!  elected / process started
//!        |
//!   Collecting --all others answered---> Fetching --ranges taken over--> Overwriting --committed--> Serving
//!        ^                                  |                                |
//!        +------ membership changed --------+                                (membership may change)
//! ```
//! Invariants:
//! - nothing is acknowledged that is not durable here and at every in-sync replica, with at least
//!   `copies_min` of them in sync (invariant 2);
//! - a learner whose promotion is proposed counts as in sync until a later epoch is adopted;
//! - reads and writes of clients are carried out only while Serving.
//!
//! The primary changes no configuration itself: it proposes changes to the control plane (`propose.rs`).

mod backlog;
mod check;
mod choose;
mod divergent_ranges;
mod failback;
mod fence;
mod fill;
mod first_writes;
mod follower;
mod full_disks;
mod idle;
mod opening;
mod opening_queue;
mod parts;
mod pause;
mod proposal_backoff;
mod propose;
mod read;
mod refused_return;
mod repair;
mod requests;
mod resend;
mod restored;
mod search_backoff;
mod silence;
mod slow;
mod write;

pub use backlog::Backlog;
pub(crate) use fill::{MissedWrites, PieceSet};
pub(crate) use resend::is_question;
pub(crate) use slow::{NETWORK_BYTES_PER_SECOND, SHARED_LINK_TRANSIT_MAX, TRANSIT_TIME_MAX};

use crate::context::{Context, PrimaryRead};
use crate::durable::ReplicaDurable;
use crate::lease::LeaseWait;
use crate::outbox::ConnectionId;
use crate::record::JournalSeq;
use crate::restores::Referees;
use crate::retry::Retry;
use crate::urgency::FillPermit;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::message::data::{DataMessage, PeerRefusal, Refusal};
use ashlar_types::{
    BlockData, BlockRange, ChunkConfig, Epoch, Generation, Lsn, NodeId, ReplicaId, RequestId, Term,
    Time,
};

use fill::Fill;
use first_writes::FirstWrites;
use follower::{Follower, Followers};
use opening::OpeningPhase;
use parts::Parts;
use propose::ProposalTimers;
use read::Reads;
use repair::Repairs;
use requests::{ClientRequest, WaitingRequest};
use silence::LearnerStallTimer;
use slow::SharedClock;

/// A write with a position.
#[derive(Debug)]
struct InFlight {
    lsn: Lsn,
    data: BlockData,
    reply: Option<(ConnectionId, RequestId)>,
    /// Its record in the journal here.
    seq: JournalSeq,
    since: Time,
    /// Bytes that this node had in flight at that time, including this write.
    ahead: usize,
    /// The reading of the [`SharedClock`] at that time.
    shared_at: Time,
}

/// The primary's volatile state.
#[derive(Debug)]
pub(crate) struct Primary {
    term: Term,
    /// The attachment whose writes may be acknowledged.
    generation: Generation,
    phase: OpeningPhase,
    /// Since when it has held a permit to collect histories (`opening_queue.rs`).
    place_since: Option<Time>,
    /// Until then a former primary may hold a lease granted by this node.
    lease_wait: LeaseWait,
    followers: Followers,
    in_flight: VecDeque<InFlight>,
    shared_clock: SharedClock,
    /// This replica's own contiguous durable prefix in this term.
    own_durable: Lsn,
    /// The opening's last record in the local journal: first the one that follows the term, then the one that opens it.
    opening_seq: JournalSeq,
    /// When the opening entered its current phase.
    opening_since: Time,
    committed: Lsn,
    waiting: VecDeque<WaitingRequest>,
    waiting_bytes: usize,
    /// Bytes of content in flight or retained for learners.
    in_flight_bytes: usize,
    /// Committed while fewer than `copies_min` were in sync: acknowledged when enough are again.
    withheld: Vec<(ConnectionId, RequestId)>,
    /// Clients are waiting, and too few in-sync replicas respond.
    is_cut_off: bool,
    /// Since when clients have waited because too few replicas respond or are in sync.
    stuck_since: Option<Time>,
    reads: Reads,
    parts: Parts,
    first_writes: FirstWrites,
    repairs: Repairs,
    proposals: ProposalTimers,
    /// Number of the last copy read for a learner.
    copies: u64,
    /// Number of the last probe sent to a follower.
    questions: u64,
    /// The position on which the term is based.
    base: Lsn,
    /// Writes missed by replicas that left the in-sync set.
    lacks: Vec<MissedWrites>,
    committed_told: Lsn,
    committed_at: Time,
    referees: Referees,
}

impl Primary {
    /// Becomes primary under the adopted configuration and begins a new term. `noted` is what this replica has
    /// recorded as a secondary about replicas that left.
    pub(crate) fn elected(
        durable: &mut ReplicaDurable,
        lease_wait: LeaseWait,
        noted: Vec<MissedWrites>,
        referees: Referees,
        context: &mut Context<'_>,
    ) -> Self {
        let term = Term { elected: durable.config.elected, start: context.me.start };
        let mut primary = Self {
            term,
            generation: durable.config.generation,
            phase: OpeningPhase::Collecting { asked: Retry::default() },
            place_since: None,
            lease_wait,
            followers: Followers::default(),
            in_flight: VecDeque::new(),
            shared_clock: SharedClock::default(),
            own_durable: Lsn::ZERO,
            opening_seq: JournalSeq::default(),
            opening_since: context.now,
            committed: durable.committed,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            in_flight_bytes: 0,
            withheld: Vec::new(),
            is_cut_off: false,
            stuck_since: None,
            reads: Reads::default(),
            parts: Parts::default(),
            first_writes: FirstWrites::default(),
            repairs: Repairs::default(),
            proposals: ProposalTimers::default(),
            copies: 0,
            questions: 0,
            base: Lsn::ZERO,
            lacks: fill::initial_missed_writes(durable, noted, context),
            committed_told: Lsn::ZERO,
            committed_at: context.now,
            referees,
        };
        context.networks.forget_chunk(durable.config.chunk);
        context.openings.begin();
        primary.sync_followers_with_config(&durable.config, context);
        primary.begin_collecting(durable, context);
        primary
    }

    pub(crate) const fn term(&self) -> Term {
        self.term
    }

    /// Whether it lacks committed writes, so that it must not serve.
    pub(crate) const fn lacks_committed_writes(&self) -> bool {
        matches!(self.phase, OpeningPhase::MissingCommitted | OpeningPhase::Diverged)
    }

    /// What it reports to the control plane. `Following` from a primary means that it serves, and that its stale
    /// replicas must be kept.
    pub(crate) fn state(&self, durable: &ReplicaDurable) -> ReplicaState {
        match self.phase {
            OpeningPhase::Serving if self.referees.are_held(durable) => ReplicaState::Following,
            OpeningPhase::Serving => ReplicaState::Serving,
            OpeningPhase::MissingCommitted => ReplicaState::Stale,
            OpeningPhase::Diverged if durable.config.in_sync.len() == 1 => ReplicaState::Stale,
            OpeningPhase::Collecting { .. }
            | OpeningPhase::Fetching { .. }
            | OpeningPhase::Overwriting { .. }
            | OpeningPhase::Diverged => ReplicaState::Opening,
        }
    }

    pub(crate) const fn is_serving(&self) -> bool {
        matches!(self.phase, OpeningPhase::Serving)
    }

    /// The configuration has changed and this replica is still its primary.
    pub(crate) fn on_reconfigured(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        // Messages of the former epoch would be rejected. Followers report what they lack when probed.
        context.networks.forget_chunk(durable.config.chunk);
        self.fence_old_generation(&durable.config, context);
        self.sync_followers_with_config(&durable.config, context);
        self.proposals.epoch_changed(context.now);
        // A learner that was just promoted does not know the committed position yet.
        self.committed_told = Lsn::ZERO;
        let config = Box::new(durable.config.clone());
        for follower in self.followers.iter() {
            let message = DataMessage::Adopt { config: config.clone() };
            context.send_ungated(follower.replica.node, message);
        }
        let committed = (self.committed.term == self.term).then_some(self.committed);
        self.referees.on_reconfigured(committed, durable, context);
        self.share_resume_points(durable, context);
        self.probe_after_config_change(durable, context);
        for failback in self.followers.iter_mut().filter_map(|follower| follower.failback.as_mut())
        {
            // The probe may have been rejected: retry it on the next tick.
            failback.asked = Time::ZERO;
        }
        self.reads.ask_again();
        match self.phase {
            OpeningPhase::Collecting { .. } | OpeningPhase::Fetching { .. } => {
                self.begin_collecting(durable, context);
            }
            OpeningPhase::Overwriting { .. } | OpeningPhase::Serving => {
                self.advance_commit(durable, context)
            }
            OpeningPhase::MissingCommitted | OpeningPhase::Diverged => {}
        }
    }

    /// One follower for each other in-sync replica and learner of the configuration.
    fn sync_followers_with_config(&mut self, config: &ChunkConfig, context: &mut Context<'_>) {
        let wanted = |replica: ReplicaId| {
            replica != config.primary && (config.is_in_sync(replica) || config.is_learner(replica))
        };
        for follower in self.followers.iter_mut() {
            if follower.fill.is_some() && !config.is_learner(follower.replica) {
                follower.end_fill(context);
            }
        }
        self.track_stale_followers(config, context);
        self.followers.retain(|follower| wanted(follower.replica));
        for replica in config.in_sync.iter().chain(&config.learners).copied().filter(|r| wanted(*r))
        {
            if !self.followers.iter().any(|follower| follower.replica == replica) {
                self.followers.push(Follower::new(replica, context.now));
            }
        }
        for follower in self.followers.iter_mut() {
            let in_sync = config.is_in_sync(follower.replica);
            if follower.in_sync != in_sync {
                (follower.in_sync, follower.since) = (in_sync, context.now);
                (follower.was_outrun, follower.lost_copies) = (false, false);
                follower.silence = LearnerStallTimer::new(context.now);
            }
        }
    }

    /// Steps down: all waiting clients are sent the new configuration.
    pub(crate) fn dismiss(&mut self, config: &ChunkConfig, context: &mut Context<'_>) {
        self.release_opening_permit(context);
        if !self.is_serving() {
            context.openings.end();
        }
        context.networks.forget_chunk(config.chunk);
        self.release_first_writes(context);
        self.waiting_bytes = 0;
        *context.in_flight_bytes -= core::mem::take(&mut self.in_flight_bytes);
        self.repairs = Repairs::default();
        let waiting = self.waiting.drain(..).map(|w| (w.connection, w.id));
        let in_flight = self.in_flight.drain(..).filter_map(|write| write.reply);
        let reads = self.reads.drain();
        let all: Vec<_> =
            waiting.chain(in_flight).chain(self.withheld.drain(..)).chain(reads).collect();
        for (connection, id) in all {
            let refusal = Refusal::NotPrimary(Box::new(config.clone()));
            context.reply(connection, DataMessage::Refused { id, refusal });
        }
        for follower in self.followers.iter_mut() {
            follower.end_fill(context);
        }
    }

    /// Whether writes wait for this follower's acknowledgement.
    fn is_required(&self, replica: ReplicaId, durable: &ReplicaDurable) -> bool {
        durable.config.is_in_sync(replica)
            || durable.proposal.is_some_and(|proposed| proposed.learner == replica)
    }

    /// Handles a follower's reply.
    pub(crate) fn on_answer(
        &mut self,
        from: NodeId,
        message: DataMessage,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let Some(at) = self.followers.iter().position(|f| f.replica.node == from) else {
            return self.on_referee_answer(from, &message, durable, context);
        };
        if self.lacks_committed_writes() && !matches!(message, DataMessage::PeerRefused { .. }) {
            // The positions of a follower with another history mean nothing here.
            return;
        }
        match message {
            DataMessage::Collected { epoch, term, history, .. } => {
                if term == self.term && epoch <= durable.config.epoch {
                    self.on_collected(at, history, durable, context);
                }
            }
            DataMessage::Fetched { term, data, .. } => {
                if term == self.term {
                    self.on_fetched(from, data, durable, context);
                }
            }
            DataMessage::MirrorAck { epoch, lsn, start, fill, .. } => {
                if lsn.term == self.term {
                    self.on_mirror_ack(at, (epoch, start, fill), lsn, durable, context);
                }
            }
            DataMessage::Confirmed { term, round, .. } if term == self.term => {
                if self.on_probe_reply(at, round, context.now) {
                    self.resume_after_failback(at, durable, context);
                } else if self.reads.on_confirmed(from, round) {
                    self.finish_reads(durable, context);
                    self.request_confirmation(durable, context);
                }
            }
            DataMessage::CopyAck { term, learner_start, number, .. } => {
                if term == self.term {
                    self.on_copy_ack(at, learner_start, number, durable, context);
                }
            }
            DataMessage::Recalled { at, data, .. } => {
                self.on_recalled(from, at, data, durable, context);
            }
            DataMessage::PeerRefused { refusal: PeerRefusal::Damaged(range), .. } => {
                self.on_secondary_damaged(from, range, durable, context);
            }
            DataMessage::PeerRefused { refusal, .. } => {
                self.on_refused(at, &refusal, durable, context);
            }
            _other => {}
        }
    }

    fn on_refused(
        &mut self,
        at: usize,
        refusal: &PeerRefusal,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let committed = self.committed;
        let follower = &mut self.followers[at];
        match refusal {
            PeerRefusal::NotHeld if follower.in_sync => {
                follower.says_gone = true;
                if follower.adopted > Epoch(0) {
                    // Its store has lost the adoption. Resending it makes the replica report itself, which its removal
                    // may wait for.
                    follower.adopted = Epoch(0);
                    self.resync(at, durable, context);
                }
                self.reject_waiting_if_orphaned(&durable.config, context);
            }
            PeerRefusal::NotHeld => {
                // The refusal may concern an earlier replica on that node.
                let since = *follower.gone_since.get_or_insert(context.now);
                follower.says_gone = context.now.since(since) >= context.timing.stall;
            }
            PeerRefusal::Damaged(_) => {}
            PeerRefusal::Gap(last) => {
                // An in-sync replica has acknowledged all of this, so either its store has lost writes, or an
                // acknowledgement overtook this refusal on the other network.
                let had = follower.acked.max(committed);
                if durable.config.is_in_sync(follower.replica) && *last < had {
                    let since = *follower.lacks_since.get_or_insert(context.now);
                    follower.says_gone |= context.now.since(since) >= context.timing.stall;
                }
                self.on_gap(at, *last, durable, context);
            }
            PeerRefusal::OtherStart(_) => {
                let proposed = durable.proposal.is_some_and(|p| p.learner == follower.replica);
                if !proposed {
                    self.abort_fill(at, context);
                }
            }
            PeerRefusal::LowerEpoch(_) | PeerRefusal::LowerTerm(_) | PeerRefusal::NotAdopted(_) => {
                // This may be the refusal of the probe that a failback waits for.
                follower.failback = None;
                follower.adopted = Epoch(0);
                self.resync(at, durable, context)
            }
        }
    }

    /// The connection to a follower's node is up (again).
    pub(crate) fn on_link_up(
        &mut self,
        node: NodeId,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let Some(at) = self.followers.iter().position(|f| f.replica.node == node) else { return };
        let is_idle = self.is_idle(durable, context);
        self.restart_lost_fill(at, durable, context);
        if is_idle {
            // No client waits, and this affects all chunks that the two nodes share: defer it to the schedule
            // (`tick_schedule.rs`).
            self.followers[at].reset_receive_state();
            self.followers[at].wants_resync = true;
        } else {
            self.on_new_connection(at, durable, context);
        }
    }

    /// Resends lost messages, begins fills, and proposes changes that are due.
    pub(crate) fn on_tick(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        if matches!(self.phase, OpeningPhase::Diverged) {
            self.followers.iter_mut().for_each(|follower| follower.says_gone = true);
            // A referee that returns later may have more than the one that has stopped the chunk.
            self.ask_referees(durable, context);
            return self.propose(durable, context);
        }
        if self.lacks_committed_writes() {
            // It removes no secondary: one of them has to be elected.
            return;
        }
        self.ask_referees(durable, context);
        self.note_stuck(durable, context);
        self.tick_shared_clock(durable, context);
        self.note_slow_stores(durable, context);
        self.tick_followers(durable, context);
        self.tick_opening(durable, context);
        self.reads.tick(context.now, context.timing.retry);
        self.advance_reads(durable, context);
        self.announce_commit(durable, context);
        if self.is_serving() {
            self.continue_repairs(durable, context);
            self.begin_fills(durable, context);
            // Send copies held by a failback that ended without a reply to its probe.
            self.send_ready_copies(durable, context);
            self.resume_after_shortage(durable, context);
        }
        self.propose(durable, context);
    }

    /// This chunk's local writes are durable up to some record.
    pub(crate) fn on_durable(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        self.advance_commit(durable, context);
    }

    /// Completes a store read that was issued in a term.
    pub(crate) fn on_blocks(
        &mut self,
        (term, wanted): (Term, PrimaryRead),
        range: BlockRange,
        content: Option<BlockData>,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if term != self.term {
            return;
        }
        match wanted {
            PrimaryRead::Client(number) | PrimaryRead::BlockStatus(number) => match content {
                Some(data) => {
                    let seen = self.newest_write_over(range);
                    self.reads.filled(number, data, seen);
                    self.advance_reads(durable, context);
                }
                None => self.on_unreadable(number, durable, context),
            },
            PrimaryRead::Topmost(number) => {
                self.on_topmost_blocks((number, range), content, durable, context);
            }
            PrimaryRead::Parts => self.on_part_status(range, content.as_ref(), durable, context),
            PrimaryRead::Overwrite => match content {
                Some(data) => self.overwrite(data, durable, context),
                None => self.fetch_overwrite_from_secondary(range, durable, context),
            },
            PrimaryRead::Fill(learner, start, number) => {
                self.on_fill_blocks((learner, start, number), content, durable, context);
            }
            PrimaryRead::FillBlockStatus(learner, start, number) => {
                self.on_fill_block_status((learner, start, number), content, durable, context);
            }
            PrimaryRead::Repair(number) => self.on_repair_blocks(number, content, durable, context),
        }
    }

    /// Position of the newest uncommitted write to the range. Content read now may include it, and must not be returned
    /// before that write is committed.
    fn newest_write_over(&self, range: BlockRange) -> Lsn {
        self.after(self.committed)
            .rev()
            .find(|write| write.data.range.overlaps(range))
            .map_or(Lsn::ZERO, |write| write.lsn)
    }

    /// Bytes of content in flight or kept for learners.
    pub(crate) const fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Its fills' shares of the node's fill capacity.
    pub(crate) fn fills(&self) -> impl Iterator<Item = FillPermit> + '_ {
        self.followers.iter().filter_map(|follower| follower.fill.as_deref().map(Fill::place))
    }

    /// Ends a batch of inputs: one confirmation round serves all its reads. A chunk with a client request skips the
    /// queue of openings.
    pub(crate) fn end_of_batch(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        self.tick_opening_queue(durable, context);
        self.advance_reads(durable, context);
    }
}
