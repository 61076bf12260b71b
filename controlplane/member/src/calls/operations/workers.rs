//! The leader's side of workers: their claims and reports, and what it does when they fall silent.
//!
//! None of what is kept here is logged. A new leader gives every running step the full time to report.

use super::{check_opaque, cut};
use crate::calls::cluster::remirror::millis;
use crate::errors::api_error;
use crate::leader::leading;
use crate::{CallStep, Member, Now, Reply};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::operation::{
    OperationChange, OperationEvent, OperationRecord, OperationStage, SILENCE_MAX,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_proto::v1::report_operation_request::Report;
use ashlar_types::Time;
use std::collections::BTreeMap;
use std::time::Duration;

const NAME_BYTES_MAX: usize = 128;
/// Most workers that the status lists. A zone has one per member.
const WORKERS_MAX: usize = 32;
/// Most faults of snapshots that are kept of a worker.
const FAULTS_MAX: usize = 8;
/// How long the status lists a worker that no longer calls.
const LISTED_FOR: Duration = Duration::from_secs(600);
/// The worker of a witness gets only the steps that no other worker has taken for this long.
const WITNESS_WAITS_MILLIS: u64 = 10_000;
/// How often claims and schedules are looked at.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// What the leader has heard from workers.
#[derive(Debug, Default)]
pub(crate) struct KnownWorkers {
    by_name: BTreeMap<String, (Time, v1::WorkerStatus)>,
    /// By operation and attempt.
    claims: BTreeMap<(u64, u32), ClaimWatch>,
    checked: Time,
}

#[derive(Debug)]
struct ClaimWatch {
    heard: Time,
    advanced: Time,
    progress: Option<v1::OperationProgress>,
}

impl KnownWorkers {
    fn claim(&mut self, now: Time, operation: &OperationRecord) -> &mut ClaimWatch {
        let fresh = ClaimWatch { heard: now, advanced: now, progress: None };
        self.claims.entry((operation.number, operation.attempt)).or_insert(fresh)
    }

    pub(super) fn progress(&self, operation: &OperationRecord) -> Option<v1::OperationProgress> {
        self.claims.get(&(operation.number, operation.attempt))?.progress.clone()
    }

    pub(super) fn statuses(&self, now: Time) -> Vec<v1::WorkerStatus> {
        let shown = |(heard, status): &(Time, v1::WorkerStatus)| v1::WorkerStatus {
            heard_millis_ago: millis(now.since(*heard)),
            ..status.clone()
        };
        self.by_name.values().map(shown).collect()
    }

    /// The name of a running worker whose repository is not this worker's.
    pub(super) fn user_of_another_repository(
        &self,
        now: Time,
        worker: &v1::WorkerStatus,
    ) -> Option<String> {
        let running = self.by_name.values().filter(|(heard, _)| now.since(*heard) < SILENCE_MAX);
        let mut opened = running.map(|(_, other)| other).filter(|one| !one.repository.is_empty());
        opened.find(|other| other.repository != worker.repository).map(|other| other.name.clone())
    }

    /// The failure of a running step whose worker is silent or stands still.
    fn overdue(&mut self, now: Time, operation: &OperationRecord) -> Option<OperationChange> {
        let deadline = Duration::from_millis(operation.step()?.deadline_millis);
        let watch = self.claim(now, operation);
        let text = if now.since(watch.heard) >= SILENCE_MAX {
            format!("the worker was silent for {} s", SILENCE_MAX.as_secs())
        } else if !deadline.is_zero() && now.since(watch.advanced) >= deadline {
            format!("the step made no progress for {} s", deadline.as_secs())
        } else {
            return None;
        };
        let failed = OperationChange::of(OperationEvent::Fail, operation.number);
        Some(OperationChange { attempt: operation.attempt, text, ..failed })
    }
}

impl Member {
    pub(crate) fn claim_operation(
        &mut self,
        now: Now,
        request: &v1::ClaimOperationRequest,
    ) -> Result<CallStep, ApiError> {
        let worker = request.worker.as_ref();
        let worker = worker.filter(|worker| (1..=NAME_BYTES_MAX).contains(&worker.name.len()));
        let worker = worker.ok_or_else(|| {
            api_error::invalid("worker.name", format!("1 to {NAME_BYTES_MAX} bytes"))
        })?;
        let v1::WorkerStatus { name, repository, error, shedding_for, snapshot_faults, .. } =
            worker;
        let known = &mut leading(&mut self.lead).workers.by_name;
        if request.has_no_repository {
            known.remove(name);
        } else if known.len() < WORKERS_MAX || known.contains_key(name) {
            let (repository, error) = (cut(repository), cut(error));
            let status = v1::WorkerStatus {
                name: name.clone(),
                repository,
                error,
                shedding_for: cut(shedding_for),
                heard_millis_ago: 0,
                folder_fault: worker.folder_fault,
                snapshot_faults: snapshot_faults
                    .iter()
                    .take(FAULTS_MAX)
                    .map(|one| cut(one))
                    .collect(),
            };
            known.insert(name.clone(), (now.time, status));
        }
        self.note_repository_counts(now, &request.project_snapshots);
        let reply = |member: &Self, operation, attempt| {
            let repository = member.state.repository().to_owned();
            Reply::ClaimOperation(v1::ClaimOperationResponse {
                operation,
                attempt,
                repository,
                revision: None,
            })
        };
        if let Some(action) = self.repository_change(now, worker, request.replace_repository)? {
            return Ok(CallStep::commit(action, move |member, _, _| reply(member, None, 0)));
        }
        let is_free = !request.busy && ["", repository].contains(&self.state.repository());
        let (at_millis, is_witness) = (self.command_millis(now), self.is_worker_of_witness(name));
        let is_wanted = |operation: &OperationRecord| {
            let due_since = operation.updated_millis.max(operation.due_millis);
            if is_witness && at_millis < due_since.saturating_add(WITNESS_WAITS_MILLIS) {
                return false;
            }
            let is_excepted = |name| request.except_steps.iter().any(|step| step == name);
            operation.step().is_some_and(|step| {
                let needs_nothing =
                    request.takes_steps_without_repository && !step.needs_repository;
                (is_free || needs_nothing) && !is_excepted(step.name)
            })
        };
        let Some(due) = self.state.next_operation(at_millis, is_wanted) else {
            return Ok(CallStep::Done(reply(self, None, 0)));
        };
        let (attempt, claim) =
            (due.attempt + 1, OperationChange::of(OperationEvent::Claim, due.number));
        let change = OperationChange { attempt, text: name.clone(), ..claim };
        let action = ZoneAction::Operate { token: None, change };
        Ok(CallStep::commit(action, move |member, now, answer| {
            // None if another worker was quicker.
            reply(member, member.operated(now, &answer), attempt)
        }))
    }

    pub(crate) fn report_operation(
        &mut self,
        now: Now,
        request: &v1::ReportOperationRequest,
    ) -> Result<CallStep, ApiError> {
        let reply =
            |stop| Reply::ReportOperation(v1::ReportOperationResponse { stop, revision: None });
        let attempt = request.attempt;
        let found = self.find_operation(&request.operation).ok().map(|found| found.number);
        let found = found.and_then(|number| self.state.operation(number));
        let Some(operation) = found.filter(|found| found.is_claimed_as(attempt)) else {
            return Ok(CallStep::Done(reply(true)));
        };
        let watch = leading(&mut self.lead).workers.claim(now.time, operation);
        watch.heard = now.time;
        let (event, text, bytes) = match &request.report {
            None => return Err(api_error::invalid("report", "it is required")),
            Some(Report::Progress(progress)) => {
                let progress =
                    Some(v1::OperationProgress { phase: cut(&progress.phase), ..*progress });
                if progress != watch.progress {
                    (watch.advanced, watch.progress) = (now.time, progress);
                }
                return Ok(CallStep::Done(reply(false)));
            }
            Some(Report::Done(done)) => {
                check_opaque("done.output", &done.output)?;
                (OperationEvent::Done, cut(&done.result), done.output.clone())
            }
            Some(Report::Failed(v1::StepFailed { error, permanent })) => {
                let event =
                    if *permanent { OperationEvent::FailForGood } else { OperationEvent::Fail };
                (event, cut(if error.is_empty() { "no cause given" } else { error }), Vec::new())
            }
        };
        let change = OperationChange {
            attempt,
            text,
            bytes,
            ..OperationChange::of(event, operation.number)
        };
        Ok(CallStep::commit(ZoneAction::Operate { token: None, change }, move |_, _, _| {
            reply(true)
        }))
    }

    /// Takes steps away from workers that are overdue, starts what schedules ask for, and empties the recycle bin. True
    /// if it proposed anything.
    pub(crate) fn supervise_operations(&mut self, now: Now) -> bool {
        if now.time.since(leading(&mut self.lead).workers.checked) < CHECK_EVERY {
            return false;
        }
        let at_millis = self.command_millis(now);
        let (lead, state) = (leading(&mut self.lead), &self.state);
        // Only a node can tell that this state was put back in time, with timers that were stopped since.
        let is_confirmed = lead.seen.is_grace_period_over(now.time)
            && lead.sessions.values().any(|session| session.active);
        let workers = &mut lead.workers;
        // Workers are not to blame for a time in which this member stood still.
        if now.time.since(std::mem::replace(&mut workers.checked, now.time)) >= SILENCE_MAX / 2 {
            workers.claims.values_mut().for_each(|watch| watch.heard = now.time);
        }
        workers.by_name.retain(|_, (heard, _)| now.time.since(*heard) < LISTED_FOR);
        workers.claims.retain(|(number, attempt), _| {
            state.operation(*number).is_some_and(|operation| operation.is_claimed_as(*attempt))
        });
        let running = state.operations().filter(|one| one.stage() == OperationStage::Running);
        let overdue = running.filter_map(|operation| workers.overdue(now.time, operation));
        let mut actions: Vec<_> =
            overdue.map(|change| ZoneAction::Operate { token: None, change }).collect();
        let due = state.due_by_time_purging(at_millis, |volume| self.may_purge(now, volume));
        actions.extend(due.into_iter().filter(|_| is_confirmed));
        self.stop_backups_without_repository(&mut actions);
        let has_taken = is_confirmed && self.run_local_schedules(now);
        actions.into_iter().filter_map(|action| self.propose(now, action).ok()).count() > 0
            || has_taken
    }
}
