//! `PublishVolume`.

use crate::calls::volumes::attachments::CLIENT_NAME_BYTES_MAX;
use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::publication::PublicationChange;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::codec;

pub(crate) fn publish_volume(
    zone: &Zone,
    request: &v1::PublishVolumeRequest,
) -> Result<CallStep, ApiError> {
    let v1::PublishVolumeRequest { client_name, withdraw, migratable, .. } = request.clone();
    if client_name.len() > CLIENT_NAME_BYTES_MAX || (client_name.is_empty() && !withdraw) {
        let problem = format!("must be 1 to {CLIENT_NAME_BYTES_MAX} bytes");
        return Err(api_error::invalid("client_name", problem));
    }
    let change = PublicationChange { client_name, withdraw, migratable };
    let parameters: &[&[u8]] = &[request.volume.as_bytes(), &codec::encode(&change)];
    let token = token(&request.client_token, TokenNumber::PublishVolume, parameters)?;
    let done = Reply::PublishVolume(v1::PublishVolumeResponse::default());
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(done));
    }
    let volume = zone.find(&request.volume)?.id;
    let checked = zone.state.check_publication(volume, &change);
    checked.map_err(|refusal| errors::refusal(&refusal, Some(volume)))?;
    let action = ZoneAction::Publish { token, volume, change };
    Ok(match request.dry_run || zone.state.level() < action.level() {
        true => CallStep::Done(done),
        false => CallStep::commit(action, |_, _, _| done),
    })
}
