//! The mutes of health checks. `member/status.rs` gathers the status, and [`crate::health`] judges it.

use crate::errors::api_error;
use crate::health::{CHECKS, NEVER_MUTED};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, token};
use crate::text::check_lines;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::mutes::MuteRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use prost::Message;

const MUTED_MILLIS_MAX: u64 = 366 * 24 * 3_600_000;

pub(crate) fn shown_mutes(zone: &Zone, now: Now) -> Vec<v1::HealthMute> {
    let at_millis = zone.command_millis(now);
    let shown = |MuteRecord { code, expires_millis, reason, set_by }| v1::HealthMute {
        code,
        left_millis: expires_millis - at_millis,
        reason,
        set_by,
    };
    zone.state.mutes(at_millis).cloned().map(shown).collect()
}

pub(crate) fn mute_health_check(
    zone: &Zone,
    now: Now,
    request: &v1::MuteHealthCheckRequest,
) -> Result<CallStep, ApiError> {
    let wire = request.mute.as_ref().ok_or_else(|| api_error::invalid("mute", "it is required"))?;
    let token =
        token(&request.client_token, TokenNumber::MuteHealthCheck, &[&wire.encode_to_vec()])?;
    let is_repeated = zone.replayed(token.as_ref())?.is_some();
    let v1::HealthMute { code, left_millis, reason, set_by } = wire.clone();
    check_lines([("reason", &reason), ("set_by", &set_by)])?;
    let codes: Vec<&str> =
        CHECKS.iter().map(|(code, ..)| *code).filter(|code| !NEVER_MUTED.contains(code)).collect();
    if !codes.contains(&code.as_str()) {
        return Err(api_error::invalid("code", format!("one of {}", codes.join(", "))));
    }
    if left_millis > MUTED_MILLIS_MAX {
        return Err(api_error::invalid("left_millis", "a mute lasts at most a year"));
    }
    let expires_millis = if left_millis == 0 { 0 } else { zone.command_millis(now) + left_millis };
    let action =
        ZoneAction::Mute { token, mute: MuteRecord { code, expires_millis, reason, set_by } };
    commit_unless_done(
        zone,
        now,
        action,
        Reply::MuteHealthCheck(Default::default()),
        request.dry_run || is_repeated,
    )
}
