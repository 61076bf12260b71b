//! After a rescue: whether a volume may have linked clones that the zone does not know, and so must not be deleted.

use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::plan::adopt::CloneDoubt;
use ashlar_types::layers::ChunkLayout;
use ashlar_types::{ChunkConfig, NodeId, VolumeId};
use std::collections::BTreeSet;

/// Volumes that were deleted after a rescue while no node had them.
#[derive(Debug, Default)]
pub(crate) struct VanishedVolumes(BTreeSet<VolumeId>);

/// What ends [`CloneDoubt::Silent`]. A node that holds a last replica cannot be removed.
pub(crate) fn end_of_silence(node: NodeId) -> String {
    format!(
        "start {node} with all its stores, remove it, or rescue again with `--fenced {node}` if it is lost"
    )
}

/// What ends [`CloneDoubt::Unlinked`].
pub(crate) fn end_of_unlinked(clone: VolumeId) -> String {
    format!(
        "the chunks of the clone {clone} have not named their parent: start its nodes and run `ashlar upgrade finalize`, \
         or give the clone up with `ashlar volume delete {clone} --purge`"
    )
}

pub(crate) fn clone_doubt(zone: &Zone, now: Now) -> CloneDoubt {
    zone.observations().map_or(CloneDoubt::All, |seen| CloneDoubt::of(now.time, &zone.state, seen))
}

pub(super) fn may_have_unknown_clones(zone: &Zone, now: Now, volume: VolumeId) -> bool {
    // A record from before the volume's first snapshot does not tell of its layers, but its chunks do.
    let is_wide = |config: &ChunkConfig| matches!(config.layout(), ChunkLayout::Layered(_));
    let has_layers = zone.state.layers(volume).is_some_and(|layers| layers.last > 0)
        || zone.state.volume_configs(volume).next().is_some_and(is_wide);
    has_layers && clone_doubt(zone, now).covers(&zone.state, volume)
}

impl VanishedVolumes {
    /// Whether no known node has any chunk of a volume after a rescue. Its deletion risks no more than the hold's end, which would
    /// give it up as well. That is remembered, because its deletion is repeated until those chunks have settled.
    pub(super) fn note_if_vanished(
        &mut self,
        zone: &Zone,
        volume: VolumeId,
        dry_run: bool,
    ) -> bool {
        let Some(lead) = &zone.lead else { return false };
        let is_so = zone
            .state
            .volume_configs(volume)
            .all(|config| lead.seen.inquiry.has_vanished(config.chunk));
        if is_so && !dry_run {
            self.0.insert(volume);
        }
        is_so || self.0.contains(&volume)
    }
}
