//! Opens a term (design.md 4.5). A new or restarted primary does this before it serves.
//!
//! 1. Collect the history of every secondary, and of a learner whose promotion may have been committed; they reject
//!    lower terms from then on.
//! 2. Take over the longest history: ranges are journalled as uncommitted before their first byte.
//! 3. Open the term on all replicas, listing every range that may differ between them.
//! 4. Overwrite those ranges with this replica's content, as the first writes of the term.
//! 5. Serve once these writes are committed.
//!
//! Late content may be queued behind that of other chunks. So a fetch is retried only after the follower has replied to
//! a later probe (`resend.rs`): then the content was lost, or its disk read is still pending.
//!
//! If a follower knows of committed writes that this replica lacks, the opening stops. This replica reports itself as
//! stale, and the control plane elects another primary.

use super::Primary;
use super::divergent_ranges::{divergent_ranges, is_trim};
use super::follower::Follower;
use crate::context::{Context, PrimaryRead};
use crate::durable::ReplicaDurable;
use crate::lease::LeaseWait;
use crate::outbox::{Alarm, NodeEffect};
use crate::record::Record;
use crate::retry::Retry;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::message::data::{DataMessage, History};
use ashlar_types::{BlockData, BlockRange, Epoch, Lsn, NodeId, Time};

/// Maximum concurrent fetches. One at a time, each would wait for a journal sync.
const FETCHES_MAX: usize = 16;

/// The steps of an opening.
#[derive(Debug)]
pub(super) enum OpeningPhase {
    /// The followers' histories are collected, once the chunk is admitted (`opening_queue.rs`).
    Collecting {
        /// The collect is retried until all have replied.
        asked: Retry,
    },
    /// Ranges are read from the follower with the longest history, some at a time.
    Fetching {
        source: NodeId,
        left: Vec<BlockRange>,
        /// How many of them, from the end, are requested.
        asked: usize,
        /// Time of the last request to the source, or of the last content from it.
        asked_at: Time,
        /// Number of the first probe since content was last requested or received.
        question: Option<u64>,
        /// Retry timer for all missing ranges.
        again: Retry,
    },
    /// The term is open; ranges are overwritten, one at a time.
    Overwriting {
        base: Lsn,
        ranges: Vec<BlockRange>,
        /// Ranges that have a position; the read of the next one is in flight.
        begun: usize,
        /// When a locally unreadable range was last retried.
        asked_at: Time,
    },
    /// Client requests are executed.
    Serving,
    /// This replica lacks writes that a follower knows to be committed. It reports itself as stale and waits for
    /// another to be elected.
    MissingCommitted,
    /// All in-sync replicas lack writes that a stale one knows to be committed (`restores/referees.rs`).
    Diverged,
}

impl Primary {
    /// Collects from all followers; continues at once if there are none.
    pub(super) fn begin_collecting(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.phase = OpeningPhase::Collecting { asked: Retry::default() };
        self.opening_since = context.now;
        if durable.term < self.term {
            let (chunk, term) = (durable.config.chunk, self.term);
            self.opening_seq = context.persist(durable, Record::FollowTerm { chunk, term });
        }
        self.collect_or_enqueue(durable, context);
        self.try_take_over(durable, context);
    }

    pub(super) fn request_history(
        &self,
        follower: &Follower,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if self.is_history_outstanding(follower, durable) {
            let config = Box::new(durable.config.clone());
            let is_elected = durable.last.term.elected < config.elected;
            if is_elected && durable.committed > Lsn::ZERO {
                // A follower that was restored finds that out before it answers (`restores/left_terms.rs`). It believes only
                // in-sync replicas, and a position without an epoch confirms nothing.
                let (chunk, epoch, lsn) = (config.chunk, Epoch(0), durable.committed);
                context.send(follower.replica.node, DataMessage::Adopt { config: config.clone() });
                context.send(follower.replica.node, DataMessage::Committed { chunk, epoch, lsn });
            }
            let message = DataMessage::Collect { config, term: self.term };
            context.send(follower.replica.node, message);
        }
    }

    pub(super) fn on_collected(
        &mut self,
        at: usize,
        history: History,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let is_serving = self.is_serving();
        let follower = &mut self.followers[at];
        if matches!(self.phase, OpeningPhase::Collecting { .. }) {
            follower.history = Some(history);
            self.try_take_over(durable, context);
        } else if is_serving && follower.fill.is_none() {
            // A learner reports its history before it is filled.
            follower.history = Some(history);
            follower.collect = Retry::default();
            follower.note_answer(context.now);
            self.begin_fills(durable, context);
        }
    }

    /// Handles a change of the lease wait that delays opening the term.
    pub(crate) fn on_lease_wait(
        &mut self,
        wait: LeaseWait,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.lease_wait = wait;
        if matches!(self.phase, OpeningPhase::Collecting { .. }) {
            self.try_take_over(durable, context);
        }
    }

    fn required_histories(&self, durable: &ReplicaDurable) -> Option<Vec<(&Follower, &History)>> {
        self.followers
            .iter()
            .filter(|follower| self.is_required(follower.replica, durable))
            .map(|follower| follower.history.as_ref().map(|history| (follower, history)))
            .collect()
    }

    /// Once all have answered, finds the longest history and takes over what is missing here.
    fn try_take_over(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        // One answer is enough to stop. Later that follower may be dead, and would be removed.
        let required = self.followers.iter().filter(|f| self.is_required(f.replica, durable));
        let answers = required.filter_map(|follower| follower.history.as_ref());
        let committed = answers.map(|history| history.committed).fold(durable.committed, Lsn::max);
        if committed > durable.last {
            let (chunk, last) = (durable.config.chunk, durable.last);
            context.out.push(NodeEffect::Alarm(Alarm::LacksCommitted { chunk, last, committed }));
            *context.is_rolled_back = true;
            context.dirty.insert(chunk);
            self.phase = OpeningPhase::MissingCommitted;
            self.release_opening_permit(context);
            return;
        }
        if !self.lease_wait.is_over(context.now) {
            return;
        }
        let Some(histories) = self.required_histories(durable) else { return };
        let source = histories
            .iter()
            .filter(|(follower, _)| durable.config.is_in_sync(follower.replica))
            .max_by_key(|(follower, history)| (history.last, follower.replica))
            .filter(|(_, history)| history.last > durable.last)
            .map(|(follower, history)| (follower.replica.node, history.uncommitted.clone()));
        let Some((source, ranges)) = source else {
            self.open(durable, context);
            return;
        };
        let (trims, left): (Vec<_>, Vec<_>) = divergent_ranges(ranges.iter().copied(), committed)
            .into_iter()
            .partition(|r| is_trim(*r));
        let chunk = durable.config.chunk;
        context.persist(durable, Record::TakeOver { chunk, ranges });
        for data in trims.into_iter().map(BlockData::holes) {
            context.persist(durable, Record::Fill { chunk, data });
        }
        let (asked_at, question, again) = (context.now, None, Retry::default());
        self.phase = OpeningPhase::Fetching { source, left, asked: 0, asked_at, question, again };
        self.opening_since = context.now;
        self.fetch_next(durable, context);
    }

    /// Requests as many ranges as allowed; opens the term once all have arrived.
    pub(super) fn fetch_next(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        let OpeningPhase::Fetching { source, left, asked, asked_at, question, .. } =
            &mut self.phase
        else {
            return;
        };
        if left.is_empty() {
            self.open(durable, context);
            return;
        }
        (*asked_at, *question) = (context.now, None);
        let (chunk, epoch, term) = (durable.config.chunk, durable.config.epoch, self.term);
        let more = FETCHES_MAX.min(left.len()) - *asked;
        for range in left.iter().rev().skip(*asked).take(more) {
            let message = DataMessage::Fetch { chunk, epoch, term, range: *range };
            context.send_ungated(*source, message);
        }
        *asked += more;
    }

    /// Marks a requested range as done. Returns false if it was not requested.
    pub(super) fn mark_fetched(&mut self, range: BlockRange) -> bool {
        let OpeningPhase::Fetching { left, asked, .. } = &mut self.phase else { return false };
        let first = left.len() - *asked;
        let at = left.iter().skip(first).position(|known| *known == range);
        if let Some(at) = at {
            left.remove(first + at);
            *asked -= 1;
        }
        at.is_some()
    }

    /// Retries late fetches that can no longer be in flight, or probes whether they can.
    fn tick_fetching(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        let OpeningPhase::Fetching { source, asked, asked_at, question, again, .. } =
            &mut self.phase
        else {
            unreachable!("{}: fetches are retried outside their phase", durable.config.chunk)
        };
        let mut followers = self.followers.iter().enumerate();
        let Some((at, follower)) = followers.find(|(_, f)| f.replica.node == *source) else {
            return;
        };
        let (now, retry) = (context.now, context.timing.retry);
        let has_answered = question.is_some_and(|number| follower.trail.answered >= number);
        if *asked == 0 || (has_answered && again.is_due(now, retry)) {
            *asked = 0;
            self.fetch_next(durable, context);
        } else if now.since(*asked_at) >= retry {
            *asked_at = now;
            let number = self.probe_follower_over(None, at, durable, context);
            if let OpeningPhase::Fetching { question, .. } = &mut self.phase {
                question.get_or_insert(number);
            }
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        from: NodeId,
        data: BlockData,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if matches!(self.phase, OpeningPhase::Overwriting { .. }) {
            if self.accepts_recalled_overwrite(from, data.range) {
                self.overwrite(data, durable, context);
            }
            return;
        }
        let is_source =
            matches!(self.phase, OpeningPhase::Fetching { source, .. } if source == from);
        if !is_source || !self.mark_fetched(data.range) {
            return;
        }
        self.opening_since = context.now;
        let chunk = durable.config.chunk;
        context.persist(durable, Record::Fill { chunk, data });
        self.fetch_next(durable, context);
    }

    /// Opens the term here and at every follower.
    fn open(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        let Some(histories) = self.required_histories(durable) else {
            unreachable!(
                "{}: a term is opened before all followers have replied",
                durable.config.chunk
            )
        };
        let base = histories.iter().map(|(_, h)| h.committed).fold(durable.committed, Lsn::max);
        // A learner's entries at position zero were copied to it before its promotion was proposed.
        let theirs = histories.iter().flat_map(|(_, history)| &history.uncommitted);
        let theirs = theirs.filter(|entry| entry.lsn > Lsn::ZERO);
        let ranges = divergent_ranges(durable.uncommitted.iter().chain(theirs).copied(), base);
        let last = histories.iter().map(|(_, h)| h.last).fold(durable.last, Lsn::max);
        self.referees.open((self.term, ranges.len()), last, durable, context);
        self.ask_referees(durable, context);
        self.share_resume_points(durable, context);
        let (chunk, term) = (durable.config.chunk, self.term);
        let overwrite = ranges.clone();
        self.opening_seq =
            context.persist(durable, Record::OpenTerm { chunk, term, base, overwrite });
        context.gate.note_own_write(chunk);
        (self.committed, self.base) = (base, base);
        for at in 0..self.followers.len() {
            let follower = &mut self.followers[at];
            follower.acked = Lsn::ZERO;
            follower.history = None;
        }
        self.phase = OpeningPhase::Overwriting { base, ranges, begun: 0, asked_at: context.now };
        self.opening_since = context.now;
        for at in 0..self.followers.len() {
            self.resend_opening(at, durable, context);
        }
        self.overwrite_next(durable, context);
        self.advance_commit(durable, context);
    }

    /// Resends what a follower needs for the current phase.
    pub(super) fn resend_opening(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &self.followers[at];
        let to = follower.replica.node;
        if let OpeningPhase::Fetching { source, asked, .. } = &mut self.phase
            && *source == to
        {
            // Retried on the next tick.
            *asked = 0;
        }
        let (chunk, epoch, term) = (durable.config.chunk, durable.config.epoch, self.term);
        match &self.phase {
            OpeningPhase::Collecting { .. } => self.request_history(follower, durable, context),
            OpeningPhase::Overwriting { base, ranges, .. } => {
                if self.is_required(follower.replica, durable) && follower.acked.term < term {
                    let (base, overwrite) = (*base, ranges.clone());
                    let message = DataMessage::OpenTerm { chunk, epoch, term, base, overwrite };
                    // Held until the record of the opening is durable here. If the primary could forget the opening
                    // in a crash, it might open the same term again with other ranges.
                    context.send(to, message);
                }
            }
            OpeningPhase::Fetching { .. }
            | OpeningPhase::Serving
            | OpeningPhase::MissingCommitted
            | OpeningPhase::Diverged => {}
        }
    }

    /// Reads the next range to overwrite. A trim is written without reading.
    fn overwrite_next(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        while let OpeningPhase::Overwriting { ranges, begun, .. } = &mut self.phase
            && let Some(range) = ranges.get(*begun).copied()
        {
            if !is_trim(range) {
                let chunk = durable.config.chunk;
                context.read_as_primary(self.term, chunk, range, PrimaryRead::Overwrite);
                return;
            }
            *begun += 1;
            self.assign(BlockData::holes(range), None, durable, context);
        }
    }

    /// Skips the next range to overwrite, leaving it unchanged.
    pub(super) fn skip_next_overwrite(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if let OpeningPhase::Overwriting { begun, .. } = &mut self.phase {
            *begun += 1;
        }
        self.overwrite_next(durable, context);
    }

    /// The content of the next range to overwrite has been read: it becomes the term's next write.
    pub(super) fn overwrite(
        &mut self,
        data: BlockData,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let OpeningPhase::Overwriting { ranges, begun, .. } = &mut self.phase else { return };
        if ranges.get(*begun) != Some(&data.range) {
            return;
        }
        *begun += 1;
        self.assign(data, None, durable, context);
        self.overwrite_next(durable, context);
    }

    /// Serving begins when all followers have opened the term and all overwrites are committed.
    pub(super) fn try_serve(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        let OpeningPhase::Overwriting { ranges, begun, .. } = &self.phase else { return };
        let opened = self
            .followers
            .iter()
            .filter(|follower| self.is_required(follower.replica, durable))
            .all(|follower| follower.acked.term == self.term);
        let is_done = *begun >= ranges.len() && opened && self.committed >= durable.last;
        if !is_done || self.awaits_referee(durable, context) {
            return;
        }
        self.phase = OpeningPhase::Serving;
        self.release_opening_permit(context);
        context.openings.end();
        context.openings.served = context.now;
        context.dirty.insert(durable.config.chunk);
        self.begin_waiting(durable, context);
        self.begin_fills(durable, context);
    }

    /// Retries requests that have timed out.
    pub(super) fn tick_opening(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        self.tick_opening_queue(durable, context);
        let retry = context.timing.retry;
        let retry_interval =
            if self.is_in_use() { retry } else { context.openings.retry_interval(retry) };
        match &mut self.phase {
            OpeningPhase::Collecting { asked } => {
                if asked.is_open() && asked.is_due(context.now, retry_interval) {
                    for follower in self.followers.iter() {
                        self.request_history(follower, durable, context);
                    }
                }
                self.try_take_over(durable, context);
            }
            OpeningPhase::Fetching { .. } => self.tick_fetching(durable, context),
            OpeningPhase::Overwriting { asked_at, .. } => {
                if context.now.since(*asked_at) >= retry {
                    *asked_at = context.now;
                    if self.retry_overwrite() {
                        self.overwrite_next(durable, context);
                    }
                }
                for at in 0..self.followers.len() {
                    let follower = &self.followers[at];
                    let sent = follower.resynced_at.unwrap_or_default().max(self.opening_since);
                    let is_due = context.now.since(sent) >= retry_interval;
                    if follower.acked.term < self.term && is_due {
                        self.resync(at, durable, context);
                    }
                }
                self.try_serve(durable, context);
            }
            OpeningPhase::Serving | OpeningPhase::MissingCommitted | OpeningPhase::Diverged => {}
        }
    }
}
