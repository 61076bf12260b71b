//! Operations: long work in declared steps (`operation/kinds.rs`), which workers claim and report.
//!
//! ```text
//! pending ─claim─► running ─done─► the next step is pending, or succeeded
//!    ▲                ├─failed for good, or cancelled─► the compensation is pending ─► failed, cancelled
//!    ├────backoff─────┤
//!    └──redrive── dead letter ─discard─► as if cancelled
//! ```
//!
//! Each claim has a number, and only reports with the present one count. Progress and silence are the leader's business.

mod age;
pub mod kinds;

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::level::Feature;
use core::time::Duration;
use kinds::{OperationKind, StepRule};
use thiserror::Error;

/// Most operations that are pending, running or dead letters.
pub const UNFINISHED_MAX: usize = 1_000;
/// Finished operations that are kept.
pub const FINISHED_KEPT: usize = 200;
/// How long a worker may be silent before its step goes to another.
pub const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Ended attempts that an operation remembers.
const HISTORY_MAX: usize = 20;
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How long a cancelled step has to stop before its compensation begins. Workers report every second.
const STOP_MILLIS: u64 = 2_000;

/// Where an operation stands. The numbers are those of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum OperationStage {
    /// Its step waits.
    Pending = 1,
    /// Its step is claimed.
    Running = 2,
    /// All steps are done.
    Succeeded = 3,
    /// A step has failed for good.
    Failed = 4,
    /// It was cancelled or discarded.
    Cancelled = 5,
    /// Its step has no attempts left.
    DeadLetter = 6,
}

/// Its id is its number, big-endian.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct OperationRecord {
    /// Rises with the time of the start, so that it also differs between installations.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The name of an [`OperationKind`].
    #[prost(string, tag = "2")]
    pub kind: String,
    /// What it works on.
    #[prost(string, tag = "3")]
    pub subject: String,
    /// For workers.
    #[prost(bytes = "vec", tag = "4")]
    pub parameters: Vec<u8>,
    /// Where it stands.
    #[prost(enumeration = "OperationStage", tag = "5")]
    pub stage: i32,
    /// One for each step that is done.
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub outputs: Vec<Vec<u8>>,
    /// Once it is given up: how it ends after its compensation.
    #[prost(enumeration = "OperationStage", optional, tag = "7")]
    pub ending: Option<i32>,
    /// The number of its last claim.
    #[prost(uint32, tag = "8")]
    pub attempt: u32,
    /// Failed attempts of the present step.
    #[prost(uint32, tag = "9")]
    pub failures: u32,
    /// Who made the last claim.
    #[prost(string, tag = "10")]
    pub worker: String,
    /// No claim before this time, milliseconds since 1970.
    #[prost(uint64, tag = "11")]
    pub due_millis: u64,
    /// The last result of a step, for people.
    #[prost(string, tag = "12")]
    pub result: String,
    /// Why it was given up, or else why the present step last failed.
    #[prost(string, tag = "13")]
    pub error: String,
    /// The last attempts that have ended.
    #[prost(message, repeated, tag = "14")]
    pub history: Vec<AttemptRecord>,
    /// When it was started, milliseconds since 1970.
    #[prost(uint64, tag = "15")]
    pub created_millis: u64,
    /// When it last changed.
    #[prost(uint64, tag = "16")]
    pub updated_millis: u64,
    /// When it was last redriven, which renews its age.
    #[prost(uint64, tag = "17")]
    pub redriven_millis: u64,
}

/// An attempt that has ended.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AttemptRecord {
    /// Its step.
    #[prost(string, tag = "1")]
    pub step: String,
    /// The number of its claim.
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
    /// Who ran it.
    #[prost(string, tag = "3")]
    pub worker: String,
    /// When it ended, milliseconds since 1970.
    #[prost(uint64, tag = "4")]
    pub ended_millis: u64,
    /// Empty: it succeeded.
    #[prost(string, tag = "5")]
    pub error: String,
}

/// What can happen to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum OperationEvent {
    /// It is started.
    Start = 0,
    /// A worker claims its step.
    Claim = 1,
    /// The step is done.
    Done = 2,
    /// The attempt has failed.
    Fail = 3,
    /// It has, and so would every other.
    FailForGood = 4,
    /// A user stops it.
    Cancel = 5,
    /// A dead letter gets new attempts.
    Redrive = 6,
    /// A dead letter is given up.
    Discard = 7,
    /// It has reached the maximum age of its kind.
    Expire = 8,
}

/// An event with its details.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct OperationChange {
    /// What happens.
    #[prost(enumeration = "OperationEvent", tag = "1")]
    pub event: i32,
    /// The operation, unless it is being started.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The claim that is made or reported on.
    #[prost(uint32, tag = "3")]
    pub attempt: u32,
    /// The subject of a start, the worker of a claim, or the result or error of a report.
    #[prost(string, tag = "4")]
    pub text: String,
    /// The parameters of a start, or the output of a step.
    #[prost(bytes = "vec", tag = "5")]
    pub bytes: Vec<u8>,
    /// The kind that is started.
    #[prost(string, tag = "6")]
    pub kind: String,
}

impl OperationChange {
    /// An event without details.
    #[must_use]
    pub fn of(event: OperationEvent, number: u64) -> Self {
        Self { event: event.into(), number, ..Self::default() }
    }
}

/// Why an operation or schedule cannot be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OperationRefusal {
    /// It never existed, or was pruned.
    #[error("no such operation; `ashlar operation list --all` shows those that the zone keeps")]
    NotFound,
    /// Too many are unfinished.
    #[error(
        "a zone has at most {UNFINISHED_MAX} unfinished operations; wait for some, or discard dead letters"
    )]
    TooMany,
    /// Only what is pending or running can be cancelled.
    #[error("the operation is neither pending nor running")]
    NotActive,
    /// Only dead letters are redriven or discarded.
    #[error("the operation is not a dead letter")]
    NotDeadLetter,
    /// No schedule has the name.
    #[error("no such schedule; `ashlar snapshot schedule list` shows them all")]
    NoSchedule,
    /// Too many schedules.
    #[error("a zone has at most {} schedules", super::schedule::SCHEDULES_MAX)]
    TooManySchedules,
}

impl OperationRecord {
    /// Whether it is pending or running.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self.stage(), OperationStage::Pending | OperationStage::Running)
    }

    /// Whether it will never change again.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        !self.is_active() && self.stage() != OperationStage::DeadLetter
    }

    /// Whether this claim still holds.
    #[must_use]
    pub fn is_claimed_as(&self, attempt: u32) -> bool {
        self.stage() == OperationStage::Running && self.attempt == attempt
    }

    /// The present step, unless it has finished.
    #[must_use]
    pub fn step(&self) -> Option<StepRule> {
        let kind = OperationKind::named(&self.kind).filter(|_| !self.is_finished())?;
        match self.ending {
            Some(_) => kind.compensation,
            None => kind.steps.get(self.outputs.len()).copied(),
        }
    }

    /// Whether a user's event applies to it.
    ///
    /// # Errors
    /// It does not.
    pub fn check(&self, event: OperationEvent) -> Result<(), OperationRefusal> {
        match event {
            OperationEvent::Cancel if !self.is_active() => Err(OperationRefusal::NotActive),
            OperationEvent::Redrive | OperationEvent::Discard
                if self.stage() != OperationStage::DeadLetter =>
            {
                Err(OperationRefusal::NotDeadLetter)
            }
            _ => Ok(()),
        }
    }

    fn end_attempt(&mut self, error: &str) {
        let step = self.step().map_or("", |step| step.name).into();
        let (attempt, worker, ended_millis) =
            (self.attempt, self.worker.clone(), self.updated_millis);
        self.history.push(AttemptRecord {
            step,
            attempt,
            worker,
            ended_millis,
            error: error.into(),
        });
        self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
    }

    /// Makes the present step due with all its attempts, or finishes if there is none.
    fn begin_step(&mut self) {
        (self.failures, self.due_millis) = (0, 0);
        self.set_stage(OperationStage::Pending);
        if self.step().is_none() {
            self.stage = self.ending.unwrap_or(OperationStage::Succeeded.into());
        }
    }

    fn on_done(&mut self, result: &str, output: &[u8]) {
        self.end_attempt("");
        if let Some(ending) = self.ending {
            self.stage = ending;
            return;
        }
        if !result.is_empty() {
            self.result = result.into();
        }
        self.error.clear();
        self.outputs.push(output.into());
        self.begin_step();
    }

    fn on_failed(&mut self, error: &str, is_permanent: bool) {
        self.end_attempt(error);
        if self.ending.is_none() {
            self.error = error.into();
            if is_permanent {
                return self.give_up(OperationStage::Failed);
            }
        }
        self.failures += 1;
        let Some(step) = self.step().filter(|step| self.failures < step.attempts && !is_permanent)
        else {
            return self.set_stage(OperationStage::DeadLetter);
        };
        let first = Duration::from_millis(step.backoff_millis);
        let mut backoff = Backoff::new(BackoffPolicy { first, max: BACKOFF_MAX });
        // Every member must draw the same wait.
        let chance = (self.number ^ self.updated_millis).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let wait = (0..self.failures).map(|_| backoff.next_wait(chance)).last().unwrap_or(first);
        self.due_millis = self.updated_millis + u64::try_from(wait.as_millis()).unwrap_or(0);
        self.set_stage(OperationStage::Pending);
    }

    fn give_up(&mut self, ending: OperationStage) {
        self.set_ending(ending);
        self.begin_step();
        // Nothing has run that could be undone. But a revert has made its volume unusable from its start on.
        if self.attempt == 0 && self.kind != kinds::VOLUME_REVERT {
            self.set_stage(ending);
        }
    }

    fn on_cancel(&mut self) {
        if self.ending.is_some() {
            return;
        }
        let is_running = self.stage() == OperationStage::Running;
        if is_running {
            self.end_attempt("cancelled");
        }
        self.give_up(OperationStage::Cancelled);
        if is_running {
            self.due_millis = self.updated_millis + STOP_MILLIS;
        }
    }

    fn on_discard(&mut self) {
        match self.ending {
            Some(ending) => self.stage = ending,
            None => self.give_up(OperationStage::Cancelled),
        }
    }
}

/// Why a pending operation cannot be claimed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationWait {
    /// Its backoff has not passed.
    Backoff,
    /// This operation on the same subject comes first.
    Behind(u64),
    /// As many as allowed run its step.
    Limit,
    /// It is from before a rescue, and the zone is on hold.
    Hold,
    /// A throttle has paused its kind.
    Paused,
}

impl ZoneState {
    /// All operations, oldest first.
    pub fn operations(&self) -> impl DoubleEndedIterator<Item = &OperationRecord> {
        self.records.operations.values()
    }

    /// An operation.
    #[must_use]
    pub fn operation(&self, number: u64) -> Option<&OperationRecord> {
        self.records.operations.get(number.to_be_bytes().as_slice())
    }

    /// The pending operations, oldest first, each with what it waits for besides a worker.
    pub fn pending_operations(
        &self,
        at_millis: u64,
    ) -> impl Iterator<Item = (&OperationRecord, Option<OperationWait>)> {
        let at = |stage| self.operations().filter(move |one| one.stage() == stage);
        let mut first: BTreeMap<(&str, &str), u64> = BTreeMap::new();
        let mut running: BTreeMap<(&str, Option<&str>), Vec<Option<&str>>> = BTreeMap::new();
        for one in at(OperationStage::Running) {
            first.insert((&one.kind, &one.subject), one.number);
            let projects = running.entry((&one.kind, one.step().map(|step| step.name)));
            projects.or_default().push(self.project_of_subject(&one.subject));
        }
        let throttles = self.throttle_records().filter(|one| !one.has_expired(at_millis));
        let paused: BTreeSet<&str> = throttles.map(|one| one.class.as_str()).collect();
        at(OperationStage::Pending).map(move |one| {
            if self.holds_operation(one) {
                return (one, Some(OperationWait::Hold));
            }
            if one.ending.is_none() && paused.contains(one.kind.as_str()) {
                return (one, Some(OperationWait::Paused));
            }
            let first = *first.entry((&one.kind, &one.subject)).or_insert(one.number);
            let has_room = one.step().is_some_and(|step| {
                running.get(&(&one.kind, Some(step.name))).is_none_or(|projects| {
                    // A project can make its steps last for ever, so it leaves the last place to others.
                    let project = self.project_of_subject(&one.subject);
                    let has_place = project.is_some() && projects.contains(&project);
                    projects.len() + usize::from(has_place) < step.running_max
                })
            });
            let wait = if first != one.number {
                Some(OperationWait::Behind(first))
            } else if at_millis < one.due_millis {
                Some(OperationWait::Backoff)
            } else {
                (!has_room).then_some(OperationWait::Limit)
            };
            (one, wait)
        })
    }

    /// The operation that a worker gets next: the oldest of the project that runs fewest.
    pub fn next_operation(
        &self,
        at_millis: u64,
        is_wanted: impl Fn(&OperationRecord) -> bool,
    ) -> Option<&OperationRecord> {
        let mut running = BTreeMap::<_, usize>::new();
        for one in self.operations().filter(|one| one.stage() == OperationStage::Running) {
            *running.entry(self.project_of_subject(&one.subject)).or_default() += 1;
        }
        let pending = self.pending_operations(at_millis);
        let due =
            pending.filter_map(|(one, wait)| (wait.is_none() && is_wanted(one)).then_some(one));
        due.min_by_key(|one| running.get(&self.project_of_subject(&one.subject)).copied())
    }

    /// Whether another operation may be started.
    #[must_use]
    pub fn has_room_for_operation(&self) -> bool {
        self.operations().filter(|one| !one.is_finished()).count() < UNFINISHED_MAX
    }

    /// Answers [`CommandResult::Done`] if a worker's event comes too late, and so changes nothing.
    pub(super) fn operate(
        &mut self,
        change: &OperationChange,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let OperationChange { number, attempt, text, bytes, kind, .. } = change;
        let event = change.event();
        let found = match event {
            OperationEvent::Start => self.new_operation(kind, text, bytes),
            _ => self.operation(*number).cloned().ok_or(OperationRefusal::NotFound),
        };
        let mut operation = found.map_err(CommandRefusal::Operation)?;
        operation.check(event).map_err(CommandRefusal::Operation)?;
        operation.updated_millis = self.clock_millis;
        let holds = operation.is_claimed_as(*attempt);
        match event {
            OperationEvent::Claim if self.may_claim(*number, *attempt) => {
                (operation.attempt, operation.worker) = (*attempt, text.clone());
                operation.set_stage(OperationStage::Running);
            }
            OperationEvent::Done if holds => operation.on_done(text, bytes),
            OperationEvent::Fail if holds => operation.on_failed(text, false),
            OperationEvent::FailForGood if holds => operation.on_failed(text, true),
            OperationEvent::Expire if self.is_too_old(&operation, self.clock_millis) => {
                operation.on_expired()
            }
            OperationEvent::Expire
            | OperationEvent::Claim
            | OperationEvent::Done
            | OperationEvent::Fail
            | OperationEvent::FailForGood => return Ok(CommandResult::Done {}),
            OperationEvent::Cancel => operation.on_cancel(),
            OperationEvent::Redrive if self.level().allows(Feature::ManagedOperations) => {
                operation.redriven_millis = self.clock_millis;
                operation.begin_step();
            }
            OperationEvent::Start | OperationEvent::Redrive => operation.begin_step(),
            OperationEvent::Discard => operation.on_discard(),
        }
        let number = operation.number;
        if operation.stage() == OperationStage::Succeeded {
            self.note_succeeded(number, changed);
        }
        self.put_record(&number.to_be_bytes(), operation, changed);
        self.prune_operations(changed);
        Ok(CommandResult::Operation { number })
    }

    fn may_claim(&self, number: u64, attempt: u32) -> bool {
        let mut pending = self.pending_operations(self.clock_millis);
        pending.any(|(one, wait)| (one.number, one.attempt + 1, wait) == (number, attempt, None))
    }

    fn new_operation(
        &self,
        kind: &str,
        subject: &str,
        parameters: &[u8],
    ) -> Result<OperationRecord, OperationRefusal> {
        if !self.has_room_for_operation() {
            return Err(OperationRefusal::TooMany);
        }
        let last = self.operations().next_back().map_or(0, |last| last.number);
        Ok(OperationRecord {
            number: self.clock_millis.max(last + 1),
            kind: kind.into(),
            subject: subject.into(),
            parameters: parameters.into(),
            created_millis: self.clock_millis,
            ..OperationRecord::default()
        })
    }

    /// Drops the operation that finished first. The newest stays, because the next number follows from it.
    fn prune_operations(&mut self, changed: &mut BTreeSet<Key>) {
        let finished = || self.operations().rev().skip(1).filter(|one| one.is_finished());
        if finished().count() >= FINISHED_KEPT
            && let Some((_, number)) = finished().map(|one| (one.updated_millis, one.number)).min()
        {
            self.remove_record::<OperationRecord>(&number.to_be_bytes(), changed);
        }
    }
}
