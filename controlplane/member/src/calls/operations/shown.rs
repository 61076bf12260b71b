//! Operations as users see them, together with the long work that the zone does without workers.

use crate::calls::operations::ids::{find_operation, operation_id};
use crate::calls::operations::schedules::{brief_schedule, unscheduled_volumes};
use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::view::View;
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::operation::kinds::{KINDS, OperationKind, StepRule};
use ashlar_controlplane_core::state::operation::{OperationRecord, OperationStage, OperationWait};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use std::collections::BTreeMap;

/// The kinds that the control plane does itself.
const OWN_KINDS: [&str; 3] = ["node-drain", "volume-grow", "member-replace"];

pub(crate) fn get_operation(
    zone: &Zone,
    now: Now,
    request: &v1::GetOperationRequest,
) -> Result<CallStep, ApiError> {
    let id = &request.operation;
    let operation = match find_operation(zone, id) {
        Ok(operation) => whole_operation(zone, now, operation),
        Err(error) => {
            own_operations(zone, now).into_iter().find(|own| own.id == *id).ok_or(error)?
        }
    };
    let reply = v1::GetOperationResponse { operation: Some(operation), revision: None };
    Ok(CallStep::Done(Reply::GetOperation(reply)))
}

pub(crate) fn list_operations(
    zone: &Zone,
    now: Now,
    request: &v1::ListOperationsRequest,
) -> Result<CallStep, ApiError> {
    let kinds: Vec<&str> = KINDS.iter().map(|kind| kind.name).chain(OWN_KINDS).collect();
    if !request.kind.is_empty() && !kinds.contains(&request.kind.as_str()) {
        return Err(api_error::invalid("kind", format!("one of {}", kinds.join(", "))));
    }
    if request
        .states
        .iter()
        .any(|state| *state == 0 || v1::OperationState::try_from(*state).is_err())
    {
        return Err(api_error::invalid("states", "one is unknown"));
    }
    // Subjects hold the names or the ids of their volumes.
    let volume =
        zone.find(&request.subject).map(|volume| [volume.id.to_string(), volume.name.clone()]);
    let names: Vec<String> =
        volume.into_iter().flatten().chain([request.subject.clone()]).collect();
    let is_about = |subject: &str| {
        subject.split(' ').any(|word| !word.is_empty() && names.iter().any(|name| name == word))
    };
    let waits = operation_waits(zone, now);
    let own =
        own_operations(zone, now).into_iter().map(|own| v1::Operation { steps: Vec::new(), ..own });
    let all = zone.state.operations().map(|one| brief_operation(zone, one, &waits)).chain(own);
    let is = |wanted: &str, value: &str| wanted.is_empty() || wanted == value;
    let is_wanted = |one: &v1::Operation| {
        is(&request.kind, &one.kind)
            && (is(&request.subject, &one.subject) || is_about(&one.subject))
            && (request.states.is_empty() || request.states.contains(&one.state))
    };
    let mut operations: Vec<_> = all.filter(is_wanted).collect();
    operations.sort_by_key(|one| one.created_unix_millis);
    Ok(CallStep::Done(Reply::ListOperations(v1::ListOperationsResponse {
        operations,
        revision: None,
    })))
}

pub(crate) fn operation_summary(zone: &Zone, now: Now) -> v1::OperationSummary {
    let count = |stage| zone.state.operations().filter(|one| one.stage() == stage).map(|_| 1).sum();
    let at_millis = zone.zone_millis(now);
    let schedule = |schedule| v1::SnapshotSchedule {
        overdue_millis: zone.state.overdue_millis(schedule, at_millis).unwrap_or(0),
        copy_overdue_millis: zone.state.copy_overdue_millis(schedule, at_millis).unwrap_or(0),
        ..brief_schedule(zone, schedule)
    };
    v1::OperationSummary {
        unscheduled_volumes: unscheduled_volumes(zone).try_into().ok(),
        pending: count(OperationStage::Pending),
        running: count(OperationStage::Running),
        dead_letters: count(OperationStage::DeadLetter),
        workers: zone.lead.as_ref().map(|lead| lead.workers.statuses(now.time)).unwrap_or_default(),
        schedules: zone.state.schedules().map(schedule).collect(),
    }
}

fn operation_waits(zone: &Zone, now: Now) -> BTreeMap<u64, Option<OperationWait>> {
    let at_millis = zone.zone_millis(now);
    zone.state.pending_operations(at_millis).map(|(one, wait)| (one.number, wait)).collect()
}

fn brief_operation(
    zone: &Zone,
    operation: &OperationRecord,
    waits: &BTreeMap<u64, Option<OperationWait>>,
) -> v1::Operation {
    let step = operation.step();
    let is_running = operation.stage() == OperationStage::Running;
    let lead = zone.lead.as_ref().filter(|_| is_running);
    let waits_for = waits.get(&operation.number).map(|wait| match wait {
        None => "a worker".to_owned(),
        Some(OperationWait::Backoff) => "its next attempt".to_owned(),
        Some(OperationWait::Behind(first)) => operation_id(zone, *first),
        Some(OperationWait::Limit) => "other operations at this step".to_owned(),
        Some(OperationWait::Paused) => {
            format!("`ashlar throttle clear class={}`", operation.kind)
        }
        Some(OperationWait::Hold) => "`ashlar controlplane resume`".to_owned(),
    });
    v1::Operation {
        id: operation_id(zone, operation.number),
        kind: operation.kind.clone(),
        subject: operation.subject.clone(),
        state: operation.stage,
        step: step.map_or("", |step| step.name).to_owned(),
        compensating: step.is_some() && operation.ending.is_some(),
        worker: if is_running { operation.worker.clone() } else { String::new() },
        progress: lead.and_then(|lead| lead.workers.progress(operation)),
        result: operation.result.clone(),
        error: operation.error.clone(),
        waits_for: waits_for.unwrap_or_default(),
        created_unix_millis: operation.created_millis,
        updated_unix_millis: operation.updated_millis,
        ..Default::default()
    }
}

pub(super) fn whole_operation(zone: &Zone, now: Now, operation: &OperationRecord) -> v1::Operation {
    let kind = OperationKind::named(&operation.kind);
    let step = |rule: &StepRule, output: Option<&Vec<u8>>| v1::OperationStep {
        name: rule.name.to_owned(),
        attempts_max: rule.attempts,
        backoff_millis: rule.backoff_millis,
        deadline_millis: rule.deadline_millis,
        compensation: false,
        done: output.is_some(),
        output: output.cloned().unwrap_or_default(),
        failures: if operation.step() == Some(*rule) { operation.failures } else { 0 },
    };
    let forward = kind.into_iter().flat_map(|kind| kind.steps).enumerate();
    let forward = forward.map(|(index, rule)| step(rule, operation.outputs.get(index)));
    let compensation = kind.and_then(|kind| kind.compensation).map(|rule| {
        let last = operation.history.last();
        let done = last.is_some_and(|last| last.step == rule.name && last.error.is_empty());
        v1::OperationStep { compensation: true, done, ..step(&rule, None) }
    });
    let history = operation.history.iter().map(|ended| v1::OperationAttempt {
        step: ended.step.clone(),
        attempt: ended.attempt,
        worker: ended.worker.clone(),
        ended_unix_millis: ended.ended_millis,
        error: ended.error.clone(),
    });
    v1::Operation {
        steps: forward.chain(compensation).collect(),
        history: history.collect(),
        parameters: operation.parameters.clone(),
        ..brief_operation(zone, operation, &operation_waits(zone, now))
    }
}

/// Drains, growths and replacements of members, derived from the state that drives them.
pub(super) fn own_operations(zone: &Zone, now: Now) -> Vec<v1::Operation> {
    let view = View::new(now, zone);
    let drains = zone.state.draining().filter_map(|record| {
        let drain = view.drain(record.node).filter(|drain| drain.replicas + drain.erasing > 0)?;
        let own = own_operation(
            zone,
            "node-drain",
            record.node.to_string(),
            &["move", "erase"],
            usize::from(drain.replicas == 0),
        );
        let phase = format!("{} replicas to move, {} to erase", drain.replicas, drain.erasing);
        Some(v1::Operation {
            progress: Some(v1::OperationProgress { phase, ..Default::default() }),
            waits_for: drain.first_blocked.first().map(|one| one.cause.clone()).unwrap_or_default(),
            created_unix_millis: record.since_millis,
            ..own
        })
    });
    let growths = zone.state.growths().map(|growth| v1::Operation {
        created_unix_millis: growth.since_millis,
        ..own_operation(zone, "volume-grow", growth.volume.to_string(), &["place", "serve"], 1)
    });
    let members = zone.member_views().into_iter().filter_map(|member| {
        let record = zone.state.member(member.id);
        let at = match record {
            Some(record) if !record.lost.is_empty() => 0,
            _ if member.role() != v1::MemberRole::Learner => return None,
            Some(record) if record.store.is_none() => 1,
            _ => 2,
        };
        let steps = &["remove", "join", "catch-up"];
        let own = own_operation(zone, "member-replace", format!("member-{}", member.id), steps, at);
        Some(v1::Operation { waits_for: member.remedy, error: member.forgetful, ..own })
    });
    drains.chain(growths).chain(members).collect()
}

fn own_operation(
    zone: &Zone,
    kind: &str,
    subject: String,
    steps: &[&str],
    at: usize,
) -> v1::Operation {
    let step = |(index, name): (usize, &&str)| v1::OperationStep {
        name: (*name).to_owned(),
        done: index < at,
        ..Default::default()
    };
    let last_part = subject.rsplit('-').next().unwrap_or_default();
    let verb = kind.rsplit('-').next().unwrap_or_default();
    v1::Operation {
        id: format!("op-{}-{verb}.{last_part}", zone.options.zone),
        kind: kind.to_owned(),
        state: v1::OperationState::Running.into(),
        step: steps.get(at).copied().unwrap_or_default().to_owned(),
        steps: steps.iter().enumerate().map(step).collect(),
        subject,
        ..Default::default()
    }
}

/// The operation that a command has changed, if any.
pub(super) fn operated(zone: &Zone, now: Now, answer: &CommandResult) -> Option<v1::Operation> {
    let CommandResult::Operation { number } = *answer else { return None };
    Some(match zone.state.operation(number) {
        Some(operation) => whole_operation(zone, now, operation),
        None => v1::Operation { id: operation_id(zone, number), ..Default::default() },
    })
}
