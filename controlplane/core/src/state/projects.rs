//! What a zone keeps about projects: reservations, quotas and a week of usage (docs/operate/capacity.md).

mod ceilings;

use crate::state::apply::CommandRefusal;
use crate::state::records::TaggedRecord;
use crate::state::{Key, VolumeRecord, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::VolumeId;
use ashlar_types::level::Feature;
use ashlar_types::message::load::IoLimit;
pub use ashlar_types::project::project_of;

/// The span of a usage record.
pub const HOUR_MILLIS: u64 = 3_600_000;
/// The span in which decreases are counted.
pub const DAY_MILLIS: u64 = 24 * HOUR_MILLIS;
const DECREASES_PER_DAY: usize = 4;
const USAGE_KEPT_MILLIS: u64 = 7 * DAY_MILLIS;

/// An absent field sets no limit.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct QuotaRecord {
    /// Including those in the recycle bin.
    #[prost(uint64, optional, tag = "1")]
    pub volumes: Option<u64>,
    /// The sum of their sizes. The leader adds what their local snapshots hold.
    #[prost(uint64, optional, tag = "2")]
    pub bytes: Option<u64>,
    /// Of both kinds together. Workers enforce it for backups, and the leader for local snapshots.
    #[prost(uint64, optional, tag = "3")]
    pub snapshots: Option<u64>,
    /// This and the next fields exist from feature level 4 (`projects/ceilings.rs`).
    #[prost(uint64, optional, tag = "4")]
    pub schedules: Option<u64>,
    /// Replicas of each volume.
    #[prost(uint64, optional, tag = "5")]
    pub copies: Option<u64>,
    /// Requests per second of each volume.
    #[prost(uint64, optional, tag = "6")]
    pub iops: Option<u64>,
    /// Bytes per second of each volume.
    #[prost(uint64, optional, tag = "7")]
    pub bytes_per_second: Option<u64>,
}

/// Its id is its name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ProjectRecord {
    /// The beginning of its volumes' names, without the dot.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Wanted.
    #[prost(uint32, tag = "2")]
    pub units: u32,
    /// Promised; at most `units`.
    #[prost(uint32, tag = "3")]
    pub provisioned: u32,
    /// When they were promised. In a shortage the older promise is kept.
    #[prost(uint64, tag = "4")]
    pub provisioned_millis: u64,
    /// 0: never.
    #[prost(uint64, tag = "5")]
    pub expires_millis: u64,
    /// When the reservation was last set.
    #[prost(uint64, tag = "6")]
    pub modified_millis: u64,
    /// Its end has been announced.
    #[prost(bool, tag = "7")]
    pub is_reminded: bool,
    #[prost(uint64, repeated, tag = "8")]
    decreases: Vec<u64>,
    /// See there.
    #[prost(message, required, tag = "9")]
    pub quota: QuotaRecord,
    /// How many of `units` have no throughput. 0 below feature level 4.
    #[prost(uint32, tag = "10")]
    pub space_units: u32,
    /// The same of `provisioned`.
    #[prost(uint32, tag = "11")]
    provisioned_space_units: u32,
}

impl ProjectRecord {
    /// The units of throughput that are wanted.
    #[must_use]
    pub const fn throughput(&self) -> u32 {
        self.units.saturating_sub(self.space_units)
    }

    /// Those that are promised.
    #[must_use]
    pub const fn provisioned_throughput(&self) -> u32 {
        self.provisioned.saturating_sub(self.provisioned_space_units)
    }

    /// Whether it wants more than it is promised.
    #[must_use]
    pub const fn is_pending(&self) -> bool {
        self.units > self.provisioned || self.throughput() > self.provisioned_throughput()
    }

    /// How often its promise may still be lowered.
    #[must_use]
    pub fn decreases_left(&self, at_millis: u64) -> usize {
        DECREASES_PER_DAY.saturating_sub(
            self.decreases.iter().filter(|at| **at + DAY_MILLIS > at_millis).count(),
        )
    }

    /// How long the next decrease must wait, if it must.
    #[must_use]
    pub fn next_decrease_in(&self, at_millis: u64) -> Option<u64> {
        let oldest = self.decreases.iter().rev().nth(DECREASES_PER_DAY - 1)?;
        (oldest + DAY_MILLIS).checked_sub(at_millis).filter(|wait| *wait > 0)
    }

    /// Whether it would be promised less, or end sooner.
    #[must_use]
    pub fn is_lowered_by(&self, units: u32, space_units: u32, expires_millis: u64) -> bool {
        let end = |millis| if millis == 0 { u64::MAX } else { millis };
        units < self.provisioned
            || units.saturating_sub(space_units) < self.provisioned_throughput()
            || (self.provisioned > 0 && end(expires_millis) < end(self.expires_millis))
    }

    /// The project whose record has this key.
    #[must_use]
    pub fn name_in(key: &Key) -> Option<&str> {
        if let Key::Record(Self::KIND, name) = key { core::str::from_utf8(name).ok() } else { None }
    }
}

/// A step of the leader for a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum ReservationStep {
    /// An operator's change instead.
    None = 0,
    /// The zone has what it needs.
    Provision = 1,
    /// It ends soon.
    Remind = 2,
    /// It has ended.
    Expire = 3,
}

/// What is absent stays as it is.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ProjectChange {
    /// The project.
    #[prost(string, tag = "1")]
    pub name: String,
    /// With a step: it is void unless the record has these.
    #[prost(uint32, optional, tag = "2")]
    pub units: Option<u32>,
    /// Belongs to `units`.
    #[prost(uint64, tag = "3")]
    pub expires_millis: u64,
    /// See there.
    #[prost(enumeration = "ReservationStep", tag = "4")]
    pub step: i32,
    /// See there.
    #[prost(message, optional, tag = "5")]
    pub quota: Option<QuotaRecord>,
    /// How many of `units` have no throughput. 0 below feature level 4.
    #[prost(uint32, tag = "6")]
    pub space_units: u32,
}

/// The peaks of a project in one hour. Its id is the hour and the name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UsageRecord {
    /// The project.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The beginning of the hour.
    #[prost(uint64, tag = "2")]
    pub at_millis: u64,
    /// Requests per second.
    #[prost(uint64, tag = "3")]
    pub iops: u64,
    /// Read and written.
    #[prost(uint64, tag = "4")]
    pub bytes_per_second: u64,
    /// For all replicas.
    #[prost(uint64, tag = "5")]
    pub allocated_bytes: u64,
    /// Provisioned.
    #[prost(uint32, tag = "6")]
    pub units: u32,
}

impl UsageRecord {
    fn id(&self) -> Vec<u8> {
        [&self.at_millis.to_be_bytes(), self.name.as_bytes()].concat()
    }

    /// Raises each peak to that of another record.
    pub fn merge(&mut self, other: &Self) {
        self.iops = self.iops.max(other.iops);
        self.bytes_per_second = self.bytes_per_second.max(other.bytes_per_second);
        self.allocated_bytes = self.allocated_bytes.max(other.allocated_bytes);
        self.units = self.units.max(other.units);
    }
}

/// The loss that the zone must survive. There is at most one.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SurvivalRecord {
    /// Any so many nodes.
    #[prost(uint32, tag = "1")]
    pub nodes: u32,
    /// Any rack.
    #[prost(bool, tag = "2")]
    pub rack: bool,
}

/// The volumes of a project, those in the recycle bin included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProjectVolumes {
    /// How many.
    pub count: u64,
    /// The sum of their sizes.
    pub bytes: u64,
    /// The same for all replicas.
    pub allocated_bytes: u64,
}

impl ZoneState {
    /// The projects with a reservation, a quota or a recent decrease, by name.
    pub fn projects(&self) -> impl ExactSizeIterator<Item = &ProjectRecord> {
        self.records.projects.values()
    }

    /// One of them.
    #[must_use]
    pub fn project(&self, name: &str) -> Option<&ProjectRecord> {
        self.records.projects.get(name.as_bytes())
    }

    /// All usage records, oldest first.
    pub fn usage(&self) -> impl Iterator<Item = &UsageRecord> {
        self.records.usage.values()
    }

    /// Whether a record has a higher peak than the stored one of its hour.
    #[must_use]
    pub fn is_new_usage(&self, usage: &UsageRecord) -> bool {
        self.records.usage.get(&usage.id()).is_none_or(|known| {
            let mut merged = known.clone();
            merged.merge(usage);
            merged != *known
        })
    }

    /// The loss that the zone must survive, if any.
    #[must_use]
    pub fn required_survival(&self) -> Option<SurvivalRecord> {
        self.records
            .survival
            .values()
            .next()
            .copied()
            .filter(|loss| *loss != SurvivalRecord::default())
    }

    /// The project of a volume, also in the recycle bin.
    pub(crate) fn owner<'a>(&'a self, volume: &'a VolumeRecord) -> Option<&'a str> {
        project_of(if volume.name.is_empty() {
            &self.recycled(volume.id)?.name
        } else {
            &volume.name
        })
    }

    /// The volumes of every project that has some.
    #[must_use]
    pub fn project_volumes(&self) -> BTreeMap<&str, ProjectVolumes> {
        let mut all = BTreeMap::<_, ProjectVolumes>::new();
        for (project, volume) in
            self.volumes().filter_map(|volume| Some((self.owner(volume)?, volume)))
        {
            let (sum, bytes) = (all.entry(project).or_default(), self.quota_bytes(volume));
            sum.count += 1;
            sum.bytes += bytes;
            sum.allocated_bytes += bytes * u64::from(volume.copies_wanted);
        }
        all
    }

    /// The size for which a volume counts, without its local snapshots.
    #[must_use]
    pub fn quota_bytes(&self, volume: &VolumeRecord) -> u64 {
        self.grows_to(volume.id).unwrap_or_else(|| self.visible_geometry(volume).size_bytes())
    }

    /// The ids of a project's volumes, without those in the recycle bin.
    pub fn volumes_of_project(&self, project: &str) -> impl Iterator<Item = VolumeId> {
        self.names
            .range(alloc::format!("{project}.")..alloc::format!("{project}/"))
            .map(|(_, id)| *id)
    }

    /// What nodes must know of a volume. Those of projects always have it, so that a node that was away learns of the end
    /// of a reservation.
    #[must_use]
    pub fn limits_for_nodes(&self, volume: VolumeId) -> Option<IoLimit> {
        let limits = self.volume_limits(volume);
        let project = self.volume(volume).and_then(|volume| project_of(&volume.name));
        let Some(name) = project.filter(|_| self.level().allows(Feature::LoadReports)) else {
            return limits;
        };
        let reserved_units = self.project(name).map_or(0, ProjectRecord::provisioned_throughput);
        // FNV-1a.
        let number = name.bytes().fold(0xcbf2_9ce4_8422_2325, |sum: u64, byte| {
            (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        Some(IoLimit {
            reserved_units,
            project: if reserved_units == 0 { 0 } else { number },
            ..limits.unwrap_or_default()
        })
    }

    /// Checks that the project of a volume with this name may get so many more volumes and bytes.
    ///
    /// # Errors
    /// Its quota does not allow it.
    pub fn check_quota(&self, name: &str, volumes: u64, bytes: u64) -> Result<(), CommandRefusal> {
        let project = project_of(name).and_then(|project| self.project(project));
        let Some(ProjectRecord { name, quota, .. }) =
            project.filter(|one| one.quota.volumes.or(one.quota.bytes).is_some())
        else {
            return Ok(());
        };
        let has = self.project_volumes().get(name.as_str()).copied().unwrap_or_default();
        for (what, used, more, limit) in [
            ("volumes", has.count, volumes, quota.volumes),
            ("bytes", has.bytes, bytes, quota.bytes),
        ] {
            if let Some(limit) =
                limit.filter(|limit| more > 0 && used.saturating_add(more) > *limit)
            {
                return Err(CommandRefusal::Quota { project: name.clone(), what, used, limit });
            }
        }
        Ok(())
    }

    pub(super) fn check_quota_of_growth(
        &self,
        id: VolumeId,
        to: u64,
    ) -> Result<(), CommandRefusal> {
        let Some(volume) = self.volume(id) else { return Ok(()) };
        self.check_quota(&volume.name, 0, to.saturating_sub(self.quota_bytes(volume)))
    }

    pub(super) fn check_quota_of_undelete(
        &self,
        id: VolumeId,
        name: &str,
    ) -> Result<(), CommandRefusal> {
        let moved = self.volume(id).filter(|one| self.owner(one) != project_of(name));
        moved.map_or(Ok(()), |volume| self.check_quota(name, 1, self.quota_bytes(volume)))
    }

    pub(super) fn change_project(&mut self, change: &ProjectChange, changed: &mut BTreeSet<Key>) {
        let (now, name) = (self.clock_millis, change.name.clone());
        let mut record =
            self.project(&name).cloned().unwrap_or(ProjectRecord { name, ..Default::default() });
        let is_meant = (change.units, change.expires_millis)
            == (Some(record.units), record.expires_millis)
            && change.space_units == record.space_units;
        record.decreases.retain(|at| at + DAY_MILLIS > now);
        record.quota = change.quota.unwrap_or(record.quota);
        match (change.step(), change.units) {
            (ReservationStep::None, Some(units)) => {
                record.decreases.extend(
                    record
                        .is_lowered_by(units, change.space_units, change.expires_millis)
                        .then_some(now),
                );
                (record.units, record.space_units) = (units, change.space_units);
                let throughput = record.provisioned_throughput().min(record.throughput());
                record.provisioned = units.min(record.provisioned);
                record.provisioned_space_units = record.provisioned - throughput;
                (record.expires_millis, record.modified_millis, record.is_reminded) =
                    (change.expires_millis, now, false);
            }
            (ReservationStep::Provision, _) if is_meant => {
                record.provisioned_space_units = record.space_units;
                (record.provisioned, record.provisioned_millis) = (record.units, now)
            }
            (ReservationStep::Remind, _) if is_meant => record.is_reminded = true,
            (ReservationStep::Expire, _) if is_meant => {
                (record.space_units, record.provisioned_space_units) = (0, 0);
                (record.units, record.provisioned, record.expires_millis) = (0, 0, 0)
            }
            _ => {}
        }
        self.put_record(change.name.as_bytes(), record, changed);
        let is_void = |one: &&ProjectRecord| {
            one.units == 0
                && one.quota == QuotaRecord::default()
                && one.decreases_left(now) == DECREASES_PER_DAY
        };
        for name in self.projects().filter(is_void).map(|one| one.name.clone()).collect::<Vec<_>>()
        {
            self.remove_record::<ProjectRecord>(name.as_bytes(), changed);
        }
    }

    pub(super) fn record_usage(&mut self, mut usage: UsageRecord, changed: &mut BTreeSet<Key>) {
        self.records.usage.get(&usage.id()).inspect(|known| usage.merge(known));
        self.put_record(&usage.id(), usage, changed);
        let oldest = self.clock_millis.saturating_sub(USAGE_KEPT_MILLIS);
        for id in self
            .usage()
            .take_while(|one| one.at_millis < oldest)
            .map(UsageRecord::id)
            .collect::<Vec<_>>()
        {
            self.remove_record::<UsageRecord>(&id, changed);
        }
    }
}
