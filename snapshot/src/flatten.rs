//! The only step of the operation `volume-flatten`. It needs no repository, and may run again, also beside an earlier run.

use crate::SnapshotError;
use crate::operations::parameters;
use crate::progress::WorkProgress;
use crate::take::volume_id;
use crate::worker::ControlCalls;
use ashlar_proto::v1;

pub(crate) async fn step(
    control: &ControlCalls,
    operation: &v1::Operation,
    progress: &WorkProgress,
) -> Result<(), SnapshotError> {
    let volume = parameters::<v1::FlattenVolumeRequest>(operation)?.volume;
    let is_linked = async || {
        let request = v1::GetVolumeRequest { volume: volume.clone(), ..Default::default() };
        Ok::<_, SnapshotError>(
            !control.call(&request).await?.volume.unwrap_or_default().linked_to.is_empty(),
        )
    };
    if !is_linked().await? {
        return Ok(());
    }
    let report = |done, total| progress.set("flatten", done, total);
    match ashlar_client::linked::flatten(control.client().clone(), volume_id(&volume)?, report)
        .await
    {
        // Another run may have ended the link meanwhile.
        Err(error) if is_linked().await? => Err(error.into()),
        Ok(()) | Err(_) => Ok(()),
    }
}
