//! Calls that set, list and clear throttles. `throttling.rs` applies them to calls.

use crate::calls::throttling::ThrottleMeters;
use crate::errors::api_error;
use crate::methods::direct::{CallQueue, DIRECT_CALLS};
use crate::methods::{CALLS, Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, token};
use crate::text::check_lines;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::limit::COPY_BYTES_PER_SECOND_MIN;
use ashlar_controlplane_core::state::operation::kinds::OperationKind;
use ashlar_controlplane_core::state::throttle::{
    COPY, PLACEMENT, REGIONAL, SEARCH, ThrottleRecord,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::{NodeId, ZoneId};
use prost::Message;

/// Most throttles of a zone: each call is compared with all of them.
const THROTTLES_MAX: usize = 512;

pub(crate) fn set_throttle(
    zone: &Zone,
    now: Now,
    request: &v1::SetThrottleRequest,
) -> Result<CallStep, ApiError> {
    let wire = request
        .throttle
        .as_ref()
        .ok_or_else(|| api_error::invalid("throttle", "it is required"))?;
    let token = token(&request.client_token, TokenNumber::SetThrottle, &[&wire.encode_to_vec()])?;
    let is_repeated = zone.replayed(token.as_ref())?.is_some();
    let at_millis = zone.command_millis(now);
    let mut throttle = read(wire, &request.operator, at_millis)?;
    if OperationKind::named(&throttle.class).is_some() {
        zone.check_feature(Feature::ManagedOperations)?;
    }
    if !throttle.volume.is_empty() {
        throttle.volume = zone.find(&throttle.volume)?.id.to_string();
    }
    if throttle.node != 0 && zone.state.node(NodeId(throttle.node)).is_none() {
        return Err(api_error::node_not_found(NodeId(throttle.node)));
    }
    let id = throttle.id();
    if zone.state.throttle_records().filter(|other| other.id() != id).count() >= THROTTLES_MAX {
        return Err(api_error::invalid(
            "throttle",
            format!("a zone has at most {THROTTLES_MAX}; clear some"),
        ));
    }
    let shown = Some(view(throttle.clone(), at_millis, 0));
    let reply = Reply::SetThrottle(v1::SetThrottleResponse { throttle: shown, revision: None });
    let action = ZoneAction::Throttle { token, clear: Vec::new(), set: Some(throttle) };
    commit_unless_done(zone, now, action, reply, request.dry_run || is_repeated)
}

pub(crate) fn clear_throttles(
    zone: &Zone,
    now: Now,
    request: &v1::ClearThrottlesRequest,
) -> Result<CallStep, ApiError> {
    let ids: Vec<&[u8]> = request.ids.iter().map(String::as_bytes).collect();
    if ids.len() > 2 * THROTTLES_MAX {
        return Err(api_error::invalid("ids", format!("at most {}", 2 * THROTTLES_MAX)));
    }
    let token = token(&request.client_token, TokenNumber::ClearThrottles, &ids)?;
    let is_repeated = zone.replayed(token.as_ref())?.is_some();
    let clear =
        zone.state.throttles().map(|one| one.id()).filter(|id| request.ids.contains(id)).collect();
    let action = ZoneAction::Throttle { token, clear, set: None };
    commit_unless_done(
        zone,
        now,
        action,
        Reply::ClearThrottles(Default::default()),
        request.dry_run || is_repeated,
    )
}

pub(crate) fn list_throttles(
    zone: &Zone,
    throttle_meters: &ThrottleMeters,
    now: Now,
) -> Result<CallStep, ApiError> {
    let throttles = throttle_views(zone, throttle_meters, now);
    Ok(CallStep::Done(Reply::ListThrottles(v1::ListThrottlesResponse {
        throttles,
        revision: None,
    })))
}

pub(crate) fn throttle_views(
    zone: &Zone,
    throttle_meters: &ThrottleMeters,
    now: Now,
) -> Vec<v1::Throttle> {
    let at_millis = zone.command_millis(now);
    let shown = |throttle: ThrottleRecord| {
        let refused = throttle_meters.refused_by(&throttle.id());
        view(throttle, at_millis, refused)
    };
    zone.state.throttles().map(shown).collect()
}

fn view(throttle: ThrottleRecord, at_millis: u64, refused: u64) -> v1::Throttle {
    let id = throttle.id();
    let ThrottleRecord {
        class,
        api,
        caller,
        volume,
        node,
        to_zone,
        per_second,
        expires_millis,
        reason,
        set_by,
    } = throttle;
    let left_millis = expires_millis.saturating_sub(at_millis).max(u64::from(expires_millis > 0));
    v1::Throttle {
        class,
        api,
        caller,
        volume,
        node,
        to_zone,
        per_second,
        left_millis,
        reason,
        set_by,
        id,
        refused,
    }
}

fn read(wire: &v1::Throttle, operator: &str, at_millis: u64) -> Result<ThrottleRecord, ApiError> {
    check_lines([("caller", &*wire.caller), ("reason", &wire.reason), ("operator", operator)])?;
    if !wire.caller.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',') {
        return Err(api_error::invalid(
            "caller",
            "one host, name or host/name, as `ashlar zone load` shows them",
        ));
    }
    check_keys(wire)?;
    let v1::Throttle {
        class, caller, volume, node, to_zone, per_second, left_millis, reason, ..
    } = wire.clone();
    let expires_millis = if left_millis == 0 { 0 } else { at_millis.saturating_add(left_millis) };
    let (api, set_by) = (api_name(wire)?.to_owned(), operator.to_owned());
    Ok(ThrottleRecord {
        class,
        api,
        caller,
        volume,
        node,
        to_zone,
        per_second,
        expires_millis,
        reason,
        set_by,
    })
}

/// Refuses keys and rates that mean nothing for the class.
fn check_keys(wire: &v1::Throttle) -> Result<(), ApiError> {
    let (of_node, of_zone, rate) = (wire.node != 0, !wire.to_zone.is_empty(), wire.per_second);
    let of_calls = [&wire.api, &wire.caller, &wire.volume].iter().any(|key| !key.is_empty());
    let of_rebuilds = !of_calls && !of_zone;
    let is_named = |class: &CallClass| *class != CallClass::Operate && class.name() == wire.class;
    let (is_valid, rule) = match wire.class.as_str() {
        SEARCH => (
            of_rebuilds && rate <= SearchBudget::FULL.per_second.into(),
            "`search` takes a rate up to 100, and no key but a node",
        ),
        COPY => (
            of_rebuilds && rate >= COPY_BYTES_PER_SECOND_MIN,
            "`copy` takes a rate from 1 MiB, and no key but a node",
        ),
        PLACEMENT => (of_rebuilds && of_node && rate == 0, "`placement` takes a node and rate 0"),
        REGIONAL => (
            !of_calls && !of_node && rate == 0 && wire.to_zone.parse::<ZoneId>().is_ok(),
            "`regional` takes a zone and rate 0: see `ashlar zone isolate`",
        ),
        kind if OperationKind::named(kind).is_some() => {
            (of_rebuilds && !of_node && rate == 0, "a kind of operation takes rate 0, and no key")
        }
        class if class.is_empty() || CallClass::ALL.iter().any(is_named) => (
            !of_node && !of_zone,
            "a node needs `search`, `copy` or `placement`, and a zone `regional`",
        ),
        _unknown => (
            false,
            "one of detach, attach, lookup, change, describe, search, copy, placement, snapshot-create, snapshot-copy, snapshot-verify, volume-restore",
        ),
    };
    if is_valid { Ok(()) } else { Err(api_error::invalid("class", rule)) }
}

/// Accepts `create-volume` and `create_volume` for `CreateVolume`.
fn api_name(wire: &v1::Throttle) -> Result<&'static str, ApiError> {
    if wire.api.is_empty() {
        return Ok("");
    }
    let fits = |(name, class, _): &(&str, CallClass, u32)| {
        *class != CallClass::Operate
            && *name != "ListMembers"
            && [class.name(), ""].contains(&&*wire.class)
    };
    let snapshots = DIRECT_CALLS.iter().filter_map(|&(name, queue)| match queue {
        CallQueue::Snapshots(class, cost) => Some((name, class, cost)),
        _ => None,
    });
    let names: Vec<&str> =
        CALLS.iter().copied().chain(snapshots).filter(fits).map(|(name, ..)| name).collect();
    let typed = wire.api.replace(['-', '_'], "");
    let found = names.iter().copied().find(|name| name.eq_ignore_ascii_case(&typed));
    found.ok_or_else(|| api_error::invalid("api", format!("one of {}", names.join(", "))))
}
