//! Group snapshots: one of each volume, at one moment. The group's id is the name that they share.

use std::collections::BTreeSet;

use ashlar_proto::v1;
use tonic::Status;

use super::snapshots::shown;
use super::wire::{self, Empty};
use super::{CsiDriver, missing, required};

/// Create, delete and get.
pub(super) const CAPABILITIES: &[i32] = &[1];
/// The name of no single snapshot begins so.
pub(super) const GROUP_PREFIX: &str = "csi-group.";

fn entry(snapshots: Vec<wire::Snapshot>) -> wire::GroupEntry {
    let wire::Snapshot { group_id, creation_time, ready_to_use, .. } =
        snapshots.first().cloned().unwrap_or_default();
    wire::GroupEntry {
        group: Some(wire::GroupSnapshot { group_id, snapshots, creation_time, ready_to_use }),
    }
}

impl CsiDriver {
    pub(super) fn create_group(
        &self,
        request: wire::CreateGroupRequest,
    ) -> Result<wire::GroupEntry, Status> {
        // A repeated call may name them in another order.
        let sources = Vec::from_iter(BTreeSet::from_iter(request.source_volume_ids));
        sources.first().ok_or_else(|| missing("the source"))?;
        self.create_snapshots((GROUP_PREFIX, &request.name), &sources, &request.parameters)
            .map(entry)
    }

    pub(super) fn get_group(
        &self,
        request: wire::GroupRequest,
    ) -> Result<wire::GroupEntry, Status> {
        let members = self.members(&request)?;
        if members.first().is_none_or(|one| one.group.len() > members.len()) {
            let why = format!(
                "{} does not exist, or some of its snapshots are deleted",
                request.group_id
            );
            return Err(Status::not_found(why));
        }
        Ok(entry(members.iter().map(shown).collect()))
    }

    pub(super) fn delete_group(&self, request: wire::GroupRequest) -> Result<Empty, Status> {
        let _turn = self.volumes.turn(&format!("snapshot {}", request.group_id))?;
        self.members(&request)?.into_iter().try_for_each(|one| self.remove_snapshot(one))?;
        Ok(Empty {})
    }

    /// Those that still exist.
    fn members(&self, request: &wire::GroupRequest) -> Result<Vec<v1::Snapshot>, Status> {
        let name = required("the group snapshot", &request.group_id)?;
        let ids = BTreeSet::from_iter(&request.snapshot_ids);
        if !name.starts_with(GROUP_PREFIX) {
            return Ok(Vec::new());
        }
        if ids.is_empty() {
            return self.snapshots_named(name);
        }
        let mut members = Vec::new();
        // Before any is looked up: an upload may end in between.
        ids.iter().try_for_each(|id| self.check_uploaded(id))?;
        for id in &ids {
            members.extend(self.find_snapshot(id)?);
        }
        if members
            .iter()
            .any(|one| one.name != name || (!one.local && one.group.len().max(1) != ids.len()))
        {
            return Err(Status::invalid_argument(format!("{name} has other snapshots")));
        }
        Ok(members)
    }
}
