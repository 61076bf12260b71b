//! The lifecycle of a call: validated, then either answered from the state, or committed and then answered.
//!
//! Every call gets exactly one reply: at once, when its entry is applied, when its attachment is adopted, at its
//! deadline, or when this member steps down. The handlers, which `methods.rs` names, are in the other files.

pub(crate) mod capacity;
pub(crate) mod cluster;
pub(crate) mod load;
pub(crate) mod operations;
mod queries;
pub(crate) mod reads;
pub(crate) mod volumes;

use super::leader::{CommitWaiter, leading};
use super::{CallId, Member, MemberOutput, MemberReply, Now, Reply, Request, view};
use crate::admission::ADOPTIONS_MAX;
use crate::errors::{self, api_error};
use crate::methods::{TokenNumber, with_calls};
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::client_tokens;
use ashlar_controlplane_core::state::command::{TokenUse, ZoneAction, request_hash};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::limit::CLIENT_TOKEN_BYTES_MAX;
use ashlar_types::{NodeId, Time, VolumeId};
use cluster::members::PlannedMemberChange;
use reads::WaitingCall;
use std::fmt;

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
    pub(super) fn commit(
        action: ZoneAction,
        reply: impl FnOnce(&Member, Now, CommandResult) -> Reply + Send + 'static,
    ) -> Self {
        Self::Commit(action, AfterCommit::Reply(Box::new(reply)))
    }

    /// Like `commit`, for a membership change.
    pub(super) fn change_members(
        planned: PlannedMemberChange,
        reply: impl FnOnce(&Member, Now, CommandResult) -> Reply + Send + 'static,
    ) -> Self {
        Self::ChangeMembers(planned, AfterCommit::Reply(Box::new(reply)))
    }
}

type MakeReply = Box<dyn FnOnce(&Member, Now, CommandResult) -> Reply + Send>;

/// What a call does once its entry is applied.
pub(crate) enum AfterCommit {
    /// The reply, made from the answer of the state machine.
    Reply(MakeReply),
    /// Wait for nodes to adopt the new generation of the attached volume.
    Adoption,
    /// Commit this operator's statement that the previous client is fenced, then wait for adoption.
    FenceStatement(String),
    /// Run the rounds of a local snapshot or a revert.
    Layers(Box<ashlar_controlplane_core::plan::layers::LayerAttempt>),
}

impl fmt::Debug for AfterCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(_) => f.write_str("Reply"),
            Self::Layers(attempt) => attempt.fmt(f),
            Self::Adoption => f.write_str("Adoption"),
            Self::FenceStatement(by) => write!(f, "FenceStatement({by:?})"),
        }
    }
}

macro_rules! dispatch {
    ($($method:ident: $call:ident)*) => {
        /// Checks a request and returns the next step.
        pub(super) fn begin(&mut self, now: Now, request: &Request) -> Result<CallStep, ApiError> {
            ashlar_env::crash::test_poison("call", request);
            self.check_cell(request)?;
            match request { $(Request::$call(request) => self.$method(now, request),)* }
        }
    };
}

impl Member {
    with_calls!(dispatch);

    pub(super) fn on_call(
        &mut self,
        now: Now,
        (call, deadline): (CallId, Time),
        caller: &CallerId,
        request: Request,
        out: &mut Vec<MemberOutput>,
    ) {
        // The call expired in the queue: its caller has given up, and would not expect a change.
        if deadline <= now.time {
            return refuse(call, api_error::deadline_passed_before_start(), out);
        }
        if let Request::MoveMembers(request) = &request {
            self.move_without_leader(request);
        }
        if !self.is_serving() && !request.may_be_stale() {
            return refuse(call, self.not_leader(), out);
        }
        if let Err(error) = self.check_throttles(now, caller, &request) {
            return refuse(call, error, out);
        }
        if request.may_be_stale() {
            return self.ready.push_back(WaitingCall { call, request, deadline });
        }
        if request.consistency().is_none()
            && let Err(error) = self.check_not_rolled_back()
        {
            return refuse(call, error, out);
        }
        // Committing an entry proves that this member is the leader. All other answers wait for
        // that proof.
        let is_done = |step: &CallStep| matches!(step, CallStep::Done(_) | CallStep::DoneInPart(_));
        let step = match request.consistency() {
            Some(_) => None,
            None => self.begin(now, &request).ok().filter(|step| !is_done(step)),
        };
        if let Some(CallStep::Commit(action, _)) = &step
            && let Err(error) =
                self.check_token_budget(now, (caller, request.properties().class), action)
        {
            return refuse(call, error, out);
        }
        match step {
            Some(step) => self.continue_call(now, (call, deadline), step, out),
            None => {
                if let Err(error) = self.wait_for_lead(call, request, deadline) {
                    refuse(call, error, out);
                }
            }
        }
    }

    /// Executes a call that may be answered from the current state. Returns the number of chunks that it copied.
    pub(super) fn execute_call(
        &mut self,
        now: Now,
        (call, deadline): (CallId, Time),
        request: &Request,
        out: &mut Vec<MemberOutput>,
    ) -> usize {
        let (stale, step) = (
            request.may_be_stale().then_some(now),
            self.crashes.work_of(call).run(|| self.begin(now, request)),
        );
        let chunks =
            if let Ok(CallStep::DoneInPart(reply)) = &step { reply.chunk_count() } else { 0 };
        match step {
            Ok(CallStep::Done(reply)) => out.push(self.answered(call, reply.into(), stale)),
            Ok(CallStep::DoneInPart(reply)) => out.push(self.answered(call, reply, stale)),
            Ok(step) => self.continue_call(now, (call, deadline), step, out),
            Err(error) => refuse(call, error, out),
        }
        chunks
    }

    pub(crate) fn continue_call(
        &mut self,
        now: Now,
        (call, deadline): (CallId, Time),
        step: CallStep,
        out: &mut Vec<MemberOutput>,
    ) {
        let proposed = match step {
            CallStep::Done(reply) => return out.push(self.answered(call, reply.into(), None)),
            CallStep::DoneInPart(reply) => return out.push(self.answered(call, reply, None)),
            CallStep::AwaitAdoption(volume) => {
                return self.wait_for_adoption(call, &volume, deadline);
            }
            CallStep::SealClone(attempt) => {
                let layers = &mut leading(&mut self.lead).layers;
                let caller = crate::layers::LayerCaller::Call(call, deadline);
                return layers.begin(now.time, &self.state, caller, attempt);
            }
            CallStep::Commit(action, after) => {
                let drains = drained_node(&action);
                let admitted = self.check_pending().and_then(|()| self.admit_call(now, action));
                let proposed = admitted.and_then(|action| self.propose(now, action));
                proposed.map(|index| (index, after, drains))
            }
            CallStep::ChangeMembers(planned, after) => {
                let proposed =
                    self.check_pending().and_then(|()| self.propose_members(now, planned));
                proposed.map(|index| (index, after, None))
            }
        };
        match proposed {
            Err(error) => refuse(call, error, out),
            Ok((index, after, drains)) => {
                let term = self.role.term;
                let pending = CommitWaiter::Call { term, call, after, drains, deadline };
                leading(&mut self.lead).pending.insert(index, Some(pending));
            }
        }
    }

    /// The form in which a call is committed, if the zone's quota allows it: see [`client_tokens`].
    fn admit_call(&mut self, now: Now, action: ZoneAction) -> Result<ZoneAction, ApiError> {
        let at_millis = self.command_millis(now);
        let under_way = self.lead.as_ref().map_or(0, |lead| lead.pending.len());
        client_tokens::admit(action, &self.state, at_millis, under_way)
            .map_err(api_error::too_many_calls)
    }

    /// Checks the quota for creating or growing a volume, before placement.
    pub(super) fn check_quota_of_volumes(&mut self, now: Now) -> Result<(), ApiError> {
        let at_millis = self.command_millis(now);
        let wait_millis =
            self.state.throttled_millis(self.state.tokens_for_volumes_max(), at_millis);
        wait_millis.map_or(Ok(()), |wait_millis| Err(api_error::too_many_calls(wait_millis)))
    }

    pub(super) fn find(&self, id_or_name: &str) -> Result<&VolumeRecord, ApiError> {
        let in_zone = id_or_name
            .split_once('/')
            .filter(|(zone, _)| zone.parse().is_ok_and(|zone| self.is_of_own_zone(zone)));
        if let Some(volume) = self.state.find_volume(in_zone.map_or(id_or_name, |(_, name)| name)) {
            return Ok(volume);
        }
        if let Ok(id) = id_or_name.parse::<VolumeId>()
            && id.zone != self.options.zone
        {
            let text =
                format!("{id} belongs to zone {}, this is zone {}", id.zone, self.options.zone);
            return Err(ApiError::new(Reason::UnknownZone, text).with("zone", id.zone.to_string()));
        }
        if id_or_name.is_empty() {
            return Err(api_error::invalid("volume", "an id or a name is required"));
        }
        Err(api_error::not_found(id_or_name))
    }

    /// The answer of an earlier call with the same token.
    pub(super) fn replayed(
        &self,
        token: Option<&TokenUse>,
    ) -> Result<Option<CommandResult>, ApiError> {
        self.state.replay(token).map_err(|refusal| errors::refusal(&refusal, None))
    }

    /// An entry was applied: answers the call that waits for it.
    pub(super) fn answer_applied(
        &mut self,
        now: Now,
        (index, term): (u64, u64),
        answer: Result<CommandResult, CommandRefusal>,
        out: &mut Vec<MemberOutput>,
    ) {
        let pending = leading(&mut self.lead).pending.remove(&index).flatten();
        let Some(pending) = pending else { return };
        match pending {
            CommitWaiter::Node { term: proposed, session } if proposed == term => {
                self.on_registered(now, session, answer, out);
            }
            CommitWaiter::Call { term: proposed, call, after, deadline, .. }
                if proposed == term =>
            {
                let result = match (answer, after) {
                    (Err(refusal), _) => Err(errors::refusal(&refusal, None)),
                    (Ok(answer), AfterCommit::Reply(reply)) => Ok(reply(self, now, answer)),
                    (Ok(_), AfterCommit::Layers(attempt)) => {
                        return leading(&mut self.lead).layers.begin(
                            now.time,
                            &self.state,
                            crate::layers::LayerCaller::Call(call, deadline),
                            *attempt,
                        );
                    }
                    (Ok(answer), AfterCommit::Adoption) => {
                        return self.wait_for_adoption(call, &volume_of(answer), deadline);
                    }
                    (Ok(answer), AfterCommit::FenceStatement(by)) => {
                        let volume = volume_of(answer);
                        return self.commit_fence_declaration(
                            now,
                            (call, deadline),
                            &volume,
                            by,
                            out,
                        );
                    }
                };
                match result {
                    Ok(reply) => out.push(self.answered(call, reply.into(), None)),
                    Err(error) => refuse(call, error, out),
                }
            }
            // Another leader's entry has this index. Leadership has changed, and stepping down answers all calls.
            CommitWaiter::Node { .. } => {}
            CommitWaiter::Call { call, .. } => {
                let result = Box::new(Err(self.not_leader()));
                out.push(MemberOutput::Answer { call, result });
            }
        }
    }

    /// Answers calls whose deadline has passed.
    pub(super) fn expire(&mut self, now: Now, out: &mut Vec<MemberOutput>) {
        let Some(lead) = &mut self.lead else { return };
        for pending in lead.pending.values_mut() {
            if let Some(CommitWaiter::Call { call, deadline, .. }) = pending
                && *deadline <= now.time
            {
                let result = Box::new(Err(api_error::deadline()));
                out.push(MemberOutput::Answer { call: *call, result });
                *pending = None;
            }
        }
        let mut late: Vec<_> =
            lead.attachments.extract_if(.., |attaching| attaching.deadline <= now.time).collect();
        late.extend(lead.attachments.drain(..lead.attachments.len().saturating_sub(ADOPTIONS_MAX)));
        for attaching in late {
            let error = self.pending_adoption(&attaching);
            out.push(MemberOutput::Answer { call: attaching.call, result: Box::new(Err(error)) });
        }
    }

    /// The reply to a call. `stale`: it may be based on a stale state.
    fn answered(&self, call: CallId, reply: MemberReply, stale: Option<Now>) -> MemberOutput {
        let reply = reply.at_revision(self.revision(stale));
        MemberOutput::Answer { call, result: Box::new(Ok(reply)) }
    }

    pub(super) fn view(&self, now: Now) -> view::View<'_> {
        view::View::new(now, self)
    }
}

/// The volume in the result of a committed volume change.
pub(super) fn volume_of(answer: CommandResult) -> VolumeRecord {
    match answer {
        CommandResult::Volume { volume } => volume,
        other => unreachable!("unexpected result of a volume change: {other:?}"),
    }
}

/// The node whose drain or maintenance an action begins or ends.
fn drained_node(action: &ZoneAction) -> Option<NodeId> {
    match action {
        ZoneAction::Drain { node, .. } => Some(*node),
        ZoneAction::Configure { change, .. } => {
            change.maintenance.as_ref().map(|one| NodeId(one.node))
        }
        _ => None,
    }
}

pub(super) fn refuse(call: CallId, error: ApiError, out: &mut Vec<MemberOutput>) {
    out.push(MemberOutput::Answer { call, result: Box::new(Err(error)) });
}

/// What binds a client token to a call with these parameters; `None`: the caller gave no token.
pub(super) fn token(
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
