//! Writes that need free space (design.md section 8). Trims, deletes, reads and overwrites of existing content always
//! work.
//!
//! A store allocates a slot for each part of a chunk on the first write to it. If the node of any required replica
//! reports a full file system or its write limit, first writes get no position: they would block a later trim that frees
//! space. They are rejected, and the client retries. Queued here, they would fill its connection and block all other requests.
//!
//! If it is unknown whether a part has content (`parts.rs`), the write waits for a status query of the local store. So
//! a file system on a full volume can still write its journal and delete files.
//!
//! Writes never wait for a learner's store: a learner without free space is not filled (`fill.rs`). If its store stays
//! full, the learner is abandoned and a search begins. If that finds nothing, the learner is added again as an empty
//! replica. Its node has then erased the old one, much of which may have been trimmed since.

use super::follower::Follower;
use super::parts::PartAllocation;
use super::{ClientRequest, Fill, Primary};
use crate::context::{Context, PrimaryRead};
use crate::durable::ReplicaDurable;
use crate::shortage::Shortage;
use ashlar_types::{BlockData, BlockRange, ReplicaId, Time};

/// Maximum status queries issued per tick.
const STATUS_QUERIES_MAX: usize = 16;

/// Whether the stores of the required replicas accept a first write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceCheck {
    Free,
    /// Only once other first writes are acknowledged (`first_writes.rs`).
    Busy,
    Full,
    /// A store is full, and too few replicas respond. Writes stay queued, so that the chunk counts as blocking clients.
    FullAndStuck,
    /// A store is at its write limit.
    AtLimit {
        is_busy: bool,
    },
}

impl SpaceCheck {
    /// For one request. The upkeep of layers passes the write limit: trims and merges need it to free space.
    pub(super) const fn of(self, is_upkeep: bool) -> Self {
        match self {
            Self::AtLimit { .. } if !is_upkeep => Self::Full,
            Self::AtLimit { is_busy: true } => Self::Busy,
            Self::AtLimit { is_busy: false } => Self::Free,
            other => other,
        }
    }
}

impl Primary {
    pub(super) fn check_space(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> SpaceCheck {
        let is_short =
            context.short_of_space || self.has_shortage(Shortage::Full, durable, context);
        if is_short
            || !context.takes_first_writes
            || self.has_shortage(Shortage::AtWriteLimit, durable, context)
        {
            let is_stuck = !durable.config.may_acknowledge()
                || self.too_few_replicas_respond(durable, context);
            if is_stuck {
                SpaceCheck::FullAndStuck
            } else if is_short {
                SpaceCheck::Full
            } else {
                SpaceCheck::AtLimit { is_busy: !self.may_allocate(durable, context) }
            }
        } else if self.may_allocate(durable, context) {
            SpaceCheck::Free
        } else {
            SpaceCheck::Busy
        }
    }

    fn part_state(&self, what: &ClientRequest) -> PartAllocation {
        let ClientRequest::Write(data) = what else { return PartAllocation::Allocated };
        self.parts.written_by(data).max().unwrap_or(PartAllocation::Allocated)
    }

    /// Whether a request may need a slot that it cannot have now.
    pub(super) fn lacks_space(&self, what: &ClientRequest, space_check: SpaceCheck) -> bool {
        space_check != SpaceCheck::Free && self.part_state(what) != PartAllocation::Allocated
    }

    /// Whether a request is known to need a slot in a full store.
    pub(super) fn is_out_of_space(&self, what: &ClientRequest, space_check: SpaceCheck) -> bool {
        space_check == SpaceCheck::Full && self.part_state(what) == PartAllocation::Empty
    }

    /// Resumes requests that waited for free space, if there is some now.
    pub(super) fn resume_after_shortage(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.query_part_status(durable, context);
        self.begin_waiting(durable, context);
        for at in 0..self.followers.len() {
            if self.followers[at].fill.as_deref().is_some_and(Fill::waits) {
                self.continue_filling(at, durable, context);
            }
        }
    }

    /// Records which learners have no free space, and since when.
    pub(super) fn note_full_learners(&mut self, context: &Context<'_>) {
        for follower in self.followers.iter_mut() {
            let is_full = !follower.in_sync && context.is_short_of_space(follower.replica);
            follower.full_since = is_full.then(|| follower.full_since.unwrap_or(context.now));
        }
    }

    /// A learner whose store has been full so long that a new placement is better. Until then space may be freed, and
    /// it may lack little.
    pub(super) fn learner_out_of_space(&self, context: &Context<'_>) -> Option<ReplicaId> {
        let timeout = context.timing.readopt_window;
        let is_over = |since: Time| context.now.since(since) >= timeout;
        let stays_full = |f: &&Follower| f.full_since.is_some_and(is_over);
        self.followers.iter().find(stays_full).map(|follower| follower.replica)
    }

    /// Queries the store to find which waiting writes overwrite existing content.
    fn query_part_status(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        if self.waiting.is_empty() || self.check_space(durable, context) == SpaceCheck::Free {
            return;
        }
        let whole = BlockRange::new(0, durable.config.blocks);
        let queries = self.waiting.iter().filter_map(|request| match &request.what {
            ClientRequest::Write(data) => self.parts.next_status_query(data)?.intersection(whole),
            ClientRequest::Read(_) | ClientRequest::BlockStatus(_) => None,
        });
        for range in queries.take(STATUS_QUERIES_MAX) {
            context.read_as_primary(self.term, durable.config.chunk, range, PrimaryRead::Parts);
        }
    }

    /// Handles a query of which blocks of some parts have content.
    pub(super) fn on_part_status(
        &mut self,
        range: BlockRange,
        content: Option<&BlockData>,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.parts.on_block_status(range, content);
        self.begin_waiting(durable, context);
    }

    /// Whether the store of a required follower has this shortage.
    fn has_shortage(
        &self,
        shortage: Shortage,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> bool {
        self.followers.iter().map(|follower| follower.replica).any(|replica| {
            context.has_shortage(replica, shortage) && self.is_required(replica, durable)
        })
    }
}
