//! `FlattenVolume`: starts the operation. Its worker copies the data, and ends the link with `FinishFlatten`.

use crate::calls::capacity::overcommit::check_room_to_flatten;
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::operations::ids::operation_id;
use crate::calls::operations::steering::check_operation_start;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, layer_error, token};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::layers::{LayerChange, LayerEvent};
use ashlar_controlplane_core::state::operation::kinds::VOLUME_FLATTEN;
use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use prost::Message;

pub(crate) fn flatten_volume(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::FlattenVolumeRequest,
) -> Result<CallStep, ApiError> {
    let token =
        token(&request.client_token, TokenNumber::FlattenVolume, &[request.volume.as_bytes()])?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(flattening(zone, &answer)));
    }
    let volume = zone.find(&request.volume)?;
    let without_operation = Reply::FlattenVolume(Default::default());
    if zone.state.base_of(volume.id).is_none() {
        return Ok(CallStep::Done(without_operation));
    }
    let bytes = v1::FlattenVolumeRequest { volume: volume.id.to_string(), ..Default::default() }
        .encode_to_vec();
    let unfinished = zone.state.operations().find(|operation| {
        !operation.is_finished()
            && operation.kind == VOLUME_FLATTEN
            && operation.parameters == bytes
    });
    let change = match unfinished {
        Some(active) if active.is_active() => {
            let answer = CommandResult::Operation { number: active.number };
            return Ok(CallStep::Done(if request.dry_run {
                without_operation
            } else {
                flattening(zone, &answer)
            }));
        }
        Some(dead) => OperationChange::of(OperationEvent::Redrive, dead.number),
        None => {
            let text =
                if volume.name.is_empty() { volume.id.to_string() } else { volume.name.clone() };
            OperationChange { kind: VOLUME_FLATTEN.into(), text, bytes, ..Default::default() }
        }
    };
    let action = ZoneAction::Operate { token, change };
    check_operation_start(zone, now, VOLUME_FLATTEN, &action)?;
    zone.state
        .check_layers(&[volume.id], &LayerChange::of(LayerEvent::Flatten, 0))
        .map_err(layer_error)?;
    check_room_to_flatten(zone, capacity_watch, now, volume.id)?;
    Ok(match request.dry_run {
        true => CallStep::Done(without_operation),
        false => CallStep::commit(action, |zone, _, answer| flattening(zone, &answer)),
    })
}

fn flattening(zone: &Zone, answer: &CommandResult) -> Reply {
    let operation = match answer {
        CommandResult::Operation { number } => operation_id(zone, *number),
        _ => String::new(),
    };
    Reply::FlattenVolume(v1::FlattenVolumeResponse { operation, revision: None })
}
