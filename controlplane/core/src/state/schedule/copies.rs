//! A schedule's copies to a second site. They are operations of their own, so a slow site delays no snapshot.
//!
//! A schedule has one at a time, which takes the newest snapshots whenever it runs, and is redriven until it succeeds.

use super::ScheduleRecord;
use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::operation::kinds::SNAPSHOT_COPY;
use crate::state::operation::{OperationChange, OperationRecord};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::texts::OperationSubject;

/// A copy also runs without a new snapshot, to find a target that has lost the last one.
const CHECK_EVERY_MILLIS: u64 = 3_600_000;

/// Part of a schedule.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CopyRecord {
    /// The name of the target.
    #[prost(string, tag = "1")]
    pub to: String,
    /// An older copy is overdue.
    #[prost(uint64, tag = "2")]
    pub age_max_millis: u64,
    /// The last operation.
    #[prost(uint64, tag = "3")]
    pub operation: u64,
    /// The snapshot operation after which that was started.
    #[prost(uint64, tag = "4")]
    pub follows: u64,
    /// The schedule's last success at that time.
    #[prost(uint64, tag = "5")]
    pub copying_millis: u64,
    /// The same for the last copy that has succeeded, or else when the target was set.
    #[prost(uint64, tag = "6")]
    pub copied_millis: u64,
}

impl ZoneState {
    /// The age of a schedule's last copy, if that is too old.
    #[must_use]
    pub fn copy_overdue_millis(&self, schedule: &ScheduleRecord, at_millis: u64) -> Option<u64> {
        let copy = schedule.copy.as_ref().filter(|_| self.has_work(schedule))?;
        Some(at_millis.saturating_sub(copy.copied_millis)).filter(|age| *age > copy.age_max_millis)
    }

    /// A run that has failed for one volume may have taken the others, so it is followed by a copy too.
    pub(in crate::state) fn due_copies(
        &self,
        at_millis: u64,
    ) -> impl Iterator<Item = &ScheduleRecord> {
        self.schedules().filter(move |schedule| {
            let is_behind = |copy: &CopyRecord| {
                // The number of an operation is the time of its start.
                (copy.follows != schedule.last_operation
                    || copy.operation + CHECK_EVERY_MILLIS <= at_millis
                    || copy.copying_millis != schedule.succeeded_millis)
                    && self.operation(copy.operation).is_none_or(OperationRecord::is_finished)
            };
            schedule.copy.as_ref().is_some_and(is_behind)
                && schedule.last_operation > 0
                && !self.operation(schedule.last_operation).is_some_and(OperationRecord::is_active)
                && self.has_room_for_operation()
        })
    }

    pub(super) fn start_copies(
        &mut self,
        changed: &mut BTreeSet<Key>,
    ) -> Result<(), CommandRefusal> {
        for mut schedule in self.due_copies(self.clock_millis).cloned().collect::<Vec<_>>() {
            let (kind, text) =
                (SNAPSHOT_COPY.into(), OperationSubject::Schedule(&schedule.name).encode());
            let started =
                self.operate(&OperationChange { kind, text, ..Default::default() }, changed)?;
            if let (CommandResult::Operation { number }, Some(copy)) = (started, &mut schedule.copy)
            {
                (copy.operation, copy.follows) = (number, schedule.last_operation);
                copy.copying_millis = schedule.succeeded_millis;
            }
            self.put_record(schedule.name.clone().as_bytes(), schedule, changed);
        }
        Ok(())
    }

    /// A schedule that is set again keeps the progress of its copies, if they go to the same target.
    pub(super) fn continue_copies(&self, schedule: &mut ScheduleRecord) {
        let Some(new) = &mut schedule.copy else { return };
        match self.schedule(&schedule.name).and_then(|old| old.copy.clone()) {
            Some(old) if old.to == new.to => {
                *new = CopyRecord { age_max_millis: new.age_max_millis, ..old }
            }
            old => {
                (new.operation, new.copied_millis) =
                    (old.unwrap_or_default().operation, self.clock_millis)
            }
        }
    }

    /// A target whose setting has changed may be empty.
    pub(in crate::state) fn copy_again(&mut self, setting: &str, changed: &mut BTreeSet<Key>) {
        let name = setting.strip_prefix("snapshots.copy_to.");
        let own = self
            .schedules()
            .filter(|one| one.copy.as_ref().is_some_and(|copy| Some(&*copy.to) == name));
        for mut schedule in own.cloned().collect::<Vec<_>>() {
            schedule.copy.iter_mut().for_each(|copy| copy.follows = 0);
            self.put_record(schedule.name.clone().as_bytes(), schedule, changed);
        }
    }

    pub(super) fn note_copied(&mut self, operation: u64, changed: &mut BTreeSet<Key>) {
        let is_own = |one: &&ScheduleRecord| {
            one.copy.as_ref().is_some_and(|copy| copy.operation == operation && copy.follows > 0)
        };
        let Some(mut schedule) = self.schedules().find(is_own).cloned() else { return };
        schedule.copy.iter_mut().for_each(|copy| copy.copied_millis = copy.copying_millis);
        self.put_record(schedule.name.clone().as_bytes(), schedule, changed);
    }
}
