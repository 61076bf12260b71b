//! Takes the local snapshots that schedules are owed (`controlplane/core/src/state/schedule/local.rs`).
//!
//! An attempt goes the way of a call's: its `Begin` is committed, the rounds run, and its `Commit` is proposed. Nobody
//! learns whether that was applied. The snapshot is simply owed until the records have it, and is tried again.

use super::{LayerCaller, refused};
use crate::leader::leading;
use crate::{Member, Now};
use ashlar_controlplane_core::plan::layers::LayerAttempt;
use ashlar_controlplane_core::state::layers::{LayerChange, LayerRefusal};
use ashlar_proto::reason::ApiError;
use ashlar_types::{Time, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Most attempts that schedules begin in one look, and that wait for their `Begin`. Each pauses writes for a moment.
const ATTEMPTS_MAX: usize = 8;
/// The first and the longest wait before the next attempt at the same volumes.
const RETRY_AFTER: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(60)];
/// Attempts from which a schedule shows its error. Fewer pass in an ordinary failover.
const FAILING_AFTER: u32 = 5;

/// The name of a schedule, and the first of the volumes that it takes at one moment.
pub(crate) type OwedKey = (String, VolumeId);

/// What the leader knows of the snapshots that schedules are owed.
#[derive(Debug, Default)]
pub(crate) struct LocalRuns {
    owed: BTreeMap<OwedKey, OwedSnapshot>,
    /// Attempts whose `Begin` is in the log, with its index.
    proposed: Vec<(u64, OwedKey, LayerAttempt)>,
}

#[derive(Debug, Default)]
struct OwedSnapshot {
    attempts: u32,
    retry_at: Time,
    /// Why the last attempt that failed did so.
    error: Option<String>,
}

impl Member {
    /// Begins and ends the runs of schedules, and attempts the snapshots that they are owed. True if it has proposed
    /// anything.
    pub(crate) fn run_local_schedules(&mut self, now: Now) -> bool {
        let (at_millis, state) = (self.command_millis(now), &self.state);
        let (mut actions, mut owed) = (Vec::new(), Vec::new());
        for schedule in state.schedules().filter(|one| one.is_local && !state.is_on_hold()) {
            actions.extend(state.local_run_action(schedule, at_millis));
            let sets = state.owed_snapshots(schedule).into_iter();
            owed.extend(sets.filter_map(|set| Some(((schedule.name.clone(), *set.first()?), set))));
        }
        let keys: BTreeSet<_> = owed.iter().map(|(key, _)| key).collect();
        leading(&mut self.lead).local_runs.owed.retain(|key, _| keys.contains(key));
        let mut has_proposed = false;
        for action in actions {
            has_proposed |= self.propose(now, action).is_ok();
        }
        let mut begun = leading(&mut self.lead).local_runs.proposed.len();
        for (key, volumes) in owed {
            if begun < ATTEMPTS_MAX && self.is_attempt_due(now, &key, &volumes) {
                let outcome = self.propose_scheduled(now, &key, volumes);
                (begun, has_proposed) = (begun + 1, has_proposed || outcome.is_ok());
                let known = leading(&mut self.lead).local_runs.owed.entry(key).or_default();
                let [first, longest] = RETRY_AFTER;
                known.retry_at = now.time + longest.min(first * (1 << known.attempts.min(16)));
                known.attempts = known.attempts.saturating_add(1);
                if let Err(error) = outcome {
                    known.error = Some(error.message);
                }
            }
        }
        has_proposed
    }

    fn is_attempt_due(&self, now: Now, key: &OwedKey, volumes: &[VolumeId]) -> bool {
        let Some(lead) = &self.lead else { return false };
        let is_taken = |id: &VolumeId| {
            lead.layers.is_busy(*id)
                || lead.local_runs.proposed.iter().any(|(.., other)| other.volumes.contains(id))
        };
        lead.local_runs.owed.get(key).is_none_or(|known| known.retry_at <= now.time)
            && !volumes.iter().any(is_taken)
    }

    /// Proposes the `Begin` of a snapshot.
    fn propose_scheduled(
        &mut self,
        now: Now,
        key: &OwedKey,
        volumes: Vec<VolumeId>,
    ) -> Result<(), ApiError> {
        let (schedule, _) = key;
        self.check_snapshot_quota(&volumes, schedule)?;
        let change = LayerChange { schedule: schedule.clone(), ..Default::default() };
        let mut attempt = LayerAttempt { token: None, volumes, change };
        let begin = self.check_attempt(now, &mut attempt)?;
        self.check_room_to_freeze(now, &attempt.volumes)?;
        let index = self.propose(now, begin)?;
        leading(&mut self.lead).local_runs.proposed.push((index, key.clone(), attempt));
        Ok(())
    }

    /// Starts the rounds of the attempts whose `Begin` has been applied. Call it before the upkeep of layers, which
    /// would order the chunks to drop the new name.
    pub(super) fn begin_scheduled_rounds(&mut self, now: Now) {
        let (lead, state, applied) = (leading(&mut self.lead), &self.state, self.applied.0);
        for (_, key, attempt) in
            lead.local_runs.proposed.extract_if(.., |(index, ..)| *index <= applied)
        {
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

    /// Records a snapshot whose rounds have succeeded.
    pub(super) fn end_scheduled_rounds(
        &mut self,
        now: Now,
        key: &OwedKey,
        outcome: Result<LayerAttempt, LayerRefusal>,
    ) {
        let proposed = outcome.map_err(refused).and_then(|attempt| {
            let volumes = attempt.volumes.clone();
            Ok((volumes, self.propose(now, attempt.commit())?))
        });
        let lead = leading(&mut self.lead);
        match proposed {
            Ok((volumes, index)) => {
                lead.layers.on_proposed(&volumes, index);
                lead.local_runs.owed.remove(key);
            }
            Err(error) => {
                lead.local_runs.owed.entry(key.clone()).or_default().error = Some(error.message)
            }
        }
    }

    /// Why a schedule keeps failing to take its local snapshots, if it does.
    pub(crate) fn local_schedule_error(&self, schedule: &str) -> Option<String> {
        let owed = self.lead.as_ref()?.local_runs.owed.iter();
        let mut failing =
            owed.filter(|((name, _), known)| name == schedule && known.attempts >= FAILING_AFTER);
        failing.find_map(|((_, id), known)| {
            let name =
                self.state.volume(*id).map(|volume| &volume.name).filter(|name| !name.is_empty());
            let name = name.cloned().unwrap_or_else(|| id.to_string());
            Some(format!("no local snapshot of {name}: {}", known.error.as_ref()?))
        })
    }
}
