//! `SetWitness`, and how a witness leaves the work to other members. It is often a weak machine, or far away.

use crate::errors;
use crate::methods::Reply;
use crate::step::{CallStep, commit_unless_done};
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use std::time::Duration;

/// A witness that was elected leads this long first: the failovers and the incident that its election was about must
/// not wait for another one. That also bounds how often leadership moves while a host keeps failing.
const LEADS_FOR: Duration = Duration::from_secs(15);

pub(crate) fn set_witness(
    zone: &Zone,
    now: Now,
    request: &v1::SetWitnessRequest,
) -> Result<CallStep, ApiError> {
    let (member, is_witness) = (request.member, request.witness);
    if !zone.members().addresses.contains_key(&member) {
        return Err(errors::refusal(&CommandRefusal::UnknownMember(member), None));
    }
    let reply = Reply::SetWitness(v1::SetWitnessResponse::default());
    let action = ZoneAction::SetWitness { member, is_witness };
    commit_unless_done(zone, now, action, reply, request.dry_run)
}

/// Hands leadership to an ordinary member that has the whole log, if this leader is a witness. It waits while chunks
/// are stuck, because a new leader would not know for how long they have been.
pub(crate) fn leave_leadership_to_others(zone: &Zone, now: Now) {
    let may_leave = |lead: &Leadership| {
        now.time.since(lead.seen.leads_since()) >= LEADS_FOR && lead.seen.stuck().next().is_none()
    };
    if !zone.state.is_witness(zone.member_id()) || !zone.lead.as_ref().is_some_and(may_leave) {
        return;
    }
    let is_fit = |one: &v1::Member| {
        one.role() == v1::MemberRole::Voter
            && one.reachable
            && !one.witness
            && one.forgetful.is_empty()
            && one.matched_index >= zone.applied.0
    };
    if let Some(successor) = zone.member_views().into_iter().find(is_fit) {
        zone.raft.transfer_to(successor.id);
    }
}

/// Whether this is the snapshot worker of a witness.
pub(crate) fn is_worker_of_witness(zone: &Zone, worker: &str) -> bool {
    let member = worker.strip_prefix("member-").and_then(|id| id.parse().ok());
    member.is_some_and(|member| zone.state.is_witness(member))
}
