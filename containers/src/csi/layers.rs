//! Local snapshots and linked clones. Names tell local snapshots from those in the repository.

use super::snapshots::shown;
use super::{CsiDriver, wire};
use crate::volumes::{status, unless_missing};
use ashlar_admin::connect::block_on;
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

impl CsiDriver {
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
