//! `StageNetworkChange`. The rules are in `controlplane/core/src/state/network_turn.rs`.

use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::text::check_lines;
use crate::time::Now;
use crate::view::records::shown_turn;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::network_turn::TurnRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use prost::Message;

const TURN_MILLIS_MAX: u64 = 24 * 3_600_000;

pub(crate) fn stage_network_change(
    zone: &Zone,
    now: Now,
    request: &v1::StageNetworkChangeRequest,
) -> Result<CallStep, ApiError> {
    let token =
        token(&request.client_token, TokenNumber::StageNetworkChange, &[&request.encode_to_vec()])?;
    let v1::StageNetworkChangeRequest { change, host, for_millis, harm, .. } = request.clone();
    check_lines([("host", &host), ("harm", &harm)])?;
    let (own, millis) =
        (TurnRecord { change, host, ..Default::default() }, zone.command_millis(now));
    let next = match request.step() {
        v1::NetworkStep::Unspecified => Err(("step", "it is required")),
        v1::NetworkStep::Resume => Ok(TurnRecord::default()),
        _ if change == 0 => Err(("change", "it is required")),
        v1::NetworkStep::Begin if !(1..=TURN_MILLIS_MAX).contains(&for_millis) => {
            Err(("for_millis", "up to a day"))
        }
        v1::NetworkStep::Begin => Ok(TurnRecord { until_millis: Some(millis + for_millis), ..own }),
        v1::NetworkStep::Stop if harm.is_empty() => Err(("harm", "it is required")),
        v1::NetworkStep::Stop => Ok(TurnRecord { harm, ..own }),
        v1::NetworkStep::Finish => Ok(own),
    };
    let next = next.map_err(|(field, problem)| api_error::invalid(field, problem))?;
    let is_done = zone.replayed(token.as_ref())?.is_some()
        || request.dry_run
        || !zone.state.network_turn().allows(&next, millis);
    let action = ZoneAction::StageNetworkChange { token, next };
    zone.check_level(now, &action, false)?;
    let reply = |zone: &Zone, now| {
        Reply::StageNetworkChange(v1::StageNetworkChangeResponse {
            turn: Some(shown_turn(zone, now)),
            revision: None,
        })
    };
    Ok(match is_done {
        true => CallStep::Done(reply(zone, now)),
        false => CallStep::commit(action, move |zone, now, _| reply(zone, now)),
    })
}
