//! Tells the control plane how far the restore of a volume has come.

use crate::control::{ControlError, ControlPlane, per_member_timeout};
use ashlar_proto::v1;
use ashlar_types::{Generation, VolumeId};
use std::time::Duration;

/// Timeout of a call to the control plane. It outlasts an election.
pub(crate) const CALL_WITHIN: Duration = Duration::from_secs(10);

/// Returns the restore as the control plane has it afterwards; `None` if it has finished.
pub(crate) async fn report(
    control: &mut ControlPlane,
    request: &v1::ReportRestoreRequest,
) -> Result<Option<v1::VolumeRestore>, ControlError> {
    Ok(control.call(CALL_WITHIN, per_member_timeout(CALL_WITHIN), request).await?.restore)
}

/// Tells a control plane that believes otherwise that the restore of an attached volume has finished.
pub(crate) async fn report_finished(
    mut control: ControlPlane,
    volume: VolumeId,
    generation: Generation,
) {
    let request = v1::ReportRestoreRequest {
        volume: volume.to_string(),
        generation: generation.0,
        prepared: true,
        absent_bytes: Some(0),
        ..Default::default()
    };
    if let Err(error) = report(&mut control, &request).await {
        tracing::info!(%error, "cannot report that the restore has finished");
    }
}
