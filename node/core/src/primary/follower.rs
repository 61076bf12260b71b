//! Followers: the replicas to which a primary mirrors writes. They are the secondaries, and learners being filled.

use super::failback::WayBack;
use super::fill::Fill;
use super::resend::ReceiveProgress;
use super::silence::Silence;
use crate::record::JournalSeq;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::message::data::History;
use ashlar_types::{Epoch, Lsn, ReplicaId, StartNumber, Time};
use core::ops::{Index, IndexMut};
use core::slice;
use core::time::Duration;

/// One replica that is sent the chunk's writes.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) replica: ReplicaId,
    /// Under the configuration adopted last.
    pub(super) in_sync: bool,
    /// The newest epoch that it is known to have adopted durably.
    pub(super) adopted: Epoch,
    /// Its contiguous durable prefix in this term.
    pub(super) acked: Lsn,
    /// Process that acknowledged it last: only its leases count.
    pub(super) acked_by: StartNumber,
    /// Its answer to the collect of this term; of a learner, what it has before it is filled.
    pub(super) history: Option<History>,
    /// A learner is asked for that.
    pub(super) collect: Retry,
    /// The last record here that had to be durable before a learner was asked for something.
    pub(super) asked_behind: JournalSeq,
    /// No fill begins before: the last one held the writes up for nothing.
    pub(super) rests_until: Time,
    /// Since when it has been a learner, or in sync.
    pub(super) since: Time,
    /// A learner's fill. Apart, because it is as large as the rest, and few followers have one.
    pub(super) fill: Option<Box<Fill>>,
    /// A fill of it has begun anew because writes ran ahead. A slow one might never end.
    pub(super) was_outrun: bool,
    /// A learner's process has ended, and the next one gets its copies again.
    pub(super) lost_copies: bool,
    /// Since when a learner's store has been full.
    pub(super) full_since: Option<Time>,
    /// For how long a learner has owed an answer.
    pub(super) silence: Silence,
    /// It says itself that it does not hold the replica.
    pub(super) says_gone: bool,
    /// A learner's node has said so since then. That may have been about a replica that it held before.
    pub(super) gone_since: Option<Time>,
    /// In sync, it has said since then that it lacks what it had on stable media.
    pub(super) lacks_since: Option<Time>,
    pub(super) resynced_at: Option<Time>,
    pub(super) wants_resync: bool,
    pub(super) trail: ReceiveProgress,
    /// When it was asked last what it lacks.
    pub(super) asked_at: Option<Time>,
    /// It is sent no more for the moment.
    pub(super) failback: Option<WayBack>,
}

impl Follower {
    pub(super) fn new(replica: ReplicaId, now: Time) -> Self {
        Self {
            replica,
            in_sync: false,
            adopted: Epoch(0),
            acked: Lsn::ZERO,
            acked_by: StartNumber(0),
            history: None,
            collect: Retry::default(),
            asked_behind: JournalSeq(0),
            rests_until: Time::ZERO,
            since: now,
            fill: None,
            was_outrun: false,
            lost_copies: false,
            full_since: None,
            silence: Silence::new(now),
            says_gone: false,
            gone_since: None,
            lacks_since: None,
            resynced_at: None,
            wants_resync: false,
            trail: ReceiveProgress::default(),
            asked_at: None,
            failback: None,
        }
    }
}

/// A question that is asked again until it is answered. The answer may be lost with a connection of the other side;
/// or a disk hangs there. So each wait is twice as long as the one before, up to eight times the first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retry {
    asked_at: Option<Time>,
    asked: u32,
}

impl Retry {
    /// Asked for the first time.
    pub(super) const fn begun(now: Time) -> Self {
        Self { asked_at: Some(now), asked: 1 }
    }

    /// Whether it was asked.
    pub(super) const fn is_open(&self) -> bool {
        self.asked_at.is_some()
    }

    /// Whether to ask now; if so, that counts as done.
    pub(super) fn is_due(&mut self, now: Time, first: Duration) -> bool {
        let wait = first * 2_u32.pow(self.asked.saturating_sub(1).min(3));
        let is_due = self.asked_at.is_none_or(|then| now.since(then) >= wait);
        if is_due {
            (self.asked_at, self.asked) = (Some(now), self.asked.saturating_add(1));
        }
        is_due
    }
}

/// One follower for each other in-sync replica and learner of the adopted configuration. Only the adoption of the
/// next one changes which these are, so a follower keeps its place for the time of an input.
#[derive(Debug, Default)]
pub(super) struct Followers(Vec<Follower>);

impl Followers {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> slice::Iter<'_, Follower> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> slice::IterMut<'_, Follower> {
        self.0.iter_mut()
    }

    pub(super) fn retain(&mut self, is_kept: impl FnMut(&Follower) -> bool) {
        self.0.retain(is_kept);
    }

    pub(super) fn push(&mut self, follower: Follower) {
        // A vector would begin with room for four, and most chunks have two.
        self.0.reserve_exact(1);
        self.0.push(follower);
    }
}

#[expect(
    clippy::indexing_slicing,
    reason = "a place that no follower has is a defect of this module"
)]
impl Index<usize> for Followers {
    type Output = Follower;

    fn index(&self, at: usize) -> &Follower {
        &self.0[at]
    }
}

#[expect(
    clippy::indexing_slicing,
    reason = "a place that no follower has is a defect of this module"
)]
impl IndexMut<usize> for Followers {
    fn index_mut(&mut self, at: usize) -> &mut Follower {
        &mut self.0[at]
    }
}
