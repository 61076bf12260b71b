//! Starts operations, and cancels, redrives or discards them.

use crate::calls::capacity::reservations::check_ceilings;
use crate::calls::operations::ids::{find_operation, operation_id, refused};
use crate::calls::operations::shown::{operated, own_operations, whole_operation};
use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::text::TEXT_BYTES_MAX;
use crate::time::Now;
use crate::view::records::throttle_sentence;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::{TokenUse, ZoneAction};
use ashlar_controlplane_core::state::operation::kinds::{KINDS, OperationKind, SNAPSHOT_CREATE};
use ashlar_controlplane_core::state::operation::{
    OperationChange, OperationEvent, OperationRecord, OperationRefusal,
};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use prost::Message;

/// Longest parameters, and longest output of a step.
const OPAQUE_BYTES_MAX: usize = 16 << 10;

/// Defines the calls that differ only in their event.
macro_rules! steering {
    ($($method:ident: $call:ident($request:ident) -> $response:ident, $event:ident;)*) => {
        $(pub(crate) fn $method(zone: &Zone, now: Now, request: &v1::$request) -> Result<CallStep, ApiError> {
            let id = &request.operation;
            let token = token(&request.client_token, TokenNumber::$call, &[id.as_bytes()])?;
            let reply = |operation| Reply::$call(v1::$response { operation, revision: None });
            steer(zone, now, (id, OperationEvent::$event), (token, request.dry_run), reply)
        })*
    };
}

steering! {
    cancel_operation: CancelOperation(CancelOperationRequest) -> CancelOperationResponse, Cancel;
    redrive_operation: RedriveOperation(RedriveOperationRequest) -> RedriveOperationResponse, Redrive;
    discard_operation: DiscardOperation(DiscardOperationRequest) -> DiscardOperationResponse, Discard;
}

pub(super) fn check_opaque(field: &str, bytes: &[u8]) -> Result<(), ApiError> {
    if bytes.len() > OPAQUE_BYTES_MAX {
        return Err(api_error::invalid(field, format!("at most {OPAQUE_BYTES_MAX} bytes")));
    }
    Ok(())
}

pub(crate) fn start_operation(
    zone: &Zone,
    now: Now,
    request: &v1::StartOperationRequest,
) -> Result<CallStep, ApiError> {
    let v1::StartOperationRequest { kind, subject, parameters, .. } = request;
    let bound: &[&[u8]] = &[kind.as_bytes(), subject.as_bytes(), parameters];
    let token = token(&request.client_token, TokenNumber::StartOperation, bound)?;
    let reply =
        |operation| Reply::StartOperation(v1::StartOperationResponse { operation, revision: None });
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(reply(operated(zone, now, &answer))));
    }
    let Some(known) = OperationKind::named(kind) else {
        let kinds: Vec<_> = KINDS.iter().map(|kind| kind.name).collect();
        return Err(api_error::invalid("kind", format!("one of {}", kinds.join(", "))));
    };
    if !(1..=TEXT_BYTES_MAX).contains(&subject.len()) {
        return Err(api_error::invalid("subject", format!("1 to {TEXT_BYTES_MAX} bytes")));
    }
    check_opaque("parameters", parameters)?;
    let (kind, text, bytes) = (kind.clone(), subject.clone(), parameters.clone());
    let change = OperationChange { kind, text, bytes, ..Default::default() };
    let action = ZoneAction::Operate { token, change };
    check_operation_start(zone, now, known.name, &action)?;
    Ok(if request.dry_run {
        CallStep::Done(reply(None))
    } else {
        CallStep::commit(action, move |zone, now, answer| reply(operated(zone, now, &answer)))
    })
}

/// Checks the command that starts an operation of this kind.
pub(crate) fn check_operation_start(
    zone: &Zone,
    now: Now,
    kind: &str,
    start: &ZoneAction,
) -> Result<(), ApiError> {
    // A member that does not know the kind would give the operation other steps.
    if OperationKind::named(kind).is_some_and(|known| !zone.state.level().allows(known.feature)) {
        let why = format!(
            "the zone is at feature level {}, which has no operation {kind}: run `ashlar upgrade finalize`",
            zone.state.level()
        );
        return Err(ApiError::new(Reason::UnsupportedVersion, why));
    }
    if let Some(pause) = zone.state.throttle_records().find(|throttle| throttle.class == *kind) {
        return Err(ApiError::new(Reason::IncorrectState, throttle_sentence(pause)));
    }
    if !zone.state.has_room_for_operation() {
        return Err(refused(OperationRefusal::TooMany));
    }
    zone.check_level(now, start, false)?;
    check_ceilings(zone, start)
}

fn steer(
    zone: &Zone,
    now: Now,
    (id, event): (&str, OperationEvent),
    (token, dry_run): (Option<TokenUse>, bool),
    reply: fn(Option<v1::Operation>) -> Reply,
) -> Result<CallStep, ApiError> {
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(reply(operated(zone, now, &answer))));
    }
    if let Some(own) = own_operations(zone, now).into_iter().find(|own| own.id == id) {
        let text =
            format!("the zone runs {} itself; see docs/operate/background-work.md", own.kind);
        return Err(ApiError::new(Reason::IncorrectState, text));
    }
    let operation = find_operation(zone, id)?;
    operation.check(event).map_err(refused)?;
    if dry_run {
        return Ok(CallStep::Done(reply(Some(whole_operation(zone, now, operation)))));
    }
    let action =
        ZoneAction::Operate { token, change: OperationChange::of(event, operation.number) };
    Ok(CallStep::commit(action, move |zone, now, answer| reply(operated(zone, now, &answer))))
}

/// The operation that still takes a snapshot of a volume, which somebody has asked for.
pub(crate) fn unfinished_snapshot(zone: &Zone, volume: VolumeId) -> Option<String> {
    let is_of_it = |operation: &&OperationRecord| {
        let request = v1::CreateSnapshotRequest::decode(operation.parameters.as_slice());
        request
            .is_ok_and(|one| one.schedule.is_empty() && one.volumes.contains(&volume.to_string()))
    };
    let active = zone.state.operations().filter(|one| one.is_active() && one.ending.is_none());
    let found = active.filter(|one| one.kind == SNAPSHOT_CREATE).find(is_of_it);
    found.map(|operation| operation_id(zone, operation.number))
}
