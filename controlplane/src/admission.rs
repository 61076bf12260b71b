//! Admission: the limits at which a busy member turns callers away before they reach its thread. Those of the leader
//! are in `controlplane/member/src/admission.rs`.
//!
//! Calls for other zones have their own limits (`region/gate.rs`), so that a hung zone takes no place here.

use crate::clock::now;
use crate::errors::api_error;
use ashlar_controlplane_core::admission::queues::{
    AdmissionDecisions, CallQueues, CallTicket, PLACE_HELD_MAX,
};
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_controlplane_member::admission::{Overload, REPORTED_FOR};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::Time;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, oneshot};
use tokio::time::timeout;

/// Most calls of a class at a member, including those that it forwards or that wait for a leader.
pub(crate) const CALLS_MAX: usize = 4_096;
/// Most open watches.
const WATCHERS_MAX: usize = 256;
/// Capacity of the member's input queue: about a second of work. More would only add latency.
pub(crate) const INPUTS_MAX: usize = 4_096;
/// The two queues of snapshot calls: for what attached volumes read, and for all others.
pub(crate) const SNAPSHOT_READS: CallClass = CallClass::Attach;
pub(crate) const SNAPSHOT_CALLS: CallClass = CallClass::Lookup;

/// The places of calls and watches for this zone. [`CallQueues`] decides; this makes tasks wait for it.
#[derive(Debug)]
pub(crate) struct CallAdmission {
    /// The classes in use, with the names that users see.
    classes: Vec<(CallClass, &'static str)>,
    calls: [Semaphore; CallClass::ALL.len()],
    watchers: Arc<Semaphore>,
    numbers: AtomicU64,
    queues: Mutex<QueuedTasks>,
}

#[derive(Debug, Default)]
struct QueuedTasks {
    queues: CallQueues,
    tasks: BTreeMap<u64, oneshot::Sender<Result<(), Duration>>>,
}

/// A call in a queue, or running, until this is dropped.
#[derive(Debug)]
pub(crate) struct CallTurn {
    admission: Arc<CallAdmission>,
    number: u64,
    class: CallClass,
}

impl Drop for CallTurn {
    fn drop(&mut self) {
        self.admission.lock().tasks.remove(&self.number);
        self.admission.step(|queues, now, out| queues.leave(now, self.number, self.class, out));
    }
}

impl CallAdmission {
    pub(crate) fn of_snapshots() -> Self {
        let queues = Mutex::new(QueuedTasks {
            queues: CallQueues::keeping_places(),
            tasks: BTreeMap::new(),
        });
        Self {
            classes: vec![(SNAPSHOT_READS, "snapshot-read"), (SNAPSHOT_CALLS, "snapshot")],
            queues,
            ..Self::new()
        }
    }

    fn shed(&self, class: CallClass, retry_after: Duration) -> ApiError {
        let name =
            self.classes.iter().find(|(known, _)| *known == class).map_or("", |(_, name)| name);
        let text = format!("the zone is overloaded and sheds calls of class {name}");
        api_error::throttled(&text).with("class", name).retry_after(retry_after)
    }

    pub(crate) fn new() -> Self {
        Self {
            classes: CallClass::ALL.map(|class| (class, class.name())).into(),
            calls: CallClass::ALL.map(|_| Semaphore::new(CALLS_MAX)),
            watchers: Arc::new(Semaphore::new(WATCHERS_MAX)),
            numbers: AtomicU64::new(0),
            queues: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueuedTasks> {
        // A panic ends the process.
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn step(&self, step: impl FnOnce(&mut CallQueues, Time, &mut AdmissionDecisions)) {
        let (mut locked, mut decisions) = (self.lock(), Vec::new());
        step(&mut locked.queues, now().time, &mut decisions);
        for (number, decision) in decisions {
            // A task that has gone drops its turn.
            locked.tasks.remove(&number).map(|task| task.send(decision));
        }
    }

    /// Refuses a call that would not get a turn.
    pub(crate) fn check(&self, ticket: &CallTicket) -> Result<(), ApiError> {
        let checked = self.lock().queues.check(now().time, ticket);
        checked.map_err(|retry_after| self.shed(ticket.class, retry_after))
    }

    /// Waits until a call may run.
    pub(crate) async fn turn(self: &Arc<Self>, ticket: CallTicket) -> Result<CallTurn, ApiError> {
        let (number, class) = (self.numbers.fetch_add(1, Ordering::Relaxed), ticket.class);
        let turn = CallTurn { admission: Arc::clone(self), number, class };
        let (task, mut decision) = oneshot::channel();
        self.lock().tasks.insert(number, task);
        self.step(|queues, now, out| queues.enter(now, number, ticket.clone(), out));
        let until = ticket.waits_until(now().time);
        loop {
            match timeout(until.since(now().time).min(PLACE_HELD_MAX), &mut decision).await {
                Ok(Ok(decision)) => {
                    return decision.map(|()| turn).map_err(|wait| self.shed(class, wait));
                }
                Ok(Err(_)) => unreachable!("a sender is kept until its decision"),
                Err(_elapsed) => self.step(CallQueues::advance),
            }
        }
    }

    /// The counters of all classes.
    pub(crate) fn load(&self) -> Vec<v1::ClassLoad> {
        let load = |&(class, name): &(CallClass, &str)| {
            let report = self.lock().queues.report(class);
            v1::ClassLoad {
                class: name.to_owned(),
                oldest_millis: report.oldest.map_or(0, |at| {
                    now().time.since(at).as_millis().try_into().unwrap_or(u64::MAX)
                }),
                limit: report.limit,
                waiting: u32::try_from(report.waiting).unwrap_or(u32::MAX),
                admitted: report.admitted,
                shed: report.shed,
                shedding: report.shed_at.is_some_and(|at| now().time.since(at) < REPORTED_FOR),
                busiest_caller: report.busiest,
            }
        };
        self.classes.iter().map(load).collect()
    }

    /// Counts a call until the permit is dropped.
    pub(crate) fn call(&self, class: CallClass) -> Result<SemaphorePermit<'_>, ApiError> {
        class.of(&self.calls).try_acquire().map_err(|_| Overload::Calls.into())
    }

    /// Admits a watch until the permit is dropped.
    pub(crate) fn watch(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.watchers).try_acquire_owned().map_err(|_| Overload::Watchers.into())
    }
}
