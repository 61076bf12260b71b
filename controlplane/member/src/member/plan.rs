//! The leader's turn: the plan, and the periodic work of every feature, in a fixed order.

use crate::calls::capacity::reservations::reservation_step;
use crate::calls::cluster::maintenance::expired_maintenance;
use crate::calls::cluster::witness::leave_leadership_to_others;
use crate::calls::operations::workers::due_operation_actions;
use crate::member::Member;
use crate::messages::MemberOutput;
use crate::planner::abandon_replaced_stores;
use crate::time::Now;
use crate::zone::leadership::leading;
use ashlar_controlplane_core::plan::copies::second_step;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::{describe, liveness, place};
use ashlar_types::{ChunkId, ReplicaId};

/// How far the zone's clock may lag before an entry is committed just to advance it. Token expiry depends on it, and
/// the next leader continues from it.
const CLOCK_BEHIND_MAX_MILLIS: u64 = 60 * 60 * 1_000;

impl Member {
    /// Makes a plan if one is due and proposes it to Raft. True if something was proposed.
    pub(super) fn plan_and_propose(&mut self, now: Now, out: &mut Vec<MemberOutput>) -> bool {
        if !self.zone.is_serving() {
            return false;
        }
        self.leading.outages.on_serving(&self.zone.state);
        if !self
            .zone
            .lead
            .as_ref()
            .is_some_and(|lead| self.leading.planner.is_plan_due(now.time, lead))
        {
            return false;
        }
        let found = self.leading.lost_members.note_lost_member_returned(&mut self.zone, now);
        let (plan, has_elected) = self.leading.planner.make_plan(
            &mut self.zone,
            &mut self.leading.streams,
            now,
            self.limits_searches,
            out,
        );
        self.run_periodic_checks(now);
        let settled = self.leading.settling.continue_settling(
            &mut self.zone,
            &self.leading.streams,
            now,
            out,
        );
        let expired = self.leading.load.propose_throttle_expiry(&mut self.zone, now)
            | self.supervise_operations(now)
            | self.propose_follow_ups(now);
        (self.leading.planner.execute(&mut self.zone, now, plan, self.initial_level)
            | self.leading.leader_events.propose_events(&mut self.zone, now)
            | self.leading.incidents.propose_incidents(&mut self.zone, now))
            || found
            || settled
            || has_elected
            || expired
    }

    /// Ends expired maintenances, continues changes of replicas and reservations, and records usage. True if something was proposed.
    fn propose_follow_ups(&mut self, now: Now) -> bool {
        let lead = leading(&mut self.zone.lead);
        if !self.leading.planner.begin_follow_ups(now.time) {
            return false;
        }
        let step = second_step(&self.zone.state, &lead.seen)
            .map(|(volume, change)| ZoneAction::ModifyVolume { token: None, volume, change });
        let labels = self.leading.streams.late_labels(&self.zone.state);
        let capacities = place::absent::capacities_to_record(&self.zone.state, &lead.seen);
        let has_maintenance = self.zone.state.maintenances().next().is_some();
        let end = has_maintenance
            .then(|| self.zone.command_millis(now))
            .and_then(|at_millis| expired_maintenance(&self.zone, at_millis));
        let capacity = [
            reservation_step(&self.zone, &self.leading.capacity_watch, now),
            self.leading.capacity_watch.usage_step(&self.zone, now),
        ];
        step.into_iter()
            .chain(end)
            .chain(labels)
            .chain(capacities)
            .chain(self.crashes.crashes_to_record(&self.zone))
            .chain(
                capacity
                    .into_iter()
                    .flatten()
                    .map(|change| ZoneAction::Configure { token: None, change }),
            )
            .filter(|action| self.zone.propose(now, action.clone()).is_ok())
            .count()
            > 0
    }

    /// Periodic checks of the whole zone.
    fn run_periodic_checks(&mut self, now: Now) {
        let clock_millis = self.zone.command_millis(now);
        let is_behind =
            clock_millis.saturating_sub(self.zone.state.clock_millis()) >= CLOCK_BEHIND_MAX_MILLIS;
        let lead = leading(&mut self.zone.lead);
        if self.leading.planner.begin_scan(now.time) {
            let verdicts = liveness::evaluate_nodes(now.time, &self.zone.state, &lead.seen);
            let stuck = describe::stuck_chunks(&self.zone.state, &lead.seen, &verdicts);
            lead.seen.note_stuck(now.time, &stuck);
            self.leading.client_reports.forget_silent(now.time);
            lead.seen.hosts.forget_silent(now.time);
            self.leading.heard_readers.forget_silent(now.time);
            self.leading.standbys.forget_silent(now.time);
            self.leading.capacity_watch.forget_ended_copies(now.time, &self.zone.state, &lead.seen);
            let is_awaited = |(chunk, replica): &(ChunkId, ReplicaId)| {
                self.zone.state.has_erase_order(*chunk, *replica)
                    && !self.zone.state.is_store_gone(*replica)
            };
            self.leading.erasing.update(now.time, is_awaited, self.zone.state.awaited_erasures());
            self.leading.leader_events.detect_events(&self.zone, &mut self.watched, now, &verdicts);
            self.leading.incidents.look_for_incidents(
                &self.zone,
                &mut self.leading.leader_events,
                &mut self.leading.outages,
                &mut self.watched,
                now,
                &verdicts,
            );
        }
        if self.leading.planner.begin_repetition(now.time) {
            self.leading.streams.repeat_erasures(&self.zone.state);
            if is_behind {
                // Only advances the clock. If the proposal is dropped, it is retried soon.
                self.zone.propose(now, ZoneAction::MarkReady { volumes: Vec::new() }).ok();
            }
            abandon_replaced_stores(&mut self.zone, now);
            leave_leadership_to_others(&self.zone, now);
        }
    }

    /// Takes steps away from workers that are overdue, starts what schedules ask for, and empties the recycle bin. True
    /// if it proposed anything.
    fn supervise_operations(&mut self, now: Now) -> bool {
        let lead = leading(&mut self.zone.lead);
        if !lead.workers.is_check_due(now.time) {
            return false;
        }
        // Only a node can tell that this state was put back in time, with timers that were stopped since.
        let is_confirmed = lead.seen.is_grace_period_over(now.time)
            && self.leading.streams.active_nodes().next().is_some();
        let actions = due_operation_actions(&mut self.zone, now, is_confirmed);
        let has_taken = is_confirmed
            && self.leading.local_runs.run_local_schedules(
                &mut self.zone,
                &self.leading.capacity_watch,
                now,
            );
        actions.into_iter().filter_map(|action| self.zone.propose(now, action).ok()).count() > 0
            || has_taken
    }
}
