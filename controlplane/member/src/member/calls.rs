//! The lifecycle of a call: validated, then either answered from the state, or committed and then answered.
//!
//! Every call gets exactly one reply: at once, when its entry is applied, when its attachment is adopted, at its
//! deadline, or when this member steps down. `table.rs` names the handlers.

use crate::calls::cluster::addresses::move_before_commit;
use crate::calls::commit::{answered, continue_call};
use crate::calls::volumes::attachments::commit_fence_declaration;
use crate::cells::check_cell;
use crate::errors::{self, api_error};
use crate::ids::CallId;
use crate::member::Member;
use crate::member::table::route;
use crate::messages::MemberOutput;
use crate::methods::Request;
use crate::reports::layers::LayerCaller;
use crate::step::{CallStep, refuse, volume_of};
use crate::time::Now;
use crate::zone::leadership::leading;
use crate::zone::proposals::{AfterCommit, CommitWaiter};
use crate::zone::unconfirmed::WaitingCall;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_env::crash::CallMark;
use ashlar_proto::reason::ApiError;
use ashlar_types::Time;

/// Copying this many chunks of a map costs as much as the read of a volume.
const CHUNKS_PER_COST: usize = 256;

impl Member {
    /// Checks a request and returns the next step.
    fn begin(&mut self, now: Now, request: &Request) -> Result<CallStep, ApiError> {
        ashlar_env::crash::test_poison("call", request);
        check_cell(&self.zone, request)?;
        route(self, now, request)
    }

    fn on_call(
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
            move_before_commit(&mut self.zone, request);
        }
        if !self.zone.is_serving() && !request.may_be_stale() {
            return refuse(call, self.zone.not_leader(), out);
        }
        if let Err(error) = self.throttle_meters.check_throttles(&self.zone, now, caller, &request)
        {
            return refuse(call, error, out);
        }
        if request.may_be_stale() {
            return self.ready.push_back(WaitingCall { call, request, deadline });
        }
        if request.consistency().is_none()
            && let Err(error) = self.zone.check_not_rolled_back()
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
            && let Err(error) = self.leading.load.check_token_budget(
                &self.zone,
                &mut self.leading.leader_events,
                &mut self.watched,
                now,
                (caller, request.properties().class),
                action,
            )
        {
            return refuse(call, error, out);
        }
        match step {
            Some(step) => continue_call(
                &mut self.zone,
                &mut self.leading.adoptions,
                now,
                (call, deadline),
                step,
                out,
            ),
            None => {
                if let Err(error) = self.zone.wait_for_lead(call, request, deadline) {
                    refuse(call, error, out);
                }
            }
        }
    }

    /// Executes a call that may be answered from the current state. Returns the number of chunks that it copied.
    fn execute_call(
        &mut self,
        now: Now,
        (call, deadline): (CallId, Time),
        request: &Request,
        out: &mut Vec<MemberOutput>,
    ) -> usize {
        let step = self.crashes.work_of(call).run(|| self.begin(now, request));
        let revision = || {
            if request.may_be_stale() {
                self.staleness.stale_revision(&self.zone, now)
            } else {
                self.zone.revision()
            }
        };
        let chunks =
            if let Ok(CallStep::DoneInPart(reply)) = &step { reply.chunk_count() } else { 0 };
        match step {
            Ok(CallStep::Done(reply)) => out.push(answered(call, reply.into(), revision())),
            Ok(CallStep::DoneInPart(reply)) => out.push(answered(call, reply, revision())),
            Ok(step) => continue_call(
                &mut self.zone,
                &mut self.leading.adoptions,
                now,
                (call, deadline),
                step,
                out,
            ),
            Err(error) => refuse(call, error, out),
        }
        chunks
    }

    /// An entry was applied: answers the call that waits for it.
    pub(super) fn answer_applied(
        &mut self,
        now: Now,
        (index, term): (u64, u64),
        answer: Result<CommandResult, CommandRefusal>,
        out: &mut Vec<MemberOutput>,
    ) {
        let pending = leading(&mut self.zone.lead).pending.take(index);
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
                    (Ok(answer), AfterCommit::Reply(reply)) => Ok(reply(&self.zone, now, answer)),
                    (Ok(_), AfterCommit::Layers(attempt)) => {
                        return leading(&mut self.zone.lead).layers.begin(
                            now.time,
                            &self.zone.state,
                            LayerCaller::Call(call, deadline),
                            *attempt,
                        );
                    }
                    (Ok(answer), AfterCommit::Adoption) => {
                        return self.leading.adoptions.wait_for_adoption(
                            &mut self.zone,
                            call,
                            &volume_of(answer),
                            deadline,
                        );
                    }
                    (Ok(answer), AfterCommit::FenceStatement(by)) => {
                        let volume = volume_of(answer);
                        return commit_fence_declaration(
                            &mut self.zone,
                            now,
                            (call, deadline),
                            &volume,
                            by,
                            out,
                        );
                    }
                };
                match result {
                    Ok(reply) => out.push(answered(call, reply.into(), self.zone.revision())),
                    Err(error) => refuse(call, error, out),
                }
            }
            // Another leader's entry has this index. Leadership has changed, and stepping down answers all calls.
            CommitWaiter::Node { .. } => {}
            CommitWaiter::Call { call, .. } => {
                let result = Box::new(Err(self.zone.not_leader()));
                out.push(MemberOutput::Answer { call, result });
            }
        }
    }

    /// Refuses a call that has crashed processes. Any other call is blamed if this member crashes on it.
    pub(super) fn accept_call(
        &mut self,
        now: Now,
        call: CallId,
        deadline: Time,
        caller: &CallerId,
        request: Request,
        out: &mut Vec<MemberOutput>,
    ) {
        let mark = CallMark::of(request.properties().name, &request, &caller.0);
        if let Err(error) = self.zone.poison.check(self.zone.id(), &mark) {
            return refuse(call, error, out);
        }
        self.crashes.on_call(call, mark);
        self.crashes
            .work_of(call)
            .run(|| self.on_call(now, (call, deadline), caller, request, out));
    }

    /// Answers ready calls while the turn's budget lasts. True if there were any.
    pub(super) fn answer_ready_calls(
        &mut self,
        now: Now,
        budget: &mut usize,
        out: &mut Vec<MemberOutput>,
    ) -> bool {
        let before = *budget;
        while *budget > 0
            && let Some(WaitingCall { call, request, deadline }) = self.ready.pop_front()
        {
            if deadline <= now.time {
                refuse(call, api_error::deadline_passed_before_reply(), out);
            } else if request.may_be_stale() || self.zone.is_serving() {
                let chunks = self.execute_call(now, (call, deadline), &request, out);
                *budget = budget
                    .saturating_sub(request.properties().cost as usize + chunks / CHUNKS_PER_COST);
            } else {
                refuse(call, self.zone.not_leader(), out);
            }
        }
        *budget < before
    }
}
