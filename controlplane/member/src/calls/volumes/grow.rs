//! `GrowVolume`: adds chunks to a volume, after which its clients see a larger size
//! (decisions/0018).
//!
//! `controlplane/core/src/state/grow.rs` decides what is allowed and when clients learn the new size; the
//! leader's plans finish a growth. This file reads the request, places the new chunks and makes the
//! reply.

use crate::calls::capacity::overcommit::check_survives_promise;
use crate::calls::capacity::quotas::check_quota_of_volumes;
use crate::calls::capacity::reservations::check_quota;
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::degraded::{NewChunks, PlacedChunks, absent_hosts_of, place_new_chunks};
use crate::calls::volumes::parameters::check_size_of_zone;
use crate::errors;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token, volume_of};
use crate::time::Now;
use crate::view::View;
use crate::view::records::host_names;
use crate::zone::Zone;
use ashlar_controlplane_core::place;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::Geometry;
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) fn grow_volume(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::GrowVolumeRequest,
) -> Result<CallStep, ApiError> {
    let size_bytes = request.size_bytes;
    let parameters: &[&[u8]] = &[request.volume.as_bytes(), &size_bytes.to_le_bytes()];
    let token = token(&request.client_token, TokenNumber::GrowVolume, parameters)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(grown(zone, now, answer)));
    }
    check_quota_of_volumes(zone, now)?;
    let volume = zone.find(&request.volume)?;
    let to = zone
        .state
        .check_growth(volume, size_bytes)
        .map_err(|refusal| errors::refusal(&CommandRefusal::Growth(refusal), Some(volume.id)))?;
    let placed = match to {
        Some(to) => place_growth(zone, capacity_watch, now, volume, to)?,
        // Committed anyway, so that its token is recorded.
        None => PlacedChunks::default(),
    };
    if request.dry_run {
        let to = to.unwrap_or(volume.geometry);
        return Ok(CallStep::Done(growth_planned(zone, now, volume, to, &placed)));
    }
    let (volume, PlacedChunks { placement, absent }) = (volume.id, placed);
    tracing::info!(%volume, size_bytes, chunks = placement.0.len(), "proposed a volume grow");
    let action = match absent.is_empty() {
        true => ZoneAction::GrowVolume { token, volume, size_bytes, placement },
        false => ZoneAction::GrowDegraded { token, volume, size_bytes, absent, placement },
    };
    Ok(CallStep::commit(action, grown))
}

fn place_growth(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    volume: &VolumeRecord,
    to: Geometry,
) -> Result<PlacedChunks, ApiError> {
    check_size_of_zone(zone, 0, to.chunk_count().saturating_sub(volume.geometry.chunk_count()))?;
    check_quota(
        zone,
        capacity_watch,
        &volume.name,
        0,
        to.size_bytes().saturating_sub(volume.geometry.size_bytes()),
    )?;
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    lead.seen.inquiry.check_growth(&zone.state, volume, to).map_err(|obstacle| {
        let error = ErrorReason::RescuePending.error(obstacle.to_string());
        error.with("volume_id", volume.id.to_string()).retry_after(Duration::from_secs(1))
    })?;
    let more = to.size_bytes().saturating_sub(volume.geometry.size_bytes());
    check_survives_promise(zone, capacity_watch, lead, more * u64::from(volume.copies_wanted))?;
    let chunks = NewChunks {
        name: &volume.name,
        class: zone.state.class_of(volume.id),
        copies_wanted: volume.copies_wanted,
        copies_min: volume.copies_min,
        is_new_volume: false,
    };
    place_new_chunks(zone, now, lead, chunks, |space| place::place_growth(volume, to, space))
}

/// The answer of a dry run.
fn growth_planned(
    zone: &Zone,
    now: Now,
    volume: &VolumeRecord,
    to: Geometry,
    PlacedChunks { placement, absent }: &PlacedChunks,
) -> Reply {
    let nodes: BTreeSet<u32> = placement.0.iter().flatten().map(|place| place.node.0).collect();
    let planned = VolumeRecord { geometry: to, ..volume.clone() };
    Reply::GrowVolume(v1::GrowVolumeResponse {
        volume: Some(v1::Volume {
            absent_hosts: host_names(zone, absent.iter().copied()),
            ..View::new(now, zone).volume(&planned)
        }),
        chunks_added: u32::try_from(placement.0.len()).unwrap_or(u32::MAX),
        nodes: nodes.into_iter().collect(),
        dry_run: true,
        revision: None,
    })
}

/// The reply, with the present state of the volume: the growth may be finished by then.
fn grown(zone: &Zone, now: Now, answer: CommandResult) -> Reply {
    let then = volume_of(answer);
    let volume = zone.state.volume(then.id).unwrap_or(&then);
    let added: Vec<_> = zone.state.new_configs(&then).collect();
    let nodes: BTreeSet<u32> =
        added.iter().flat_map(|config| config.replicas()).map(|replica| replica.node.0).collect();
    Reply::GrowVolume(v1::GrowVolumeResponse {
        volume: Some(v1::Volume {
            absent_hosts: absent_hosts_of(zone, now, volume.id),
            ..View::new(now, zone).volume(volume)
        }),
        chunks_added: u32::try_from(added.len()).unwrap_or(u32::MAX),
        nodes: nodes.into_iter().collect(),
        ..Default::default()
    })
}
