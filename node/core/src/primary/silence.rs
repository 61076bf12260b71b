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

/// How long a learner may keep a place among the fills without an answer. As long is its first rest.
pub(super) const HANGS_AFTER: Duration = Duration::from_secs(10);
/// After so many doublings the rest does not grow any more: to ten minutes.
const DOUBLINGS_MAX: u32 = 6;

/// For how long a learner has owed an answer without which it gets no further.
#[derive(Debug)]
pub(super) struct Silence {
    /// The process that owes it.
    of: StartNumber,
    lasts: Duration,
    /// How much of it has passed in the present fill.
    in_fill: Duration,
    /// When it was looked at last.
    seen: Time,
    /// Fills that were ended for it since the last answer.
    hangs: u32,
    rests_until: Time,
}

impl Silence {
    pub(super) const fn new(now: Time) -> Self {
        let (lasts, in_fill) = (Duration::ZERO, Duration::ZERO);
        Self { of: StartNumber(0), lasts, in_fill, seen: now, hangs: 0, rests_until: Time::ZERO }
    }

    /// Time has passed in which the learner owed something, or did not. If this node stood still, answers may
    /// wait to be read: that time does not count.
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
        if owes || self.rests(now) {
            self.lasts += passed;
        }
    }

    pub(super) fn lasts_for(&self, patience: Duration) -> bool {
        self.lasts >= patience
    }

    /// A fill begins: its place is free for the usual time.
    pub(super) const fn begin_fill(&mut self) {
        self.in_fill = Duration::ZERO;
    }

    /// Whether the present fill keeps its place for nothing.
    pub(super) fn hangs(&self) -> bool {
        self.in_fill > HANGS_AFTER
    }

    /// The fill was ended for that.
    pub(super) fn rest(&mut self, now: Time) {
        self.rests_until = now + HANGS_AFTER * 2_u32.pow(self.hangs.min(DOUBLINGS_MAX));
        self.hangs += 1;
    }

    /// The connection to the learner is new: its fill may begin at once.
    pub(super) const fn end_rest(&mut self) {
        self.rests_until = Time::ZERO;
    }

    pub(super) fn rests(&self, now: Time) -> bool {
        now < self.rests_until
    }
}

impl Follower {
    /// The learner has answered: it holds the replica, and its disk takes something.
    pub(super) fn note_answer(&mut self, now: Time) {
        self.silence = Silence { of: self.silence.of, ..Silence::new(now) };
        self.gone_since = None;
        // Of a replica in sync this may mean that its store has lost writes, which no answer disproves.
        self.says_gone &= self.in_sync;
    }

    /// Whether the learner owes an answer without which it gets no further. Copies that are not read yet wait
    /// for the disk here, and so does a question behind a record of this node; data may wait for its turn.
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
