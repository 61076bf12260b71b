//! `FlattenVolume`: starts the operation. Its worker copies the data, and ends the link with `FinishFlatten`.

use super::refused;
use crate::calls::{self, CallStep};
use crate::methods::{Reply, TokenNumber};
use crate::{Member, Now};
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::layers::{LayerChange, LayerEvent};
use ashlar_controlplane_core::state::operation::kinds::VOLUME_FLATTEN;
use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use prost::Message;

impl Member {
    pub(crate) fn flatten_volume(
        &mut self,
        now: Now,
        request: &v1::FlattenVolumeRequest,
    ) -> Result<CallStep, ApiError> {
        let token = calls::token(
            &request.client_token,
            TokenNumber::FlattenVolume,
            &[request.volume.as_bytes()],
        )?;
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(self.flattening(&answer)));
        }
        let volume = self.find(&request.volume)?;
        let without_operation = Reply::FlattenVolume(Default::default());
        if self.state.base_of(volume.id).is_none() {
            return Ok(CallStep::Done(without_operation));
        }
        let bytes =
            v1::FlattenVolumeRequest { volume: volume.id.to_string(), ..Default::default() }
                .encode_to_vec();
        let unfinished = self.state.operations().find(|operation| {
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
                    self.flattening(&answer)
                }));
            }
            Some(dead) => OperationChange::of(OperationEvent::Redrive, dead.number),
            None => {
                let text = if volume.name.is_empty() {
                    volume.id.to_string()
                } else {
                    volume.name.clone()
                };
                OperationChange { kind: VOLUME_FLATTEN.into(), text, bytes, ..Default::default() }
            }
        };
        let action = ZoneAction::Operate { token, change };
        self.check_operation_start(now, VOLUME_FLATTEN, &action)?;
        self.state
            .check_layers(&[volume.id], &LayerChange::of(LayerEvent::Flatten, 0))
            .map_err(refused)?;
        self.check_room_to_flatten(now, volume.id)?;
        Ok(match request.dry_run {
            true => CallStep::Done(without_operation),
            false => CallStep::commit(action, |member, _, answer| member.flattening(&answer)),
        })
    }

    fn flattening(&self, answer: &CommandResult) -> Reply {
        let operation = match answer {
            CommandResult::Operation { number } => self.operation_id(*number),
            _ => String::new(),
        };
        Reply::FlattenVolume(v1::FlattenVolumeResponse { operation, revision: None })
    }
}
