//! A bulkhead with its queued calls: turns its decisions into permits and rejections.
//!
//! It uses a lock rather than its own task: a dropped permit must always free its slot, and a message to a task could
//! be lost. The lock is held for one step of the bulkhead, never across an await.

use crate::sync::{Mutex, MutexGuard, PoisonError};
use ashlar_controlplane_core::region::bulkhead::{
    Bulkhead, BulkheadCallId, BulkheadEffect, BulkheadInput, BulkheadLimits, BulkheadRefusal,
    CallOutcome,
};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::Time;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Calls of one API to one zone.
#[derive(Clone, Debug)]
pub(super) struct ZoneGate(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    bulkhead: Bulkhead,
    rng: SeededRng,
    asking: BTreeMap<BulkheadCallId, (oneshot::Sender<Result<(), BulkheadRefusal>>, Time)>,
    probe_at: watch::Sender<Option<Time>>,
    next: u64,
}

/// A slot for a call in flight, freed on drop.
#[derive(Debug)]
pub(super) struct Permit {
    gate: ZoneGate,
    call: BulkheadCallId,
}

impl ZoneGate {
    pub(super) fn new(limits: BulkheadLimits) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            bulkhead: Bulkhead::new(limits),
            rng: SeededRng::system(),
            asking: BTreeMap::new(),
            probe_at: watch::channel(None).0,
            next: 0,
        })))
    }

    /// Waits for a slot until the deadline.
    pub(super) async fn enter(&self, deadline: Time) -> Result<Permit, BulkheadRefusal> {
        let (sender, answer) = oneshot::channel();
        let call = {
            let mut inner = self.lock();
            let call = BulkheadCallId(inner.next);
            inner.next += 1;
            inner.asking.insert(call, (sender, now()));
            inner.handle(BulkheadInput::Acquire { call, deadline });
            call
        };
        let pass = Permit { gate: self.clone(), call };
        // The bulkhead answers every call; a closed channel cannot come before its answer.
        match answer.await {
            Ok(Ok(())) | Err(_) => Ok(pass),
            Ok(Err(refusal)) => Err(refusal),
        }
    }

    /// When the next probe of the zone is due; [`Self::probed`] takes its result.
    pub(super) fn probe_at(&self) -> watch::Receiver<Option<Time>> {
        self.lock().probe_at.subscribe()
    }

    /// Takes the result of a probe.
    pub(super) fn probed(&self, outcome: CallOutcome) {
        self.lock().handle(BulkheadInput::Probed { outcome });
    }

    /// The calls that wait, and how long the oldest has.
    pub(super) fn waiting(&self) -> (usize, Duration) {
        let inner = self.lock();
        (
            inner.asking.len(),
            inner.asking.values().next().map(|(_, since)| now().since(*since)).unwrap_or_default(),
        )
    }

    /// Since when the breaker is open and no call is made.
    pub(super) fn open_since(&self) -> Option<Time> {
        self.lock().bulkhead.open_since()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // A panic ends the process, so a poisoned lock means nothing here.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn handle(&mut self, input: BulkheadInput) {
        let now = now();
        let mut effects = Vec::new();
        self.bulkhead.handle(now, self.rng.next_u64(), input, &mut effects);
        for effect in effects {
            let (call, answer) = match effect {
                BulkheadEffect::Begin(call) => (call, Ok(())),
                BulkheadEffect::Refuse(call, refusal) => (call, Err(refusal)),
                BulkheadEffect::ProbeAt(time) => {
                    self.probe_at.send_replace(Some(time));
                    continue;
                }
            };
            if let Some((asking, _)) = self.asking.remove(&call) {
                // If the caller is gone, the permit is dropped, which frees its slot.
                asking.send(answer).ok();
            }
        }
    }
}

impl Permit {
    /// The call has ended.
    pub(super) fn end(self, outcome: CallOutcome) {
        self.gate.lock().handle(BulkheadInput::Ended { call: self.call, outcome });
    }

    /// Whether the call may be retried.
    pub(super) fn may_retry(&self) -> bool {
        self.gate.lock().bulkhead.take_retry()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut inner = self.gate.lock();
        inner.asking.remove(&self.call);
        inner.handle(BulkheadInput::Gone { call: self.call });
    }
}

pub(super) fn now() -> Time {
    Time::from_nanos(SystemClock.now_nanos())
}
