//! Detects a slow replica that all others wait for (design.md 4.7).
//!
//! If a secondary has not acknowledged a write for a second while all other replicas have, the primary proposes its
//! removal: it becomes stale, and is refilled after a backoff. If the primary's own disk lags behind all others, it
//! asks for another primary. Neither happens if fewer than `copies_min` replicas would remain: then writes must wait.
//!
//! A busy network must not make a replica count as slow. So a secondary that may not have received the write yet gets
//! extra time: as much as the network needs for everything that this node had in flight then, copies for learners
//! included. It also gets the time during which other secondaries had writes outstanding: connections share a saturated
//! link unevenly, and the whole queue ends up behind the one with slightly less bandwidth. Removing that one would gain
//! almost nothing. And if a secondary answers no probe while it sends bulk data to this node, its replies are queued
//! behind that data.
//!
//! Time during which the chunk's data for a replica is held by the local rate limit (`networks.rs`) does not count
//! either. Content requested from a secondary may be held the same way on its node, with its other replies behind it.
//! Its other traffic is unknown here, so while it answers no probes it gets the maximum time.
//!
//! An opening waits for the same disks, since each reply of a follower depends on a record in its journal. Its limit is
//! one lease longer, as followers wait for leases to expire. On an idle chunk, a long-pending read of the local store
//! counts as disk lag.
//!
//! A chunk whose first writes are queued behind those of other chunks (`allocations.rs`) adopts their verdict on a
//! store. Otherwise only a few chunks per second would detect that it hangs.

use super::opening::OpeningPhase;
use super::{Follower, InFlight, Primary};
use crate::context::Context;
use crate::durable::ReplicaDurable;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{Change, RemovalReason};
use ashlar_types::{Lsn, NodeId, ReplicaId, Time};
use core::time::Duration;

/// What a slow network carries in a second: a share of 200 Mbit/s.
pub(crate) const NETWORK_BYTES_PER_SECOND: usize = 8 << 20;
/// Most time that is added for what this node has on its way, however much that is.
pub(crate) const ON_THE_WAY_MAX: Duration = Duration::from_secs(8);
/// While other secondaries are busy too, the network may take so many times as long: the primaries of three nodes may
/// share it, and their clients.
const SHARED_TIMES_MAX: u32 = 4;
/// Most time that is added in all. After 30 s a client takes its requests for lost, and would send them again.
pub(crate) const ON_A_SHARED_LINK_MAX: Duration = Duration::from_secs(24);

/// A clock that runs only while several followers have writes outstanding. It is read and set by ticks, so that it costs
/// a write nothing.
#[derive(Debug, Default)]
pub(super) struct SharedClock {
    pub(super) shows: Time,
    ticked: Time,
}

/// The replicas that all others wait for.
struct Lag {
    since: Time,
    /// From when on it is too long.
    bound: Duration,
    behind: Vec<ReplicaId>,
    /// The write that is waited for.
    write: Option<Lsn>,
    /// Bytes that were on their way when it was sent.
    ahead: usize,
    /// For how long other followers have had writes outstanding since.
    shared: Duration,
    /// The disk here has not done its part.
    own: bool,
}

fn owes_answer(follower: &Follower, context: &Context<'_>) -> bool {
    follower.trail.owes_answer_since(context.now - context.timing.retry)
}

/// Whether a follower's answers wait behind much content of its own.
fn is_backed_up(follower: &Follower, context: &Context<'_>) -> bool {
    owes_answer(follower, context) && context.peers.sends_bulk(context.now, follower.replica.node)
}

/// Whether a follower has had the write for long: then it is not the network.
///
/// Where answers take long, the write may have arrived only just before it was known to, and one lost packet delays the
/// acknowledgement by much. There the disk gets all its time from then on, and a later answer must have overtaken it.
fn is_disk(follower: &Follower, lag: &Lag, context: &Context<'_>) -> bool {
    let (slow, trail) = (context.timing.slow, &follower.trail);
    lag.write.is_some_and(|write| {
        if is_backed_up(follower, context) || trail.read_round_trip > slow / 10 {
            trail.had_when_asked(write, slow)
        } else {
            trail.had(write, context.now - slow / 4)
        }
    })
}

impl Primary {
    pub(super) fn tick_shared_clock(&mut self, durable: &ReplicaDurable, context: &Context<'_>) {
        // A chunk that rested has had no ticks.
        let passed = context.now.since(self.shared_clock.ticked).min(context.timing.tick_gap);
        let required = self.followers.iter().filter(|f| self.is_required(f.replica, durable));
        if required.filter(|follower| follower.acked < durable.last).count() > 1 {
            self.shared_clock.shows = self.shared_clock.shows + passed;
        }
        self.shared_clock.ticked = context.now;
    }

    /// What to propose about the one replica that all others wait for, if there is one.
    pub(super) fn wanted_for_slowness(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> Option<Change> {
        let config = &durable.config;
        if config.in_sync.len() <= usize::from(config.copies_min) {
            return None;
        }
        let (replica, since) = self
            .slow_replica(durable, context)
            .or_else(|| self.slow_for_others(durable, context))?;
        let millis = u32::try_from(context.now.since(since).as_millis()).unwrap_or(u32::MAX);
        if replica == durable.replica {
            return Some(Change::StepDown { millis });
        }
        Some(Change::RemoveSecondary { replica, reason: RemovalReason::Slow { millis } })
    }

    /// Tells other chunks of the stores for which first writes of this one have waited too long. If several are behind,
    /// that may be this node's network: then only those count whose disk is known to be the cause. The disk here counts
    /// later then: all disks may stall for a moment.
    pub(super) fn note_slow_stores(&self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        if !self.first_writes.any_in_flight() {
            return;
        }
        let Some(lag) = self.overdue(durable, context) else { return };
        let is_alone = !lag.own && lag.behind.len() == 1;
        let behind = self.followers.iter().filter(|f| lag.behind.contains(&f.replica));
        let slow = behind.filter(|follower| is_alone || is_disk(follower, &lag, context));
        let is_long = context.now.since(lag.since) >= context.timing.slow_read;
        let own = (lag.own && (lag.behind.is_empty() || is_long)).then_some(durable.replica);
        let slow = slow.map(|follower| follower.replica).chain(own);
        for replica in slow.collect::<Vec<_>>() {
            context.allocations.note_slow(context.now, replica.store, context.timing.slow);
        }
    }

    /// The one replica whose store other chunks have found slow, and since when writes here have waited for them.
    fn slow_for_others(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> Option<(ReplicaId, Time)> {
        let since = self.first_writes_wait_since()?;
        let is_slow = |r: &&ReplicaId| context.allocations.is_slow(context.now, r.store);
        let mut slow = durable.config.in_sync.iter().filter(is_slow);
        let only = *slow.next().filter(|_| slow.next().is_none())?;
        context.allocations.waits_for_slow(context.now, only.store).then_some((only, since))
    }

    /// The one replica that all others have waited for too long, and since when.
    fn slow_replica(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> Option<(ReplicaId, Time)> {
        let lag = self.overdue(durable, context)?;
        match lag.behind.as_slice() {
            [] if lag.own => Some((durable.replica, lag.since)),
            [replica] if !lag.own && durable.config.is_in_sync(*replica) => {
                Some((*replica, lag.since))
            }
            // Several are behind, or a promotion is not decided: nobody is slower than the others.
            _ => None,
        }
    }

    /// The lag if it is too long, from the time on that counts.
    fn overdue(&self, durable: &ReplicaDurable, context: &Context<'_>) -> Option<Lag> {
        let config = &durable.config;
        let mut lag = self.lag(durable, context)?;
        let kept_until = |r: &ReplicaId| context.networks.waited(context.now, r.node, config.chunk);
        let kept = lag.behind.iter().map(kept_until).max();
        let since = lag.since.max(context.peers.listening_since()).max(kept.unwrap_or_default());
        let waited = context.now.since(since);
        // Time that is not held against anybody excuses nobody a second time.
        lag.shared = lag.shared.saturating_sub(since.since(lag.since));
        if waited < lag.bound + self.time_on_the_way(&lag, context) {
            return None;
        }
        Some(Lag { since, ..lag })
    }

    /// How long messages to and from followers that are behind may have been under way.
    fn time_on_the_way(&self, lag: &Lag, context: &Context<'_>) -> Duration {
        let behind = self.followers.iter().filter(|f| !lag.own && lag.behind.contains(&f.replica));
        behind.map(|follower| self.time_of(follower, lag, context)).max().unwrap_or_default()
    }

    fn time_of(&self, follower: &Follower, lag: &Lag, context: &Context<'_>) -> Duration {
        if is_disk(follower, lag, context) {
            return Duration::ZERO;
        }
        if is_backed_up(follower, context) {
            return ON_A_SHARED_LINK_MAX;
        }
        let millis = lag.ahead.max(context.bytes_on_their_way()) * 1_000 / NETWORK_BYTES_PER_SECOND;
        let alone =
            Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)).min(ON_THE_WAY_MAX);
        let for_writes =
            (alone + lag.shared).min(alone * SHARED_TIMES_MAX).min(ON_A_SHARED_LINK_MAX);
        // A disk that owes the content delays no question.
        let is_sending =
            owes_answer(follower, context) && self.waits_for_content(follower.replica.node);
        if is_sending { for_writes.max(ON_THE_WAY_MAX) } else { for_writes }
    }

    fn waits_for_content(&self, node: NodeId) -> bool {
        self.repairs.waits_for(node)
            || matches!(self.phase, OpeningPhase::Fetching { source, .. } if source == node)
    }

    fn lag(&self, durable: &ReplicaDurable, context: &Context<'_>) -> Option<Lag> {
        let (slow, grant) = (context.timing.slow, context.timing.lease_granted);
        let lag = |since, bound, own, behind: &dyn Fn(&Follower) -> bool| {
            let required = self.followers.iter().filter(|f| self.is_required(f.replica, durable));
            let behind = required.filter(|f| behind(f)).map(|follower| follower.replica).collect();
            Some(Lag { since, bound, behind, write: None, ahead: 0, shared: Duration::ZERO, own })
        };
        let unwritten = self.opening_seq > context.gate.durable();
        match &self.phase {
            OpeningPhase::MissingCommitted => None,
            OpeningPhase::Collecting { .. } if self.waits_for_turn() => None,
            OpeningPhase::Collecting { .. } => {
                // Nobody is asked before the record here is durable.
                lag(self.opening_since, slow + grant, unwritten, &|f| {
                    !unwritten && f.history.is_none()
                })
            }
            OpeningPhase::Fetching { source, .. } => {
                lag(self.opening_since, slow + grant, false, &|f| f.replica.node == *source)
            }
            OpeningPhase::Overwriting { .. }
                if self.own_durable.term < self.term || self.is_unopened(durable) =>
            {
                lag(self.opening_since, slow, unwritten, &|f| {
                    !unwritten && f.acked.term < self.term
                })
            }
            OpeningPhase::Overwriting { .. } | OpeningPhase::Serving => {
                match self.after(self.committed).next() {
                    Some(&InFlight { lsn, since, ahead, shared_at, .. }) => {
                        let lag = lag(since, slow, self.own_durable < lsn, &|f| f.acked < lsn)?;
                        let shared = self.shared_clock.shows.since(shared_at);
                        Some(Lag { write: Some(lsn), ahead, shared, ..lag })
                    }
                    None => {
                        let since = self.reads.oldest_owed()?;
                        lag(since, context.timing.slow_read, true, &|_| false)
                    }
                }
            }
        }
    }

    /// Whether a follower has not opened the term yet.
    fn is_unopened(&self, durable: &ReplicaDurable) -> bool {
        let mut required = self.followers.iter().filter(|f| self.is_required(f.replica, durable));
        required.any(|follower| follower.acked.term < self.term)
    }
}
