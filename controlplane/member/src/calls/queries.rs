//! Calls that read volumes and nodes. `view.rs` renders them; `reads.rs` decides when the reply may be sent.

use crate::calls::operations::schedules::schedules_of;
use crate::calls::volumes::degraded::absent_hosts_of;
use crate::calls::volumes::locality;
use crate::calls::volumes::readers::HeardReaders;
use crate::calls::volumes::standby::StandbyGroups;
use crate::calls::volumes::tokens::{proves_restored, renewed};
use crate::calls::volumes::volume_health::ClientReports;
use crate::errors::api_error;
use crate::incidents::LeaderIncidents;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::view::View;
use crate::view::catalogue::CatalogueCache;
use crate::view::maps::{MemberReply, ReplyRest};
use crate::zone::Zone;
use ashlar_controlplane_core::describe::filter::Filter;
use ashlar_controlplane_core::liveness;
use ashlar_proto::reason::{ApiError, Reason, VOLUME_DELETED};
use ashlar_proto::token::TokenVerifier;
use ashlar_proto::v1;
use ashlar_types::Epoch;

/// Default page size, in volumes.
const PAGE_DEFAULT: usize = 100;
/// Most volumes in a page.
const PAGE_MAX: u32 = 1_000;

pub(crate) fn get_volume(
    zone: &mut Zone,
    incidents: &mut LeaderIncidents,
    client_reports: &mut ClientReports,
    heard_readers: &mut HeardReaders,
    standbys: &StandbyGroups,
    now: Now,
    request: &v1::GetVolumeRequest,
) -> Result<CallStep, ApiError> {
    let known = zone.find(&request.volume)?;
    let (id, generation) = (known.id, known.generation);
    let is_attached = known.attachment.is_some() && generation.0 == request.attached_generation;
    if let Some(lead) = zone.lead.as_mut().filter(|_| is_attached) {
        lead.seen.on_client(now.time, id, generation);
        if let Some(v1::ClientLocality { nodes, wants_replicas }) = &request.attached_locality {
            lead.seen.hosts.on_report(now.time, &zone.state, id, nodes, *wants_replicas);
        }
        client_reports.on_report(now.time, (id, generation), request.attached_report.as_ref());
        lead.processes.on_client(
            id,
            v1::Build::reported(request.attached_build.as_ref()),
            &request.attached_certificate,
        );
    }
    if is_attached
        && let Some(v1::ClientReport { activity: Some(activity), .. }) = &request.attached_report
    {
        incidents.on_client_activity(zone, now, id, activity);
    }
    let record = zone.find(&request.volume)?;
    let mut volume = View::new(now, zone).whole_volume(record);
    volume.written_bytes = zone.observations().map_or(0, |seen| seen.written.of_volume(record.id));
    volume.schedules = request.attached_report.is_none().then(|| schedules_of(zone, record));
    if request.attached_report.is_none() {
        volume.absent_hosts = absent_hosts_of(zone, now, id);
    }
    match (&zone.lead, &request.reader) {
        (Some(_), Some(reader)) => heard_readers.on_poll(now.time, id, reader),
        // The polls of clients need no lists.
        (Some(lead), None) if request.attached_report.is_none() => {
            volume.locality = locality::shown(now.time, id, &zone.state, &lead.seen.hosts);
            volume.readers = heard_readers.of(now.time, id, &volume);
            volume.standby_hosts = standbys.heard_lately(now.time, id);
        }
        _ => {}
    }
    let reply = v1::GetVolumeResponse { volume: Some(volume), ..Default::default() };
    Ok(CallStep::Done(Reply::GetVolume(reply)))
}

/// Adds to "not found" that the volume was deleted, if that is certain. A client fails its requests then. It keeps
/// waiting if the zone may merely not know the volume: after a rescue, from old disks, or as a stranger.
fn tell_if_deleted(
    zone: &Zone,
    now: Now,
    request: &v1::GetVolumeMapRequest,
    error: ApiError,
) -> ApiError {
    let key = zone.key.signs(&zone.state).and_then(|it| TokenVerifier::from_public(&it.public()));
    let grant = key.and_then(|key| key.read(&request.token).ok());
    let Some((grant, seen)) = grant.zip(zone.observations()) else { return error };
    // Only nodes show that a control plane was rolled back.
    let is_current = zone.state.nodes().any(|one| liveness::is_fresh(now.time, one.node, seen))
        && zone.rolled_back().is_none()
        && request.consistency() != v1::Consistency::Stale;
    let is_deleted = error.reason == Reason::VolumeNotFound
        && request.volume == grant.volume.to_string()
        && zone.state.has_deleted(grant.volume, grant.generation, Epoch(request.known_epoch));
    if is_current && is_deleted { error.with(VOLUME_DELETED, "true") } else { error }
}

pub(crate) fn get_volume_map(
    zone: &mut Zone,
    now: Now,
    request: &v1::GetVolumeMapRequest,
) -> Result<CallStep, ApiError> {
    let volume = match request.token.is_empty() {
        true => zone.find(&request.volume)?,
        false => zone
            .find_attached(&request.volume)
            .map_err(|error| tell_if_deleted(zone, now, request, error))?,
    };
    let (map, chunks) = View::new(now, zone).map(volume);
    let id = volume.id;
    // Renew a token only if the attachment is known to be the current one.
    let stale = request.consistency() == v1::Consistency::Stale;
    let is_restored = proves_restored(zone, volume, &request.token);
    let token =
        if stale || is_restored { None } else { renewed(zone, now, volume, &request.token) };
    let token = token.unwrap_or_default();
    if let Some(lead) = &mut zone.lead {
        lead.seen.on_map_lookup(now.time, id);
        if is_restored {
            lead.seen.descriptors.on_restored(id);
        }
    }
    let reply = v1::GetVolumeMapResponse { map: Some(map), token, revision: None };
    Ok(CallStep::DoneInPart(MemberReply {
        reply: Reply::GetVolumeMap(reply),
        rest: ReplyRest::Chunks(chunks),
    }))
}

pub(crate) fn list_nodes(zone: &Zone, now: Now) -> Result<CallStep, ApiError> {
    let nodes = View::new(now, zone).nodes();
    let reply = v1::ListNodesResponse { nodes, ..Default::default() };
    Ok(CallStep::Done(Reply::ListNodes(reply)))
}

pub(crate) fn list_volumes(
    zone: &Zone,
    catalogue: &mut CatalogueCache,
    now: Now,
    request: &v1::ListVolumesRequest,
) -> Result<CallStep, ApiError> {
    let size = match request.page_size {
        0 => PAGE_DEFAULT,
        size if size <= PAGE_MAX => size as usize,
        _ => return Err(api_error::invalid("page_size", format!("at most {PAGE_MAX}"))),
    };
    let after = match request.page_token.as_str() {
        "" => None,
        text => {
            Some(text.parse().map_err(|_| api_error::invalid("page_token", "invalid page token"))?)
        }
    };
    let filter = Filter::parse(&request.filter)
        .map_err(|error| api_error::invalid("filter", error.to_string()))?;
    if filter.needs_counts() && zone.lead.is_none() {
        let problem = "only the leader knows the state of chunks: retry without CONSISTENCY_STALE";
        return Err(api_error::invalid("filter", problem));
    }
    let rest = ReplyRest::Volumes(catalogue.current(zone, now).select(filter, after, size));
    Ok(CallStep::DoneInPart(MemberReply { reply: Reply::ListVolumes(Default::default()), rest }))
}
