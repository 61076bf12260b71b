//! `StageNetworkChange`. The rules are in `controlplane/core/src/state/network_turn.rs`.

use super::throttles::check_lines;
use crate::calls::{self, CallStep};
use crate::errors::api_error;
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::network_turn::TurnRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use prost::Message;

const TURN_MILLIS_MAX: u64 = 24 * 3_600_000;

impl Member {
    pub(crate) fn shown_turn(&self, now: Now) -> v1::NetworkTurn {
        let (turn, millis) = (self.state.network_turn(), self.zone_millis(now));
        v1::NetworkTurn {
            stopped: turn.stopped(millis).unwrap_or_default(),
            left_millis: turn.until_millis.unwrap_or(0).saturating_sub(millis),
            change: turn.change,
            host: turn.host,
        }
    }

    pub(crate) fn stage_network_change(
        &mut self,
        now: Now,
        request: &v1::StageNetworkChangeRequest,
    ) -> Result<CallStep, ApiError> {
        let token = calls::token(
            &request.client_token,
            TokenNumber::StageNetworkChange,
            &[&request.encode_to_vec()],
        )?;
        let v1::StageNetworkChangeRequest { change, host, for_millis, harm, .. } = request.clone();
        check_lines([("host", &host), ("harm", &harm)])?;
        let (own, millis) =
            (TurnRecord { change, host, ..Default::default() }, self.command_millis(now));
        let next = match request.step() {
            v1::NetworkStep::Unspecified => Err(("step", "it is required")),
            v1::NetworkStep::Resume => Ok(TurnRecord::default()),
            _ if change == 0 => Err(("change", "it is required")),
            v1::NetworkStep::Begin if !(1..=TURN_MILLIS_MAX).contains(&for_millis) => {
                Err(("for_millis", "up to a day"))
            }
            v1::NetworkStep::Begin => {
                Ok(TurnRecord { until_millis: Some(millis + for_millis), ..own })
            }
            v1::NetworkStep::Stop if harm.is_empty() => Err(("harm", "it is required")),
            v1::NetworkStep::Stop => Ok(TurnRecord { harm, ..own }),
            v1::NetworkStep::Finish => Ok(own),
        };
        let next = next.map_err(|(field, problem)| api_error::invalid(field, problem))?;
        let is_done = self.replayed(token.as_ref())?.is_some()
            || request.dry_run
            || !self.state.network_turn().allows(&next, millis);
        let action = ZoneAction::StageNetworkChange { token, next };
        self.check_level(now, &action, false)?;
        let reply = |member: &Self, now| {
            Reply::StageNetworkChange(v1::StageNetworkChangeResponse {
                turn: Some(member.shown_turn(now)),
                revision: None,
            })
        };
        Ok(match is_done {
            true => CallStep::Done(reply(self, now)),
            false => CallStep::commit(action, move |member, now, _| reply(member, now)),
        })
    }
}
