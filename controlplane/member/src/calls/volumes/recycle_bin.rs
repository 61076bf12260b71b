//! The calls of the recycle bin. `delete.rs` puts volumes into it.

use crate::calls::capacity::reservations::check_change_of_project;
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::unknown_clones::may_have_unknown_clones;
use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token, volume_of};
use crate::text::check_name;
use crate::time::Now;
use crate::view::View;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness::purge::replicas_confirm_deletion;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::recycle_bin::RecycleBinRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::VolumeId;

const KEEP_MILLIS_MAX: u64 = 366 * 24 * 60 * 60 * 1_000;

pub(crate) fn set_recycle_bin(
    zone: &Zone,
    now: Now,
    request: &v1::SetRecycleBinRequest,
) -> Result<CallStep, ApiError> {
    let keep_millis = request.keep_millis;
    let token =
        token(&request.client_token, TokenNumber::SetRecycleBin, &[&keep_millis.to_le_bytes()])?;
    let is_repeated = zone.replayed(token.as_ref())?.is_some();
    if keep_millis > KEEP_MILLIS_MAX {
        return Err(api_error::invalid("keep_millis", "at most a year"));
    }
    let action = ZoneAction::SetRecycleBin { token, bin: RecycleBinRecord { keep_millis } };
    zone.check_level(now, &action, false)?;
    let reply = Reply::SetRecycleBin(Default::default());
    Ok(if request.dry_run || is_repeated {
        CallStep::Done(reply)
    } else {
        CallStep::commit(action, |_, _, _| reply)
    })
}

pub(crate) fn list_deleted_volumes(zone: &Zone) -> Result<CallStep, ApiError> {
    let clones = zone.state.clones();
    let volumes = zone.state.recycled_volumes().map(|(volume, kept)| v1::DeletedVolume {
        id: volume.id.to_string(),
        name: kept.name.clone(),
        size_bytes: zone.state.visible_geometry(volume).size_bytes(),
        purge_unix_millis: kept.purge_millis,
        linked_clones: clones.get(&volume.id).into_iter().flatten().map(|_| 1).sum(),
        encryption_key: zone.state.volume_key(volume.id).to_owned(),
        master_key: zone.state.master_key(volume.id).to_owned(),
    });
    let (volumes, keep_millis) = (volumes.collect(), zone.state.recycle_millis());
    Ok(CallStep::Done(Reply::ListDeletedVolumes(v1::ListDeletedVolumesResponse {
        volumes,
        keep_millis,
        revision: None,
    })))
}

pub(crate) fn undelete_volume(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::UndeleteVolumeRequest,
) -> Result<CallStep, ApiError> {
    let parameters = [request.volume.as_bytes(), request.name.as_bytes()];
    let token = token(&request.client_token, TokenNumber::UndeleteVolume, &parameters)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(undeleted(zone, now, &volume_of(answer))));
    }
    check_name(&request.name)?;
    let (volume, kept) = zone.find_recycled(&request.volume)?;
    let name = if request.name.is_empty() { &kept.name } else { &request.name };
    let volume =
        zone.state.undeleted(volume.id, name).map_err(|refusal| errors::refusal(&refusal, None))?;
    check_change_of_project(zone, capacity_watch, now, &kept.name, &volume)?;
    if request.dry_run {
        return Ok(CallStep::Done(undeleted(zone, now, &volume)));
    }
    let action = ZoneAction::UndeleteVolume { token, volume: volume.id, name: volume.name };
    Ok(CallStep::commit(action, |zone, now, answer| undeleted(zone, now, &volume_of(answer))))
}

fn undeleted(zone: &Zone, now: Now, volume: &VolumeRecord) -> Reply {
    let volume = Some(View::new(now, zone).volume(volume));
    Reply::UndeleteVolume(v1::UndeleteVolumeResponse { volume, revision: None })
}

/// Whether an expired volume may be purged unasked: nothing suggests that these records are out of date.
pub(crate) fn may_purge(zone: &Zone, now: Now, volume: VolumeId) -> bool {
    zone.observations().is_some_and(|seen| replicas_confirm_deletion(&zone.state, seen, volume))
        && !may_have_unknown_clones(zone, now, volume)
}
