//! `GetSnapshotAccess`: what a snapshot worker needs to reach the nodes. Nothing is committed.

use crate::calls::capacity::quotas::snapshot_use;
use crate::calls::operations::schedules::schedules_by_volume;
use crate::calls::volumes::tokens::token_expiry;
use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::view::records::{peers, shown_limits};
use crate::zone::Zone;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::command::NodeRecord;
use ashlar_controlplane_core::state::projects::project_of;
use ashlar_proto::reason::ApiError;
use ashlar_proto::token::RelayKey;
use ashlar_proto::v1;
use ashlar_types::level::Feature;

/// Most volumes in a request or an answer.
const PAGE_SIZE: usize = 1_000;

pub(crate) fn get_snapshot_access(
    zone: &Zone,
    now: Now,
    request: &v1::GetSnapshotAccessRequest,
) -> Result<CallStep, ApiError> {
    let (volumes, next_page_token) = snapshot_volumes(zone, request)?;
    for volume in volumes.iter().filter(|_| !request.volumes.is_empty()) {
        zone.poison.check_culprit(zone.id(), volume.id.to_string())?;
    }
    let signs = zone.key.signs(&zone.state).ok_or_else(api_error::just_elected)?;
    let level = zone.state.level();
    let token =
        level.allows(Feature::Snapshots).then(|| signs.sign_snapshot(token_expiry(zone, now)));
    let mut schedules = schedules_by_volume(zone);
    let local = snapshot_use(zone);
    let described = |volume: &VolumeRecord| {
        let mut own = schedules.remove(&volume.id).unwrap_or_default();
        let by_default =
            zone.state.schedules().filter(|one| volume.ready && one.is_default_for(&volume.name));
        own.extend(by_default.map(|one| one.name.clone()));
        let shown = snapshot_volume(zone, volume, own);
        let of_project = project_of(&volume.name).and_then(|project| local.get(project));
        let counted = of_project.filter(|_| shown.snapshot_quota.is_some());
        v1::SnapshotVolume { project_local_snapshots: counted.map_or(0, |sum| sum.count), ..shown }
    };
    Ok(CallStep::Done(Reply::GetSnapshotAccess(v1::GetSnapshotAccessResponse {
        part_of: zone.directory.part_of(zone.id()),
        zone: zone.options.zone.to_string(),
        installation: zone.installation().map(|id| id.to_string()).unwrap_or_default(),
        feature_level: level.0,
        nodes: peers(&zone.state).iter().map(Into::into).collect(),
        token: token.unwrap_or_default(),
        volumes: volumes.into_iter().map(described).collect(),
        stores: zone.state.nodes().map(|record| stores(record, zone.relay_key())).collect(),
        next_page_token,
        revision: None,
    })))
}

/// The volumes of a page, and the token of the next.
fn snapshot_volumes<'a>(
    zone: &'a Zone,
    request: &v1::GetSnapshotAccessRequest,
) -> Result<(Vec<&'a VolumeRecord>, String), ApiError> {
    let is_wanted = |volume: &&VolumeRecord| {
        zone.state.recycled(volume.id).is_none()
            && (!request.only_last_replica || zone.state.is_on_last_replica(volume))
    };
    if request.volumes.len() > PAGE_SIZE {
        return Err(api_error::invalid("volumes", format!("at most {PAGE_SIZE}")));
    }
    if !request.volumes.is_empty() {
        let named: Result<Vec<_>, _> = request.volumes.iter().map(|name| zone.find(name)).collect();
        let named = named?;
        named.iter().try_for_each(|volume| zone.check_record(volume))?;
        return Ok((named.into_iter().filter(is_wanted).collect(), String::new()));
    }
    let after = Some(&request.page_token).filter(|token| !token.is_empty());
    let after = after.map(|token| token.parse()).transpose();
    let after =
        after.map_err(|_| api_error::invalid("page_token", "not from an earlier answer"))?;
    let mut rest = zone.state.volumes_after(after).filter(is_wanted);
    let page: Vec<_> = rest.by_ref().take(PAGE_SIZE).collect();
    let token = rest.next().and(page.last()).map(|last| last.id.to_string());
    Ok((page, token.unwrap_or_default()))
}

fn snapshot_volume(
    zone: &Zone,
    volume: &VolumeRecord,
    schedules: Vec<String>,
) -> v1::SnapshotVolume {
    let size_bytes = zone.state.visible_geometry(volume).size_bytes();
    let restore = zone.state.restoring(volume.id);
    v1::SnapshotVolume {
        id: volume.id.to_string(),
        name: volume.name.clone(),
        size_bytes,
        stored_bytes: restore.map_or(size_bytes, |_| volume.geometry.size_bytes()),
        chunk_bytes: volume.geometry.chunk_bytes(),
        chunks: volume.geometry.chunk_count(),
        copies: volume.copies_wanted.into(),
        copies_min: volume.copies_min.into(),
        restore_source: restore.map(|restore| restore.source.clone()).unwrap_or_default(),
        restore_preparing: restore.is_some_and(|restore| !restore.prepared),
        chunks_at_risk: zone.state.at_risk(volume.id).map(|(chunk, _)| chunk.index.0).collect(),
        encryption_key: zone.state.volume_key(volume.id).to_owned(),
        master_key: zone.state.master_key(volume.id).to_owned(),
        snapshot_quota: project_of(&volume.name)
            .and_then(|name| zone.state.project(name)?.quota.snapshots),
        linked_to: zone.state.base_of(volume.id).map(|base| base.id()).unwrap_or_default(),
        revert_steps: zone.state.layers(volume.id).map_or(0, |it| 2 * it.reverts)
            + u64::from(zone.state.is_half_reverted(volume.id)),
        last_replica: zone.state.is_on_last_replica(volume),
        limits: zone.state.own_limits(volume.id).and_then(shown_limits),
        error_after_millis: zone.state.error_after_millis(volume.id),
        drive_class: zone.state.class_of(volume.id).to_owned(),
        schedules,
        project_local_snapshots: 0,
    }
}

fn stores(record: &NodeRecord, zone: Option<RelayKey>) -> v1::NodeStores {
    v1::NodeStores {
        node: record.node.0,
        cut_key: zone.map(|key| key.of_node(record.node).for_cuts().0.into()).unwrap_or_default(),
        stores: record.stores.iter().map(ToString::to_string).collect(),
    }
}
