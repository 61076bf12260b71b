//! `CreateLocalSnapshot` and `DeleteLocalSnapshot`.

use crate::calls::capacity::overcommit::check_room_to_freeze;
use crate::calls::capacity::quotas::check_snapshot_quota;
use crate::calls::capacity::usage::CapacityWatch;
use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, layer_error, token};
use crate::text::check_name;
use crate::time::Now;
use crate::view::snapshots::shown_local;
use crate::zone::Zone;
use crate::zone::proposals::AfterCommit;
use ashlar_controlplane_core::plan::layers::LayerAttempt;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::layers::{
    LayerChange, LayerEvent, LayerRefusal, LocalSnapshot,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::layers::{BASE_NAME, LOCAL_LABEL};
use prost::Message;
use std::collections::BTreeSet;

/// As many as a group has.
const VOLUMES_MAX: usize = 32;

pub(super) fn find_local<'a>(
    zone: &'a Zone,
    volume: VolumeId,
    label: &str,
) -> Result<&'a LocalSnapshot, ApiError> {
    zone.state
        .layers(volume)
        .and_then(|layers| layers.labelled(label))
        .ok_or_else(|| layer_error(LayerRefusal::NotFound))
}

pub(crate) fn create_local_snapshot(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::CreateLocalSnapshotRequest,
) -> Result<CallStep, ApiError> {
    let token = token(
        &request.client_token,
        TokenNumber::CreateLocalSnapshot,
        &[&request.encode_to_vec()],
    )?;
    let name = request.name.clone();
    check_name(&name)?;
    if name.starts_with(LOCAL_LABEL) || name == "latest" {
        return Err(api_error::invalid(
            "name",
            format!("not `latest`, and not beginning with `{LOCAL_LABEL}`"),
        ));
    }
    let ids = request
        .volumes
        .iter()
        .take(VOLUMES_MAX)
        .map(|name| zone.find(name).map(|volume| volume.id));
    let volumes = ids.collect::<Result<Vec<_>, _>>()?;
    if volumes.is_empty() || BTreeSet::from_iter(&volumes).len() != request.volumes.len() {
        return Err(api_error::invalid("volumes", format!("1 to {VOLUMES_MAX} different ones")));
    }
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(attempted(zone, &volumes, &answer)));
    }
    check_snapshot_quota(zone, capacity_watch, &volumes, "")?;
    let change = LayerChange { name, ..Default::default() };
    let mut attempt = LayerAttempt { token, volumes, change };
    let begin = check_attempt(zone, now, &mut attempt)?;
    check_room_to_freeze(zone, now, &attempt.volumes)?;
    if request.dry_run {
        return Ok(CallStep::Done(attempted(zone, &[], &CommandResult::Done {})));
    }
    begin_attempt(zone, begin, attempt)
}

/// Gives an attempt its number and checks it. Returns the command that begins it.
pub(super) fn check_attempt(
    zone: &Zone,
    now: Now,
    attempt: &mut LayerAttempt,
) -> Result<ZoneAction, ApiError> {
    let LayerAttempt { volumes, change, .. } = attempt;
    let last = volumes
        .iter()
        .filter_map(|id| Some(zone.state.layers(*id)?.last))
        .fold(BASE_NAME, u64::max);
    change.number = zone.command_millis(now).max(last.saturating_add(1));
    change.total_bytes = zone.state.visible_bytes(volumes);
    let begin =
        ZoneAction::ChangeLayers { token: None, volumes: volumes.clone(), change: change.clone() };
    zone.check_level(now, &begin, false)?;
    volumes
        .iter()
        .filter_map(|id| zone.state.volume(*id))
        .try_for_each(|it| zone.check_record(it))?;
    zone.state.check_layers(volumes, change).map_err(layer_error)?;
    Ok(begin)
}

pub(super) fn begin_attempt(
    zone: &Zone,
    begin: ZoneAction,
    attempt: LayerAttempt,
) -> Result<CallStep, ApiError> {
    if attempt.volumes.iter().any(|id| zone.leadership().layers.is_busy(*id)) {
        return Err(layer_error(LayerRefusal::Busy(
            "another local snapshot of the volume is being taken".into(),
        )));
    }
    Ok(CallStep::Commit(begin, AfterCommit::Layers(Box::new(attempt))))
}

pub(super) fn attempted(zone: &Zone, volumes: &[VolumeId], answer: &CommandResult) -> Reply {
    let shown = |id: &VolumeId| {
        let CommandResult::Operation { number } = *answer else { return None };
        // A repeated call may come after its deletion.
        let known = zone.state.layers(*id)?.numbered(number).cloned();
        Some(shown_local(
            zone,
            zone.state.volume(*id)?,
            &known.unwrap_or(LocalSnapshot { number, ..Default::default() }),
        ))
    };
    let mut snapshots: Vec<_> = volumes.iter().filter_map(shown).collect();
    let group: Vec<_> =
        snapshots.iter().filter(|_| volumes.len() > 1).map(|one| one.id.clone()).collect();
    snapshots.iter_mut().for_each(|one| one.group.clone_from(&group));
    Reply::CreateLocalSnapshot(v1::CreateLocalSnapshotResponse { snapshots, revision: None })
}

pub(crate) fn delete_local_snapshot(
    zone: &Zone,
    now: Now,
    request: &v1::DeleteLocalSnapshotRequest,
) -> Result<CallStep, ApiError> {
    let token = token(
        &request.client_token,
        TokenNumber::DeleteLocalSnapshot,
        &[&request.encode_to_vec()],
    )?;
    let reply = Reply::DeleteLocalSnapshot(Default::default());
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(reply));
    }
    // A deleted parent can shed the snapshots that no clone needs.
    let id = zone
        .find_recycled(&request.volume)
        .map(|(it, _)| it)
        .or_else(|_| zone.find(&request.volume))?
        .id;
    let change =
        LayerChange::of(LayerEvent::Delete, find_local(zone, id, &request.snapshot)?.number);
    zone.state.check_layers(&[id], &change).map_err(layer_error)?;
    commit_unless_done(
        zone,
        now,
        ZoneAction::ChangeLayers { token, volumes: vec![id], change },
        reply,
        request.dry_run,
    )
}
