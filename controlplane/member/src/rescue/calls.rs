//! `ResumeZone` and `AdoptVolumes`: what an operator decides after a rescue, and what the status says of it.

use crate::calls::cluster::certificates::KnownHolders;
use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, configure};
use crate::text::check_name;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::find::rescue_pending;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::plan::adopt::{
    self, ADOPTED_CHUNKS_MAX, AdoptionConsent, AdoptionObstacle,
};
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::rescue::adopt::FoundVolume;
use ashlar_controlplane_core::state::rescue::descriptor::VolumeDescriptor;
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;

/// Most items of each list in the status.
const LISTED_MAX: usize = 10;
/// Most volumes that one command adopts.
const ADOPTED_MAX: usize = 100;

pub(crate) fn resume_zone(
    zone: &Zone,
    holders: &mut KnownHolders,
    now: Now,
    request: &v1::ResumeZoneRequest,
) -> Result<CallStep, ApiError> {
    let (at_millis, was_on_hold) = (zone.command_millis(now), zone.state.is_on_hold());
    let is_early = zone.observations().is_some_and(|seen| seen.awaits_unknown_nodes(now.time));
    if was_on_hold && is_early && zone.state.unsettled().len() > 0 {
        return Err(rescue_pending("nodes are still reporting their replicas".to_owned()));
    }
    let released = held_work(zone, at_millis);
    let reply = Reply::ResumeZone(v1::ResumeZoneResponse { was_on_hold, released, revision: None });
    if !was_on_hold {
        return Ok(CallStep::Done(reply));
    }
    holders.on_resumed(now.time);
    let call = (TokenNumber::ResumeZone, request.client_token.as_str(), request.dry_run);
    let change = SettingChange { resume: true, ..Default::default() };
    configure(zone, now, call, (request, reply), || Ok(change))
}

/// What the end of the hold would do, by the zone's records and by what its nodes have reported.
fn held_work(zone: &Zone, at_millis: u64) -> Vec<String> {
    let vanished = zone.observations().into_iter().flat_map(|seen| seen.inquiry.vanished_volumes());
    let lost = vanished.filter_map(|id| zone.state.volume(id)).map(|volume| {
        let name = if volume.name.is_empty() { volume.id.to_string() } else { volume.name.clone() };
        format!("volume {name} loses the chunks that no node has reported, even if a node with them starts later")
    });
    lost.chain(zone.state.held_work(at_millis)).collect()
}

pub(crate) fn adopt_volumes(
    zone: &Zone,
    now: Now,
    request: &v1::AdoptVolumesRequest,
) -> Result<CallStep, ApiError> {
    let Some(seen) = zone.observations() else { return Err(zone.not_leader()) };
    let named = named_volume(request)?;
    if adopt::awaits_reports(now.time, &zone.state, seen) {
        return Err(rescue_pending("nodes are still reporting their replicas".to_owned()));
    }
    let silent = adopt::silent_nodes(&zone.state, seen);
    let mut reply = v1::AdoptVolumesResponse::default();
    reply.silent_nodes.extend(zone.state.rescued().iter().flat_map(|_| &silent).map(|it| it.0));
    let consent = AdoptionConsent { plain: request.plain, partial: request.partial };
    let plan = |id| adopt::plan_adoption((id, consent), silent.first().copied(), &zone.state, seen);
    let (mut found, mut chunks) = (Vec::new(), 0);
    match named {
        // The call may have come twice.
        Some(id) if zone.state.volume(id).is_some() => {
            let known = shown(id, zone.state.descriptor(id).as_ref());
            if ![known.name.as_str(), ""].contains(&request.name.as_str()) {
                let why = format!("the zone knows {id} already, as {:?}", known.name);
                return Err(ApiError::new(Reason::IncorrectState, why));
            }
            reply.adopted.push(known);
        }
        Some(id) => found.push(under_name(zone, plan(id), id, &request.name)?),
        None => {
            for id in adopt::unknown_volumes(seen) {
                match plan(id) {
                    Err(obstacle) => reply.left.push(left(id, obstacle, seen)),
                    Ok(one) => {
                        chunks += one.configs.len();
                        let fits = request.dry_run
                            || (chunks <= ADOPTED_CHUNKS_MAX as usize && found.len() < ADOPTED_MAX);
                        reply.more |= !fits;
                        found.extend(fits.then_some(one));
                    }
                }
            }
        }
    }
    adopt(zone, now, found, reply, request.dry_run)
}

fn under_name(
    zone: &Zone,
    planned: Result<FoundVolume, AdoptionObstacle>,
    id: VolumeId,
    name: &str,
) -> Result<FoundVolume, ApiError> {
    let mut found = planned.map_err(|obstacle| {
        let reason = match obstacle {
            AdoptionObstacle::NotReported => Reason::VolumeNotFound,
            _ => Reason::IncorrectState,
        };
        ApiError::new(reason, obstacle.to_string()).with("volume", id.to_string())
    })?;
    if let Some(taken) = zone.state.find_volume(name) {
        return Err(crate::errors::refusal(&CommandRefusal::NameTaken { by: taken.id }, None));
    }
    if !name.is_empty() {
        (found.descriptor.name, found.descriptor.purge_millis) = (name.to_owned(), None);
    }
    Ok(found)
}

fn adopt(
    zone: &Zone,
    now: Now,
    found: Vec<FoundVolume>,
    mut reply: v1::AdoptVolumesResponse,
    dry_run: bool,
) -> Result<CallStep, ApiError> {
    if found.is_empty() {
        return Ok(CallStep::Done(Reply::AdoptVolumes(reply)));
    }
    let ids: Vec<VolumeId> = found.iter().map(|one| one.id).collect();
    reply.adopted.extend(found.iter().map(|FoundVolume { id, descriptor, .. }| {
        let kept = zone.observations().and_then(|seen| adopt::descriptor_of(*id, seen));
        let planned = shown(*id, Some(descriptor));
        v1::UnknownVolume {
            name: zone.state.adopted_name(*id, descriptor),
            former_name: kept.map(|kept| kept.name.clone()).unwrap_or_default(),
            size_bytes: shown(*id, kept).size_bytes.max(planned.size_bytes),
            ..planned
        }
    }));
    let action = ZoneAction::AdoptVolumes { found };
    zone.check_level(now, &action, false)?;
    if dry_run {
        return Ok(CallStep::Done(Reply::AdoptVolumes(reply)));
    }
    Ok(CallStep::commit(action, move |zone, _now, _done| {
        // Two of them may have had the same name.
        for (id, one) in ids.into_iter().zip(&mut reply.adopted) {
            one.name = zone.state.descriptor(id).unwrap_or_default().name;
        }
        Reply::AdoptVolumes(reply)
    }))
}

pub(crate) fn rescue_summary(zone: &Zone, now: Now) -> Option<v1::RescueSummary> {
    zone.state.rescued()?;
    let at_millis = zone.command_millis(now);
    let mut held = held_work(zone, at_millis);
    let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
    let (on_hold, held_count) = (zone.state.is_on_hold(), count(held.len()));
    held.truncate(LISTED_MAX);
    let mut summary = v1::RescueSummary { on_hold, held, held_count, ..Default::default() };
    if let Some(seen) = zone.observations() {
        let unknown = adopt::unknown_volumes(seen);
        summary.unknown_count = count(unknown.len());
        let one = |id| shown(id, adopt::descriptor_of(id, seen));
        summary.unknown_volumes = unknown.take(LISTED_MAX).map(one).collect();
    }
    (on_hold || summary.unknown_count > 0).then_some(summary)
}

fn named_volume(request: &v1::AdoptVolumesRequest) -> Result<Option<VolumeId>, ApiError> {
    check_name(&request.name)?;
    if request.volume.is_empty() && request.name.is_empty() && !request.plain && !request.partial {
        return Ok(None);
    }
    let problem = "the id of one volume; `ashlar volume adopt --dry-run` lists them";
    request.volume.parse().map(Some).map_err(|_| api_error::invalid("volume", problem))
}

fn left(id: VolumeId, obstacle: AdoptionObstacle, seen: &Observations) -> v1::UnknownVolume {
    let known = shown(id, adopt::descriptor_of(id, seen));
    v1::UnknownVolume { obstacle: obstacle.to_string(), ..known }
}

fn shown(id: VolumeId, descriptor: Option<&VolumeDescriptor>) -> v1::UnknownVolume {
    let found = descriptor.cloned().unwrap_or_default();
    v1::UnknownVolume {
        id: id.to_string(),
        former_name: found.name.clone(),
        name: found.name,
        size_bytes: found.restore.as_ref().map_or(found.size_bytes, |restore| restore.size_bytes),
        encrypted: !found.key.is_empty(),
        restoring: found.restore.is_some_and(|restore| !restore.finished),
        deleted: found.purge_millis.is_some(),
        obstacle: String::new(),
    }
}
