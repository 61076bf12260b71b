//! Creates volumes.

use crate::calls::capacity::overcommit::{admit_copy, check_survives_promise};
use crate::calls::capacity::quotas::check_quota_of_volumes;
use crate::calls::capacity::reservations::check_quota;
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::classes::{self, check_host_count, known_class};
use crate::calls::volumes::degraded::{NewChunks, PlacedChunks, absent_hosts_of, place_new_chunks};
use crate::calls::volumes::ids::VolumeIds;
use crate::calls::volumes::master_keys::with_master_key;
use crate::calls::volumes::parameters::{
    check_regional_copies, check_size_of_zone, chunk_bytes_for, copies_or_default, error_after,
    geometry,
};
use crate::calls::volumes::{restore, volume_limits};
use crate::errors;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token, volume_of};
use crate::text::check_name;
use crate::time::Now;
use crate::view::View;
use crate::view::records::{host_names, shown_limits};
use crate::zone::Zone;
use ashlar_controlplane_core::place;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::{TokenUse, ZoneAction};
use ashlar_controlplane_core::state::degraded::DEFAULT_COPIES;
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::limit::CHUNK_BYTES_MIN;
use ashlar_types::{Generation, NodeId, codec};
use std::collections::BTreeSet;

pub(crate) fn create_volume(
    zone: &Zone,
    capacity_watch: &mut CapacityWatch,
    volume_ids: &mut VolumeIds,
    now: Now,
    request: &v1::CreateVolumeRequest,
) -> Result<CallStep, ApiError> {
    let chunk_bytes = chunk_bytes_for(zone, request);
    create_with_chunks(zone, capacity_watch, volume_ids, now, request, chunk_bytes).or_else(
        |error| {
            // The ledger and reservations promise space in the smallest chunks.
            if error.reason != Reason::InsufficientVolumeCapacity
                || chunk_bytes <= request.chunk_bytes.max(CHUNK_BYTES_MIN)
            {
                return Err(error);
            }
            create_with_chunks(zone, capacity_watch, volume_ids, now, request, 0).or(Err(error))
        },
    )
}

fn create_with_chunks(
    zone: &Zone,
    capacity_watch: &mut CapacityWatch,
    volume_ids: &mut VolumeIds,
    now: Now,
    request: &v1::CreateVolumeRequest,
    chunk_bytes: u64,
) -> Result<CallStep, ApiError> {
    let change = volume_limits::requested(request)?;
    let token = creation_token(request, change.as_ref())?;
    if let Some(answer) = replayed_creation(zone, request, change.as_ref(), token.as_ref())? {
        return Ok(CallStep::Done(created(zone, now, answer)));
    }
    let change = with_master_key(zone, change, &request.master_key)?;
    check_quota_of_volumes(zone, now)?;
    check_name(&request.name)?;
    let error_after = error_after(request.error_after_millis)?;
    let visible = geometry(request.size_bytes, chunk_bytes, zone.options.small_chunks)?;
    let (geometry, restore) =
        restore::requested(&request.restore_source, visible, zone.state.level())?;
    let copies_wanted = copies_or_default(zone, request.copies)?;
    check_regional_copies(zone, copies_wanted)?;
    let class = known_class(zone, &request.drive_class)?;
    check_host_count(zone, class, copies_wanted)?;
    let chunks = NewChunks::of_new_volume(&request.name, class, copies_wanted);
    let copies_min = chunks.copies_min;
    if let Some(taken) = zone.state.find_volume(&request.name)
        && !request.name.is_empty()
    {
        let refusal = CommandRefusal::NameTaken { by: taken.id };
        return Err(errors::refusal(&refusal, None));
    }
    check_size_of_zone(zone, 1, geometry.chunk_count())?;
    check_quota(zone, capacity_watch, &request.name, 1, visible.size_bytes())?;
    let copies = zone.state.check_copies(&request.name, copies_wanted.into());
    copies.map_err(|refusal| errors::refusal(&refusal, None))?;
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    check_survives_promise(
        zone,
        capacity_watch,
        lead,
        visible.size_bytes() * u64::from(copies_wanted),
    )?;
    let placed = place_new_chunks(zone, now, lead, chunks, |space| {
        place::place_volume(geometry, copies_wanted.into(), space.of_class(class))
    })?;
    let volume = volume_ids.draw_volume_id(zone, now);
    admit_copy(zone, capacity_watch, now, request, (volume, geometry, &placed.placement))?;
    if request.dry_run {
        let planned = VolumeRecord {
            id: volume,
            name: request.name.clone(),
            geometry: visible,
            copies_wanted,
            copies_min,
            ready: false,
            generation: Generation(0),
            attachment: None,
            created_millis: now.wall_millis,
        };
        return Ok(CallStep::Done(creation_planned(zone, now, &planned, &placed, request)));
    }
    let action = ZoneAction::CreateVolume {
        token,
        volume,
        name: request.name.clone(),
        geometry,
        copies_wanted,
        copies_min,
        placement: placed.placement,
        error_after,
    };
    let change = with_absent(change, &placed.absent);
    Ok(CallStep::commit(volume_limits::extended(action, change, restore), created))
}

/// The answer that is remembered for a creation. Commands of earlier releases asked for three replicas where
/// today's ask for the default, and a retry across their upgrade is still the same call.
fn replayed_creation(
    zone: &Zone,
    request: &v1::CreateVolumeRequest,
    change: Option<&VolumeChange>,
    token: Option<&TokenUse>,
) -> Result<Option<CommandResult>, ApiError> {
    zone.replayed(token).or_else(|mismatch| {
        if request.copies != 0 {
            return Err(mismatch);
        }
        let earlier = v1::CreateVolumeRequest { copies: DEFAULT_COPIES.into(), ..request.clone() };
        zone.replayed(creation_token(&earlier, change)?.as_ref())
    })
}

/// The answer of a dry run.
fn creation_planned(
    zone: &Zone,
    now: Now,
    volume: &VolumeRecord,
    PlacedChunks { placement, absent }: &PlacedChunks,
    request: &v1::CreateVolumeRequest,
) -> Reply {
    let nodes: BTreeSet<u32> = placement.0.iter().flatten().map(|place| place.node.0).collect();
    Reply::CreateVolume(v1::CreateVolumeResponse {
        volume: Some(v1::Volume {
            error_after_millis: request.error_after_millis,
            encryption_key: request.encryption_key.clone(),
            master_key: request.master_key.clone(),
            absent_hosts: host_names(zone, absent.iter().copied()),
            drive_class: classes::stored(&request.drive_class).into(),
            limits: request.limits.and_then(|limits| shown_limits(limits.into())),
            ..View::new(now, zone).volume(volume)
        }),
        dry_run: true,
        nodes: nodes.into_iter().collect(),
        revision: None,
    })
}

fn created(zone: &Zone, now: Now, answer: CommandResult) -> Reply {
    let volume = volume_of(answer);
    let configs = zone.state.volume_configs(volume.id);
    let nodes: BTreeSet<u32> =
        configs.flat_map(|config| config.replicas().map(|replica| replica.node.0)).collect();
    Reply::CreateVolume(v1::CreateVolumeResponse {
        volume: Some(v1::Volume {
            absent_hosts: absent_hosts_of(zone, now, volume.id),
            ..View::new(now, zone).volume(&volume)
        }),
        nodes: nodes.into_iter().collect(),
        ..Default::default()
    })
}

/// Adds the absent nodes, if there are any, to what a new volume has besides its size.
fn with_absent(change: Option<VolumeChange>, absent: &[NodeId]) -> Option<VolumeChange> {
    if absent.is_empty() {
        return change;
    }
    let absent_nodes = absent.iter().map(|node| node.0).collect();
    Some(VolumeChange { absent_nodes, ..change.unwrap_or_default() })
}

/// What the client token is bound to. Fields unknown to earlier releases count only if set, so that a retry across an
/// upgrade is the same call.
fn creation_token(
    request: &v1::CreateVolumeRequest,
    change: Option<&VolumeChange>,
) -> Result<Option<TokenUse>, ApiError> {
    let numbers = (request.size_bytes.to_le_bytes(), request.copies.to_le_bytes());
    let (chunk, error_after) =
        (request.chunk_bytes.to_le_bytes(), request.error_after_millis.to_le_bytes());
    let mut parameters: Vec<&[u8]> = vec![request.name.as_bytes(), &numbers.0, &numbers.1, &chunk];
    if request.error_after_millis != 0 {
        parameters.push(&error_after);
    }
    // A command that is run again has drawn another key, and gets the volume with the first.
    let change = change.map(|change| {
        codec::encode(&VolumeChange { key: change.key.chars().take(1).collect(), ..change.clone() })
    });
    parameters.extend(change.as_deref());
    parameters.extend(Some(request.restore_source.as_bytes()).filter(|source| !source.is_empty()));
    token(&request.client_token, TokenNumber::CreateVolume, &parameters)
}
