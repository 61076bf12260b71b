//! How far the restores of volumes have come, as their clients report it.

use ashlar_controlplane_core::state::restore::RestoreRefusal;
use ashlar_controlplane_core::state::{VolumeRecord, ZoneState};
use ashlar_proto::v1;
use ashlar_types::{Generation, VolumeId};
use std::collections::BTreeMap;

/// What the attachment of a restoring volume last reported.
#[derive(Debug, Default)]
pub(crate) struct RestoreProgress {
    generation: Generation,
    absent_bytes: Option<u64>,
    waits_for: String,
}

pub(crate) fn shown_restore(
    volume: &VolumeRecord,
    state: &ZoneState,
    known: Option<&BTreeMap<VolumeId, RestoreProgress>>,
) -> Option<v1::VolumeRestore> {
    let restore = state.restoring(volume.id)?;
    let progress = known.and_then(|known| known.get(&volume.id));
    let waits_for = match state.check_attach_in_restore(volume) {
        Err(refusal @ RestoreRefusal::BitmapAtRisk) => Some(refusal.to_string()),
        _ => progress
            .filter(|progress| progress.generation == volume.generation)
            .map(|progress| progress.waits_for.clone()),
    };
    Some(v1::VolumeRestore {
        source: restore.source.clone(),
        prepared: restore.prepared,
        has_header: restore.has_header,
        absent_bytes: progress.and_then(|progress| progress.absent_bytes),
        waits_for: waits_for.unwrap_or_default(),
    })
}

impl RestoreProgress {
    /// Records a report. One without `absent_bytes` keeps the last known number.
    pub(crate) fn on_report(
        &mut self,
        generation: Generation,
        absent_bytes: Option<u64>,
        waits_for: String,
    ) {
        *self = Self { generation, absent_bytes: absent_bytes.or(self.absent_bytes), waits_for };
    }
}
