//! The cells of a zone: adds one, places projects, and makes the changes that concern them all.

use crate::connect::{ZoneClient, client_token, ensure_token};
use crate::{Admin, Failure, FailureKind};
use ashlar_proto::rpc::Rpc;

use ashlar_proto::v1;
use ashlar_types::project::project_of;
use std::time::{Duration, Instant};

const CHECK_EVERY: Duration = Duration::from_millis(100);

fn is_of_whole_zone(schedule: &v1::SnapshotSchedule) -> bool {
    schedule.all_volumes && project_of(&schedule.name).is_none()
}

impl Admin {
    /// The cells of one or all zones. A zone's first cell has its name.
    ///
    /// # Errors
    /// If no member answers.
    pub async fn cells(&self, zone: Option<&str>) -> Result<Vec<String>, Failure> {
        self.control.cell_names(zone).await
    }

    /// The zone of a cell. Any other name stays as it is.
    ///
    /// # Errors
    /// If no member answers.
    #[doc(hidden)]
    pub async fn zone_of(&self, cell: &str) -> Result<String, Failure> {
        let mut cells = self.control.region().await?.cells.into_iter();
        Ok(cells.find(|one| one.name == cell).map_or_else(|| cell.to_owned(), |one| one.part_of))
    }

    /// Makes a change in each of these cells, once all have accepted its dry run. Returns the answer of the first.
    ///
    /// # Errors
    /// If one refuses, or does not answer.
    #[doc(hidden)]
    pub async fn change_each<R: Rpc<Reply: Default>>(
        &self,
        what: &str,
        cells: &[String],
        request: impl Fn(String, bool) -> R,
    ) -> Result<R::Reply, Failure> {
        let mut answer = None;
        for cell in cells.iter().filter(|_| cells.len() > 1) {
            self.control.request(what, &request(cell.clone(), true)).await?;
        }
        for cell in cells {
            let reply = self.control.request(what, &request(cell.clone(), false)).await;
            let in_part = |failure: Failure| {
                if answer.is_some() {
                    failure.because(format!("only the cells before {cell} were changed"))
                } else {
                    failure
                }
            };
            let reply = reply.map_err(in_part)?;
            answer.get_or_insert(reply);
        }
        Ok(answer.unwrap_or_default())
    }

    /// Checks that a new volume would be in the named cell, unless that stands for its zone.
    ///
    /// # Errors
    /// If its project lives in another.
    #[doc(hidden)]
    pub async fn check_cell_of(&self, volume: &str, named: &str) -> Result<(), Failure> {
        let (what, mut cell) =
            (format!("create {volume} in cell {named}"), self.zone_of(named).await?);
        if let Some(project) = project_of(volume).filter(|_| cell != named) {
            let ask = v1::GetCapacityRequest { zone: cell, project: project.into() };
            cell = self.control.request(&what, &ask).await?.revision.unwrap_or_default().zone;
        }
        if cell == named {
            return Ok(());
        }
        Err(Failure::new(FailureKind::Conflict, what)
            .because(format!("that name belongs to cell {cell}"))
            .try_next(format!(
                "for a new project, `ashlar zone place PROJECT --cell {named}` first"
            )))
    }

    /// Gives a new project a cell, for good. Returns the cell.
    ///
    /// # Errors
    /// If the project lives in another cell than the named one, or the zone's first cell does not answer.
    pub async fn place_project(
        &self,
        mut request: v1::PlaceProjectRequest,
    ) -> Result<String, Failure> {
        ensure_token(&mut request.client_token);
        Ok(self
            .control
            .request(&format!("place project {}", request.project), &request)
            .await?
            .cell)
    }

    /// Places a project in each zone that has several cells, unless it has a cell there.
    ///
    /// # Errors
    /// As [`Self::place_project`].
    #[doc(hidden)]
    pub async fn place_everywhere(&self, project: &str) -> Result<(), Failure> {
        for zone in
            self.control.region().await?.zones.into_iter().filter(|zone| !zone.part_of.is_empty())
        {
            self.place_project(v1::PlaceProjectRequest {
                zone: zone.name,
                project: project.into(),
                ..Default::default()
            })
            .await?;
        }
        Ok(())
    }

    /// Makes the empty zone of these members a cell of `zone`. It takes that zone's recycle bin, and its schedules for
    /// all volumes. May be repeated.
    ///
    /// # Errors
    /// If it has volumes, or either does not answer.
    pub async fn add_cell(&self, zone: &str, members: &[String]) -> Result<(), Failure> {
        let (new, region) = (self.control.at(members), self.control.region().await?);
        let cell = new.region().await?.zone;
        let what = format!("add cell {cell} to zone {zone}");
        if region.cells_of(zone).contains(&cell) {
            return Ok(());
        }
        let register = async |other: &v1::Zone, dry_run| {
            let request = v1::RegisterZoneRequest {
                zone: cell.clone(),
                other: other.name.clone(),
                members: other.members.clone(),
                as_cell: other.name == zone,
                client_token: client_token(),
                dry_run,
                remove: false,
            };
            new.request(&what, &request).await
        };
        let first =
            region.zones.iter().find(|first| first.name == zone).ok_or_else(|| {
                Failure::new(FailureKind::NotFound, &what).because("no such zone")
            })?;
        register(first, true).await?;
        // Before a project can be placed there.
        self.copy_protection(&what, zone, (&new, &cell)).await?;
        for other in region
            .zones
            .iter()
            .filter(|other| other.name != zone && other.name != cell)
            .chain([first])
        {
            register(other, false).await?;
        }
        let (first, began) = (self.control.at(&first.members), Instant::now());
        while !first.region().await?.cells_of(zone).contains(&cell) {
            if began.elapsed() > self.control.within() {
                return Err(Failure::new(FailureKind::Timeout, what)
                    .because(format!("{zone} has not accepted it"))
                    .try_next("`ashlar health` on the new host says why"));
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
        Ok(())
    }

    async fn copy_protection(
        &self,
        what: &str,
        zone: &str,
        (new, cell): (&ZoneClient, &str),
    ) -> Result<(), Failure> {
        let keep_millis = self
            .control
            .request(what, &v1::ListDeletedVolumesRequest { zone: zone.into() })
            .await?
            .keep_millis;
        new.request(
            what,
            &v1::SetRecycleBinRequest {
                zone: cell.into(),
                keep_millis,
                client_token: client_token(),
                dry_run: false,
            },
        )
        .await?;
        let capacity = self
            .control
            .request(what, &v1::GetCapacityRequest { zone: zone.into(), project: String::new() })
            .await?
            .capacity;
        if let Some(v1::SurvivalSummary { loss, .. }) = capacity.and_then(|it| it.survival) {
            new.request(
                what,
                &v1::RequireSurvivalRequest {
                    zone: cell.into(),
                    loss,
                    client_token: client_token(),
                    dry_run: false,
                },
            )
            .await?;
        }
        let schedules = self
            .control
            .request(what, &v1::ListSnapshotSchedulesRequest { zone: zone.into() })
            .await?
            .schedules;
        for schedule in schedules.into_iter().filter(is_of_whole_zone) {
            new.request(
                what,
                &v1::SetSnapshotScheduleRequest {
                    zone: cell.into(),
                    schedule: Some(schedule),
                    client_token: client_token(),
                    dry_run: false,
                },
            )
            .await?;
        }
        Ok(())
    }

    /// The cells that keep a schedule of this zone.
    pub(crate) async fn cells_of_schedule(
        &self,
        zone: &str,
        schedule: &v1::SnapshotSchedule,
    ) -> Result<Vec<String>, Failure> {
        match schedule {
            whole if is_of_whole_zone(whole) => self.cells_with(zone, &whole.name).await,
            v1::SnapshotSchedule { group, .. } if !group.is_empty() => {
                Ok(vec![self.cell_of_group(zone, group).await?])
            }
            _routed => Ok(vec![zone.to_owned()]),
        }
    }

    /// The cells in which a group or schedule of this name may be. That of a project is found by its name.
    async fn cells_with(&self, zone: &str, name: &str) -> Result<Vec<String>, Failure> {
        if project_of(name).is_some() {
            Ok(vec![zone.to_owned()])
        } else {
            self.cells(Some(&self.zone_of(zone).await?)).await
        }
    }

    /// The cell of a zone to ask about a group.
    pub(crate) async fn cell_of_group(&self, zone: &str, name: &str) -> Result<String, Failure> {
        let (cells, mut otherwise) = (self.cells_with(zone, name).await?, Ok(zone.to_owned()));
        for cell in cells.iter().filter(|_| cells.len() > 1) {
            let request = v1::ListGroupsRequest { zone: cell.clone(), name: name.into() };
            match self.control.request(&format!("find group {name}"), &request).await {
                Ok(found) if found.groups.is_empty() => otherwise = otherwise.map(|_| cell.clone()),
                Ok(_) => return Ok(cell.clone()),
                Err(failure) => otherwise = Err(failure),
            }
        }
        otherwise
    }

    /// Deletes a schedule in each cell of the request's zone that has it.
    ///
    /// # Errors
    /// If none has it, or one does not answer.
    pub async fn delete_schedule(
        &self,
        mut request: v1::DeleteSnapshotScheduleRequest,
    ) -> Result<(), Failure> {
        ensure_token(&mut request.client_token);
        let what = format!("delete schedule {}", request.name);
        let mut cells = self.holders_of_schedule(&request.zone, &request.name).await?;
        cells.extend(cells.is_empty().then(|| request.zone.clone()));
        let delete = |zone, is_trial| v1::DeleteSnapshotScheduleRequest {
            zone,
            dry_run: is_trial || request.dry_run,
            ..request.clone()
        };
        self.change_each(&what, &cells, delete).await.map(drop)
    }

    /// The cells that have a schedule; none if only one can have it.
    pub(crate) async fn holders_of_schedule(
        &self,
        zone: &str,
        name: &str,
    ) -> Result<Vec<String>, Failure> {
        let (cells, mut holders) = (self.cells_with(zone, name).await?, Vec::new());
        for cell in cells.iter().filter(|_| cells.len() > 1) {
            let list = self
                .control
                .request(
                    &format!("find schedule {name}"),
                    &v1::ListSnapshotSchedulesRequest { zone: cell.clone() },
                )
                .await?;
            holders.extend(list.schedules.iter().any(|one| one.name == name).then(|| cell.clone()));
        }
        Ok(holders)
    }
}
