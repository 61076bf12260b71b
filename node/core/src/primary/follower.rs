//! Followers: the replicas to which a primary mirrors writes. They are the secondaries, and learners being filled.

use super::failback::Failback;
use super::fill::Fill;
use super::resend::ReceiveProgress;
use super::silence::LearnerStallTimer;
use crate::record::JournalSeq;
use crate::retry::Retry;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::message::data::History;
use ashlar_types::{Epoch, Lsn, ReplicaId, StartNumber, Time};
use core::ops::{Index, IndexMut};
use core::slice;

/// A replica to which the chunk's writes are mirrored.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) replica: ReplicaId,
    /// Under the last adopted configuration.
    pub(super) in_sync: bool,
    /// The newest epoch that it is known to have adopted durably.
    pub(super) adopted: Epoch,
    /// Its contiguous durable prefix in this term.
    pub(super) acked: Lsn,
    /// The process that last acknowledged: only its leases count.
    pub(super) acked_by: StartNumber,
    /// Its reply to this term's collect; for a learner, its history before the fill.
    pub(super) history: Option<History>,
    /// Retry timer for collecting a learner's history.
    pub(super) collect: Retry,
    /// The last local record that had to be durable before a request was sent to the learner.
    pub(super) asked_behind: JournalSeq,
    /// No fill begins before this time: the last one throttled the writes in vain.
    pub(super) rests_until: Time,
    /// Since when it has been a learner, or in sync.
    pub(super) since: Time,
    /// A learner's fill. Boxed, because it is as large as all other fields, and few followers have one.
    pub(super) fill: Option<Box<Fill>>,
    /// Its fill was restarted because writes outran it. A throttled fill might never finish.
    pub(super) was_outrun: bool,
    /// A learner's process has exited, and the next one gets its copies again.
    pub(super) lost_copies: bool,
    /// Since when a learner's store has been full.
    pub(super) full_since: Option<Time>,
    /// How long a learner's reply has been outstanding.
    pub(super) silence: LearnerStallTimer,
    /// It reports that it does not hold the replica.
    pub(super) says_gone: bool,
    /// Since when a learner's node has reported that. The report may concern an earlier replica.
    pub(super) gone_since: Option<Time>,
    /// Since when this in-sync replica has reported lacking writes that it had on stable media.
    pub(super) lacks_since: Option<Time>,
    pub(super) resynced_at: Option<Time>,
    pub(super) wants_resync: bool,
    pub(super) trail: ReceiveProgress,
    /// When it was last probed for missing writes.
    pub(super) asked_at: Option<Time>,
    /// A failback in progress: sending to this follower is paused.
    pub(super) failback: Option<Failback>,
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
            silence: LearnerStallTimer::new(now),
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

/// One follower for each other in-sync replica and learner of the adopted configuration. The set changes only when the
/// next configuration is adopted, so a follower's index is stable during an input.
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
        // A vector's initial capacity would be four, and most chunks have two followers.
        self.0.reserve_exact(1);
        self.0.push(follower);
    }
}

#[expect(clippy::indexing_slicing, reason = "an out-of-range follower index is a bug")]
impl Index<usize> for Followers {
    type Output = Follower;

    fn index(&self, at: usize) -> &Follower {
        &self.0[at]
    }
}

#[expect(clippy::indexing_slicing, reason = "an out-of-range follower index is a bug")]
impl IndexMut<usize> for Followers {
    fn index_mut(&mut self, at: usize) -> &mut Follower {
        &mut self.0[at]
    }
}
