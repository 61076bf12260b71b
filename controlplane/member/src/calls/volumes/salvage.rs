//! `SalvageVolume` and `AcknowledgeRisk`: an operator accepts the loss of writes (decisions/0011).
//!
//! `controlplane/core` decides what is allowed: `salvage_plan.rs` from this leader's observations, `salvage.rs` from
//! the committed state. This file parses the request and builds the reply. A retry with the same token gets the
//! recorded result, not the plan of the first call.

use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token, volume_of};
use crate::time::Now;
use crate::view::View;
use crate::view::records::{at_risk, range_of};
use crate::zone::Zone;
use crate::zone::leadership::{Leadership, give_up_waiting};
use ashlar_controlplane_core::liveness::{self, Verdicts};
use ashlar_controlplane_core::plan::salvage_plan::{
    self, ChunkPlan, SalvagePlan, SalvageRequest, SalvageRequestError, SalvageStep, UnusableReason,
};
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::{
    CHANGES_PER_COMMAND_MAX, StoreLocation, TokenUse, ZoneAction,
};
use ashlar_controlplane_core::state::degraded::NEVER_IN_SYNC;
use ashlar_controlplane_core::state::{VolumeRecord, ZoneState};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::{ChunkIndex, IdError, NodeId, StoreId};
use std::collections::BTreeSet;

/// Longest name of an operator, in bytes.
const OPERATOR_BYTES_MAX: usize = 128;
/// Most nodes, stores and chunks that a call names: as many chunks as a volume has.
const NAMED_MAX: usize = 65_536;

/// A volume in the recycle bin, named by its id, can be salvaged too: linked clones may need its data.
fn find_listed_or_recycled<'a>(
    zone: &'a Zone,
    id_or_name: &str,
) -> Result<&'a VolumeRecord, ApiError> {
    let Ok((volume, _)) = zone.find_recycled(id_or_name) else { return zone.find(id_or_name) };
    if zone.state.level().allows(Feature::RedundantLayers) {
        return Ok(volume);
    }
    let why = format!(
        "a deleted volume can be salvaged only from feature level 5; first run `ashlar volume undelete {}`",
        volume.id
    );
    Err(ApiError::new(Reason::IncorrectState, why))
}

pub(crate) fn salvage_volume(
    zone: &mut Zone,
    now: Now,
    request: &v1::SalvageVolumeRequest,
) -> Result<CallStep, ApiError> {
    let token = token_of(request)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        let nothing_planned = v1::SalvageVolumeResponse::default();
        return Ok(CallStep::Done(salvage_reply(zone, now, answer, nothing_planned)));
    }
    let wanted = salvage_request_of(request)?;
    let by = request.operator.clone();
    if by.is_empty() || by.len() > OPERATOR_BYTES_MAX {
        let problem = format!(
            "specify the operator's name, which is recorded: 1 to {OPERATOR_BYTES_MAX} bytes"
        );
        return Err(api_error::invalid("operator", problem));
    }
    let volume = find_listed_or_recycled(zone, &request.volume)?;
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    if !lead.seen.is_grace_period_over(now.time) {
        return Err(api_error::just_elected());
    }
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    let plan = salvage_plan::plan_salvage(volume, &wanted, &zone.state, &lead.seen, &verdicts)
        .map_err(|refusal| match &refusal {
            SalvageRequestError::NodeLives { node, .. }
                if liveness::is_undecided(now.time, *node, &lead.seen, &verdicts) =>
            {
                api_error::nodes_undecided(&[*node])
            }
            _clear => errors::salvage(&refusal),
        })?;
    let planned = planned_salvage(zone, now, volume, &plan);
    if request.dry_run {
        let reply = v1::SalvageVolumeResponse { dry_run: true, ..planned };
        return Ok(CallStep::Done(Reply::SalvageVolume(reply)));
    }
    if let Some(blocked) = plan.blocked() {
        check_decided(now, lead, &verdicts, [blocked])?;
        return Err(errors::not_salvaged(blocked));
    }
    let chunks = plan.salvages();
    if chunks.is_empty() {
        check_decided(now, lead, &verdicts, &plan.chunks)?;
        let text = format!(
            "no requested chunk of {} needs a salvage: each has a live in-sync replica, which \
             a dry run shows",
            volume.id
        );
        return Err(ApiError::new(Reason::NothingToSalvage, text));
    }
    // A new leader has not heard from every node yet, and must not pass over a better replica for that.
    let salvaged = plan.chunks.iter().filter(|one| !one.passed_over.is_empty());
    check_decided(now, lead, &verdicts, salvaged)?;
    check_count(chunks.len())?;
    let (volume, fenced) = (volume.id, plan.revoked.into_iter().collect());
    tracing::warn!(%volume, chunks = chunks.len(), operator = %by, "proposed a salvage");
    give_up_waiting(zone, volume);
    let action = ZoneAction::Salvage { token, volume, chunks, fenced, by };
    Ok(CallStep::commit(action, |zone, now, answer| salvage_reply(zone, now, answer, planned)))
}

fn planned_salvage(
    zone: &Zone,
    now: Now,
    volume: &VolumeRecord,
    plan: &SalvagePlan,
) -> v1::SalvageVolumeResponse {
    v1::SalvageVolumeResponse {
        volume: Some(View::new(now, zone).whole_volume(volume)),
        chunks: plan.chunks.iter().map(|one| chunk_of(volume, one, &zone.state)).collect(),
        revoked: plan.revoked.iter().copied().map(revoked_store).collect(),
        ..Default::default()
    }
}

/// The reply once the salvage is committed. `planned` is empty if an earlier call committed it.
fn salvage_reply(
    zone: &Zone,
    now: Now,
    answer: CommandResult,
    mut planned: v1::SalvageVolumeResponse,
) -> Reply {
    let volume = newest(zone, answer);
    if planned.chunks.is_empty() {
        planned.chunks = at_risk(&volume, &zone.state).into_iter().map(from_record).collect();
    }
    planned.volume = Some(View::new(now, zone).whole_volume(&volume));
    Reply::SalvageVolume(planned)
}

pub(crate) fn acknowledge_risk(
    zone: &Zone,
    now: Now,
    request: &v1::AcknowledgeRiskRequest,
) -> Result<CallStep, ApiError> {
    let token =
        token(&request.client_token, TokenNumber::AcknowledgeRisk, &[request.volume.as_bytes()])?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(acknowledged(zone, now, answer, Vec::new())));
    }
    let volume = find_listed_or_recycled(zone, &request.volume)?;
    let risks = at_risk(volume, &zone.state);
    if request.dry_run {
        let volume = Some(View::new(now, zone).whole_volume(volume));
        let reply = v1::AcknowledgeRiskResponse {
            volume,
            acknowledged: risks,
            dry_run: true,
            revision: None,
        };
        return Ok(CallStep::Done(Reply::AcknowledgeRisk(reply)));
    }
    let action = ZoneAction::AcknowledgeSalvage { token, volume: volume.id };
    Ok(CallStep::commit(action, |zone, now, answer| acknowledged(zone, now, answer, risks)))
}

fn acknowledged(
    zone: &Zone,
    now: Now,
    answer: CommandResult,
    acknowledged: Vec<v1::ChunkAtRisk>,
) -> Reply {
    let volume = Some(View::new(now, zone).whole_volume(&newest(zone, answer)));
    let reply = v1::AcknowledgeRiskResponse { volume, acknowledged, ..Default::default() };
    Reply::AcknowledgeRisk(reply)
}

/// The current record of a result's volume, or the record in the result if the volume has since been deleted.
fn newest(zone: &Zone, answer: CommandResult) -> VolumeRecord {
    let then = volume_of(answer);
    zone.state.volume(then.id).cloned().unwrap_or(then)
}

/// Checks that liveness is decided for the nodes that block the salvage of these chunks. Other nodes are ignored: a
/// crash-looping node must not keep a chunk lost.
///
/// # Errors
/// It is not decided yet.
fn check_decided<'a>(
    now: Now,
    lead: &Leadership,
    verdicts: &Verdicts,
    chunks: impl IntoIterator<Item = &'a ChunkPlan>,
) -> Result<(), ApiError> {
    let is_away = |why: &UnusableReason| {
        use UnusableReason::{NoBitmap, NodeDown, StoreUnheard, Unreported};
        matches!(why, NodeDown(_) | StoreUnheard | Unreported { .. } | NoBitmap)
    };
    let mut nodes = BTreeSet::new();
    for chunk in chunks {
        match &chunk.step {
            SalvageStep::LeftAlone { lives } => nodes.extend([lives.node]),
            SalvageStep::NoCandidate { unusable } => {
                let away = unusable.iter().filter(|(_, why)| is_away(why));
                nodes.extend(away.map(|(replica, _)| replica.node));
            }
            SalvageStep::TakesOver { .. } => nodes.extend(&chunk.passed_over),
            SalvageStep::NotFenced { .. } => {}
        }
    }
    nodes.retain(|node| liveness::is_undecided(now.time, *node, &lead.seen, verdicts));
    let nodes: Vec<NodeId> = nodes.into_iter().collect();
    if nodes.is_empty() { Ok(()) } else { Err(api_error::nodes_undecided(&nodes)) }
}

fn chunk_of(volume: &VolumeRecord, one: &ChunkPlan, state: &ZoneState) -> v1::ChunkSalvage {
    let mut chunk = v1::ChunkSalvage { index: one.chunk.index.0, ..Default::default() };
    match &one.step {
        SalvageStep::TakesOver { primary, complete_to, .. } => {
            chunk.set_step(v1::SalvageStep::TakesOver);
            chunk.replica = Some((*primary).into());
            chunk.complete_to = complete_to.0;
            (chunk.offset_bytes, chunk.length_bytes) = range_of(volume, one.chunk.index, state);
            let loss = if *complete_to == NEVER_IN_SYNC {
                "it was down when the chunk began, so all writes to the chunk are lost".to_owned()
            } else if one.is_unreported {
                "its node has not reported the replica, so all writes to the chunk may be lost"
                    .to_owned()
            } else {
                format!("writes acknowledged after epoch {complete_to} may be lost")
            };
            chunk.cause = format!("{} takes over; {loss}", primary.node);
            if state.restoring(volume.id).is_some() {
                chunk.cause += ", including data that the unfinished restore has written and will not write again \
                    (to get that back, restore the snapshot to a new volume)";
            }
            if state.layers(volume.id).is_some() {
                chunk.cause += ", with the local snapshots taken since and any data that a flattening has copied since";
            }
            for node in &one.passed_over {
                chunk.cause +=
                    &format!("; the replica on {node} has lost less, but is not available");
            }
            for node in &one.not_named {
                chunk.cause +=
                    &format!("; the replica on {node} was in sync longer, and will be overwritten");
            }
        }
        SalvageStep::LeftAlone { lives } => {
            chunk.set_step(v1::SalvageStep::LeftAlone);
            chunk.replica = Some((*lives).into());
            chunk.cause = format!("{} is in sync and not declared dead", lives.node);
        }
        SalvageStep::NotFenced { away } => {
            chunk.set_step(v1::SalvageStep::NotFenced);
            chunk.blocked_on = away.iter().map(|replica| (*replica).into()).collect();
            chunk.cause = errors::not_salvaged(one).message;
        }
        SalvageStep::NoCandidate { .. } => {
            chunk.set_step(v1::SalvageStep::NoCandidate);
            chunk.cause = errors::not_salvaged(one).message;
        }
    }
    chunk
}

/// A chunk that was salvaged before, from the record.
fn from_record(risk: v1::ChunkAtRisk) -> v1::ChunkSalvage {
    v1::ChunkSalvage {
        index: risk.index,
        step: v1::SalvageStep::TakesOver.into(),
        replica: risk.primary,
        complete_to: risk.complete_to,
        offset_bytes: risk.offset_bytes,
        length_bytes: risk.length_bytes,
        blocked_on: Vec::new(),
        cause: "an earlier call with the same client token salvaged it".to_owned(),
    }
}

/// Whether one call may salvage so many chunks.
pub(crate) fn check_count(chunks: usize) -> Result<(), ApiError> {
    if chunks > CHANGES_PER_COMMAND_MAX {
        let problem = format!("at most {CHANGES_PER_COMMAND_MAX} at a time: specify a subset");
        return Err(api_error::invalid("chunks", problem));
    }
    Ok(())
}

fn revoked_store(place: StoreLocation) -> v1::RevokedStore {
    v1::RevokedStore { node: place.node.0, store: place.store.to_string() }
}

fn token_of(request: &v1::SalvageVolumeRequest) -> Result<Option<TokenUse>, ApiError> {
    let numbers = |numbers: &[u32]| -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
    };
    let (chunks, nodes) = (numbers(&request.chunks), numbers(&request.fenced_nodes));
    let (stores, from) = (request.fenced_stores.join(","), request.from_node.to_le_bytes());
    let (volume, operator) = (request.volume.as_bytes(), request.operator.as_bytes());
    let mut parts = vec![volume, &chunks, &nodes, stores.as_bytes(), &from, operator];
    // Only if it is set, so that a call from before an upgrade is still recognised.
    parts.extend(request.accept_empty.then_some(b"accept_empty".as_slice()));
    token(&request.client_token, TokenNumber::SalvageVolume, &parts)
}

fn salvage_request_of(request: &v1::SalvageVolumeRequest) -> Result<SalvageRequest, ApiError> {
    for (field, count) in [
        ("chunks", request.chunks.len()),
        ("fenced_nodes", request.fenced_nodes.len()),
        ("fenced_stores", request.fenced_stores.len()),
    ] {
        if count > NAMED_MAX {
            return Err(api_error::invalid(field, format!("at most {NAMED_MAX} of them")));
        }
    }
    if request.fenced_nodes.contains(&0) {
        return Err(api_error::invalid("fenced_nodes", "0 is not a valid node number"));
    }
    let stores = request.fenced_stores.iter().map(|store| store.parse());
    let stores: Result<BTreeSet<StoreId>, IdError> = stores.collect();
    Ok(SalvageRequest {
        chunks: request.chunks.iter().copied().map(ChunkIndex).collect(),
        fenced_nodes: request.fenced_nodes.iter().copied().map(NodeId).collect(),
        fenced_stores: stores
            .map_err(|error| api_error::invalid("fenced_stores", error.to_string()))?,
        from: (request.from_node != 0).then_some(NodeId(request.from_node)),
        accept_empty: request.accept_empty,
    })
}
