//! Online replacement of members: a member's disk is lost, the member is removed, and a new one is added under the
//! number that the zone assigns.
//!
//! Like an operator's command, each step is a call that is retried with the same client token until it is answered.
//! Members are reached by address: as in reality, a process cannot send to an address that it does not know.

use crate::control::ControlPlaneEvent;
use crate::control::member::SimMember;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{MemberAddresses, MemberInput, Reply, Request};
use ashlar_proto::v1;
use ashlar_types::ZoneId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay between two calls.
const NEXT_CALL: Duration = Duration::from_millis(300);

/// Address of one of the zone's initial members.
pub(crate) fn address(member: u64) -> String {
    format!("127.3.1.{member}:1")
}

fn added_address(turn: usize) -> String {
    format!("127.3.2.{}:1", turn + 1)
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplacementPhase {
    Remove,
    Add,
    Join(u64),
    /// The new member runs and does not vote yet.
    Filled(u64),
    Done,
}

#[derive(Debug)]
struct Replacement {
    old: u64,
    phase: ReplacementPhase,
}

/// Members that were lost or added.
#[derive(Debug, Default)]
pub(crate) struct Replacements {
    list: Vec<Replacement>,
    /// Numbers of the added members by address.
    added: BTreeMap<String, u64>,
    /// The members that each member can send to.
    ways: BTreeMap<u64, MemberAddresses>,
    /// Lost members that are not replaced.
    lost: BTreeSet<u64>,
}

impl Replacements {
    /// Whether a member's disk is lost. It never comes back.
    pub(crate) fn is_lost(&self, member: u64) -> bool {
        self.lost.contains(&member) || self.list.iter().any(|one| one.old == member)
    }

    /// A member is lost with its disk, and without a majority it cannot be removed.
    pub(crate) fn lose(&mut self, member: u64) {
        self.lost.insert(member);
    }

    /// Whether every lost member was replaced, and the new ones vote.
    pub(crate) fn are_done(&self) -> bool {
        self.list.iter().all(|one| one.phase == ReplacementPhase::Done)
    }

    /// The running member that was added last.
    pub(crate) fn newcomer(&self) -> Option<u64> {
        self.list.iter().rev().find_map(|one| match one.phase {
            ReplacementPhase::Filled(member) => Some(member),
            ReplacementPhase::Remove
            | ReplacementPhase::Add
            | ReplacementPhase::Join(_)
            | ReplacementPhase::Done => None,
        })
    }

    /// The member with this address.
    pub(crate) fn number_at(&self, address: &str) -> Option<u64> {
        let first = || address.strip_prefix("127.3.1.")?.strip_suffix(":1")?.parse().ok();
        self.added.get(address).copied().or_else(first)
    }

    pub(crate) fn set_ways(&mut self, member: u64, members: MemberAddresses) {
        self.ways.insert(member, members);
    }

    pub(crate) fn can_send(&self, from: u64, to: u64) -> bool {
        self.ways.get(&from).is_some_and(|members| members.addresses.contains_key(&to))
    }

    /// The address that a member sends with its messages, for members that may not know it.
    pub(crate) fn introduction(&self, member: u64) -> Option<MemberInput> {
        if self.list.is_empty() {
            return None;
        }
        let address = self.ways.get(&member)?.addresses.get(&member)?.clone();
        Some(MemberInput::PeerAt { peer: member, address })
    }

    /// A member votes. True if it was added and did not vote before.
    pub(crate) fn votes(&mut self, member: u64) -> bool {
        let filled = self.list.iter_mut().find(|one| one.phase == ReplacementPhase::Filled(member));
        filled.map(|one| one.phase = ReplacementPhase::Done).is_some()
    }
}

impl World {
    /// Whether a member's disk may be permanently lost. Committed entries are on two of three members, so there must be
    /// three again before the next loss.
    pub(crate) fn may_replace(&self) -> bool {
        !self.lost.is_drawn() && self.control.replacements.are_done()
    }

    /// Loses a member's disk and begins to replace the member.
    pub(crate) fn replace_member(&mut self, old: u64) {
        self.crash_member(old);
        let turn = self.control.replacements.list.len();
        self.control.replacements.list.push(Replacement { old, phase: ReplacementPhase::Remove });
        self.schedule_in(NEXT_CALL, SimEvent::Control(ControlPlaneEvent::Replace { turn }));
    }

    /// Makes the next call of a replacement.
    pub(crate) fn continue_replacing(&mut self, turn: usize) {
        let Some(one) = self.control.replacements.list.get(turn) else { return };
        let token = |what: &str| format!("replace-{turn}-{what}");
        let request = match one.phase {
            ReplacementPhase::Remove => Request::RemoveMember(v1::RemoveMemberRequest {
                member: one.old,
                client_token: token("remove"),
                ..Default::default()
            }),
            ReplacementPhase::Add => Request::AddMember(v1::AddMemberRequest {
                address: added_address(turn),
                client_token: token("add"),
                ..Default::default()
            }),
            ReplacementPhase::Join(member) => Request::JoinMember(v1::JoinMemberRequest {
                zone: self.control.zone().to_string(),
                member,
                store: format!("{member:032x}"),
            }),
            ReplacementPhase::Filled(_) | ReplacementPhase::Done => return,
        };
        self.control.find_leader();
        self.ask(request);
    }

    /// The replacement that a call belongs to.
    fn turn_of(&self, request: &Request) -> Option<usize> {
        let of_token =
            |token: &str| token.strip_prefix("replace-")?.split('-').next()?.parse().ok();
        match request {
            Request::RemoveMember(request) => of_token(&request.client_token),
            Request::AddMember(request) => of_token(&request.client_token),
            Request::JoinMember(request) => {
                let joins = ReplacementPhase::Join(request.member);
                self.control.replacements.list.iter().position(|one| one.phase == joins)
            }
            _of_the_client => None,
        }
    }

    /// Handles the answer to a call, or its timeout. True if the call was part of a replacement.
    pub(crate) fn replacement_answered(
        &mut self,
        request: &Request,
        reply: Option<&Reply>,
    ) -> bool {
        let ours = matches!(
            request,
            Request::RemoveMember(_) | Request::AddMember(_) | Request::JoinMember(_)
        );
        let Some(turn) = self.turn_of(request) else { return ours };
        let zone = self.control.zone();
        let Some(one) = self.control.replacements.list.get_mut(turn) else { return ours };
        match (one.phase, reply) {
            (ReplacementPhase::Remove, Some(Reply::RemoveMember(_))) => {
                one.phase = ReplacementPhase::Add
            }
            (ReplacementPhase::Add, Some(Reply::AddMember(added))) => {
                one.phase = ReplacementPhase::Join(added.member);
                let (number, address) = (added.member, added.address.clone());
                self.control.replacements.added.insert(address, number);
            }
            (ReplacementPhase::Join(member), Some(Reply::JoinMember(_))) => {
                one.phase = ReplacementPhase::Filled(member);
                self.start_added(member, zone);
            }
            _no_answer_yet => {}
        }
        self.schedule_in(NEXT_CALL, SimEvent::Control(ControlPlaneEvent::Replace { turn }));
        true
    }

    fn start_added(&mut self, member: u64, zone: ZoneId) {
        self.control.insert_member(SimMember::added(zone, member));
        self.schedule_in(Duration::ZERO, SimEvent::Control(ControlPlaneEvent::Start { member }));
    }
}
