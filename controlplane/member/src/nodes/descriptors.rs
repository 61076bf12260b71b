//! Sends nodes the descriptors of their volumes, and takes them back after a rescue. The rules are in
//! `controlplane/core/src/liveness/descriptors.rs`.

use crate::zone::Zone;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::rescue::descriptor::VolumeDescriptor;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use prost::Message;

/// Longest descriptor. Most of it is the names of local snapshots.
const CONTENT_BYTES_MAX: usize = 6 << 10;

/// What nodes are to keep of these volumes.
pub(super) fn descriptors_for_nodes(
    volumes: Vec<VolumeId>,
    revision: u64,
    state: &ZoneState,
    seen: &Observations,
) -> Vec<v1::KeptDescriptor> {
    let kept = |id: VolumeId| {
        let content = seen.descriptors.for_nodes(state, id)?.encode_to_vec();
        Some(v1::KeptDescriptor { volume: id.to_string(), revision, content })
    };
    volumes.into_iter().filter_map(kept).collect()
}

pub(crate) fn on_descriptors(zone: &mut Zone, kept: Vec<v1::KeptDescriptor>) {
    let Some(lead) = zone.lead.as_mut().filter(|_| zone.state.rescued().is_some()) else {
        return;
    };

    for one in kept.into_iter().filter(|one| one.content.len() <= CONTENT_BYTES_MAX) {
        if let (Ok(id), Some(found)) =
            (one.volume.parse(), VolumeDescriptor::read(one.revision, &one.content))
        {
            lead.seen.descriptors.on_returned(id, found);
        }
    }
    lead.plan_due = true;
}
