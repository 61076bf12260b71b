//! The calls that change the directory of cells, and which project a call is about.

use crate::calls::capacity::reservations::check_project;
use crate::calls::cluster::addresses::{self, ZONE_MEMBERS_MAX};
use crate::errors::{self, api_error};
use crate::methods::{Reply, Request, TargetZone};
use crate::step::{CallStep, commit_unless_done};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::cells::{CELLS_MAX, CellChange, PLACED_MAX};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::settings::OtherZoneRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::project::project_of;
use ashlar_types::{VolumeId, ZoneId};

/// Projects in one log entry. The rest follow with the next calls.
const COPIED_MAX: usize = 4_096;

/// See [`crate::MemberInput::CellsBehind`].
#[derive(Debug, Default)]
pub(crate) struct CellsBehind(Vec<String>);

fn project_of_volume(reference: &str) -> Option<&str> {
    let name = reference.split_once('/').map_or(reference, |(_zone, name)| name);
    name.parse::<VolumeId>().is_err().then(|| project_of(name).unwrap_or_default())
}

impl Request {
    /// The project whose cell answers it; empty for a zone's first cell. `None`: the cell that it names.
    #[must_use]
    pub fn project(&self) -> Option<&str> {
        match self {
            Self::PlaceProject(_) => Some(""),
            Self::CreateVolume(create) => Some(project_of(&create.name).unwrap_or_default()),
            Self::SetQuota(v1::SetQuotaRequest { project, .. })
            | Self::ReserveCapacity(v1::ReserveCapacityRequest { project, .. })
            | Self::GetCapacity(v1::GetCapacityRequest { project, .. }) => {
                Some(project.as_str()).filter(|name| !name.is_empty())
            }
            Self::SetGroup(v1::SetGroupRequest { name, volumes, .. })
            | Self::SetSnapshotSchedule(v1::SetSnapshotScheduleRequest {
                schedule: Some(v1::SnapshotSchedule { name, volumes, .. }),
                ..
            }) => project_of(name).or_else(|| project_of_volume(volumes.first()?)),
            Self::ListGroups(v1::ListGroupsRequest { name, .. })
            | Self::DeleteSnapshotSchedule(v1::DeleteSnapshotScheduleRequest { name, .. }) => {
                project_of(name)
            }
            // A restore runs where its new volume will be.
            Self::StartOperation(start) => {
                Some(project_of(start.subject.split_once(" from snap-")?.0).unwrap_or_default())
            }
            Self::ListVolumes(list) => project_of(list.filter.strip_prefix("name=")?)
                .filter(|name| check_project(name).is_ok()),
            other => match other.properties().target {
                TargetZone::Volume { name, .. } => project_of_volume(name),
                _cell => None,
            },
        }
    }
}

fn cell_in(field: &str, name: &str) -> Result<ZoneId, ApiError> {
    name.parse().map_err(|_| api_error::invalid(field, "1 to 8 of a-z 0-9"))
}

fn record_of(cell: ZoneId, members: &[String]) -> Result<OtherZoneRecord, ApiError> {
    let members = Vec::from_iter(members.iter().take(ZONE_MEMBERS_MAX).cloned());
    members.iter().try_for_each(|address| addresses::check("members", address))?;
    Ok(OtherZoneRecord { zone: cell.to_string(), members, is_removed: false })
}

impl CellsBehind {
    pub(crate) fn on_cells_behind(&mut self, zone: &Zone, cells: Vec<String>) {
        if zone.lead.is_some() {
            self.0 = cells;
        }
    }

    /// What is wrong with the directory. Only a rescue lets a cell take another's project.
    pub(crate) fn directory_faults(&self, zone: &Zone) -> Vec<String> {
        let volumes = zone.state.volumes().take_while(|_| zone.state.rescued().is_some());
        let strays = volumes.filter_map(|one| {
            let cell = zone.directory.cell_of(zone.id(), project_of(&one.name)?);
            (cell != zone.id()).then(|| {
                format!("{} is found only as {}: its project lives in {cell}", one.name, one.id)
            })
        });
        self.0.iter().cloned().chain(strays.take(CELLS_MAX)).collect()
    }
}

/// Tells a gateway with an old directory where to go.
pub(crate) fn check_cell(zone: &Zone, request: &Request) -> Result<(), ApiError> {
    match request.project().map(|project| zone.directory.cell_of(zone.id(), project)) {
        Some(cell) if cell != zone.id() => Err(errors::wrong_cell(cell)),
        _ if zone.directory.zones.contains_key(&zone.id()) => objection_to(zone, request)
            .map_or(Ok(()), |why| Err(errors::refusal(&CommandRefusal::Cells(why), None))),
        _only_cell => Ok(()),
    }
}

fn objection_to(zone: &Zone, request: &Request) -> Option<String> {
    let (volumes, project) = match request {
        Request::SetGroup(set) => (&set.volumes[..], ""),
        Request::SetSnapshotSchedule(set) => {
            (&set.schedule.as_ref()?.volumes[..], request.project().unwrap_or_default())
        }
        Request::PlaceProject(place) => (&[][..], &*place.project),
        Request::CreateVolume(_)
        | Request::StartOperation(_)
        | Request::SetQuota(_)
        | Request::ReserveCapacity(_) => (&[][..], request.project()?),
        _other => return None,
    };
    let own = zone.id();
    if !project.is_empty()
        && zone.state.is_on_hold()
        && zone.state.cell_of_project(project).is_none()
    {
        return Some(format!(
            "{own} was rescued, and project {project} may live in another cell: start all cells, then run `ashlar controlplane resume`"
        ));
    }
    let mut cells = volumes
        .iter()
        .filter_map(|volume| Some(zone.directory.cell_of(own, project_of_volume(volume)?)));
    cells
        .find(|cell| *cell != own)
        .map(|cell| format!("its volumes must be in one cell, but are in {own} and {cell}"))
}

fn change_cells(
    zone: &Zone,
    now: Now,
    change: CellChange,
    reply: Reply,
    is_done: bool,
) -> Result<CallStep, ApiError> {
    zone.state.check_cells(&change).map_err(|refusal| errors::refusal(&refusal, None))?;
    commit_unless_done(zone, now, ZoneAction::ChangeCells { change }, reply, is_done)
}

/// A removed cell may still run, with its old directory.
fn check_not_removed(zone: &Zone, cell: ZoneId) -> Result<(), ApiError> {
    if zone.state.other_zones().any(|other| other.is_removed && other.zone.parse() == Ok(cell)) {
        return Err(errors::refusal(
            &CommandRefusal::Cells(format!(
                "{cell} was removed from the region; a new cell needs a new name"
            )),
            None,
        ));
    }
    Ok(())
}

/// The first cell learns of it from this one's `ShareCells`, so it never places a project in a cell that could refuse.
pub(crate) fn become_cell(
    zone: &Zone,
    now: Now,
    request: &v1::RegisterZoneRequest,
) -> Result<CallStep, ApiError> {
    let zone_id = cell_in("other", &request.other)?;
    let reply = Reply::RegisterZone(Default::default());
    if request.dry_run && request.members.is_empty() {
        check_not_removed(zone, zone_id)?;
        let change = CellChange {
            zone: zone.id().to_string(),
            cells: vec![record_of(zone_id, &[])?, record_of(zone.id(), &[])?],
            ..Default::default()
        };
        return change_cells(zone, now, change, reply, true);
    }
    if zone_id == zone.id() || request.members.is_empty() {
        return Err(api_error::invalid("other", "another zone, with its members"));
    }
    let cells = vec![record_of(zone_id, &request.members)?, record_of(zone.id(), &[])?];
    let change = CellChange { zone: zone_id.to_string(), cells, ..Default::default() };
    change_cells(zone, now, change, reply, request.dry_run || zone.state.part_of() == zone_id)
}

pub(crate) fn place_project(
    zone: &Zone,
    now: Now,
    request: &v1::PlaceProjectRequest,
) -> Result<CallStep, ApiError> {
    check_project(&request.project)?;
    let (zone_id, home) = (zone.id(), zone.state.cell_of_project(&request.project));
    let cell = match home {
        _ if request.cell.is_empty() => home.unwrap_or(zone_id),
        Some(home) if request.unless_placed => home,
        _ => cell_in("cell", &request.cell)?,
    };
    let reply =
        Reply::PlaceProject(v1::PlaceProjectResponse { cell: cell.to_string(), revision: None });
    if cell == zone_id && !zone.directory.zones.contains_key(&zone_id) {
        return Ok(CallStep::Done(reply));
    }
    let change = CellChange {
        zone: zone_id.to_string(),
        projects: [(request.project.clone(), cell.to_string())].into(),
        ..Default::default()
    };
    change_cells(zone, now, change, reply, request.dry_run)
}

/// A first cell is believed about its whole zone, any other only about itself.
pub(crate) fn share_cells(
    zone: &Zone,
    now: Now,
    request: &v1::ShareCellsRequest,
) -> Result<CallStep, ApiError> {
    let (zone_id, sender) =
        (cell_in("part_of", &request.part_of)?, cell_in("sender", &request.sender)?);
    let known = |cell: &str| zone.state.other_zones().find(|other| other.zone == cell);
    check_not_removed(zone, sender)?;
    let mut change = CellChange { zone: zone_id.to_string(), is_copy: true, ..Default::default() };
    for v1::CellMembers { cell: name, members } in request.cells.iter().take(CELLS_MAX) {
        let cell = cell_in("cells", name)?;
        let has_moved = cell != zone.id()
            && !members.is_empty()
            && known(name)
                .is_none_or(|it| !it.members.iter().eq(members.iter().take(ZONE_MEMBERS_MAX)));
        if (sender == zone_id || [sender, zone_id].contains(&cell))
            && (has_moved || zone.directory.zones.get(&cell) != Some(&zone_id))
        {
            change.cells.push(record_of(cell, if has_moved { members } else { &[] })?);
        }
    }
    let placed = zone.directory.projects.get(&zone_id);
    let mut disputed = None;
    for v1::PlacedProject { project, cell } in request
        .projects
        .iter()
        .take(PLACED_MAX)
        .filter(|one| sender == zone_id || one.cell == request.sender)
    {
        check_project(project)?;
        match placed.and_then(|all| all.get(project)) {
            Some(ours) if cell.parse() != Ok(*ours) => {
                disputed = Some(format!(
                    "project {project} is in {ours} and in {}",
                    cell_in("projects", cell)?
                ))
            }
            None if change.projects.len() < COPIED_MAX => {
                drop(change.projects.insert(project.clone(), cell.clone()))
            }
            _ => {}
        }
    }
    let digest = zone.directory.digests.get(&zone_id).copied().unwrap_or_default();
    let reply = Reply::ShareCells(v1::ShareCellsResponse { digest, revision: None });
    if change.cells.is_empty() && change.projects.is_empty() {
        return disputed.map_or(Ok(CallStep::Done(reply)), |why| {
            Err(errors::refusal(&CommandRefusal::Cells(why), None))
        });
    }
    change_cells(zone, now, change, reply, false)
}
