//! The hold after a rescue: nothing that an old record asks for is done until an operator resumes the zone.
//!
//! The records may be a day old, and whatever they ask for may have been done, cancelled or changed since. What is
//! asked for after the rescue runs as usual, except schedules and the emptying of the recycle bin.

use crate::state::command::ZoneAction;
use crate::state::draining::DrainRecord;
use crate::state::level::LevelRecord;
use crate::state::operation::kinds::{SNAPSHOT_CREATE, VOLUME_REVERT};
use crate::state::operation::{OperationChange, OperationEvent, OperationRecord, OperationStage};
use crate::state::{Key, VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::texts::OperationSubject;

/// Most volumes that enter or leave the recycle bin unasked at a time.
const BIN_CHANGES_MAX: usize = 4;

impl ZoneState {
    /// Whether the zone is on hold since a rescue.
    #[must_use]
    pub fn is_on_hold(&self) -> bool {
        self.held_through().is_some()
    }

    fn held_through(&self) -> Option<u64> {
        self.records.level.values().next()?.held_through
    }

    /// Whether an operation is from before the rescue, and so waits for the end of the hold.
    #[must_use]
    pub fn holds_operation(&self, operation: &OperationRecord) -> bool {
        self.held_through().is_some_and(|last| operation.number <= last)
    }

    /// The same for a drain.
    pub(crate) fn holds_drain(&self, drain: &DrainRecord) -> bool {
        self.is_on_hold() && self.rescued().is_some_and(|at| drain.since_millis <= at.at_millis)
    }

    /// Part of a rescue. A zone below feature level 3 has none of these features.
    pub(super) fn begin_hold(&mut self) {
        if !self.level().allows(Feature::Snapshots) {
            return;
        }
        let changed = &mut BTreeSet::new();
        for operation in self.records.operations.values_mut().filter(|one| !one.is_finished()) {
            if operation.kind == SNAPSHOT_CREATE {
                give_up_snapshot(operation);
            } else if operation.stage() == OperationStage::Running {
                // Its worker ended with its member.
                operation.set_stage(OperationStage::Pending);
            }
        }
        self.hold_reductions();
        // They may have been ended, and would hide what the operator has to see now.
        self.records.mutes.clear();
        // Workloads may have moved since, and would be locked out.
        self.records.publications.clear();
        self.records.faults.clear();
        let last = self.operations().next_back().map_or(0, |last| last.number);
        self.set_hold(Some(last), changed);
    }

    pub(in crate::state) fn end_hold(&mut self, changed: &mut BTreeSet<Key>) {
        if self.is_on_hold() {
            self.set_hold(None, changed);
        }
    }

    fn set_hold(&mut self, held_through: Option<u64>, changed: &mut BTreeSet<Key>) {
        self.put_record(&[], LevelRecord { level: self.level().0, held_through }, changed);
    }

    /// What the leader proposes unasked at this time for schedules and for the recycle bin.
    #[must_use]
    pub fn due_by_time(&self, at_millis: u64) -> Vec<ZoneAction> {
        self.due_by_time_purging(at_millis, |_| true)
    }

    /// Like [`Self::due_by_time`], but an expired volume stays in the recycle bin unless `may_purge` agrees.
    #[must_use]
    pub fn due_by_time_purging(
        &self,
        at_millis: u64,
        may_purge: impl Fn(ashlar_types::VolumeId) -> bool,
    ) -> Vec<ZoneAction> {
        let settled = self.recycled_volumes().filter(|(one, _)| self.check_settled(one.id).is_ok());
        let parents = core::cell::LazyCell::new(|| self.clones());
        let of_bin = settled.filter_map(|(volume, kept)| {
            // Only a later generation on its nodes attaches a volume in the bin: it was undeleted.
            if volume.attachment.is_some() {
                let (volume, name) = (volume.id, self.free_name(volume.id, &kept.name));
                let undelete = ZoneAction::UndeleteVolume { token: None, volume, name };
                return undelete.check_quota(self).is_ok().then_some(undelete);
            }
            let is_due = kept.purge_millis <= at_millis
                && !self.is_on_hold()
                && !parents.contains_key(&volume.id)
                && may_purge(volume.id);
            is_due.then_some(ZoneAction::PurgeVolume { token: None, volume: volume.id })
        });
        let runs_schedules = !self.is_on_hold()
            && self.due_schedules(at_millis).chain(self.due_copies(at_millis)).next().is_some();
        let schedules = runs_schedules.then_some(ZoneAction::RunSchedules {});
        let redrives = self.due_redrives(at_millis).filter(|_| !self.is_on_hold()).map(|dead| {
            let change = OperationChange::of(OperationEvent::Redrive, dead.number);
            ZoneAction::Operate { token: None, change }
        });
        let aged = self
            .aged_operations(at_millis)
            .filter(|_| !self.is_on_hold())
            .map(|change| ZoneAction::Operate { token: None, change });
        schedules
            .into_iter()
            .chain(redrives)
            .chain(aged)
            .chain(of_bin.take(BIN_CHANGES_MAX))
            .collect()
    }

    /// What the end of the hold would set going at this time, one sentence each. What destroys data comes first.
    #[must_use]
    pub fn held_work(&self, at_millis: u64) -> Vec<String> {
        if !self.is_on_hold() {
            return Vec::new();
        }
        let expired = self.recycled_volumes().filter(|(_, kept)| kept.purge_millis <= at_millis);
        let expired = expired.filter(|(volume, _)| self.clones_of(volume.id).next().is_none());
        let purges = expired.map(|(volume, kept)| {
            format!("volume {} is purged from the recycle bin", both_names(volume, &kept.name))
        });
        let layers = self.layered_volumes().any(|(_, layers)| layers.last > 0).then(|| {
            "deleted local snapshots and their volumes are freed, even if a linked clone on an unknown node needs them: \
             first start any nodes that `ashlar node list` lacks"
                .into()
        });
        let schedules = self.schedules().map(|one| {
            format!("schedule {} runs, and deletes all but {} snapshots", one.name, one.keep)
        });
        let operations =
            self.operations().filter(|one| one.is_active() && self.holds_operation(one));
        let operations = operations.map(|one| {
            let (zone, OperationRecord { number, kind, subject, .. }) = (self.zone, one);
            let what = match one.ending {
                // A revert from before the rescue neither writes nor rolls back (`layers/reverts.rs`).
                _ if kind == VOLUME_REVERT => {
                    "changes nothing; `ashlar health` says how to make its volume usable"
                }
                Some(_) => "is undone",
                None => "goes on",
            };
            format!("operation op-{zone}-{number:x} ({kind} of {subject}) {what}")
        });
        let reductions = self.held_reductions().map(|volume| {
            format!("volume {} is left with one replica", both_names(volume, &volume.name))
        });
        let drains =
            self.draining().filter(|one| self.holds_drain(one) && self.replicas_on(one.node) > 0);
        let drains = drains.map(|one| format!("{} is drained", one.node));
        let ended = self.projects().filter(|one| (1..=at_millis).contains(&one.expires_millis));
        let ended = ended.map(|one| format!("the reservation of project {} ends", one.name));
        purges
            .chain(layers)
            .chain(schedules)
            .chain(operations)
            .chain(reductions)
            .chain(drains)
            .chain(ended)
            .collect()
    }
}

/// Its moment has passed, and it may have succeeded since: running it again or undoing it could replace that snapshot.
/// One that somebody has asked for becomes a dead letter, which tells them.
fn give_up_snapshot(operation: &mut OperationRecord) {
    let schedule = OperationSubject::decode(&operation.subject).schedule();
    let is_awaited = operation.ending.is_none() && schedule.is_none();
    operation.set_ending(OperationStage::Cancelled);
    operation.set_stage(if is_awaited {
        OperationStage::DeadLetter
    } else {
        OperationStage::Cancelled
    });
    operation.error = "the rescued control plane does not know its outcome: see `ashlar snapshot list`, then discard it".into();
}

fn both_names(volume: &VolumeRecord, name: &str) -> String {
    if name.is_empty() { volume.id.to_string() } else { format!("{name} ({})", volume.id) }
}
