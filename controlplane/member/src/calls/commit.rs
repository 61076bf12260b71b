//! Carries out the step that a handler has returned: sends its reply, or proposes its command and lets the call wait.

use crate::calls::cluster::members::propose_members;
use crate::calls::volumes::adoption::PendingAttaches;
use crate::errors::api_error;
use crate::ids::CallId;
use crate::messages::MemberOutput;
use crate::reports::layers::LayerCaller;
use crate::step::{CallStep, refuse};
use crate::time::Now;
use crate::view::maps::MemberReply;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use crate::zone::proposals::CommitWaiter;
use ashlar_controlplane_core::state::client_tokens;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{NodeId, Time};

pub(crate) fn continue_call(
    zone: &mut Zone,
    adoptions: &mut PendingAttaches,
    now: Now,
    (call, deadline): (CallId, Time),
    step: CallStep,
    out: &mut Vec<MemberOutput>,
) {
    let proposed = match step {
        CallStep::Done(reply) => return out.push(answered(call, reply.into(), zone.revision())),
        CallStep::DoneInPart(reply) => return out.push(answered(call, reply, zone.revision())),
        CallStep::AwaitAdoption(volume) => {
            return adoptions.wait_for_adoption(zone, call, &volume, deadline);
        }
        CallStep::SealClone(attempt) => {
            let layers = &mut leading(&mut zone.lead).layers;
            let caller = LayerCaller::Call(call, deadline);
            return layers.begin(now.time, &zone.state, caller, attempt);
        }
        CallStep::Commit(action, after) => {
            let drains = drained_node(&action);
            let admitted = zone.check_pending().and_then(|()| admit_call(zone, now, action));
            let proposed = admitted.and_then(|action| zone.propose(now, action));
            proposed.map(|index| (index, after, drains))
        }
        CallStep::ChangeMembers(planned, after) => {
            let proposed = zone.check_pending().and_then(|()| propose_members(zone, now, planned));
            proposed.map(|index| (index, after, None))
        }
    };
    match proposed {
        Err(error) => refuse(call, error, out),
        Ok((index, after, drains)) => {
            let term = zone.role.term;
            let pending = CommitWaiter::Call { term, call, after, drains, deadline };
            leading(&mut zone.lead).pending.insert(index, pending);
        }
    }
}

/// The form in which a call is committed, if the zone's quota allows it: see [`client_tokens`].
fn admit_call(zone: &Zone, now: Now, action: ZoneAction) -> Result<ZoneAction, ApiError> {
    let at_millis = zone.command_millis(now);
    let under_way = zone.lead.as_ref().map_or(0, |lead| lead.pending.len());
    client_tokens::admit(action, &zone.state, at_millis, under_way)
        .map_err(api_error::too_many_calls)
}

/// Answers calls whose deadline has passed.
pub(crate) fn expire_calls(
    zone: &mut Zone,
    adoptions: &mut PendingAttaches,
    now: Now,
    out: &mut Vec<MemberOutput>,
) {
    let Some(lead) = &mut zone.lead else { return };
    for call in lead.pending.take_late_calls(now.time) {
        refuse(call, api_error::deadline(), out);
    }
    adoptions.expire_attachments(zone, now, out);
}

/// The reply to a call.
pub(crate) fn answered(call: CallId, reply: MemberReply, revision: v1::Revision) -> MemberOutput {
    let reply = reply.at_revision(revision);
    MemberOutput::Answer { call, result: Box::new(Ok(reply)) }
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
