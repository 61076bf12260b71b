//! How a volume that serves a linked clone asks for its maps and tokens (docs/internals/layers.md).

use crate::client_token::client_token;
use ashlar_proto::v1;
use ashlar_types::VolumeId;

/// What a volume is opened as, if it serves a clone. Its maps and tokens come through that: the parent may be deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CloneLink {
    pub(crate) clone: VolumeId,
    pub(crate) role: v1::LinkRole,
    /// The snapshot, once the control plane has told.
    pub(crate) snapshot: u64,
}

/// The request that attaches the base of a clone, or its filler.
pub(crate) fn link_request(clone: VolumeId, role: v1::LinkRole) -> v1::AttachVolumeRequest {
    v1::AttachVolumeRequest {
        volume: clone.to_string(),
        client_token: client_token(),
        read_only: true,
        link_role: role.into(),
        ..Default::default()
    }
}
