//! Remembers in the repository which cells each zone has had. The region forgets a cell that is removed, and its
//! snapshots would then look like those of another installation.

use super::ControlCalls;
use crate::repository::{Repository, lock};
use crate::{SnapshotError, SnapshotWorker};
use ashlar_proto::v1;
use object_store::path::Path;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// Interval between looks at the region's cells. The repository is read only after they have changed.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// Tells a cell from those of its name in other installations.
pub(crate) fn identity(cell: &str, installation: &str) -> String {
    format!("{cell}-{installation}")
}

/// The folder that lists the later cells of one installation of a zone.
async fn folder_of(control: &ControlCalls, zone: &str) -> Result<Path, SnapshotError> {
    Ok(Path::from_iter(["cells", &identity(zone, &control.installation_of(zone).await?)]))
}

impl SnapshotWorker {
    /// Records this worker's own cell, and learns those of all zones. Never returns.
    pub(super) async fn remember_cells(&self, control: &ControlCalls) {
        // What the last complete look has seen: the repository's id, and the region's cells.
        let mut seen = None;
        loop {
            sleep(LOOK_EVERY).await;
            let Some((repository, id)) = lock(&self.repository).clone() else { continue };
            let cells: Vec<String> = lock(&control.installations).keys().cloned().collect();
            let now = Some((id, cells));
            if now != seen {
                match self.exchange_cells(control, &repository).await {
                    Ok(()) => seen = now,
                    Err(error) => tracing::debug!(%error, "cannot learn the former cells"),
                }
            }
        }
    }

    async fn exchange_cells(
        &self,
        control: &ControlCalls,
        repository: &Repository,
    ) -> Result<(), SnapshotError> {
        let region = control.call(&v1::ListZonesRequest {}).await?;
        // A zone that does not answer must not hide the cells of the others.
        let (mut recorded, mut outcome) = (BTreeSet::new(), Ok(()));
        for zone in &region.zones {
            let list = async { repository.children(&folder_of(control, &zone.name).await?).await };
            match list.await {
                Ok(cells) => recorded.extend(cells),
                Err(error) => outcome = Err(error),
            }
        }
        let own = identity(&self.zone, &control.installation_of(&self.zone).await?);
        let is_unrecorded = !recorded.contains(&own);
        lock(&control.recorded_cells).extend(recorded);
        if is_unrecorded && !["", &self.zone].contains(&region.part_of.as_str()) {
            repository.put_flag(&folder_of(control, &region.part_of).await?.join(own)).await?;
        }
        outcome
    }
}
