//! The leader's side of workers: their claims and reports, and what it does when they fall silent.

use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::cluster::witness::is_worker_of_witness;
use crate::calls::operations::ids::find_operation;
use crate::calls::operations::repository::repository_change;
use crate::calls::operations::schedules::kind::stop_backups_without_repository;
use crate::calls::operations::shown::operated;
use crate::calls::operations::steering::check_opaque;
use crate::calls::volumes::recycle_bin::may_purge;
use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::text::cut;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::operation::{
    OperationChange, OperationEvent, OperationRecord,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_proto::v1::report_operation_request::Report;

const NAME_BYTES_MAX: usize = 128;
/// The worker of a witness gets only the steps that no other worker has taken for this long.
const WITNESS_WAITS_MILLIS: u64 = 10_000;

pub(crate) fn claim_operation(
    zone: &mut Zone,
    capacity_watch: &mut CapacityWatch,
    now: Now,
    request: &v1::ClaimOperationRequest,
) -> Result<CallStep, ApiError> {
    let worker = request.worker.as_ref();
    let worker = worker.filter(|worker| (1..=NAME_BYTES_MAX).contains(&worker.name.len()));
    let worker = worker
        .ok_or_else(|| api_error::invalid("worker.name", format!("1 to {NAME_BYTES_MAX} bytes")))?;
    let v1::WorkerStatus { name, repository, .. } = worker;
    let known = &mut leading(&mut zone.lead).workers;
    if request.has_no_repository {
        known.forget(name);
    } else {
        known.on_status(now.time, worker);
    }
    capacity_watch.note_repository_counts(zone, now, &request.project_snapshots);
    let reply = |zone: &Zone, operation, attempt| {
        let repository = zone.state.repository().to_owned();
        Reply::ClaimOperation(v1::ClaimOperationResponse {
            operation,
            attempt,
            repository,
            revision: None,
        })
    };
    if let Some(action) = repository_change(zone, now, worker, request.replace_repository)? {
        return Ok(CallStep::commit(action, move |zone, _, _| reply(zone, None, 0)));
    }
    let is_free = !request.busy && ["", repository].contains(&zone.state.repository());
    let (at_millis, is_witness) = (zone.command_millis(now), is_worker_of_witness(zone, name));
    let is_wanted = |operation: &OperationRecord| {
        let due_since = operation.updated_millis.max(operation.due_millis);
        if is_witness && at_millis < due_since.saturating_add(WITNESS_WAITS_MILLIS) {
            return false;
        }
        let is_excepted = |name| request.except_steps.iter().any(|step| step == name);
        operation.step().is_some_and(|step| {
            let needs_nothing = request.takes_steps_without_repository && !step.needs_repository;
            (is_free || needs_nothing) && !is_excepted(step.name)
        })
    };
    let Some(due) = zone.state.next_operation(at_millis, is_wanted) else {
        return Ok(CallStep::Done(reply(zone, None, 0)));
    };
    let (attempt, claim) =
        (due.attempt + 1, OperationChange::of(OperationEvent::Claim, due.number));
    let change = OperationChange { attempt, text: name.clone(), ..claim };
    let action = ZoneAction::Operate { token: None, change };
    Ok(CallStep::commit(action, move |zone, now, answer| {
        // None if another worker was quicker.
        reply(zone, operated(zone, now, &answer), attempt)
    }))
}

pub(crate) fn report_operation(
    zone: &mut Zone,
    now: Now,
    request: &v1::ReportOperationRequest,
) -> Result<CallStep, ApiError> {
    let reply = |stop| Reply::ReportOperation(v1::ReportOperationResponse { stop, revision: None });
    let attempt = request.attempt;
    let found = find_operation(zone, &request.operation).ok().map(|found| found.number);
    let found = found.and_then(|number| zone.state.operation(number));
    let Some(operation) = found.filter(|found| found.is_claimed_as(attempt)) else {
        return Ok(CallStep::Done(reply(true)));
    };
    let workers = &mut leading(&mut zone.lead).workers;
    workers.on_heard(now.time, operation);
    let (event, text, bytes) = match &request.report {
        None => return Err(api_error::invalid("report", "it is required")),
        Some(Report::Progress(progress)) => {
            workers.on_progress(now.time, operation, progress);
            return Ok(CallStep::Done(reply(false)));
        }
        Some(Report::Done(done)) => {
            check_opaque("done.output", &done.output)?;
            (OperationEvent::Done, cut(&done.result), done.output.clone())
        }
        Some(Report::Failed(v1::StepFailed { error, permanent })) => {
            let event = if *permanent { OperationEvent::FailForGood } else { OperationEvent::Fail };
            (event, cut(if error.is_empty() { "no cause given" } else { error }), Vec::new())
        }
    };
    let change =
        OperationChange { attempt, text, bytes, ..OperationChange::of(event, operation.number) };
    Ok(CallStep::commit(ZoneAction::Operate { token: None, change }, move |_, _, _| reply(true)))
}

/// The commands that take steps away from overdue workers. If a node has confirmed the state, also those that start
/// what schedules ask for and that empty the recycle bin.
pub(crate) fn due_operation_actions(
    zone: &mut Zone,
    now: Now,
    is_confirmed: bool,
) -> Vec<ZoneAction> {
    let at_millis = zone.command_millis(now);
    let overdue = leading(&mut zone.lead).workers.check(now.time, &zone.state).into_iter();
    let mut actions: Vec<_> =
        overdue.map(|change| ZoneAction::Operate { token: None, change }).collect();
    let due = zone.state.due_by_time_purging(at_millis, |volume| may_purge(zone, now, volume));
    actions.extend(due.into_iter().filter(|_| is_confirmed));
    stop_backups_without_repository(zone, &mut actions);
    actions
}
