//! Local snapshots and the links of clones, as operators see them.

use crate::view::records::shown_limits;
use crate::zone::Zone;
use ashlar_controlplane_core::plan::layers::LayerUpkeep;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::layers::LocalSnapshot;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::layers::local_snapshot_id;

/// The listed local snapshots of a volume, as callers see them.
pub(crate) fn local_snapshots_of(zone: &Zone, id: VolumeId) -> Vec<v1::Snapshot> {
    let Some((volume, layers)) = zone.state.volume(id).zip(zone.state.layers(id)) else {
        return Vec::new();
    };
    layers.snapshots.iter().map(|snapshot| shown_local(zone, volume, snapshot)).collect()
}

pub(crate) fn upkeep(zone: &Zone, volume: VolumeId) -> Option<&LayerUpkeep> {
    zone.lead.as_ref()?.layers.upkeep(volume)
}

pub(crate) fn shown_local(zone: &Zone, volume: &VolumeRecord, one: &LocalSnapshot) -> v1::Snapshot {
    let (id, state) = (volume.id, &zone.state);
    let lost = upkeep(zone, id).and_then(|known| known.damaged.get(&one.number));
    v1::Snapshot {
        id: local_snapshot_id(id, one.number),
        name: one.name.clone(),
        volume_id: id.to_string(),
        volume_name: state.recycled(id).map_or(&volume.name, |kept| &kept.name).clone(),
        taken_unix_millis: one.number,
        size_bytes: one.size_bytes,
        grade: if one.is_at_risk {
            v1::SnapshotGrade::Unproven
        } else {
            v1::SnapshotGrade::Consistent
        }
        .into(),
        damage: lost
            .map(|chunk| format!("chunk {} has lost the snapshot in a salvage", chunk.0))
            .unwrap_or_default(),
        copies: state.copies_target(id).unwrap_or(volume.copies_wanted.into()),
        encryption_key: state.volume_key(id).into(),
        master_key: state.master_key(id).into(),
        chunk_bytes: volume.geometry.chunk_bytes(),
        limits: state.own_limits(id).and_then(shown_limits),
        error_after_millis: state.error_after_millis(id),
        drive_class: state.class_of(id).into(),
        local: true,
        undo: one.is_undo,
        schedule: one.schedule.clone(),
        ..Default::default()
    }
}

pub(crate) fn is_layer_lost(zone: &Zone, volume: VolumeId, number: u64) -> bool {
    upkeep(zone, volume).is_some_and(|it| it.damaged.contains_key(&number))
}

/// Why a linked clone cannot read what it shares.
pub(crate) fn broken_link(zone: &Zone, clone: VolumeId) -> Option<&'static str> {
    let base = zone.state.base_of(clone)?;
    match base.parent().and_then(|it| zone.state.volume(it)) {
        None => Some("is linked to a volume that the zone does not know"),
        Some(parent) => is_layer_lost(zone, parent.id, base.number)
            .then_some("is linked to a snapshot that was lost in a salvage or rescue"),
    }
}
