//! Control-plane membership: adding, removing, joining and losing members, and their addresses.
//!
//! A membership change is one log entry that updates both Raft's configuration and the committed state, so the two
//! never disagree. A new member is a learner until it has caught up; the Raft driver then promotes it to voter. A
//! leader that is to be removed transfers leadership first.

use crate::calls::cluster::addresses::check;
use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, PlannedMemberChange, token};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::{ZoneAction, ZoneCommand};
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::v1;
use ashlar_types::Time;
use ashlar_zone_raft::{ChangeError, ProposeError};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum members, including learners: five voters, and one or two being replaced.
const MEMBERS_MAX: usize = 7;
/// How long after its reported loss a member must be heard from to count as recovered: several election timeouts.
const FOUND_AFTER: Duration = Duration::from_secs(5);
/// Approximate duration of a membership change: one entry, or an election.
const CHANGE_WAIT: Duration = Duration::from_millis(500);

/// Members that lost their store, with the time at which this leader learned of it.
#[derive(Debug, Default)]
pub(crate) struct LostMembers(BTreeMap<u64, Time>);

/// The member that took the call retries it until the new leader answers.
pub(crate) fn transfer_leader(
    zone: &Zone,
    request: &v1::TransferLeaderRequest,
) -> Result<CallStep, ApiError> {
    let to = request.member;
    let Some(member) = zone.member_views_as_leader()?.into_iter().find(|member| member.id == to)
    else {
        return Err(errors::refusal(&CommandRefusal::UnknownMember(to), None));
    };
    if to != zone.member_id() && (!member.reachable || member.role() == v1::MemberRole::Learner) {
        let text = format!("member {to} cannot lead: it is unreachable, or does not vote yet");
        return Err(ApiError::new(Reason::IncorrectState, text));
    }
    if to == zone.member_id() || request.dry_run {
        return Ok(CallStep::Done(Reply::TransferLeader(v1::TransferLeaderResponse::default())));
    }
    zone.raft.transfer_to(to);
    let text = format!("member {to} has not taken over yet; try again");
    Err(ApiError::new(Reason::NoQuorum, text).retry_after(CHANGE_WAIT))
}

/// The voters with their addresses, for the first change of members.
fn before(zone: &Zone) -> Vec<(u64, String)> {
    let raft = zone.raft.status();
    let addresses = zone.options.addresses.iter().map(|(id, at)| (*id, at.clone()));
    addresses.filter(|(id, _)| raft.voters.contains(id)).collect()
}

pub(crate) fn list_members(zone: &Zone) -> Result<CallStep, ApiError> {
    let raft = zone.raft.status();
    let reply = v1::ListMembersResponse {
        zone: zone.options.zone.to_string(),
        leader: raft.leader.unwrap_or(0),
        last_index: raft.last,
        members: zone.member_views(),
        revision: None,
    };
    Ok(CallStep::Done(Reply::ListMembers(reply)))
}

pub(crate) fn add_member(
    zone: &Zone,
    request: &v1::AddMemberRequest,
) -> Result<CallStep, ApiError> {
    let address = &request.address;
    let token = token(&request.client_token, TokenNumber::AddMember, &[address.as_bytes()])?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(added(zone, &answer, false)));
    }
    check("address", address)?;
    let known = zone.members().addresses;
    if let Some((id, _)) = known.iter().find(|(_, at)| *at == address) {
        let text = format!("member {id} has the address {address}; remove it first");
        return Err(ApiError::new(Reason::MemberExists, text).with("member", id.to_string()));
    }
    if known.len() >= MEMBERS_MAX {
        let text = format!(
            "a control plane has at most {MEMBERS_MAX} members, including learners; remove one \
             first"
        );
        return Err(ApiError::new(Reason::MemberLimitExceeded, text));
    }
    // Once it has other members, this one could not be rescued again to name more lost nodes.
    if zone.state.unsettled().len() > 0 {
        let text = "chunks are waiting for replica reports after a control plane rescue; see \
                    `ashlar status`";
        return Err(ErrorReason::RescuePending.error(text).retry_after(CHANGE_WAIT));
    }
    if request.dry_run {
        let answer = CommandResult::Member { member: 0, address: address.clone() };
        return Ok(CallStep::Done(added(zone, &answer, true)));
    }
    let planned = PlannedMemberChange::Add { token, address: address.clone() };
    Ok(CallStep::change_members(planned, |zone, _now, answer| added(zone, &answer, false)))
}

pub(crate) fn remove_member(
    zone: &Zone,
    now: Now,
    request: &v1::RemoveMemberRequest,
) -> Result<CallStep, ApiError> {
    let (member, force) = (request.member, request.force);
    let parameters: &[&[u8]] = &[&member.to_le_bytes(), &[u8::from(force)]];
    let token = token(&request.client_token, TokenNumber::RemoveMember, parameters)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(removed(&answer, false)));
    }
    if zone.state.is_removed(member) {
        return Err(errors::refusal(&CommandRefusal::RemovedMember(member), None));
    }
    match zone.raft.check_remove(member, force) {
        Err(ChangeError::Leads(_)) if request.dry_run => {}
        other => other.map_err(|error| refused_change(zone, now, &error))?,
    }
    if request.dry_run {
        let address = zone.members().addresses.remove(&member).unwrap_or_default();
        return Ok(CallStep::Done(removed(&CommandResult::Member { member, address }, true)));
    }
    let planned = PlannedMemberChange::Remove { token, member, force };
    Ok(CallStep::change_members(planned, |_zone, _now, answer| removed(&answer, false)))
}

/// Proposes a membership change to Raft. Returns the index that it will have if it commits.
pub(crate) fn propose_members(
    zone: &Zone,
    now: Now,
    planned: PlannedMemberChange,
) -> Result<u64, ApiError> {
    let before = before(zone);
    let at_millis = zone.command_millis(now);
    let command = |action: ZoneAction| ZoneCommand { at_millis, action }.encode();
    let proposed = match planned {
        PlannedMemberChange::Add { token, address } => zone.raft.propose_add(|member| {
            command(ZoneAction::AddMember { token, member, address, before })
        }),
        PlannedMemberChange::Remove { token, member, force } => {
            let data = command(ZoneAction::RemoveMember { token, member, before });
            zone.raft.propose_remove(member, force, data)
        }
    };
    proposed.map_err(|error| refused_change(zone, now, &error))
}

fn refused_change(zone: &Zone, now: Now, error: &ChangeError) -> ApiError {
    let text = error.to_string();
    match error {
        ChangeError::Propose(ProposeError::NotLeader) => zone.not_leader(),
        ChangeError::Propose(ProposeError::Busy | ProposeError::TooLong(_)) => {
            api_error::throttled(&text)
        }
        ChangeError::Pending => {
            ApiError::new(Reason::MemberChangePending, text).retry_after(CHANGE_WAIT)
        }
        ChangeError::Unknown(id) => errors::refusal(&CommandRefusal::UnknownMember(*id), None),
        ChangeError::Leads(_) if zone.raft.hand_over() => {
            // The same error as without a leader: a member that forwards the call tries the
            // next leader.
            let text = format!("{text}; it is transferring leadership");
            ApiError::new(Reason::NoQuorum, text).retry_after(CHANGE_WAIT)
        }
        ChangeError::Leads(_) | ChangeError::NoMajority { .. } if zone.expects_voters(now) => {
            let text = format!("{text}; others may reconnect shortly");
            ApiError::new(Reason::NoQuorum, text).retry_after(CHANGE_WAIT)
        }
        ChangeError::Leads(id) => {
            let text = format!("member {id} is the leader, and no other member is reachable");
            ApiError::new(Reason::QuorumAtRisk, text)
        }
        ChangeError::Last(_) => ApiError::new(Reason::QuorumAtRisk, text),
        ChangeError::NoMajority { .. } => {
            let text = format!("{text}; bring the others back online first, or use force");
            ApiError::new(Reason::QuorumAtRisk, text)
        }
    }
}

/// An added member asks whether it may start with an empty store.
pub(crate) fn join_member(
    zone: &Zone,
    request: &v1::JoinMemberRequest,
) -> Result<CallStep, ApiError> {
    check_zone(zone, &request.zone)?;
    let store = u128::from_str_radix(&request.store, 16).unwrap_or(0);
    if store == 0 {
        return Err(api_error::invalid("store", "32 hexadecimal digits, not all 0"));
    }
    let member = request.member;
    if zone.state.members().next().is_none() && zone.options.addresses.contains_key(&member) {
        return Err(errors::refusal(&CommandRefusal::MemberRan(member), None));
    }
    zone.state.check_start(member, store).map_err(|error| errors::refusal(&error, None))?;
    let action = ZoneAction::StartMember { member, store };
    Ok(CallStep::commit(action, move |zone, _now, _done| joined(zone, member)))
}

/// A member reports that it lost its store.
pub(crate) fn report_lost_member(
    zone: &Zone,
    request: &v1::ReportLostMemberRequest,
) -> Result<CallStep, ApiError> {
    check_zone(zone, &request.zone)?;
    let member = request.member;
    if !zone.members().addresses.contains_key(&member) {
        let removed = zone.state.is_removed(member);
        let refusal =
            if removed { CommandRefusal::RemovedMember } else { CommandRefusal::UnknownMember };
        return Err(errors::refusal(&refusal(member), None));
    }
    let cause = if request.cause.is_empty() { "its store is lost" } else { &request.cause };
    if zone.state.member(member).is_some_and(|record| record.lost == *cause) {
        return Ok(CallStep::Done(reported()));
    }
    let action = ZoneAction::NoteLost { member, cause: cause.into(), before: before(zone) };
    Ok(CallStep::commit(action, |_zone, _now, _done| reported()))
}

impl LostMembers {
    /// A member that was reported lost and is heard from again has found its store intact after
    /// all. Being heard from before the loss does not count.
    pub(crate) fn note_lost_member_returned(&mut self, zone: &mut Zone, now: Now) -> bool {
        let lost = |id: &u64| zone.state.member(*id).is_some_and(|record| !record.lost.is_empty());
        self.0.retain(|id, _| lost(id));
        for record in zone.state.members().filter(|record| !record.lost.is_empty()) {
            self.0.entry(record.member).or_insert(now.time);
        }
        if self.0.is_empty() {
            return false;
        }
        let raft = zone.raft.status();
        let heard = |id: &u64| raft.members.get(id).is_some_and(|(_, heard)| *heard);
        let again =
            |(id, since): &(&u64, &mut Time)| now.time.since(**since) >= FOUND_AFTER && heard(id);
        let Some((member, since)) = self.0.iter_mut().find(again) else { return false };
        let member = *member;
        // If the proposal is dropped, it is retried after the same delay.
        *since = now.time;
        let action = ZoneAction::NoteLost { member, cause: String::new(), before: Vec::new() };
        zone.propose(now, action).is_ok()
    }
}

fn check_zone(zone: &Zone, zone_id: &str) -> Result<(), ApiError> {
    let ours = zone.options.zone.to_string();
    if zone_id == ours {
        return Ok(());
    }
    let text = format!("this is a member of zone {ours}, not of {zone_id:?}");
    Err(ApiError::new(Reason::UnknownZone, text).with("zone", zone_id))
}

fn added(zone: &Zone, answer: &CommandResult, dry_run: bool) -> Reply {
    let (member, address) = named(answer);
    let others = zone.members().addresses.into_iter().filter(|(id, _)| *id != member);
    let join = others.map(|(_, address)| address).collect();
    Reply::AddMember(v1::AddMemberResponse { member, address, join, dry_run, revision: None })
}

fn joined(zone: &Zone, member: u64) -> Reply {
    let address = zone.members().addresses.remove(&member).unwrap_or_default();
    Reply::JoinMember(v1::JoinMemberResponse { address, revision: None })
}

fn reported() -> Reply {
    Reply::ReportLostMember(v1::ReportLostMemberResponse::default())
}

fn removed(answer: &CommandResult, dry_run: bool) -> Reply {
    let (member, address) = named(answer);
    Reply::RemoveMember(v1::RemoveMemberResponse { member, address, dry_run, revision: None })
}

fn named(answer: &CommandResult) -> (u64, String) {
    match answer {
        CommandResult::Member { member, address } => (*member, address.clone()),
        other => unreachable!("unexpected result of a membership change: {other:?}"),
    }
}
