//! The queues in front of a member, one per class.
//!
//! - A class runs calls up to a limit on their total cost. The limit halves when a call takes longer than the target of
//!   its class, and otherwise grows. Lower classes have tighter targets, and drop to the minimum while a higher class
//!   has calls waiting. The minimum keeps `status` working in any flood.
//! - The caller that has used least goes first, and the one that has used most is shed first.
//! - A call that would not be answered in time is refused at once.

use super::caller::CallerId;
use super::usage::{RecentUsage, UNIT};
use crate::region::remote_calls::CallClass;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::Time;
use core::time::Duration;

/// Bounds of a class's limit. The lower one still lets changes share a sync of a slow disk.
const LIMIT_MIN: u32 = 16;
const LIMIT_MAX: u32 = 128;
/// Most waiting calls of a class.
pub const WAITING_MAX: usize = 512;
/// A call that runs longer waits for nodes or a quorum, not for the processor. It gives up its place.
pub const PLACE_HELD_MAX: Duration = Duration::from_millis(500);
/// Bounds of a retry-after, before jitter.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(3);

/// The latency that a class aims for once a call runs, and the longest wait before that.
const fn target_and_wait(class: CallClass) -> (Duration, Duration) {
    let (target, wait) = match class {
        CallClass::Operate | CallClass::Detach => (400, 5),
        CallClass::Attach | CallClass::Lookup => (200, 5),
        CallClass::Change => (100, 2),
        CallClass::Describe => (25, 1),
    };
    (Duration::from_millis(target), Duration::from_secs(wait))
}

/// What admission knows of a call. None of it comes from the body.
#[derive(Clone, Debug)]
pub struct CallTicket {
    /// Who calls.
    pub caller: CallerId,
    /// Its queue.
    pub class: CallClass,
    /// Its work, relative to the read of one volume.
    pub cost: u32,
    /// When the caller stops waiting.
    pub deadline: Time,
}

impl CallTicket {
    /// When a call that arrives now is shed if it still waits.
    #[must_use]
    pub fn waits_until(&self, now: Time) -> Time {
        self.deadline.min(now + target_and_wait(self.class).1)
    }

    fn usage(&self) -> u64 {
        u64::from(self.cost) * UNIT
    }
}

/// Calls by number: each may run, or is shed with this retry-after.
pub type AdmissionDecisions = Vec<(u64, Result<(), Duration>)>;

/// The counters of a class.
#[derive(Clone, Debug, Default)]
pub struct QueueReport {
    /// The present limit.
    pub limit: u32,
    /// Calls in the queue.
    pub waiting: usize,
    /// Calls that were let in.
    pub admitted: u64,
    /// Calls that were refused.
    pub shed: u64,
    /// When the last one was.
    pub shed_at: Option<Time>,
    /// Who has been refused most in the last seconds, or else who has used most lately.
    pub busiest: String,
    /// When the oldest call in the queue arrived.
    pub oldest: Option<Time>,
}

#[derive(Debug)]
struct QueuedCall {
    number: u64,
    ticket: CallTicket,
    /// Its caller's usage when it arrived.
    rank: u64,
    arrived: Time,
    until: Time,
}

#[derive(Debug, Default)]
struct ClassQueue {
    /// The limit, less its minimum.
    extra: u32,
    shrunk_at: Time,
    /// Number, cost and start of each.
    running: Vec<(u64, u32, Time)>,
    /// In order of rank.
    waiting: VecDeque<QueuedCall>,
    usage: RecentUsage<16>,
    /// Forgets faster than `usage`, so that a flood is not blamed on the one before.
    refusals: RecentUsage<2>,
    /// Calls keep their places however long they run.
    keeps_places: bool,
    /// Moving average of the time that calls run.
    latency: Duration,
    /// When all refused calls could have been served.
    retries_until: Time,
    admitted: u64,
    shed: u64,
    shed_at: Option<Time>,
}

/// All queues of a member.
#[derive(Debug, Default)]
pub struct CallQueues([ClassQueue; CallClass::ALL.len()]);

impl CallQueues {
    /// Queues for a server that must not get more calls because its calls are slow.
    #[must_use]
    pub fn keeping_places() -> Self {
        Self(CallClass::ALL.map(|_| ClassQueue { keeps_places: true, ..ClassQueue::default() }))
    }

    /// Refuses a call that [`Self::enter`] would refuse at once.
    ///
    /// # Errors
    /// The retry-after.
    pub fn check(&mut self, now: Time, ticket: &CallTicket) -> Result<(), Duration> {
        ticket.class.of_mut(&mut self.0).position(now, ticket).map(drop)
    }

    /// A call arrives. It gets one decision, unless it leaves first.
    pub fn enter(
        &mut self,
        now: Time,
        number: u64,
        ticket: CallTicket,
        out: &mut AdmissionDecisions,
    ) {
        let queue = ticket.class.of_mut(&mut self.0);
        match queue.position(now, &ticket) {
            Ok((position, rank)) => {
                queue.usage.add(&ticket.caller.0, ticket.usage());
                let until = ticket.waits_until(now);
                queue
                    .waiting
                    .insert(position, QueuedCall { number, ticket, rank, arrived: now, until });
                self.advance(now, out);
            }
            Err(retry_after) => out.push((number, Err(retry_after))),
        }
    }

    /// A call has been answered, or its caller has gone.
    pub fn leave(
        &mut self,
        now: Time,
        number: u64,
        class: CallClass,
        out: &mut AdmissionDecisions,
    ) {
        let queue = class.of_mut(&mut self.0);
        queue.waiting.retain(|call| call.number != number);
        queue.end_calls(now, class, |running, _since| running == number);
        self.advance(now, out);
    }

    /// Starts and sheds calls. Due at [`CallTicket::waits_until`], and [`PLACE_HELD_MAX`] after a start.
    pub fn advance(&mut self, now: Time, out: &mut AdmissionDecisions) {
        let mut higher_class_waits = false;
        for (class, queue) in CallClass::ALL.into_iter().zip(&mut self.0) {
            if !queue.keeps_places {
                queue.end_calls(now, class, |_number, since| now.since(since) >= PLACE_HELD_MAX);
            }
            if higher_class_waits {
                queue.extra = 0;
            }
            queue.start_calls(now, out);
            queue.shed_calls(now, out);
            higher_class_waits |= !queue.waiting.is_empty();
        }
    }

    /// The counters of a class.
    #[must_use]
    pub fn report(&self, class: CallClass) -> QueueReport {
        let queue = class.of(&self.0);
        let ClassQueue { admitted, shed, shed_at, .. } = *queue;
        let busiest =
            queue.refusals.heaviest().or_else(|| queue.usage.heaviest()).unwrap_or_default().into();
        QueueReport {
            limit: queue.limit(),
            waiting: queue.waiting.len(),
            admitted,
            shed,
            shed_at,
            busiest,
            oldest: queue.waiting.iter().map(|call| call.arrived).min(),
        }
    }
}

impl ClassQueue {
    const fn limit(&self) -> u32 {
        LIMIT_MIN + self.extra
    }

    fn time_to_serve(&self, cost: u32) -> Duration {
        self.latency * cost / self.limit()
    }

    /// The position and rank of a new call, or its retry-after.
    fn position(&mut self, now: Time, ticket: &CallTicket) -> Result<(usize, u64), Duration> {
        self.refusals.decay(now);
        let rank = self.usage.of(now, &ticket.caller.0);
        let position = self.waiting.partition_point(|call| call.rank <= rank);
        let ahead = self.waiting.iter().take(position).map(|call| call.ticket.cost).sum();
        let starts = now + self.time_to_serve(ahead);
        let is_late = starts > ticket.waits_until(now) || starts + self.latency > ticket.deadline;
        if position >= WAITING_MAX || (position > 0 && is_late) {
            return Err(self.refuse(now, ticket));
        }
        Ok((position, rank))
    }

    /// Returns the retry-after, which grows until retries come no faster than calls are served.
    fn refuse(&mut self, now: Time, ticket: &CallTicket) -> Duration {
        // A refusal counts a little, so that a crowd that is never served does not stand before a newcomer.
        self.usage.add(&ticket.caller.0, ticket.usage() / 4);
        self.refusals.add(&ticket.caller.0, UNIT);
        (self.shed, self.shed_at) = (self.shed + 1, Some(now));
        let wait = (self.retries_until.since(now) + self.time_to_serve(ticket.cost)).min(RETRY_MAX);
        self.retries_until = now + wait;
        wait.max(RETRY_MIN)
    }

    fn start_calls(&mut self, now: Time, out: &mut AdmissionDecisions) {
        let mut cost: u32 = self.running.iter().map(|(_, cost, _)| cost).sum();
        while cost < self.limit()
            && let Some(call) = self.waiting.pop_front()
        {
            cost += call.ticket.cost;
            self.admitted += 1;
            self.running.push((call.number, call.ticket.cost, now));
            out.push((call.number, Ok(())));
        }
    }

    fn shed_calls(&mut self, now: Time, out: &mut AdmissionDecisions) {
        loop {
            let late = self.waiting.iter().position(|call| call.until <= now);
            let Some(call) = self.waiting.remove(late.unwrap_or(WAITING_MAX)) else { return };
            self.usage.refund(&call.ticket.caller.0, call.ticket.usage());
            out.push((call.number, Err(self.refuse(now, &call.ticket))));
        }
    }

    fn end_calls(&mut self, now: Time, class: CallClass, has_ended: impl Fn(u64, Time) -> bool) {
        for (_, _, since) in
            self.running.extract_if(.., |(number, _, since)| has_ended(*number, *since))
        {
            let took = now.since(since).min(PLACE_HELD_MAX);
            self.latency = (self.latency * 7 + took) / 8;
            if took <= target_and_wait(class).0 {
                // Only a limit that is in use has been shown to be safe.
                self.extra =
                    (self.extra + u32::from(!self.waiting.is_empty())).min(LIMIT_MAX - LIMIT_MIN);
            } else if since >= self.shrunk_at {
                (self.extra, self.shrunk_at) = (self.extra.saturating_sub(LIMIT_MIN) / 2, now);
            }
        }
    }
}
