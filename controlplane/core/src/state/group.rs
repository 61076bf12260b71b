//! Groups: named sets of volumes. `plan/groups.rs` brings their replicas together.

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::projects::project_of;
use crate::state::schedule::ScheduleRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::{VolumeId, codec};

/// The group of a volume, whose id it has. A group exists while it has volumes, which bounds their number.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GroupRecord {
    /// The name of the group.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its replicas belong on the same nodes.
    #[prost(bool, tag = "2")]
    pub shares_nodes: bool,
    /// Ids of all its volumes when it was set.
    #[prost(string, repeated, tag = "3")]
    pub volumes: Vec<String>,
}

impl ZoneState {
    /// The group that a volume is in.
    #[must_use]
    pub fn group_of(&self, volume: VolumeId) -> Option<&GroupRecord> {
        Some(&self.records.groups).filter(|all| !all.is_empty())?.get(&codec::encode(&volume))
    }

    /// All volumes in groups, with those in the recycle bin.
    pub fn grouped_volumes(&self) -> impl Iterator<Item = (VolumeId, &GroupRecord)> {
        self.records.groups.iter().filter_map(|(id, group)| Some((codec::decode(id).ok()?, group)))
    }

    /// The same by the name of their group.
    #[must_use]
    pub fn groups(&self) -> BTreeMap<&str, BTreeSet<VolumeId>> {
        let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
        for (volume, group) in self.grouped_volumes() {
            groups.entry(group.name.as_str()).or_default().insert(volume);
        }
        groups
    }

    /// Whether a group can be set.
    ///
    /// # Errors
    /// A volume is gone, or belongs to another group or project.
    pub fn check_group(&self, group: &GroupRecord) -> Result<(), CommandRefusal> {
        for id in group.volumes.iter().filter_map(|id| id.parse().ok()) {
            let name = &self.listed_volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?.name;
            let why = match self.group_of(id).filter(|other| other.name != group.name) {
                Some(other) => format!("it is in group {}", other.name),
                None if project_of(name) == project_of(&group.name) => continue,
                None => "their names must begin with the same project".into(),
            };
            let volume = if name.is_empty() { id.to_string() } else { name.clone() };
            return Err(CommandRefusal::Group { volume, why });
        }
        Ok(())
    }

    pub(super) fn set_group(
        &mut self,
        group: &GroupRecord,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        self.check_group(group)?;
        for id in self.groups().remove(group.name.as_str()).unwrap_or_default() {
            self.leave_group(id, changed);
        }
        for id in group.volumes.iter().filter_map(|id| id.parse::<VolumeId>().ok()) {
            self.put_record(&codec::encode(&id), group.clone(), changed);
        }
        let following = self.schedules().filter(|schedule| schedule.group == group.name);
        for old in following.cloned().collect::<Vec<_>>() {
            // The volumes of a deleted group keep their backups.
            let new = match group.volumes.is_empty() {
                true => ScheduleRecord { group: String::new(), ..old.clone() },
                false => ScheduleRecord { volumes: group.volumes.clone(), ..old.clone() },
            };
            self.put_record(old.name.as_bytes(), new, changed);
        }
        Ok(CommandResult::Done {})
    }

    pub(super) fn leave_group(&mut self, id: VolumeId, changed: &mut BTreeSet<Key>) {
        self.remove_record::<GroupRecord>(&codec::encode(&id), changed);
    }
}
