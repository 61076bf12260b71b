//! Limits calls to another zone: concurrency, queue length, and a circuit breaker.
//!
//! The region gateway has one [`Bulkhead`] per zone and API, so that a hung zone takes no resources from another. It
//! only decides; its owner makes the calls, supplies time and random numbers, and executes the effects. Invariants:
//!
//! - At most `running_max` calls run and at most `waiting_max` are queued. Each gets exactly one
//!   [`BulkheadEffect::Begin`] or [`BulkheadEffect::Refuse`], and none starts after its deadline.
//! - While the breaker is open, no call starts or is queued. The gateway probes the zone itself
//!   ([`BulkheadEffect::ProbeAt`]), so no call has to serve as a probe.
//! - Retries are at most a tenth of the calls, beyond a small initial budget.
//!
//! ```text
//!            failures_to_open in a row                       the probe is answered
//!   Closed ----------------------------> Open (probe at T) -----------------------> Closed,
//!     ^                                    ^   |  the probe fails: T doubles        one failure
//!     |  a call is answered                |   +--+                                 opens it again
//!     +------------------------------------+-----------------------------------------+
//! ```

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use ashlar_types::Time;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use core::time::Duration;

#[cfg(test)]
mod tests;

/// Calls that earn one retry: 10 % of calls may be retried (design.md section 10).
const CALLS_PER_RETRY: u32 = 10;

/// Number of a call, chosen by the owner; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BulkheadCallId(pub u64);

/// Bounds of one bulkhead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BulkheadLimits {
    /// Most concurrent calls.
    pub running_max: usize,
    /// Most queued calls.
    pub waiting_max: usize,
    /// Failures in a row that open the breaker.
    pub failures_to_open: u32,
    /// Backoff between probes.
    pub open: BackoffPolicy,
    /// A running call that its caller cancels after this long counts as a timeout.
    pub cancel_timeout: Duration,
    /// Initial budget of retries.
    pub retries_stored_max: u32,
}

/// Input to the bulkhead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BulkheadInput {
    /// Requests admission of a call.
    Acquire {
        /// Its number.
        call: BulkheadCallId,
        /// When its caller stops waiting.
        deadline: Time,
    },
    /// A call that began has ended.
    Ended {
        /// Its number.
        call: BulkheadCallId,
        /// How.
        outcome: CallOutcome,
    },
    /// The caller cancelled this call, running or queued. Ignored if it has ended.
    Gone {
        /// Its number.
        call: BulkheadCallId,
    },
    /// The result of the probe of [`BulkheadEffect::ProbeAt`].
    Probed {
        /// How.
        outcome: CallOutcome,
    },
}

/// How a call went, as far as the zone is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// The zone answered, perhaps with an error.
    Answered,
    /// No answer in time, no connection, or no leader.
    Failed,
}

/// An action for the owner to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BulkheadEffect {
    /// Make this call.
    Begin(BulkheadCallId),
    /// Refuse this call.
    Refuse(BulkheadCallId, BulkheadRefusal),
    /// Probe the zone at this time with a small request and report the result ([`BulkheadInput::Probed`]).
    /// Not repeated before that.
    ProbeAt(Time),
}

/// Why a call is not made, and when to try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BulkheadRefusal {
    /// Why.
    pub why: RefusalCause,
    /// How long to wait, with jitter, so that rejected callers do not retry at the same time.
    pub retry_after: Duration,
}

/// Why a call is not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// The limits of running and waiting calls are reached.
    Full,
    /// Its deadline passed in the queue.
    Late,
    /// The zone does not answer; none of its calls is made for now.
    Open {
        /// Since when.
        since: Time,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Breaker {
    /// Calls are admitted; counts consecutive failures.
    Closed { failures: u32 },
    /// No call is made before a probe is answered.
    Open { since: Time, probe_at: Time },
}

/// The calls of one API to one zone.
#[derive(Clone, Debug)]
pub struct Bulkhead {
    limits: BulkheadLimits,
    running: BTreeMap<BulkheadCallId, Time>,
    waiting: VecDeque<(BulkheadCallId, Time)>,
    breaker: Breaker,
    opened: Backoff,
    /// The budget of retries, in tenths of one.
    retry_store: u32,
}

impl Bulkhead {
    /// Nothing runs, the breaker is closed.
    #[must_use]
    pub fn new(limits: BulkheadLimits) -> Self {
        Self {
            limits,
            running: BTreeMap::new(),
            waiting: VecDeque::new(),
            breaker: Breaker::Closed { failures: 0 },
            opened: Backoff::new(limits.open),
            retry_store: limits.retries_stored_max.saturating_mul(CALLS_PER_RETRY),
        }
    }

    /// Handles an input. `rng` are any 64 random bits.
    pub fn handle(
        &mut self,
        now: Time,
        rng: u64,
        input: BulkheadInput,
        out: &mut Vec<BulkheadEffect>,
    ) {
        match input {
            BulkheadInput::Acquire { call, deadline } => {
                self.on_acquire(now, rng, call, deadline, out)
            }
            BulkheadInput::Ended { call, outcome } => {
                if self.running.remove(&call).is_some() {
                    self.on_outcome(now, rng, outcome, out);
                }
            }
            BulkheadInput::Gone { call } => {
                self.waiting.retain(|(waiting, _)| *waiting != call);
                let began = self.running.remove(&call);
                // An early cancellation is no evidence about the zone.
                if began.is_some_and(|began| now.since(began) >= self.limits.cancel_timeout) {
                    self.on_outcome(now, rng, CallOutcome::Failed, out);
                }
            }
            BulkheadInput::Probed { outcome } => self.on_probed(now, rng, outcome, out),
        }
        self.begin_waiting(now, rng, out);
        self.check();
    }

    /// Whether a running call may be retried; takes the retry from the budget.
    pub fn take_retry(&mut self) -> bool {
        match self.retry_store.checked_sub(CALLS_PER_RETRY) {
            Some(left) => {
                self.retry_store = left;
                true
            }
            None => false,
        }
    }

    /// When the breaker opened; `None` while it is closed.
    #[must_use]
    pub const fn open_since(&self) -> Option<Time> {
        match self.breaker {
            Breaker::Open { since, .. } => Some(since),
            Breaker::Closed { .. } => None,
        }
    }

    fn on_acquire(
        &mut self,
        now: Time,
        rng: u64,
        call: BulkheadCallId,
        deadline: Time,
        out: &mut Vec<BulkheadEffect>,
    ) {
        if let Breaker::Open { since, probe_at } = self.breaker {
            out.push(BulkheadEffect::Refuse(call, open_refusal(now, rng, since, probe_at)));
            return;
        }
        if self.running.len() >= self.limits.running_max
            && self.waiting.len() >= self.limits.waiting_max
        {
            out.push(BulkheadEffect::Refuse(call, self.refusal(RefusalCause::Full, rng)));
            return;
        }
        self.waiting.push_back((call, deadline));
    }

    fn begin_waiting(&mut self, now: Time, rng: u64, out: &mut Vec<BulkheadEffect>) {
        while self.running.len() < self.limits.running_max
            && let Some((call, deadline)) = self.waiting.pop_front()
        {
            if deadline <= now {
                out.push(BulkheadEffect::Refuse(call, self.refusal(RefusalCause::Late, rng)));
                continue;
            }
            self.running.insert(call, now);
            let full = self.limits.retries_stored_max.saturating_mul(CALLS_PER_RETRY);
            self.retry_store = self.retry_store.saturating_add(1).min(full);
            out.push(BulkheadEffect::Begin(call));
        }
    }

    fn on_outcome(
        &mut self,
        now: Time,
        rng: u64,
        outcome: CallOutcome,
        out: &mut Vec<BulkheadEffect>,
    ) {
        let Breaker::Closed { failures } = self.breaker else { return };
        match outcome {
            CallOutcome::Answered => {
                self.breaker = Breaker::Closed { failures: 0 };
                self.opened.reset();
            }
            CallOutcome::Failed if failures.saturating_add(1) >= self.limits.failures_to_open => {
                self.open(now, now, rng, out);
            }
            CallOutcome::Failed => self.breaker = Breaker::Closed { failures: failures + 1 },
        }
    }

    fn on_probed(
        &mut self,
        now: Time,
        rng: u64,
        outcome: CallOutcome,
        out: &mut Vec<BulkheadEffect>,
    ) {
        let Breaker::Open { since, .. } = self.breaker else { return };
        match outcome {
            // One successful probe is no proof: the next failure reopens the breaker, and only a successful call resets
            // the backoff.
            CallOutcome::Answered => {
                let failures = self.limits.failures_to_open.saturating_sub(1);
                self.breaker = Breaker::Closed { failures };
            }
            CallOutcome::Failed => self.open(now, since, rng, out),
        }
    }

    fn open(&mut self, now: Time, since: Time, rng: u64, out: &mut Vec<BulkheadEffect>) {
        let probe_at = now + self.opened.next_wait(rng);
        self.breaker = Breaker::Open { since, probe_at };
        for (call, _) in self.waiting.drain(..) {
            out.push(BulkheadEffect::Refuse(call, open_refusal(now, rng, since, probe_at)));
        }
        out.push(BulkheadEffect::ProbeAt(probe_at));
    }

    /// Rejection by a full bulkhead: retry after one to two times the breaker's initial backoff.
    fn refusal(&self, why: RefusalCause, rng: u64) -> BulkheadRefusal {
        BulkheadRefusal { why, retry_after: spread(self.limits.open.first, rng) }
    }

    fn check(&self) {
        debug_assert!(self.running.len() <= self.limits.running_max);
        debug_assert!(self.waiting.len() <= self.limits.waiting_max);
        debug_assert!(self.waiting.is_empty() || self.open_since().is_none());
    }
}

/// Rejection by an open breaker: retry no earlier than the next probe.
fn open_refusal(now: Time, rng: u64, since: Time, probe_at: Time) -> BulkheadRefusal {
    let left = probe_at.since(now).max(Duration::from_millis(100));
    BulkheadRefusal { why: RefusalCause::Open { since }, retry_after: spread(left, rng) }
}

/// Between `least` and twice as long.
#[must_use]
pub fn spread(least: Duration, rng: u64) -> Duration {
    let nanos = u64::try_from(least.as_nanos()).unwrap_or(u64::MAX);
    least.saturating_add(Duration::from_nanos(rng % nanos.max(1)))
}
