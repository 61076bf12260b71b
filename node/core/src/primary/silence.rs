//! Detects learners that do not respond although their node is alive: a hung disk.
//!
//! - A fill that gets no reply releases its permit to another fill. The learner then backs off, twice as long after
//!   each further fill that ends this way: hung learners must not pass the permits around among themselves.
//! - A learner that stays silent for longer is abandoned (`choose.rs`).
//! - Only a reply or a restart of the learner ends the silence. The end of a fill proves nothing.

use super::Primary;
use super::follower::Follower;
use crate::context::Context;
use ashlar_types::{ChunkId, Lsn, StartNumber, Term, Time};
use core::time::Duration;

/// How long a learner may hold a fill permit without replying. Also its first backoff.
pub(super) const HANGS_AFTER: Duration = Duration::from_secs(10);
/// The backoff stops growing after this many doublings, at ten minutes.
const DOUBLINGS_MAX: u32 = 6;

/// How long a learner has owed a reply that its fill needs.
#[derive(Debug)]
pub(super) struct LearnerStallTimer {
    /// The process that owes the reply.
    of: StartNumber,
    lasts: Duration,
    /// The part of that time within the current fill.
    in_fill: Duration,
    /// Time of the last update.
    seen: Time,
    /// Fills aborted for silence since the last reply.
    hangs: u32,
    rests_until: Time,
}

impl LearnerStallTimer {
    pub(super) const fn new(now: Time) -> Self {
        let (lasts, in_fill) = (Duration::ZERO, Duration::ZERO);
        Self { of: StartNumber(0), lasts, in_fill, seen: now, hangs: 0, rests_until: Time::ZERO }
    }

    /// Advances the timer; `owes`: a reply is outstanding. A pause of this node does not count, as replies may be
    /// waiting unread.
    fn tick(&mut self, of: StartNumber, owes: bool, context: &Context<'_>) {
        let now = context.now;
        if self.of != of {
            *self = Self { of, ..Self::new(now) };
        }
        let passed = context.waited_since(self.seen);
        self.seen = now;
        if owes {
            self.in_fill += passed;
        }
        if owes || self.is_cooling_down(now) {
            self.lasts += passed;
        }
    }

    pub(super) fn lasts_for(&self, timeout: Duration) -> bool {
        self.lasts >= timeout
    }

    /// Gives a new fill the full timeout.
    pub(super) const fn begin_fill(&mut self) {
        self.in_fill = Duration::ZERO;
    }

    /// Whether the current fill holds its permit without progress.
    pub(super) fn hangs(&self) -> bool {
        self.in_fill > HANGS_AFTER
    }

    /// Begins the backoff after the fill was aborted for silence.
    pub(super) fn start_cooldown(&mut self, now: Time) {
        self.rests_until = now + HANGS_AFTER * 2_u32.pow(self.hangs.min(DOUBLINGS_MAX));
        self.hangs += 1;
    }

    /// Ends the backoff after a reconnect to the learner: its fill may begin at once.
    pub(super) const fn clear_backoff(&mut self) {
        self.rests_until = Time::ZERO;
    }

    pub(super) fn is_cooling_down(&self, now: Time) -> bool {
        now < self.rests_until
    }
}

impl Follower {
    /// Records a reply from the learner: it holds the replica, and its disk accepts writes.
    pub(super) fn note_answer(&mut self, now: Time) {
        self.silence = LearnerStallTimer { of: self.silence.of, ..LearnerStallTimer::new(now) };
        self.gone_since = None;
        // For an in-sync replica this flag may mean that its store has lost writes, which no reply disproves.
        self.says_gone &= self.in_sync;
    }

    /// Whether the fill is blocked on a reply from the learner. Local delays do not count: copies not yet read from
    /// disk, a request waiting for a local record, or queued data.
    fn owes_answer(
        &self,
        chunk: ChunkId,
        (term, committed): (Term, Lsn),
        context: &Context<'_>,
    ) -> bool {
        let is_asked = self.asked_behind <= context.gate.durable();
        let node = self.replica.node;
        match &self.fill {
            _any if !context.peers.reachable(node) => true,
            _any if context.networks.keep_from(node, chunk) => false,
            Some(_) if self.acked.term < term => is_asked,
            Some(fill) => fill.waits_for_answer(self.acked, committed),
            None => self.history.is_none() && self.collect.is_open() && is_asked,
        }
    }
}

impl Primary {
    /// Counts the time for which learners have been silent.
    pub(super) fn note_silence(&mut self, chunk: ChunkId, context: &Context<'_>) {
        let primary = (self.term, self.committed);
        for follower in self.followers.iter_mut().filter(|follower| !follower.in_sync) {
            let process = context.peers.process(follower.replica.node);
            let start = process.map_or(StartNumber(0), |process| process.start);
            let owes = follower.owes_answer(chunk, primary, context);
            follower.silence.tick(start, owes, context);
        }
    }
}
