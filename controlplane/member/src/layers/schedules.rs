//! Takes the local snapshots that schedules are owed (`controlplane/core/src/state/schedule/local.rs`).
//!
//! An attempt goes the way of a call's: its `Begin` is committed, the rounds run, and its `Commit` is proposed. Nobody
//! learns whether that was applied. The snapshot is simply owed until the records have it, and is tried again.

use crate::calls::capacity::overcommit::check_room_to_freeze;
use crate::calls::capacity::quotas::check_snapshot_quota;
use crate::calls::capacity::usage::CapacityWatch;
use crate::layers::snapshots::check_attempt;
use crate::reports::layers::{LayerCaller, OwedKey};
use crate::step::layer_error;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use ashlar_controlplane_core::plan::layers::LayerAttempt;
use ashlar_controlplane_core::state::layers::{LayerChange, LayerRefusal};
use ashlar_proto::reason::ApiError;
use ashlar_types::VolumeId;
use std::collections::BTreeSet;

/// Most attempts that schedules begin in one look, and that wait for their `Begin`. Each pauses writes for a moment.
const ATTEMPTS_MAX: usize = 8;

/// The attempts that the leader has begun for schedules.
#[derive(Debug, Default)]
pub(crate) struct LocalRuns {
    /// Attempts whose `Begin` is in the log, with its index.
    proposed: Vec<(u64, OwedKey, LayerAttempt)>,
}

impl LocalRuns {
    /// Begins and ends the runs of schedules, and attempts the snapshots that they are owed. True if it has proposed
    /// anything.
    pub(crate) fn run_local_schedules(
        &mut self,
        zone: &mut Zone,
        capacity_watch: &CapacityWatch,
        now: Now,
    ) -> bool {
        let (at_millis, state) = (zone.command_millis(now), &zone.state);
        let (mut actions, mut owed) = (Vec::new(), Vec::new());
        for schedule in state.schedules().filter(|one| one.is_local && !state.is_on_hold()) {
            actions.extend(state.local_run_action(schedule, at_millis));
            let sets = state.owed_snapshots(schedule).into_iter();
            owed.extend(sets.filter_map(|set| Some(((schedule.name.clone(), *set.first()?), set))));
        }
        let keys: BTreeSet<_> = owed.iter().map(|(key, _)| key).collect();
        leading(&mut zone.lead).owed_snapshots.keep_only(&keys);
        let mut has_proposed = false;
        for action in actions {
            has_proposed |= zone.propose(now, action).is_ok();
        }
        let mut begun = self.proposed.len();
        for (key, volumes) in owed {
            if begun < ATTEMPTS_MAX && self.is_attempt_due(zone, now, &key, &volumes) {
                let outcome = self.propose_scheduled(zone, capacity_watch, now, &key, volumes);
                (begun, has_proposed) = (begun + 1, has_proposed || outcome.is_ok());
                leading(&mut zone.lead).owed_snapshots.on_attempt(now.time, key, outcome);
            }
        }
        has_proposed
    }

    fn is_attempt_due(&self, zone: &Zone, now: Now, key: &OwedKey, volumes: &[VolumeId]) -> bool {
        let Some(lead) = &zone.lead else { return false };
        let is_taken = |id: &VolumeId| {
            lead.layers.is_busy(*id)
                || self.proposed.iter().any(|(.., other)| other.volumes.contains(id))
        };
        lead.owed_snapshots.may_retry(now.time, key) && !volumes.iter().any(is_taken)
    }

    /// Proposes the `Begin` of a snapshot.
    fn propose_scheduled(
        &mut self,
        zone: &mut Zone,
        capacity_watch: &CapacityWatch,
        now: Now,
        key: &OwedKey,
        volumes: Vec<VolumeId>,
    ) -> Result<(), ApiError> {
        let (schedule, _) = key;
        check_snapshot_quota(zone, capacity_watch, &volumes, schedule)?;
        let change = LayerChange { schedule: schedule.clone(), ..Default::default() };
        let mut attempt = LayerAttempt { token: None, volumes, change };
        let begin = check_attempt(zone, now, &mut attempt)?;
        check_room_to_freeze(zone, now, &attempt.volumes)?;
        let index = zone.propose(now, begin)?;
        self.proposed.push((index, key.clone(), attempt));
        Ok(())
    }

    /// Starts the rounds of the attempts whose `Begin` has been applied. Call it before the upkeep of layers, which
    /// would order the chunks to drop the new name.
    pub(super) fn begin_scheduled_rounds(&mut self, zone: &mut Zone, now: Now) {
        let (lead, state, applied) = (leading(&mut zone.lead), &zone.state, zone.applied.0);
        for (_, key, attempt) in self.proposed.extract_if(.., |(index, ..)| *index <= applied) {
            // The `Begin` may have been refused, or a call's attempt may have come between.
            let is_its_turn = |id: &VolumeId| {
                state.layers(*id).is_some_and(|layers| layers.last == attempt.change.number)
                    && !lead.layers.is_busy(*id)
            };
            if attempt.volumes.iter().all(is_its_turn) {
                lead.layers.begin(now.time, state, LayerCaller::Schedule(key), attempt);
            }
        }
    }
}

/// Records a snapshot whose rounds have succeeded.
pub(super) fn end_scheduled_rounds(
    zone: &mut Zone,
    now: Now,
    key: &OwedKey,
    outcome: Result<LayerAttempt, LayerRefusal>,
) {
    let proposed = outcome.map_err(layer_error).and_then(|attempt| {
        let volumes = attempt.volumes.clone();
        Ok((volumes, zone.propose(now, attempt.commit())?))
    });
    let lead = leading(&mut zone.lead);
    match proposed {
        Ok((volumes, index)) => {
            lead.layers.on_proposed(&volumes, index);
            lead.owed_snapshots.on_taken(key);
        }
        Err(error) => lead.owed_snapshots.on_failed(key, error),
    }
}
