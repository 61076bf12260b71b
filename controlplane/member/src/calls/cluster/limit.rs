//! `LimitRemirrors`: an operator limits a zone's rebuilding of missing replicas.
//!
//! `controlplane/core/src/state/limit.rs` defines the effect of a limit. This file parses the request and builds the reply.

use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::limit::{COPY_BYTES_PER_SECOND_MIN, RemirrorLimit};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::{NodeId, codec};
use std::collections::BTreeSet;

pub(crate) fn limit_remirrors(
    zone: &Zone,
    now: Now,
    request: &v1::LimitRemirrorsRequest,
) -> Result<CallStep, ApiError> {
    let limit = request.limit.as_ref().map(read).transpose()?.unwrap_or_default();
    let parameters: &[&[u8]] = &[&codec::encode(&limit)];
    let token = token(&request.client_token, TokenNumber::LimitRemirrors, parameters)?;
    let present = zone.state.remirror_limit();
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(limited(present, false)));
    }
    if let Some(unknown) = limit.closed.iter().find(|node| zone.state.node(**node).is_none()) {
        return Err(api_error::node_not_found(*unknown));
    }
    let wanted = Some(&limit).filter(|limit| **limit != RemirrorLimit::default());
    let action = ZoneAction::LimitRemirrors { token, limit: limit.clone() };
    // A zone that has a limit has such a command in its log already.
    zone.check_level(now, &action, request.force || present.is_some())?;
    if request.dry_run {
        return Ok(CallStep::Done(limited(wanted, true)));
    }
    tracing::info!(?limit, "proposed a rebuild limit");
    Ok(CallStep::commit(action, |zone, _now, _done| limited(zone.state.remirror_limit(), false)))
}

fn read(wire: &v1::RemirrorLimit) -> Result<RemirrorLimit, ApiError> {
    let most = SearchBudget::FULL.per_second;
    if wire.searches_per_second.is_some_and(|searches| searches > most) {
        return Err(api_error::invalid("searches_per_second", format!("at most {most}")));
    }
    if (1..COPY_BYTES_PER_SECOND_MIN).contains(&wire.copy_bytes_per_second) {
        let problem = format!("at least {COPY_BYTES_PER_SECOND_MIN} (1 MiB), or 0 for no limit");
        return Err(api_error::invalid("copy_bytes_per_second", problem));
    }
    let closed: BTreeSet<NodeId> = wire.closed_nodes.iter().copied().map(NodeId).collect();
    Ok(RemirrorLimit {
        searches_per_second: wire.searches_per_second,
        copy_bytes_per_second: wire.copy_bytes_per_second,
        closed: closed.into_iter().collect(),
    })
}

pub(super) fn wire_limit(limit: &RemirrorLimit) -> v1::RemirrorLimit {
    v1::RemirrorLimit {
        searches_per_second: limit.searches_per_second,
        copy_bytes_per_second: limit.copy_bytes_per_second,
        closed_nodes: limit.closed.iter().map(|node| node.0).collect(),
    }
}

fn limited(limit: Option<&RemirrorLimit>, dry_run: bool) -> Reply {
    let limit = limit.map(wire_limit);
    Reply::LimitRemirrors(v1::LimitRemirrorsResponse { limit, dry_run, revision: None })
}
