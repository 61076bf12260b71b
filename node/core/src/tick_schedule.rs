//! The tick schedule: which replicas a tick visits.
//!
//! Most replicas of a node are idle and have no timer running. A tick visits only those on the schedule:
//! - a secondary is on it only while it owes a reply;
//! - any input for another replica adds it (`machine.rs`), and it stays until a visit finds it idle
//!   ([`Replica::is_idle`]);
//! - a replica that is being waited for is visited on every tick. The others are queued, and each tick visits a limited
//!   number. After the loss of a node all replicas have work, and a tick longer than the tick interval would starve
//!   everything else;
//! - when a peer connects or falls silent, the primaries that its replicas follow are queued (`shared_chunks.rs`). They
//!   may be many. The limit per tick is lower just after a connect: one of the two nodes may have started, and must
//!   open all its terms first;
//! - the limit also falls while ticks come late. The node is short of CPU then, and visits start most work on idle chunks.
//!
//! In debug builds each tick checks that all other replicas are idle.

use crate::replica::{Replica, Replicas};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::{ChunkId, Time};
use core::time::Duration;

/// Queued replicas visited per tick: about 3 ms of its 50, as none of them is in the CPU caches.
const TURNS_MAX: usize = 1_024;
/// The lower limit just after a peer has connected, and how long it applies.
const VISITS_AFTER_CONNECT_MAX: usize = 256;
const AFTER_LINK: Duration = Duration::from_secs(2);

/// A longer gap between ticks halves the limit. Two ticks on time double it again.
const LATE_TICK: Duration = Duration::from_millis(80);
const HALVINGS_MAX: u32 = 7;

/// A replica's state on the schedule.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TickScheduleState {
    /// The next tick visits it.
    is_next: bool,
    /// It is queued for a later visit.
    has_turn: bool,
}

impl TickScheduleState {
    /// Whether it is on the schedule.
    #[cfg(debug_assertions)]
    pub(crate) const fn is_due(self) -> bool {
        self.is_next || self.has_turn
    }
}

/// The schedule. Entries may be outdated: the chunk may be gone or have another replica.
#[derive(Debug, Default)]
pub(crate) struct TickSchedule {
    next: Vec<ChunkId>,
    /// Queued chunks, in visiting order.
    turns: VecDeque<ChunkId>,
    all: bool,
    /// Until when the lower limit per tick applies.
    yields_until: Time,
    /// Twice the number of times that the limit is halved.
    lateness: u32,
    /// Replica visits by all ticks, plus primary visits for events that affect several primaries.
    looks: u64,
}

impl TickSchedule {
    /// Schedules a replica that has received an input.
    pub(crate) fn wake(&mut self, replica: &mut Replica) {
        if replica.due.is_next || !replica.may_have_tick_work() {
            return;
        }
        if replica.is_waited_for() {
            replica.due.is_next = true;
            self.next.push(replica.durable.config.chunk);
        } else {
            self.schedule_visit(replica);
        }
    }

    /// Schedules all replicas: after startup any of them may have work.
    pub(crate) const fn wake_all(&mut self) {
        self.all = true;
    }

    /// Lowers the limit per tick after a peer has connected.
    pub(crate) fn on_link_up(&mut self, now: Time) {
        self.yields_until = now + AFTER_LINK;
    }

    /// Adapts the limit per tick to the time since the last one.
    pub(crate) fn on_tick(&mut self, gap: Duration) {
        let later = (self.lateness + 2).min(2 * HALVINGS_MAX);
        self.lateness = if gap > LATE_TICK { later } else { self.lateness.saturating_sub(1) };
    }

    /// Queues the replica after an event that may affect it and many others.
    pub(crate) fn schedule_visit(&mut self, replica: &mut Replica) {
        if !replica.due.has_turn {
            replica.due.has_turn = true;
            self.turns.push_back(replica.durable.config.chunk);
        }
    }

    /// Removes and returns the chunks that this tick visits, in chunk order.
    pub(crate) fn take(&mut self, now: Time, replicas: &mut Replicas) -> Vec<ChunkId> {
        if core::mem::take(&mut self.all) {
            for replica in replicas.values_mut().filter(|replica| replica.may_have_tick_work()) {
                self.schedule_visit(replica);
            }
        }
        let mut due = core::mem::take(&mut self.next);
        let most = if now < self.yields_until { VISITS_AFTER_CONNECT_MAX } else { TURNS_MAX };
        let most = most.min(TURNS_MAX >> (self.lateness / 2));
        for chunk in self.turns.drain(..self.turns.len().min(most)) {
            if let Some(replica) = replicas.get_mut(&chunk) {
                replica.due.has_turn = false;
            }
            due.push(chunk);
        }
        due.sort_unstable();
        due.dedup();
        due
    }

    /// Updates the schedule after a tick has visited a replica.
    pub(crate) fn on_visited(&mut self, replica: &mut Replica, is_idle: bool) {
        self.looks += 1;
        replica.due.is_next = false;
        if !is_idle {
            self.wake(replica);
        }
    }

    /// The chunks that are waited for, and the first of those that are queued.
    pub(crate) fn in_use(&self) -> BTreeSet<ChunkId> {
        self.next.iter().chain(self.turns.iter().take(TURNS_MAX)).copied().collect()
    }

    /// Counts one visit for an event that affects several primaries.
    pub(crate) const fn count_visit(&mut self) {
        self.looks += 1;
    }

    /// Total number of replica visits.
    pub(crate) const fn looks(&self) -> u64 {
        self.looks
    }
}
