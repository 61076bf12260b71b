//! Opens a volume for the snapshot worker that reverts it. The worker has no key, and handles only ciphertext.

use crate::control::{Attached, ControlError, ControlPlane};
use crate::locality::Locality;
use crate::volume::{ATTACH_WITHIN, Attachment, Volume, VolumeOptions, client_token};
use ashlar_client_core::WaitPolicy;
use ashlar_proto::v1;
use ashlar_types::SessionId;
use std::time::Duration;

/// An attempt ends if a chunk is stuck for this long, so that its operation can name the cause.
const STUCK_MAX: Duration = Duration::from_secs(60);

/// Takes the right to write the volume that this operation reverts, which fences the operation's earlier attempts.
///
/// # Errors
/// The operation no longer reverts the volume, the volume has a reader, or the control plane does not answer.
pub async fn open(
    control: ControlPlane,
    volume: &str,
    operation: &str,
) -> Result<Volume, ControlError> {
    let mut control = control.for_ciphertext();
    // The volume's user will be elsewhere.
    control.locality = Locality::None;
    let request = v1::AttachVolumeRequest {
        volume: volume.to_owned(),
        client_name: "revert".to_owned(),
        client_token: client_token(),
        revert_operation: operation.to_owned(),
        ..Default::default()
    };
    let Attached { map, token } = control.attach_as(&request, ATTACH_WITHIN).await?;
    let options =
        VolumeOptions { policy: Some(WaitPolicy::EioAfter(STUCK_MAX)), ..Default::default() };
    Ok(Volume::open(control, Attachment { map, token, first_session: SessionId(1) }, &options))
}
