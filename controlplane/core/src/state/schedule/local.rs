//! Schedules of local snapshots. The leader takes them itself, so they need no repository and no worker.
//!
//! - A run begins when the schedule is due, and ends when each volume has a snapshot of the schedule from that time or
//!   later. What is left to do follows from the records, so a new leader continues a run and repeats nothing.
//! - Old snapshots are deleted by the command that records the new one. That command is refused during a revert, so the
//!   retention can neither delete a snapshot that a revert is using, nor leave a volume with fewer than it should have.

use super::ScheduleRecord;
use crate::state::command::ZoneAction;
use crate::state::layers::{LOCAL_SNAPSHOTS_MAX, LayerRecord, LocalSnapshot};
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::VolumeId;

/// Most local snapshots that a schedule keeps. The next one is taken before the oldest is deleted.
pub const LOCAL_KEEP_MAX: usize = LOCAL_SNAPSHOTS_MAX - 1;

/// The beginning or the end of a run.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LocalRunChange {
    /// The name of the schedule.
    #[prost(string, tag = "1")]
    pub schedule: String,
    /// The run that was due at this time has ended. Absent: a run begins, if one is due.
    #[prost(uint64, optional, tag = "2")]
    pub ended_millis: Option<u64>,
}

impl ZoneState {
    /// The command that begins or ends a run of a schedule of local snapshots, if either is due.
    #[must_use]
    pub fn local_run_action(
        &self,
        schedule: &ScheduleRecord,
        at_millis: u64,
    ) -> Option<ZoneAction> {
        let has_ended = schedule.is_taking && self.owed_snapshots(schedule).is_empty();
        let change = LocalRunChange {
            schedule: schedule.name.clone(),
            ended_millis: has_ended.then_some(schedule.last_millis),
        };
        (has_ended || self.is_local_run_due(schedule, at_millis))
            .then_some(ZoneAction::AdvanceLocalSchedule { change })
    }

    /// A run does not wait for the one before, so a volume that keeps failing costs the others no snapshot.
    fn is_local_run_due(&self, schedule: &ScheduleRecord, at_millis: u64) -> bool {
        schedule.is_local && schedule.next_millis() <= at_millis && self.has_work(schedule)
    }

    /// The sets of volumes that still lack their snapshot of the present run. Each set is taken at one moment. Those
    /// that have waited longest come first.
    #[must_use]
    pub fn owed_snapshots(&self, schedule: &ScheduleRecord) -> Vec<Vec<VolumeId>> {
        if !schedule.is_taking {
            return Vec::new();
        }
        let newest = |id: &VolumeId| {
            let all = self.layers(*id).into_iter().flat_map(|layers| &layers.snapshots);
            all.filter(|one| one.schedule == schedule.name).map(|one| one.number).max().unwrap_or(0)
        };
        let sets = self.sets_of(schedule).into_iter();
        let mut owed: Vec<_> = sets
            .filter_map(|set| Some((set.iter().map(newest).min()?, set)))
            .filter(|(taken, _)| *taken < schedule.last_millis)
            .collect();
        owed.sort();
        owed.into_iter().map(|(_, set)| set).collect()
    }

    fn sets_of(&self, schedule: &ScheduleRecord) -> Vec<Vec<VolumeId>> {
        if !schedule.is_default {
            let named = self.scheduled_volumes(schedule).filter_map(|id| id.parse().ok());
            return [named.collect()].into();
        }
        let (mut sets, mut groups) = (Vec::new(), BTreeMap::<&str, Vec<_>>::new());
        // A volume that is being created or restored cannot have local snapshots yet.
        let volumes = self.listed_volumes().filter(|one| {
            one.ready && schedule.is_default_for(&one.name) && self.restoring(one.id).is_none()
        });
        for volume in volumes {
            match self.group_of(volume.id) {
                Some(group) => groups.entry(&group.name).or_default().push(volume.id),
                None => sets.push([volume.id].into()),
            }
        }
        sets.extend(groups.into_values());
        sets
    }

    /// The numbers of the snapshots that a volume loses when this schedule takes another one of it now.
    #[must_use]
    pub fn replaced_snapshots(&self, volume: VolumeId, schedule: &str) -> Vec<u64> {
        let schedule = self.schedule(schedule).filter(|schedule| schedule.is_local);
        let Some((schedule, layers)) = schedule.zip(self.layers(volume)) else { return Vec::new() };
        let own = layers.snapshots.iter().filter(|one| one.schedule == schedule.name);
        let is_at_risk = self.at_risk(volume).next().is_some();
        // A snapshot that may lack writes displaces only others of its like.
        let displaced: Vec<&LocalSnapshot> = match is_at_risk {
            true => own.filter(|one| one.is_at_risk).collect(),
            false => {
                let (at_risk, good): (Vec<_>, Vec<_>) = own.partition(|one| one.is_at_risk);
                let kept_of_old = (schedule.keep as usize).saturating_sub(1);
                good.into_iter().rev().skip(kept_of_old).chain(at_risk).collect()
            }
        };
        displaced.into_iter().map(|one| one.number).collect()
    }

    /// Applies a schedule's retention to the record that its new snapshot has just been added to.
    pub(in crate::state) fn retain_local(
        &self,
        id: VolumeId,
        schedule: &str,
        next: &mut LayerRecord,
    ) {
        let replaced = self.replaced_snapshots(id, schedule);
        next.snapshots.retain(|one| !replaced.contains(&one.number));
    }

    pub(in crate::state) fn advance_local_schedule(
        &mut self,
        change: &LocalRunChange,
        changed: &mut BTreeSet<Key>,
    ) {
        let Some(mut schedule) = self.schedule(&change.schedule).cloned() else { return };
        match change.ended_millis {
            Some(run) if schedule.is_taking && run == schedule.last_millis => {
                (schedule.is_taking, schedule.succeeded_millis) = (false, run);
            }
            None if self.is_local_run_due(&schedule, self.clock_millis) => {
                schedule.last_millis = schedule.run_millis(self.clock_millis);
                schedule.is_taking = true;
            }
            // The command was proposed twice, or the schedule has been set again since.
            Some(_) | None => return,
        }
        self.put_record(change.schedule.as_bytes(), schedule, changed);
    }
}
