//! Confines a client to its project: the volumes and schedules whose names begin with `PROJECT.`, and their snapshots.
//!
//! The member that the client calls decides, and passes the call on as its own. A call that is not named here
//! is refused, unless it is for one of those volumes.

use crate::methods::{Reply, Request, TargetZone};
use crate::pipeline::{CallContext, denied};
use crate::region::Gateway;
use ashlar_proto::v1;
use ashlar_tls::Principal;
use ashlar_types::VolumeId;
use ashlar_types::texts::OperationSubject;
use tonic::{Code, Status};

/// Refuses unless `is_own`.
pub(crate) fn check(caller: &Principal, is_own: bool) -> Result<(), Status> {
    match caller.project() {
        Some(project) if !is_own => Err(denied(
            caller,
            format!("project {project} may only use volumes whose names begin with `{project}.`"),
        )
        .into()),
        _ => Ok(()),
    }
}

/// Checks a volume that is given by id or name. With `may_be_gone`, an id that no volume has passes.
pub(crate) async fn check_volume(
    gateway: &Gateway,
    context: &CallContext,
    volume: &str,
    may_be_gone: bool,
) -> Result<(), Status> {
    let (caller, name) =
        (&context.principal, volume.split_once('/').map_or(volume, |(_zone, name)| name));
    let (Ok(id), Some(_)) = (name.parse::<VolumeId>(), caller.project()) else {
        return check(caller, caller.owns(name));
    };
    let live = async |consistency: v1::Consistency| {
        let request = v1::GetVolumeRequest {
            volume: id.to_string(),
            consistency: consistency.into(),
            ..Default::default()
        };
        match gateway.route_call(context.clone(), Request::GetVolume(request)).await {
            Ok(Reply::GetVolume(found)) => Ok(found.volume.map(|volume| volume.name)),
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(None),
        }
    };
    let mut name = live(v1::Consistency::Stale).await?;
    if name.is_none() {
        name = live(v1::Consistency::Linearizable).await?;
    }
    if name.is_none() && may_be_gone {
        let request = Request::ListDeletedVolumes(v1::ListDeletedVolumesRequest {
            zone: id.zone.to_string(),
        });
        if let Reply::ListDeletedVolumes(bin) = gateway.route_call(context.clone(), request).await?
        {
            name = bin.volumes.into_iter().find(|one| one.id == id.to_string()).map(|one| one.name);
        }
        // It may have left the bin between the two looks.
        if name.is_none() {
            name = live(v1::Consistency::Linearizable).await?;
        }
    }
    match name {
        Some(name) => check(caller, caller.owns(&name)),
        None if may_be_gone => Ok(()),
        None => Err(crate::errors::api_error::not_found(volume).into()),
    }
}

/// One more than a group may have: the zone refuses that many.
async fn check_group(
    gateway: &Gateway,
    context: &CallContext,
    volumes: &[String],
) -> Result<(), Status> {
    for volume in volumes.iter().take(33) {
        check_volume(gateway, context, volume, false).await?;
    }
    Ok(())
}

/// Checks a request, and narrows it if it is a list.
pub(crate) async fn confine(
    gateway: &Gateway,
    context: &CallContext,
    request: &mut Request,
) -> Result<(), Status> {
    let caller = &context.principal;
    let is_own = match request {
        Request::ListMembers(_)
        | Request::ReportCertificate(_)
        | Request::ReportHost(_)
        | Request::ListDeletedVolumes(_)
        | Request::ListOperations(_)
        | Request::ListGroups(_)
        | Request::ListSnapshotSchedules(_) => true,
        Request::ListVolumes(list) => {
            let and = if list.filter.trim().is_empty() { "" } else { " AND " };
            list.filter =
                format!("name={}.*{and}{}", caller.project().unwrap_or_default(), list.filter);
            true
        }
        Request::CreateVolume(create) => {
            caller.owns(&create.name) && create.restore_source.is_empty()
        }
        Request::ListLocalSnapshots(list) if list.volume.is_empty() => true,
        Request::CreateLocalSnapshot(create) => {
            check_group(gateway, context, &create.volumes).await?;
            true
        }
        Request::SetGroup(set) => {
            check_group(gateway, context, &set.volumes).await?;
            caller.owns(&set.name)
        }
        Request::GetCapacity(v1::GetCapacityRequest { project, .. })
        | Request::ListIncidents(v1::ListIncidentsRequest { project, .. })
        | Request::GetIncident(v1::GetIncidentRequest { project, .. }) => {
            let own = caller.project().unwrap_or_default();
            let asked = std::mem::replace(project, own.to_owned());
            asked.is_empty() || asked == own
        }
        Request::DeleteSnapshotSchedule(delete) => caller.owns(&delete.name),
        Request::SetSnapshotSchedule(set) => {
            let schedule = set.schedule.get_or_insert_default();
            check_group(gateway, context, &schedule.volumes).await?;
            caller.owns(&schedule.name)
                && (schedule.group.is_empty() || caller.owns(&schedule.group))
        }
        Request::GetOperation(v1::GetOperationRequest { operation })
        | Request::CancelOperation(v1::CancelOperationRequest { operation, .. }) => {
            let get =
                Request::GetOperation(v1::GetOperationRequest { operation: operation.clone() });
            let found = gateway.route_call(context.clone(), get).await?;
            matches!(found, Reply::GetOperation(found) if found.operation.as_ref().is_some_and(|one| owns_operation(caller, one)))
        }
        Request::UndeleteVolume(undelete)
            if !undelete.name.is_empty() && !caller.owns(&undelete.name) =>
        {
            false
        }
        other => {
            let may_be_gone = matches!(
                other,
                Request::DeleteVolume(_) | Request::UndeleteVolume(_) | Request::RewrapVolumeKey(_)
            );
            let TargetZone::Volume { name, .. } = other.properties().target else {
                return check(caller, false);
            };
            return check_volume(gateway, context, name, may_be_gone).await;
        }
    };
    check(caller, is_own)
}

/// A subject lists volumes, names a schedule, or begins with the name of a volume that is restored.
fn owns_operation(caller: &Principal, operation: &v1::Operation) -> bool {
    let subject = OperationSubject::decode(&operation.subject).names();
    subject.split(" from snap-").next().unwrap_or_default().split(' ').all(|name| caller.owns(name))
}

/// Removes from a list what is not in the caller's project.
pub(crate) fn filter(caller: &Principal, reply: &mut Reply) {
    match reply {
        Reply::ListVolumes(list) => list.volumes.retain(|one| caller.owns(&one.name)),
        Reply::ListDeletedVolumes(list) => list.volumes.retain(|one| caller.owns(&one.name)),
        Reply::ListSnapshotSchedules(list) => list.schedules.retain(|one| caller.owns(&one.name)),
        Reply::GetCapacity(v1::GetCapacityResponse { capacity: Some(capacity), .. })
            if caller.project().is_some() =>
        {
            (capacity.ledger, capacity.survival) = (None, None);
            capacity.classes.clear();
        }
        Reply::ListLocalSnapshots(list) => {
            list.snapshots.retain(|one| caller.owns(&one.volume_name))
        }
        Reply::ListGroups(list) => list.groups.retain(|one| caller.owns(&one.name)),
        Reply::ListOperations(list) => list.operations.retain(|one| owns_operation(caller, one)),
        _ => {}
    }
}

/// Whether a volume of the caller's project is being filled from this snapshot, as an operator may have arranged.
pub(crate) async fn restores_from(
    gateway: &Gateway,
    context: &CallContext,
    snapshot: &str,
) -> Result<bool, Status> {
    let filter = format!("name={}.*", context.principal.project().unwrap_or_default());
    let mut request = v1::ListVolumesRequest { filter, page_size: 1_000, ..Default::default() };
    while let Reply::ListVolumes(page) =
        gateway.route_call(context.clone(), Request::ListVolumes(request.clone())).await?
    {
        let is_found = page
            .volumes
            .iter()
            .filter_map(|one| one.restore.as_ref())
            .any(|restore| restore.source == snapshot);
        if is_found || page.next_page_token.is_empty() {
            return Ok(is_found);
        }
        request.page_token = page.next_page_token;
    }
    Ok(false)
}
