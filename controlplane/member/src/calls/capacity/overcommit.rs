//! Overcommit: what an overcommitted zone refuses (docs/operate/overcommit.md).

use crate::calls::capacity::reservations::{NO_RESERVATIONS, beside_held, space_for};
use crate::calls::capacity::space::informed;
use crate::calls::capacity::usage::{CapacityWatch, promised_bytes};
use crate::errors::api_error;
use crate::health::capacity::loss_words;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::liveness;
use ashlar_controlplane_core::place::sizes::{FILL_LIMIT_PERCENT, ReplicaSizes};
use ashlar_controlplane_core::state::command::Placement;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::v1;
use ashlar_types::message::cluster::StoreState;
use ashlar_types::overcommit::reaches;
use ashlar_types::{ByteSize, Geometry, NodeId, VolumeId};
use std::cmp::Reverse;

const NAMED_MAX: usize = 3;

fn reported_stores<'a>(
    zone: &Zone,
    lead: &'a Leadership,
) -> impl Iterator<Item = (NodeId, &'a StoreState)> {
    let nodes = zone.state.nodes().filter_map(|one| Some((one.node, lead.seen.node(one.node)?)));
    nodes.flat_map(|(node, seen)| seen.stores.iter().map(move |store| (node, store)))
}

/// Refuses to turn overcommit on or off where that would stop writes or rebuilds.
pub(crate) fn check_overcommit_change(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    is_on: bool,
) -> Result<(), ApiError> {
    if is_on == zone.state.overcommit_percent().is_some() {
        return Ok(());
    }
    let (lead, _) = informed(zone, capacity_watch, now)?;
    let reserving = zone.state.projects().find(|one| is_on && one.units > 0);
    let reserving =
        reserving.map(|one| format!("{NO_RESERVATIONS}: `ashlar capacity reset {}`", one.name));
    let obstacle = reserving.or_else(|| reported_stores(zone, lead).find_map(|(node, told)| {
        let promised = ReplicaSizes::of(&zone.state, &lead.seen).promised_on(node, told.store);
        if is_on {
            reaches(FILL_LIMIT_PERCENT, (told.capacity_bytes, told.used_bytes))
                .then(|| format!("{node} is {FILL_LIMIT_PERCENT} % full, and would soon stop writes: add a node first"))
        } else {
            (promised > told.capacity_bytes).then(|| format!(
                "{} are promised on a store of {} of {node}: delete volumes or add nodes first. \
                 `ashlar capacity overcommit 1.01` stops further promises",
                ByteSize(promised), ByteSize(told.capacity_bytes)))
        }
    }));
    obstacle.map_or(Ok(()), |why| Err(ErrorReason::IncorrectState.error(why)))
}

/// Refuses to promise more bytes of replicas if the zone would then not survive the loss that it must. They are
/// expected to be written as far as the others are, but no further than the ratio of overcommit allows.
pub(crate) fn check_survives_promise(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    lead: &Leadership,
    bytes: u64,
) -> Result<(), ApiError> {
    let Some(percent) = zone.state.overcommit_percent() else { return Ok(()) };
    let written = lead.seen.written.total().ok_or_else(api_error::just_elected)?;
    let Some(survival) = capacity_watch.survival_summary(zone) else { return Ok(()) };
    // Without a host to rebuild on, free space would not help, so refusing volumes protects nothing.
    let lost = survival.loss.as_ref().map_or(0, |loss| loss.any_nodes as usize).max(1);
    if zone.state.host_count() < usize::from(zone.state.default_copies()) + lost {
        return Ok(());
    }
    if survival.verdict() == v1::SurvivalVerdict::Unspecified {
        return Err(api_error::just_elected());
    }
    let as_others =
        u128::from(bytes) * u128::from(written) / u128::from(promised_bytes(zone).max(1));
    let expected = u64::try_from(as_others).unwrap_or(u64::MAX).min(bytes * 100 / percent);
    let Some(spare) = survival.spare_bytes.filter(|spare| *spare <= expected) else {
        return Ok(());
    };
    let why = match survival.verdict() {
        v1::SurvivalVerdict::Yes => format!(
            "which leaves {} to be written, and these replicas are expected to write {}",
            ByteSize(spare),
            ByteSize(expected)
        ),
        _ => format!("and already may not ({})", survival.finding),
    };
    let loss = loss_words(&survival.loss.unwrap_or_default());
    Err(ApiError::new(
        Reason::InsufficientVolumeCapacity,
        format!(
            "the zone must survive the loss of {loss}, {why}: add a node, free space, or change `ashlar capacity require`"
        ),
    ))
}

/// After a local snapshot, all that a volume has may be written once more.
pub(crate) fn check_room_to_freeze(
    zone: &Zone,
    now: Now,
    volumes: &[VolumeId],
) -> Result<(), ApiError> {
    let lead = zone.lead.as_ref().ok_or_else(|| zone.not_leader())?;
    if ReplicaSizes::of(&zone.state, &lead.seen).are_awaited {
        return Err(api_error::just_elected());
    }
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    let first = volumes.first().and_then(|id| zone.state.volume(*id));
    let (space, held) = space_for(zone, lead, &verdicts, first.map_or("", |it| &it.name));
    let Some(node) = space.lacks_room_to_freeze(volumes) else { return Ok(()) };
    let text = format!(
        "{node} has no room for the volume to be written once more: delete local snapshots or volumes, add a \
         node, or if little is written raise `ashlar capacity overcommit`"
    );
    Err(beside_held(
        beside_overcommit(zone, ApiError::new(Reason::InsufficientVolumeCapacity, text)),
        held,
    ))
}

/// A flattening that ran out of space would keep what it has copied.
pub(crate) fn check_room_to_flatten(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    clone: VolumeId,
) -> Result<(), ApiError> {
    let sizes = ReplicaSizes::of(&zone.state, &informed(zone, capacity_watch, now)?.0.seen);
    let Some((node, bytes)) = sizes.lacks_room_to_flatten(clone) else { return Ok(()) };
    let text = format!(
        "{node} has no room for {} of the parent: free space, or add a node",
        ByteSize(bytes)
    );
    Err(ApiError::new(Reason::InsufficientVolumeCapacity, text))
}

/// Refuses a new volume whose data would fill a store. Otherwise, unless this is a dry run, keeps that room from
/// other copies.
pub(crate) fn admit_copy(
    zone: &Zone,
    capacity_watch: &mut CapacityWatch,
    now: Now,
    request: &v1::CreateVolumeRequest,
    (volume, geometry, placement): (VolumeId, Geometry, &Placement),
) -> Result<(), ApiError> {
    let data_bytes = request.data_bytes.min(geometry.size_bytes());
    if data_bytes == 0 || zone.state.overcommit_percent().is_none() {
        return Ok(());
    }
    let (copies, seen) = (&mut capacity_watch.copies, &zone.leadership().seen);
    copies.forget_ended(now.time, &zone.state, seen);
    if let Some(short) = copies.shortage((&zone.state, seen), (geometry, placement), data_bytes) {
        let text = format!(
            "the copy has {} of data, of which {} would get {}, but it has room for only {}; a full store \
             would stall other volumes. Free space or add a node (`ashlar capacity show`)",
            ByteSize(data_bytes),
            short.node,
            ByteSize(short.needed_bytes),
            ByteSize(short.left_bytes)
        );
        let error = ApiError::new(Reason::InsufficientVolumeCapacity, text);
        return Err(error.with("data_bytes", data_bytes.to_string()));
    }
    if !request.dry_run {
        copies.expect(now.time, volume, data_bytes);
    }
    Ok(())
}

/// Explains what free space means in an overcommitted zone.
pub(crate) fn beside_overcommit(zone: &Zone, mut error: ApiError) -> ApiError {
    if let Some(percent) = zone.state.overcommit_percent() {
        error.message += &format!(
            "; a store is promised at most {percent} % of its capacity, and nothing more once it is written up \
             to its headroom (`ashlar capacity show`)"
        );
    }
    error
}

pub(super) fn overcommit_summary(zone: &Zone, lead: &Leadership) -> Option<v1::OvercommitSummary> {
    let percent = u32::try_from(zone.state.overcommit_percent()?).ok()?;
    let sizes = ReplicaSizes::of(&zone.state, &lead.seen);
    let full = reported_stores(zone, lead).filter(|(node, store)| {
        zone.state.stops_first_writes(store) && lead.seen.node(*node).is_some_and(|it| it.connected)
    });
    let mut full_nodes: Vec<_> = full.map(|(node, _)| node.0).collect();
    full_nodes.dedup();
    let volumes = zone.state.volumes().take_while(|_| !full_nodes.is_empty());
    let mut volumes: Vec<_> = volumes.map(|it| (it, lead.seen.written.of_volume(it.id))).collect();
    volumes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let (recycled, listed): (Vec<_>, Vec<_>) =
        volumes.into_iter().partition(|(it, _)| zone.state.recycled(it.id).is_some());
    let recycled = recycled.iter().filter(|(it, _)| zone.state.clones_of(it.id).next().is_none());
    let largest = listed.iter().map(|(it, bytes)| {
        let name = if it.name.is_empty() { it.id.to_string() } else { it.name.clone() };
        format!("{name} {}", ByteSize(*bytes))
    });
    let promised = zone
        .state
        .nodes()
        .flat_map(|one| one.stores.iter().map(|store| sizes.promised_on(one.node, *store)));
    Some(v1::OvercommitSummary {
        percent,
        promised_bytes: promised.sum(),
        full_nodes,
        recycled_volumes: recycled.take(NAMED_MAX).map(|(it, _)| it.id.to_string()).collect(),
        largest_volumes: largest.take(NAMED_MAX).collect(),
    })
}
