//! What the handler of a call returns, and the parts that most handlers have in common.

use crate::errors::{self, api_error};
use crate::ids::CallId;
use crate::messages::MemberOutput;
use crate::methods::{Reply, TokenNumber};
use crate::time::Now;
use crate::view::maps::MemberReply;
use crate::zone::Zone;
use crate::zone::proposals::AfterCommit;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::{TokenUse, ZoneAction, request_hash};
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_proto::reason::ApiError;
use ashlar_types::limit::CLIENT_TOKEN_BYTES_MAX;
use prost::Message;

/// The next step for a request.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "one short-lived value per call")]
pub(crate) enum CallStep {
    /// Send this reply.
    Done(Reply),
    /// Send this reply, once another thread has completed it.
    DoneInPart(MemberReply),
    /// Commit this action first.
    Commit(ZoneAction, AfterCommit),
    /// Commit this membership change first.
    ChangeMembers(PlannedMemberChange, AfterCommit),
    /// The attachment was committed before; nodes may still have to adopt it.
    AwaitAdoption(VolumeRecord),
    /// Run the round that ends a flattening, which then commits it.
    SealClone(ashlar_controlplane_core::plan::layers::LayerAttempt),
}

impl CallStep {
    /// Commits the action, then builds the reply from its result with `reply`.
    pub(crate) fn commit(
        action: ZoneAction,
        reply: impl FnOnce(&Zone, Now, CommandResult) -> Reply + Send + 'static,
    ) -> Self {
        Self::Commit(action, AfterCommit::Reply(Box::new(reply)))
    }

    /// Like `commit`, for a membership change.
    pub(crate) fn change_members(
        planned: PlannedMemberChange,
        reply: impl FnOnce(&Zone, Now, CommandResult) -> Reply + Send + 'static,
    ) -> Self {
        Self::ChangeMembers(planned, AfterCommit::Reply(Box::new(reply)))
    }
}

/// A validated membership change.
#[derive(Debug)]
pub(crate) enum PlannedMemberChange {
    Add { token: Option<TokenUse>, address: String },
    Remove { token: Option<TokenUse>, member: u64, force: bool },
}

pub(crate) fn layer_error(refusal: impl Into<CommandRefusal>) -> ApiError {
    errors::refusal(&refusal.into(), None)
}

/// The volume in the result of a committed volume change.
pub(crate) fn volume_of(answer: CommandResult) -> VolumeRecord {
    match answer {
        CommandResult::Volume { volume } => volume,
        other => unreachable!("unexpected result of a volume change: {other:?}"),
    }
}

pub(crate) fn refuse(call: CallId, error: ApiError, out: &mut Vec<MemberOutput>) {
    out.push(MemberOutput::Answer { call, result: Box::new(Err(error)) });
}

/// What binds a client token to a call with these parameters; `None`: the caller gave no token.
pub(crate) fn token(
    text: &str,
    call: TokenNumber,
    parameters: &[&[u8]],
) -> Result<Option<TokenUse>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    if text.len() > CLIENT_TOKEN_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let problem = format!("at most {CLIENT_TOKEN_BYTES_MAX} printable ASCII characters");
        return Err(api_error::invalid("client_token", problem));
    }
    let request_hash = request_hash(call as u8, parameters);
    Ok(Some(TokenUse { token: text.to_owned(), request_hash }))
}

pub(crate) fn commit_unless_done(
    zone: &Zone,
    now: Now,
    action: ZoneAction,
    reply: Reply,
    is_done: bool,
) -> Result<CallStep, ApiError> {
    zone.check_level(now, &action, false)?;
    Ok(if is_done {
        CallStep::Done(reply)
    } else {
        CallStep::commit(action, |_zone, _now, _done| reply)
    })
}

/// Commits a change of settings, unless `client_token` has done so or it is a dry run.
pub(crate) fn configure(
    zone: &Zone,
    now: Now,
    (call, client_token, dry_run): (TokenNumber, &str, bool),
    (request, reply): (&impl Message, Reply),
    change: impl FnOnce() -> Result<SettingChange, ApiError>,
) -> Result<CallStep, ApiError> {
    let token = token(client_token, call, &[&request.encode_to_vec()])?;
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(reply));
    }
    commit_unless_done(
        zone,
        now,
        ZoneAction::Configure { token, change: change()? },
        reply,
        dry_run,
    )
}
