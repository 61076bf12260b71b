//! The disks of one member are put back to a snapshot taken earlier in the run.
//!
//! The member has then forgotten votes and entries, which Raft survives only beside a current majority. So it is restored
//! while the other two have every entry. The zone must break no rule, and the member must catch up.
//!
//! A restored majority is not simulated. Nodes expose it by a stamp that their shells keep, not their cores.

use crate::control::member::{MEMBERS, MemberImage};
use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::Member;
use ashlar_zone_raft::RaftStatus;
use std::time::Duration;

/// Longest time between two steps, and longest downtime.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Time in which the member catches up in a zone without faults.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(10);
/// What the member and its leader log, if that leader has counted on the forgotten entries.
const LINES: [&str; 2] = ["Raft log entries were lost", "a member lost acknowledged log entries"];

/// The restored member of a run.
#[derive(Debug, Default)]
pub(crate) enum MemberRestore {
    #[default]
    NotBegun,
    /// The snapshot is taken. Its log ends at `last`.
    Taken {
        member: u64,
        last: u64,
        image: MemberImage,
    },
    Done {
        member: u64,
    },
}

impl World {
    /// Takes the snapshot, or restores it once the member has entries to forget that the others have too.
    pub(crate) fn continue_member_restore(&mut self) {
        let wait = self.draw_fault_time(WAIT_MAX);
        match self.member_restore {
            MemberRestore::NotBegun => {
                let member = self.any_member();
                self.take_member_image(member);
            }
            MemberRestore::Taken { member, last, .. } if self.may_forget(member, last) => {
                return self.restore_member(wait);
            }
            MemberRestore::Taken { .. } => {}
            MemberRestore::Done { .. } => return,
        }
        self.schedule_in(wait, SimEvent::Fault(SimFault::RestoreMember));
    }

    fn member_process(&self, member: u64) -> Option<&Member> {
        self.control.members().find(|(id, _)| *id == member)?.1.process()
    }

    /// A member that is still joining has nothing to start from.
    fn take_member_image(&mut self, member: u64) {
        let status = self.member_process(member).map(Member::raft_status);
        let Some(status) = status.filter(|status| status.voters.contains(&member)) else { return };
        let image = self.control.member_mut(member).image(&mut self.fault_rng);
        self.member_restore = MemberRestore::Taken { member, last: status.last, image };
        self.journal.remark(self.now, &format!("a snapshot of member {member} is taken"));
    }

    /// Whether all members follow one leader and have committed the same log, which has grown beyond `last`. No election
    /// or commit then rests on this member alone.
    fn may_forget(&self, member: u64, last: u64) -> bool {
        let running = self.control.ids().into_iter().filter_map(|id| self.member_process(id));
        let all: Vec<RaftStatus> = running.map(Member::raft_status).collect();
        let Some(own) = all.iter().find(|status| status.id == member) else { return false };
        let agrees = |other: &RaftStatus| {
            (other.term, other.leader, other.last, other.committed)
                == (own.term, own.leader, own.last, own.last)
        };
        self.control.replacements.are_done()
            && all.len() as u64 == MEMBERS
            && own.leader.is_some()
            && own.last > last
            && all.iter().all(agrees)
    }

    fn restore_member(&mut self, away: Duration) {
        let taken = core::mem::take(&mut self.member_restore);
        let MemberRestore::Taken { member, image, .. } = taken else {
            unreachable!("there is no snapshot of a member")
        };
        self.member_restore = MemberRestore::Done { member };
        self.tally.count_injection(FaultKind::RestoreMember.name());
        self.journal.remark(self.now, &format!("injected: member {member} is restored"));
        self.lines_allowed.extend(LINES.map(str::to_owned));
        self.inject_and_log(SimFault::CrashMember { member, away });
        self.control.member_mut(member).restore(image);
    }

    /// Checks that the restored member has all that is applied by now, unless it was replaced.
    pub(crate) fn check_restored_member(&mut self) {
        let MemberRestore::Done { member } = self.member_restore else { return };
        if !self.checker.violations.is_empty() || self.control.replacements.is_lost(member) {
            return;
        }
        let applied = self.control.applied();
        let has_caught_up = |world: &Self| {
            world.member_process(member).is_some_and(|process| process.applied_index() >= applied)
        };
        self.run_until(self.now + CAUGHT_UP_WITHIN, has_caught_up);
        if !has_caught_up(self) {
            self.checker.violated(self.now, "a restored member lags", self.control.describe());
        } else if let Some(detail) = self.members_differ() {
            self.checker.violated(self.now, "members differ", detail);
        }
        let leader = self.control.leader().and_then(|leader| self.member_process(leader));
        if leader.is_some_and(|leader| leader.raft_status().lost_log.contains(&member)) {
            self.tally.note("restored members that the leader names");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::tests::with_busy_zone;
    use ashlar_types::NodeId;

    #[test]
    fn a_restored_follower_is_named_by_its_leader_and_a_restored_leader_catches_up() {
        for is_leader in [false, true] {
            let tally = with_busy_zone(1, |world, options| {
                let leader = world.control.leader().unwrap();
                let member = if is_leader { leader } else { world.control.after(leader) };
                world.take_member_image(member);
                // The node's removal and promotion are entries to forget.
                world.inject(SimFault::Crash { node: NodeId(1), away: WAIT_MAX });
                world.run_for(WAIT_MAX);
                world.continue_member_restore();
                world.run_for(2 * WAIT_MAX);
                world.end_all_faults();
                world.end_healed(options);
            });
            assert_eq!(tally.of(FaultKind::RestoreMember.name()), 1);
            assert_eq!(tally.of("restored members that the leader names"), u64::from(!is_leader));
        }
    }
}
