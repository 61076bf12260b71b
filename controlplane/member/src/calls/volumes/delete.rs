//! Deletes volumes, or moves them to the recycle bin.

use crate::calls::operations::schedules::schedules_by_volume;
use crate::calls::operations::steering::unfinished_snapshot;
use crate::calls::volumes::attachments::attached;
use crate::calls::volumes::unknown_clones::{
    VanishedVolumes, clone_doubt, end_of_silence, end_of_unlinked, may_have_unknown_clones,
};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::time::Now;
use crate::view::snapshots::local_snapshots_of;
use crate::zone::Zone;
use crate::zone::leadership::give_up_waiting;
use ashlar_controlplane_core::plan::adopt::CloneDoubt;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;

pub(crate) fn delete_volume(
    zone: &mut Zone,
    vanished: &mut VanishedVolumes,
    now: Now,
    request: &v1::DeleteVolumeRequest,
) -> Result<CallStep, ApiError> {
    let flags = u8::from(request.force) | u8::from(request.purge) << 1;
    let parameters: &[&[u8]] = &[request.volume.as_bytes(), &[flags]];
    let token = token(&request.client_token, TokenNumber::DeleteVolume, parameters)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(deleted(zone, &answer, Default::default())));
    }
    let recycled = zone.find_recycled(&request.volume).ok().filter(|_| request.purge);
    let volume = recycled.map_or_else(|| zone.find(&request.volume), |(volume, _)| Ok(volume))?;
    if let Some(attachment) = volume.attachment.as_ref().filter(|_| !request.force) {
        return Err(attached(volume, &attachment.client_name));
    }
    if let Some(operation) = unfinished_snapshot(zone, volume.id).filter(|_| !request.force) {
        let why = format!(
            "a snapshot of {} is not uploaded yet, and would be lost: wait for operation {operation}, cancel it, or add --force",
            volume.id
        );
        return Err(ApiError::new(Reason::IncorrectState, why));
    }
    let (volume, is_recycled) = (volume.id, recycled.is_some());
    if may_have_unknown_clones(zone, now, volume)
        && !vanished.note_if_vanished(zone, volume, request.dry_run)
    {
        let next = match clone_doubt(zone, now) {
            CloneDoubt::Silent(node) => {
                format!("first {}", end_of_silence(node))
            }
            CloneDoubt::Unlinked(clone) => end_of_unlinked(clone),
            _ => "run `ashlar volume adopt` and `ashlar controlplane resume` first".to_owned(),
        };
        let why = format!(
            "since the rescue, the volume may have linked clones that the zone does not know; {next}"
        );
        return Err(ApiError::new(Reason::IncorrectState, why));
    }
    let schedules = schedules_by_volume(zone).remove(&volume).unwrap_or_default();
    let force = request.force;
    // A restore that is given up lets go of its snapshot, so its volume could not come back.
    let is_kept = zone.state.recycle_millis() > 0 && zone.state.restoring(volume).is_none();
    let local_snapshots = local_snapshots_of(zone, volume);
    let mut known = v1::DeleteVolumeResponse { schedules, local_snapshots, ..Default::default() };
    if request.dry_run {
        known.dry_run = true;
        if is_kept && !request.purge {
            known.purge_unix_millis = zone.command_millis(now) + zone.state.recycle_millis();
        }
        return Ok(CallStep::Done(deleted(zone, &CommandResult::Deleted { volume }, known)));
    }
    let action = match is_recycled {
        true => ZoneAction::PurgeVolume { token, volume },
        false if is_kept && !request.purge => ZoneAction::RecycleVolume { token, volume, force },
        false => ZoneAction::DeleteVolume { token, volume, force },
    };
    give_up_waiting(zone, volume);
    Ok(CallStep::commit(action, |zone, _now, answer| deleted(zone, &answer, known)))
}

/// The reply, with the number of replicas that are still to be erased. `known` has what only the state before tells.
fn deleted(zone: &Zone, answer: &CommandResult, known: v1::DeleteVolumeResponse) -> Reply {
    let id = match answer {
        CommandResult::Deleted { volume } => *volume,
        CommandResult::Volume { volume } => volume.id,
        other => unreachable!("unexpected result of a deletion: {other:?}"),
    };
    let erasing = zone.state.erasures_of_volume(id);
    let erasing = erasing.filter(|(_, replica)| !zone.state.is_store_gone(*replica)).count();
    Reply::DeleteVolume(v1::DeleteVolumeResponse {
        volume_id: id.to_string(),
        linked_clones: zone.state.clones_of(id).map(|_| 1).sum(),
        erasing_replicas: u32::try_from(erasing).unwrap_or(u32::MAX),
        purge_unix_millis: match zone.state.recycled(id) {
            Some(kept) if !known.dry_run => kept.purge_millis,
            Some(_) | None => known.purge_unix_millis,
        },
        ..known
    })
}
