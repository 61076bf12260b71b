//! Local snapshots and linked clones. Names tell local snapshots from those in the repository.

use super::snapshots::shown;
use super::{CsiDriver, wire};
use crate::volumes::{status, unless_missing};
use ashlar_admin::connect::block_on;
use ashlar_client::snapshot_name::{SnapshotName, SnapshotUse};
use ashlar_proto::v1;
use tonic::Status;

/// What follows the usual prefix in the name of a local snapshot.
pub(super) const LOCAL_MARK: &str = "local.";

/// Whether an id or a name is that of a local snapshot. One that the driver has not taken needs its id.
pub(super) fn is_local(id: &str) -> bool {
    let label = id.rsplit('@').next().unwrap_or_default();
    let own = [super::groups::GROUP_PREFIX, "csi-"]
        .into_iter()
        .find_map(|prefix| label.strip_prefix(prefix));
    own.is_some_and(|rest| rest.starts_with(LOCAL_MARK))
        || ashlar_types::layers::parse_local_snapshot_id(id).is_some()
}

/// Whether the id of a snapshot, as an operator may have written it, is `VOLUME@latest` or has a time.
pub(super) fn is_relative(id: &str) -> bool {
    SnapshotName::parse(id).is_ok_and(|name| name.is_relative())
}

impl CsiDriver {
    /// The snapshot of either kind that `latest` or a time means now.
    pub(super) fn find_relative(&self, id: &str) -> Result<Option<v1::Snapshot>, Status> {
        let admin = self.volumes.control.admin();
        let find = admin.resolve_snapshot("find the snapshot", id, SnapshotUse::Read);
        unless_missing(block_on(find).map_err(status))
    }

    /// The local snapshots of all volumes that have this name. Fails if a cell does not answer.
    pub(super) fn local_named(&self, name: &str) -> Result<Vec<v1::Snapshot>, Status> {
        let cells = block_on(self.volumes.control.admin().local_snapshots_by_cell(""));
        let lists = cells.and_then(|cells| cells.into_iter().collect::<Result<Vec<_>, _>>());
        Ok(lists.map_err(status)?.into_iter().flatten().filter(|one| one.name == name).collect())
    }

    pub(super) fn take_local(
        &self,
        sources: &[String],
        name: &str,
    ) -> Result<Vec<wire::Snapshot>, Status> {
        let request = v1::CreateLocalSnapshotRequest {
            volumes: sources.to_vec(),
            name: name.into(),
            ..Default::default()
        };
        Ok(block_on(self.volumes.control.admin().local_snapshot(request))
            .map_err(status)?
            .iter()
            .map(shown)
            .collect())
    }

    pub(super) fn find_local(&self, id: &str) -> Result<Option<v1::Snapshot>, Status> {
        Ok(unless_missing(
            block_on(self.volumes.control.admin().find_local_snapshot(id)).map_err(status),
        )?
        .flatten())
    }

    pub(super) fn list_local(&self, volume: &str) -> Result<Vec<v1::Snapshot>, Status> {
        let all = unless_missing(
            block_on(self.volumes.control.admin().local_snapshots(volume)).map_err(status),
        )?;
        Ok(all.into_iter().flatten().filter(|one| is_local(&one.name)).collect())
    }

    /// Local snapshots end with their volume, which an orchestrator does not expect.
    pub(super) fn check_no_local(&self, volume: &str) -> Result<(), Status> {
        match self.list_local(volume)?.first() {
            Some(one) => Err(Status::failed_precondition(format!(
                "delete its local snapshots first, such as {}",
                one.name
            ))),
            None => Ok(()),
        }
    }
}
