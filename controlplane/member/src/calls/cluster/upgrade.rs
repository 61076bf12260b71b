//! `FinalizeUpgrade`: when the zone's feature level may be raised. `zone/level.rs` says what a level allows.

use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::level::obstacle;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;

pub(crate) fn finalize_upgrade(
    zone: &Zone,
    now: Now,
    request: &v1::FinalizeUpgradeRequest,
) -> Result<CallStep, ApiError> {
    let (previous, level) = (zone.state.level(), FeatureLevel::HIGHEST);
    let reply = Reply::FinalizeUpgrade(v1::FinalizeUpgradeResponse {
        previous_level: previous.0,
        feature_level: level.0,
        dry_run: request.dry_run,
        revision: None,
    });
    if previous == level {
        return Ok(CallStep::Done(reply));
    }
    let mut obstacles = zone.member_obstacles(level, request.force);
    let lead = zone.leadership();
    for node in zone.state.nodes().map(|record| record.node) {
        let is_connected = lead.seen.node(node).is_some_and(|seen| seen.connected);
        if !is_connected && lead.seen.is_awaited(now.time, node) {
            return Err(api_error::just_elected());
        }
        let build = lead.processes.build_of(node).filter(|_| is_connected);
        obstacles.extend(obstacle(&node.to_string(), build, level, request.force));
    }
    if !obstacles.is_empty() {
        let text =
            format!("feature level {level} needs every member and node: {}", obstacles.join("; "));
        return Err(ApiError::new(Reason::UnsupportedVersion, text));
    }
    if request.dry_run {
        return Ok(CallStep::Done(reply));
    }
    Ok(CallStep::commit(ZoneAction::RaiseLevel { to: level.0.into() }, |_zone, _now, _done| reply))
}
