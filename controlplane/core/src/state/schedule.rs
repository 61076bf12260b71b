//! Snapshot schedules. Each starts one operation when it is due; the worker applies the retention.
//!
//! Nothing piles up: a schedule waits for its last operation, does not make up for missed times, and discards its older
//! dead letters. The newest is redriven until the next snapshot is due.
//!
//! A schedule of local snapshots starts no operation, because it must work without a worker: see [`local`].

pub mod copies;
pub mod local;

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::operation::kinds::SNAPSHOT_CREATE;
use crate::state::operation::{
    OperationChange, OperationEvent, OperationRecord, OperationRefusal, OperationStage,
};
use crate::state::projects::{DAY_MILLIS, project_of};
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::VolumeId;
use ashlar_types::texts::OperationSubject;

/// Most schedules of a zone. They leave room for other operations even if each has two.
pub const SCHEDULES_MAX: usize = 256;
/// The first and the longest wait before a schedule's dead letter is redriven.
const REDRIVE_AFTER_MILLIS: [u64; 2] = [10_000, 600_000];
/// A schedule is overdue once its last success is this much older than two intervals.
const OVERDUE_AFTER_MILLIS: u64 = 60_000;

/// Its id is its name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ScheduleRecord {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Ids of its volumes.
    #[prost(string, repeated, tag = "2")]
    pub volumes: Vec<String>,
    /// Time between snapshots.
    #[prost(uint64, tag = "3")]
    pub interval_millis: u64,
    /// Number of snapshots to keep.
    #[prost(uint32, tag = "4")]
    pub keep: u32,
    /// Those of its operations, without the volumes.
    #[prost(bytes = "vec", tag = "5")]
    pub parameters: Vec<u8>,
    /// When its last snapshot was due, milliseconds since 1970; 0: it has taken none.
    #[prost(uint64, tag = "6")]
    pub last_millis: u64,
    /// The number of its last operation.
    #[prost(uint64, tag = "7")]
    pub last_operation: u64,
    /// When its last successful snapshot was due, or else when it was created.
    #[prost(uint64, tag = "8")]
    pub succeeded_millis: u64,
    /// The number of periods of each length, of which one snapshot is kept.
    #[prost(btree_map = "uint64, uint32", tag = "9")]
    pub thin: BTreeMap<u64, u32>,
    /// It has no `volumes`, but takes each of its project, or of the zone.
    #[prost(bool, tag = "10")]
    pub is_default: bool,
    /// The group that `volumes` follows; may be empty.
    #[prost(string, tag = "11")]
    pub group: String,
    /// Its second site.
    #[prost(message, optional, tag = "12")]
    pub copy: Option<copies::CopyRecord>,
    /// It takes local snapshots. This and the next fields exist from feature level 5.
    #[prost(bool, tag = "50")]
    pub is_local: bool,
    /// A time at which a snapshot is due, in milliseconds since midnight UTC.
    #[prost(uint64, optional, tag = "51")]
    pub time_of_day_millis: Option<u64>,
    /// Some volumes may still lack the local snapshot that was due at `last_millis`.
    #[prost(bool, tag = "52")]
    pub is_taking: bool,
}

impl ScheduleRecord {
    /// Whether it takes a volume of this name by default.
    #[must_use]
    pub fn is_default_for(&self, volume: &str) -> bool {
        self.is_default && project_of(&self.name).is_none_or(|own| project_of(volume) == Some(own))
    }

    /// When its next snapshot is due, milliseconds since 1970.
    #[must_use]
    pub const fn next_millis(&self) -> u64 {
        let Some(time_of_day) = self.time_of_day_millis else {
            return if self.last_millis == 0 { 0 } else { self.last_millis + self.interval_millis };
        };
        let period =
            if self.interval_millis < DAY_MILLIS { self.interval_millis } else { DAY_MILLIS };
        // Until the first snapshot, `succeeded_millis` is the time of the schedule's creation.
        let (from, step) = match self.last_millis {
            0 => (self.succeeded_millis, period),
            last => (last, self.interval_millis),
        };
        // Counting from the time that was due keeps a late snapshot from shifting those after it.
        let late = (from + DAY_MILLIS - time_of_day) % period;
        from + step - late
    }

    /// What `last_millis` becomes when a run begins now. Small delays do not add up.
    const fn run_millis(&self, now: u64) -> u64 {
        let due = self.next_millis();
        if due > 0 && now - due < self.interval_millis / 2 { due } else { now }
    }
}

impl ZoneState {
    /// All schedules, ordered by name.
    pub fn schedules(&self) -> impl Iterator<Item = &ScheduleRecord> {
        self.records.schedules.values()
    }

    /// A schedule.
    #[must_use]
    pub fn schedule(&self, name: &str) -> Option<&ScheduleRecord> {
        self.records.schedules.get(name.as_bytes())
    }

    /// The schedules that would start an operation at this time.
    pub fn due_schedules(&self, at_millis: u64) -> impl Iterator<Item = &ScheduleRecord> {
        self.schedules().filter(move |schedule| {
            schedule.next_millis() <= at_millis
                && !schedule.is_local
                && !self.operation(schedule.last_operation).is_some_and(OperationRecord::is_active)
                && self.has_room_for_operation()
                && self.has_work(schedule)
        })
    }

    /// The dead letters that their schedules try again at this time. The wait doubles with every fifth attempt.
    pub fn due_redrives(&self, at_millis: u64) -> impl Iterator<Item = &OperationRecord> {
        let [first, longest] = REDRIVE_AFTER_MILLIS;
        let waiting = self
            .schedules()
            .filter(move |schedule| at_millis < schedule.next_millis() && self.has_work(schedule));
        let copies =
            self.schedules().filter_map(|schedule| Some(schedule.copy.as_ref()?.operation));
        let last = waiting.map(|schedule| schedule.last_operation).chain(copies);
        last.filter_map(|number| self.operation(number)).filter(move |last| {
            let wait = first << (last.attempt / 5).saturating_sub(1).min(16);
            last.stage() == OperationStage::DeadLetter
                && last.ending.is_none()
                && last.updated_millis + wait.min(longest) <= at_millis
        })
    }

    /// The age of a schedule's last success, if its volumes should have a newer snapshot.
    #[must_use]
    pub fn overdue_millis(&self, schedule: &ScheduleRecord, at_millis: u64) -> Option<u64> {
        let age = at_millis.saturating_sub(schedule.succeeded_millis);
        let is_overdue = age > 2 * schedule.interval_millis + OVERDUE_AFTER_MILLIS;
        (is_overdue && self.has_work(schedule)).then_some(age)
    }

    /// A default schedule runs without volumes too, so that it is not overdue when the first one comes.
    fn has_work(&self, schedule: &ScheduleRecord) -> bool {
        schedule.is_default || self.scheduled_volumes(schedule).count() > 0
    }

    /// Those that are not in the recycle bin.
    fn scheduled_volumes<'a>(
        &'a self,
        schedule: &'a ScheduleRecord,
    ) -> impl Iterator<Item = &'a String> {
        schedule
            .volumes
            .iter()
            .filter(|id| id.parse().is_ok_and(|id| self.listed_volume(id).is_some()))
    }

    /// Whether a schedule can be set or deleted.
    ///
    /// # Errors
    /// There are too many, or there is none to delete.
    pub fn check_schedule(&self, name: &str, is_set: bool) -> Result<(), CommandRefusal> {
        let refusal = match self.schedule(name) {
            None if !is_set => OperationRefusal::NoSchedule,
            None if self.records.schedules.len() >= SCHEDULES_MAX => {
                OperationRefusal::TooManySchedules
            }
            _ => return Ok(()),
        };
        Err(CommandRefusal::Operation(refusal))
    }

    pub(super) fn set_schedule(
        &mut self,
        name: &str,
        set: Option<&ScheduleRecord>,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        self.check_schedule(name, set.is_some())?;
        let Some(mut schedule) = set.cloned() else {
            self.remove_record::<ScheduleRecord>(name.as_bytes(), changed);
            return Ok(CommandResult::Done {});
        };
        let mut volumes = schedule.volumes.iter().filter_map(|id| id.parse().ok());
        if let Some(gone) = volumes.find(|id| self.listed_volume(*id).is_none()) {
            return Err(CommandRefusal::VolumeNotFound(gone));
        }
        // Snapshots of the other kind say nothing about when this kind is due.
        let old = self.schedule(name).filter(|old| old.is_local == schedule.is_local);
        schedule.succeeded_millis = old.map_or(self.clock_millis, |old| old.succeeded_millis);
        if let Some(old) = old {
            schedule.is_taking = old.is_taking;
            (schedule.last_millis, schedule.last_operation) = (old.last_millis, old.last_operation);
        }
        self.continue_copies(&mut schedule);
        self.put_record(name.as_bytes(), schedule, changed);
        Ok(CommandResult::Done {})
    }

    pub(super) fn run_schedules(
        &mut self,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        self.start_copies(changed)?;
        let now = self.clock_millis;
        for mut schedule in self.due_schedules(now).cloned().collect::<Vec<_>>() {
            let subject = OperationSubject::Schedule(&schedule.name).encode();
            let is_dead = |one: &&OperationRecord| {
                one.stage() == OperationStage::DeadLetter
                    && one.subject == subject
                    && one.kind == SNAPSHOT_CREATE
            };
            let older = self.operations().rev().filter(is_dead).skip(1).map(|one| one.number);
            for number in older.collect::<Vec<_>>() {
                self.operate(&OperationChange::of(OperationEvent::Discard, number), changed)?;
            }
            // They are field 1 of the request.
            let (kind, mut bytes) = (SNAPSHOT_CREATE.into(), Vec::new());
            self.scheduled_volumes(&schedule)
                .for_each(|id| prost::encoding::string::encode(1, id, &mut bytes));
            bytes.extend(&schedule.parameters);
            let start = OperationChange { kind, text: subject, bytes, ..Default::default() };
            if let CommandResult::Operation { number } = self.operate(&start, changed)? {
                schedule.last_operation = number;
            }
            schedule.last_millis = schedule.run_millis(now);
            self.put_record(schedule.name.clone().as_bytes(), schedule, changed);
        }
        Ok(CommandResult::Done {})
    }

    /// Tells its schedule, if any, that an operation has succeeded.
    pub(super) fn note_succeeded(&mut self, operation: u64, changed: &mut BTreeSet<Key>) {
        self.note_copied(operation, changed);
        let own = self.schedules().find(|schedule| schedule.last_operation == operation).cloned();
        if let Some(mut schedule) = own {
            schedule.succeeded_millis = schedule.last_millis;
            self.put_record(schedule.name.clone().as_bytes(), schedule, changed);
        }
    }

    /// Takes a deleted volume out of its schedules. The other volumes keep theirs.
    pub(super) fn forget_schedules_of(&mut self, volume: VolumeId, changed: &mut BTreeSet<Key>) {
        let id = volume.to_string();
        let own = self.schedules().filter(|schedule| schedule.volumes.contains(&id));
        for mut schedule in own.cloned().collect::<Vec<_>>() {
            schedule.volumes.retain(|other| *other != id);
            if schedule.volumes.is_empty() {
                self.remove_record::<ScheduleRecord>(schedule.name.as_bytes(), changed);
            } else {
                self.put_record(schedule.name.clone().as_bytes(), schedule, changed);
            }
        }
    }
}
