//! What a cut must know of a zone: its nodes, its volumes and a token. Workers save it in the repository, for the day
//! on which the control plane does not answer.

use crate::SnapshotError;
use crate::repository::Repository;
use crate::worker::ControlCalls;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use object_store::path::Path;

pub(crate) type ZoneAccess = v1::GetSnapshotAccessResponse;

/// Most volumes of a group.
const GROUP_MAX: usize = 32;
/// The feature level from which every leader names the schedules of a volume.
const NAMES_SCHEDULES_SINCE: u32 = 4;

pub(crate) fn path(access: &ZoneAccess) -> Path {
    Path::from_iter(["zones", &format!("{}-{}", access.zone, access.installation)])
}

/// Lets `ZONE/NAME` find the snapshots of a later cell.
pub(crate) async fn mark_cell(
    repository: &Repository,
    access: &ZoneAccess,
) -> Result<(), SnapshotError> {
    if access.part_of.is_empty() || access.part_of == access.zone {
        return Ok(());
    }
    repository
        .set(&Path::from_iter(["cells", &access.part_of, &access.zone]), &ZoneAccess::default())
        .await
}

/// From the zone, or as saved if the request allows that. Also tells whether the zone has answered.
pub(crate) async fn find(
    control: Option<&ControlCalls>,
    repository: &Repository,
    request: &v1::CreateSnapshotRequest,
) -> Result<(ZoneAccess, bool), SnapshotError> {
    if let Some(control) = control {
        match fetch(&control.impatient(request.from_any_committed), &request.volumes).await {
            Err(error) if request.from_any_committed && error.is_transient() => {}
            other => return Ok((other?, true)),
        }
    }
    Ok((saved(repository, control, &request.volumes).await?, false))
}

/// Asks the zone of these volumes, given by id or name. The answer has them in the same order.
pub(crate) async fn fetch(
    control: &ControlCalls,
    volumes: &[String],
) -> Result<ZoneAccess, SnapshotError> {
    check_count(volumes)?;
    let mut ids = Vec::new();
    for volume in volumes {
        let request = v1::GetVolumeRequest { volume: volume.clone(), ..Default::default() };
        ids.push(match volume.parse::<VolumeId>() {
            Ok(_) => request.volume,
            Err(_) => control.call(&request).await?.volume.unwrap_or_default().id,
        });
    }
    let zone = zone_of(&ids)?;
    let access = control
        .call(&v1::GetSnapshotAccessRequest { zone, volumes: ids, ..Default::default() })
        .await?;
    if access.token.is_empty() {
        let why =
            "snapshots need feature level 3: upgrade the zone, then run `ashlar upgrade finalize`";
        return Err(SnapshotError::Refused(ErrorReason::UnsupportedVersion, why.to_owned()));
    }
    Ok(access)
}

/// The same from what the zone's workers last saved.
pub(crate) async fn saved(
    repository: &Repository,
    control: Option<&ControlCalls>,
    volumes: &[String],
) -> Result<ZoneAccess, SnapshotError> {
    check_count(volumes)?;
    let mut zones: Vec<ZoneAccess> = Vec::new();
    for name in repository.children(&"zones".into()).await? {
        match repository.get(&Path::from_iter(["zones", &name])).await {
            Ok(zone) => zones.extend(zone),
            Err(SnapshotError::Damaged(why)) => tracing::warn!("skipping a zone: {why}"),
            Err(error) => return Err(error),
        }
    }
    // The token of another installation would cut its volume of that name.
    let is_foreign = |zone: &ZoneAccess| control?.is_foreign(&zone.zone, &zone.installation);
    let mut found = Vec::new();
    for reference in volumes {
        let all =
            zones.iter().flat_map(|zone| zone.volumes.iter().map(move |volume| (zone, volume)));
        let fits = |(zone, volume): &(&ZoneAccess, &v1::SnapshotVolume)| {
            let name = reference
                .split_once('/')
                .filter(|(named, _)| [&*zone.zone, &zone.part_of].contains(named))
                .map_or(&**reference, |(_, name)| name);
            let is_named = volume.name == name && is_foreign(zone) != Some(true);
            !name.is_empty() && (volume.id == name || is_named)
        };
        match all.filter(fits).collect::<Vec<_>>().as_slice() {
            [one] => found.push(*one),
            [] => {
                let why = format!(
                    "the repository knows no volume {reference}, and no control plane was reached"
                );
                return Err(SnapshotError::Refused(ErrorReason::VolumeNotFound, why));
            }
            several => {
                let ids: Vec<&str> = several.iter().map(|(_, volume)| volume.id.as_str()).collect();
                let why = format!("several volumes are named {reference}: {}", ids.join(", "));
                return Err(SnapshotError::Refused(ErrorReason::VolumeNameAmbiguous, why));
            }
        }
    }
    let volumes: Vec<_> = found.iter().map(|(_, volume)| (*volume).clone()).collect();
    zone_of(&volumes.iter().map(|volume| volume.id.clone()).collect::<Vec<_>>())?;
    Ok(ZoneAccess { volumes, ..found.first().map(|(zone, _)| (*zone).clone()).unwrap_or_default() })
}

/// All pages of the caller's own zone.
pub(crate) async fn of_own_zone(control: &ControlCalls) -> Result<ZoneAccess, SnapshotError> {
    let mut request = v1::GetSnapshotAccessRequest::default();
    let mut volumes = Vec::new();
    loop {
        let mut page = control.call(&request).await?;
        volumes.append(&mut page.volumes);
        if page.next_page_token.is_empty() {
            return Ok(ZoneAccess { volumes, revision: None, ..page });
        }
        request.page_token = page.next_page_token;
    }
}

fn check_count(volumes: &[String]) -> Result<(), SnapshotError> {
    match volumes.len() {
        1..=GROUP_MAX => Ok(()),
        _ => Err(SnapshotError::invalid(format!("name 1 to {GROUP_MAX} volumes"))),
    }
}

fn zone_of(ids: &[String]) -> Result<String, SnapshotError> {
    let mut volumes =
        ids.iter().map(|id| crate::take::volume_id(id)).collect::<Result<Vec<_>, _>>()?;
    volumes.sort();
    volumes.dedup();
    match volumes.first().zip(volumes.last()) {
        Some((first, last)) if first.zone == last.zone && volumes.len() == ids.len() => {
            Ok(first.zone.to_string())
        }
        _ => Err(SnapshotError::invalid(
            "a group has different volumes of one zone, and of one cell",
        )),
    }
}

/// Refuses a volume that is no longer in this schedule like a deleted one: it may belong to another project by now, and
/// no retention would remove its snapshot.
pub(crate) fn check_scheduled(access: &ZoneAccess, schedule: &str) -> Result<(), SnapshotError> {
    let has_left = |volume: &&v1::SnapshotVolume| {
        access.feature_level >= NAMES_SCHEDULES_SINCE
            && volume.schedules.iter().all(|name| name != schedule)
    };
    access.volumes.iter().find(has_left).map_or(Ok(()), |volume| {
        let why = format!("{} is no longer in schedule {schedule}", volume.id);
        Err(SnapshotError::Refused(ErrorReason::VolumeNotFound, why))
    })
}
