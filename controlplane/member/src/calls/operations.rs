//! The calls by which users start and steer operations. The rules are in `controlplane/core/src/state/operation.rs`.

mod repository;
mod schedules;
mod shown;
mod snapshot_access;
mod workers;

use crate::calls::{self, CallStep};
use crate::errors::{self, api_error};
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::{TokenUse, ZoneAction};
use ashlar_controlplane_core::state::operation::kinds::{KINDS, OperationKind, SNAPSHOT_CREATE};
use ashlar_controlplane_core::state::operation::{
    OperationChange, OperationEvent, OperationRecord, OperationRefusal,
};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use prost::Message;
pub(crate) use workers::KnownWorkers;

/// Longest subject, result or error.
const TEXT_BYTES_MAX: usize = 1_000;
/// Longest parameters, and longest output of a step.
const OPAQUE_BYTES_MAX: usize = 16 << 10;

/// A text of a worker or client, short enough to keep.
pub(crate) fn cut(text: &str) -> String {
    text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default().to_owned()
}

fn check_opaque(field: &str, bytes: &[u8]) -> Result<(), ApiError> {
    if bytes.len() > OPAQUE_BYTES_MAX {
        return Err(api_error::invalid(field, format!("at most {OPAQUE_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn refused(refusal: OperationRefusal) -> ApiError {
    errors::refusal(&CommandRefusal::Operation(refusal), None)
}

/// Defines the calls that differ only in their event.
macro_rules! steering {
    ($($method:ident: $call:ident($request:ident) -> $response:ident, $event:ident;)*) => {
        $(pub(crate) fn $method(&mut self, now: Now, request: &v1::$request) -> Result<CallStep, ApiError> {
            let id = &request.operation;
            let token = calls::token(&request.client_token, TokenNumber::$call, &[id.as_bytes()])?;
            let reply = |operation| Reply::$call(v1::$response { operation, revision: None });
            self.steer(now, (id, OperationEvent::$event), (token, request.dry_run), reply)
        })*
    };
}

impl Member {
    pub(crate) fn start_operation(
        &mut self,
        now: Now,
        request: &v1::StartOperationRequest,
    ) -> Result<CallStep, ApiError> {
        let v1::StartOperationRequest { kind, subject, parameters, .. } = request;
        let bound: &[&[u8]] = &[kind.as_bytes(), subject.as_bytes(), parameters];
        let token = calls::token(&request.client_token, TokenNumber::StartOperation, bound)?;
        let reply = |operation| {
            Reply::StartOperation(v1::StartOperationResponse { operation, revision: None })
        };
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(reply(self.operated(now, &answer))));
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
        self.check_operation_start(now, known.name, &action)?;
        Ok(if request.dry_run {
            CallStep::Done(reply(None))
        } else {
            CallStep::commit(action, move |member, now, answer| {
                reply(member.operated(now, &answer))
            })
        })
    }

    /// Checks the command that starts an operation of this kind.
    pub(crate) fn check_operation_start(
        &self,
        now: Now,
        kind: &str,
        start: &ZoneAction,
    ) -> Result<(), ApiError> {
        // A member that does not know the kind would give the operation other steps.
        if OperationKind::named(kind).is_some_and(|known| !self.state.level().allows(known.feature))
        {
            let why = format!(
                "the zone is at feature level {}, which has no operation {kind}: run `ashlar upgrade finalize`",
                self.state.level()
            );
            return Err(ApiError::new(Reason::UnsupportedVersion, why));
        }
        if let Some(pause) = self.state.throttle_records().find(|throttle| throttle.class == *kind)
        {
            return Err(ApiError::new(
                Reason::IncorrectState,
                calls::cluster::throttles::sentence(pause),
            ));
        }
        if !self.state.has_room_for_operation() {
            return Err(refused(OperationRefusal::TooMany));
        }
        self.check_level(now, start, false)?;
        self.check_ceilings(start)
    }

    steering! {
        cancel_operation: CancelOperation(CancelOperationRequest) -> CancelOperationResponse, Cancel;
        redrive_operation: RedriveOperation(RedriveOperationRequest) -> RedriveOperationResponse, Redrive;
        discard_operation: DiscardOperation(DiscardOperationRequest) -> DiscardOperationResponse, Discard;
    }

    fn steer(
        &self,
        now: Now,
        (id, event): (&str, OperationEvent),
        (token, dry_run): (Option<TokenUse>, bool),
        reply: fn(Option<v1::Operation>) -> Reply,
    ) -> Result<CallStep, ApiError> {
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(reply(self.operated(now, &answer))));
        }
        if let Some(own) = self.own_operations(now).into_iter().find(|own| own.id == id) {
            let text =
                format!("the zone runs {} itself; see docs/operate/background-work.md", own.kind);
            return Err(ApiError::new(Reason::IncorrectState, text));
        }
        let operation = self.find_operation(id)?;
        operation.check(event).map_err(refused)?;
        if dry_run {
            return Ok(CallStep::Done(reply(Some(self.whole_operation(now, operation)))));
        }
        let action =
            ZoneAction::Operate { token, change: OperationChange::of(event, operation.number) };
        Ok(CallStep::commit(action, move |member, now, answer| {
            reply(member.operated(now, &answer))
        }))
    }

    /// The operation that still takes a snapshot of a volume, which somebody has asked for.
    pub(super) fn unfinished_snapshot(&self, volume: VolumeId) -> Option<String> {
        let is_of_it = |operation: &&OperationRecord| {
            let request = v1::CreateSnapshotRequest::decode(operation.parameters.as_slice());
            request.is_ok_and(|one| {
                one.schedule.is_empty() && one.volumes.contains(&volume.to_string())
            })
        };
        let active = self.state.operations().filter(|one| one.is_active() && one.ending.is_none());
        let found = active.filter(|one| one.kind == SNAPSHOT_CREATE).find(is_of_it);
        found.map(|operation| self.operation_id(operation.number))
    }

    pub(crate) fn operation_id(&self, number: u64) -> String {
        format!("op-{}-{number:x}", self.options.zone)
    }

    pub(crate) fn find_operation(&self, id: &str) -> Result<&OperationRecord, ApiError> {
        let number = id.rsplit('-').next().and_then(|digits| u64::from_str_radix(digits, 16).ok());
        let number = number.filter(|number| self.operation_id(*number) == id);
        let found = number.and_then(|number| self.state.operation(number));
        found.ok_or_else(|| refused(OperationRefusal::NotFound))
    }

    /// The operation that a command has changed, if any.
    fn operated(&self, now: Now, answer: &CommandResult) -> Option<v1::Operation> {
        let CommandResult::Operation { number } = *answer else { return None };
        Some(match self.state.operation(number) {
            Some(operation) => self.whole_operation(now, operation),
            None => v1::Operation { id: self.operation_id(number), ..Default::default() },
        })
    }
}
