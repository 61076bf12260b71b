//! Decides whether the replicas of a volume in the recycle bin confirm that it is still deleted.
//!
//! The members may have been restored from a copy, and the volume undeleted and written since. Each attachment raises the
//! generation, which every in-sync replica journals before it acknowledges a write. So the replicas know of that
//! attachment even if their node has lost, or never received, the zone's stamp.

use crate::liveness::observe::Observations;
use crate::state::ZoneState;
use ashlar_types::VolumeId;
use ashlar_types::message::cluster::ReplicaReport;

/// Whether a replica of a volume in the recycle bin knows an attachment that this state lacks.
#[must_use]
pub fn was_attached_after_deletion(state: &ZoneState, report: &ReplicaReport) -> bool {
    // A rescued zone expects newer configurations from before its rescue, and adopts them.
    state.recycled(report.chunk.volume).is_some()
        && report.adopted >= state.floor()
        && state.config(report.chunk).is_some_and(|config| {
            state.is_settled(config)
                && config.replicas().any(|replica| replica == report.replica)
                && report.generation > config.generation
        })
}

/// Whether every in-sync replica of a volume has reported to this leader, and none knows a later attachment. Replicas
/// whose store is gone have nothing to lose.
#[must_use]
pub fn replicas_confirm_deletion(state: &ZoneState, seen: &Observations, volume: VolumeId) -> bool {
    state.volume_configs(volume).all(|config| {
        config.in_sync.iter().all(|&replica| {
            let report = seen.report(config.chunk, replica);
            report.is_some_and(|report| report.generation <= config.generation)
                || state.is_store_gone(replica)
        })
    })
}
