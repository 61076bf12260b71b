//! `RenameVolume`. The rules are in the core's `state/rename.rs`.

use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token, volume_of};
use crate::text::check_name;
use crate::time::Now;
use crate::view::View;
use crate::zone::Zone;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;

pub(crate) fn rename_volume(
    zone: &Zone,
    now: Now,
    request: &v1::RenameVolumeRequest,
) -> Result<CallStep, ApiError> {
    let parameters = [request.volume.as_bytes(), request.name.as_bytes()];
    let token = token(&request.client_token, TokenNumber::RenameVolume, &parameters)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(reply(zone, now, &volume_of(answer))));
    }
    if request.name.is_empty() {
        return Err(api_error::invalid("name", "the new name is required"));
    }
    check_name(&request.name)?;
    let id = zone.find(&request.volume)?.id;
    let action = ZoneAction::RenameVolume { token, volume: id, name: request.name.clone() };
    zone.check_level(now, &action, false)?;
    let renamed = zone.state.renamed(id, &request.name);
    let renamed = renamed.map_err(|refusal| errors::refusal(&refusal, Some(id)))?;
    if request.dry_run {
        return Ok(CallStep::Done(reply(zone, now, &renamed)));
    }
    Ok(CallStep::commit(action, |zone, now, answer| reply(zone, now, &volume_of(answer))))
}

fn reply(zone: &Zone, now: Now, volume: &VolumeRecord) -> Reply {
    let volume = Some(View::new(now, zone).volume(volume));
    Reply::RenameVolume(v1::RenameVolumeResponse { volume, revision: None })
}
