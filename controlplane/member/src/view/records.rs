//! Parts of the committed state in their wire form, for the views and replies of several features.

use crate::health::causes::host_of;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::drill::FaultRecord;
use ashlar_controlplane_core::state::events::EventRecord;
use ashlar_controlplane_core::state::host_reports::DriveRecord;
use ashlar_controlplane_core::state::layers::reverts::RevertAdvice;
use ashlar_controlplane_core::state::salvage::AtRisk;
use ashlar_controlplane_core::state::throttle::ThrottleRecord;
use ashlar_controlplane_core::state::{VolumeRecord, ZoneState};
use ashlar_proto::v1;
use ashlar_types::layers::local_snapshot_id;
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::message::load::IoLimit;
use ashlar_types::{ChunkIndex, NodeId, VolumeId};
use std::collections::BTreeSet;

pub(crate) fn shown_event(event: &EventRecord) -> v1::Event {
    let EventRecord { at_millis, kind, node, volume, text, revision, host_name, .. } =
        event.clone();
    v1::Event { at_unix_millis: at_millis, kind, node, volume, text, revision, host_name }
}

/// The newest recorded events of both logs, oldest first.
pub(crate) fn recorded_events(zone: &Zone, newest: usize) -> impl Iterator<Item = v1::Event> {
    let newest = move |is_routine| zone.state.events(is_routine).rev().take(newest);
    let mut events: Vec<_> = newest(true).chain(newest(false)).collect();
    events.reverse();
    events.sort_by_key(|event| event.revision);
    events.into_iter().map(shown_event)
}

/// The names of the hosts of these nodes, each once. A node without a host label is a host of its own.
pub(crate) fn host_names(zone: &Zone, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
    let name = |node: NodeId| {
        let primary_address =
            zone.state.node(node).map(|it| it.primary_address.clone()).unwrap_or_default();
        let mut view = v1::Node { id: node.0, primary_address, ..Default::default() };
        describe_node(&zone.state, &mut view);
        let known = [view.host_name, zone.state.labels(node).host.clone()];
        known.into_iter().find(|name| !name.is_empty()).unwrap_or_else(|| node.to_string())
    };
    nodes.map(name).collect::<BTreeSet<_>>().into_iter().collect()
}

pub(crate) fn shown_limits(limits: IoLimit) -> Option<v1::VolumeLimits> {
    (limits != IoLimit::default()).then(|| limits.into())
}

/// What salvages of a volume may have lost, in order of chunk.
pub(crate) fn at_risk(volume: &VolumeRecord, state: &ZoneState) -> Vec<v1::ChunkAtRisk> {
    let record = |index: ChunkIndex, risk: &AtRisk| {
        let (offset_bytes, length_bytes) = range_of(volume, index, state);
        v1::ChunkAtRisk {
            index: index.0,
            offset_bytes,
            length_bytes,
            complete_to: risk.complete_to.0,
            epoch: risk.epoch.0,
            primary: Some(risk.primary.into()),
            at_unix_millis: risk.at_millis,
            by: risk.by.clone(),
        }
    };
    state.at_risk(volume.id).map(|(chunk, risk)| record(chunk.index, risk)).collect()
}

/// Offset and length of a chunk in its volume, in bytes: the last one may be shorter.
/// With the bitmap of a restore, all of the volume is at risk.
pub(crate) fn range_of(volume: &VolumeRecord, index: ChunkIndex, state: &ZoneState) -> (u64, u64) {
    let (size, chunk) =
        (state.visible_geometry(volume).size_bytes(), volume.geometry.chunk_bytes());
    if state.holds_bitmap(volume, index) {
        return (0, size);
    }
    let offset = u64::from(index.0).saturating_mul(chunk);
    (offset, size.saturating_sub(offset).min(chunk))
}

pub(crate) fn shown_turn(zone: &Zone, now: Now) -> v1::NetworkTurn {
    let (turn, millis) = (zone.state.network_turn(), zone.zone_millis(now));
    v1::NetworkTurn {
        stopped: turn.stopped(millis).unwrap_or_default(),
        left_millis: turn.until_millis.unwrap_or(0).saturating_sub(millis),
        change: turn.change,
        host: turn.host,
    }
}

pub(crate) fn throttle_sentence(throttle: &ThrottleRecord) -> String {
    let ThrottleRecord { per_second, reason, set_by, .. } = throttle;
    let who = if set_by.is_empty() { "an operator" } else { set_by };
    let why = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    format!("{who} has throttled {} to {per_second} a second{why}", throttle.id())
}

pub(crate) fn shown_faults(zone: &Zone, now: Now) -> Vec<v1::DrillFault> {
    let millis = zone.zone_millis(now);
    let shown = |FaultRecord { process, kind, until_millis, number, is_claimed }| v1::DrillFault {
        process,
        kind,
        left_millis: until_millis - millis,
        number,
        claimed: is_claimed,
    };
    zone.state.faults(millis).cloned().map(shown).collect()
}

/// Adds the name of its host and its drives to a node. The number of a removed node may have gone to another host.
pub(crate) fn describe_node(state: &ZoneState, node: &mut v1::Node) {
    let Some(host) = state.host_record(host_of(&node.primary_address)) else { return };
    let view = |drive: &DriveRecord| {
        let DriveRecord { node, has_own_unit, folder, store, mount_point, device, serial } =
            drive.clone();
        v1::ReportedDrive { node, has_own_unit, folder, store, mount_point, device, serial }
    };
    node.drives = host.drives.iter().filter(|drive| drive.node == node.id).map(view).collect();
    if !node.drives.is_empty() {
        node.host_name.clone_from(&host.name);
    }
}

/// The name that the host of a node has reported.
pub(crate) fn reported_host_name(state: &ZoneState, node: NodeId) -> Option<String> {
    let host = state.host_record(host_of(&state.node(node)?.primary_address))?;
    Some(host.name.clone())
}

/// Addresses of all nodes.
pub(crate) fn peers(state: &ZoneState) -> Vec<PeerAddress> {
    state
        .nodes()
        .map(|record| PeerAddress {
            node: record.node,
            store: record.first_store(),
            primary_address: record.primary_address.clone(),
            replication_address: record.replication_address.clone(),
        })
        .collect()
}

/// The volume's unfinished revert from the repository.
pub(super) fn shown_revert(state: &ZoneState, id: VolumeId) -> Option<v1::VolumeRevert> {
    let RevertAdvice { description, next_action } = state.revert_advice(id)?;
    let by_command =
        v1::VolumeRevert { description, next_action, has_written: true, ..Default::default() };
    Some(match state.repository_revert(id) {
        None => by_command,
        Some(revert) => v1::VolumeRevert {
            snapshot: revert.source.clone(),
            operation: format!("op-{}-{:x}", id.zone, revert.operation),
            undo: revert.undo.map(|number| local_snapshot_id(id, number)).unwrap_or_default(),
            has_written: revert.has_written,
            ..by_command
        },
    })
}
