//! Three cells of one zone, each under its own faults, while projects are placed and create volumes.
//!
//! Calls are routed by the directory of any cell, however old. Placements and copies of the directory are lost, repeated
//! and late. No project may ever have volumes in two cells, and in the end every cell must find each.

use super::{SimRegion, callers, zone_options};
use crate::control::lines::Lines;
use crate::run::{InjectedBug, SimOptions, SimOutcome};
use ashlar_controlplane::gateway::{cell_for, directory_for, redirection};
use ashlar_controlplane::member::Request;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::cells::CellDirectory;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::ZoneId;
use ashlar_types::project::project_of;
use std::collections::BTreeMap;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(30);
/// Steps for each project.
const STEPS_EACH: u64 = 12;

/// Runs a seed with the zones of a region as the cells of the first.
#[must_use]
pub fn run_cells(options: SimOptions) -> SimOutcome {
    let mut region = SimRegion::build(&options, &Lines::default(), &None, false);
    let mut rng = SeededRng::stream(options.seed, "cells");
    let cells = Vec::from_iter(region.zones.iter().map(|zone| zone.id));
    let first = cells.first().copied().unwrap_or_default();
    for &cell in cells.iter().skip(1) {
        let join = v1::RegisterZoneRequest {
            other: first.to_string(),
            members: vec!["first:1".into()],
            as_cell: true,
            ..Default::default()
        };
        region.insist(cell, &Request::RegisterZone(join));
        region.insist(first, &region.share(cell, first));
    }
    for zone in &mut region.zones {
        zone.world.begin_faults(&zone_options(&options, zone.id, true), true);
    }
    let mut late = Vec::new();
    for step in (0..).take_while(|step| STEP * *step < options.storm).map(u64::from) {
        let mut any =
            || cells.get(usize::try_from(rng.below(3)).unwrap_or(0)).copied().unwrap_or(first);
        let (one, other, project) = (any(), any(), format!("p{}", step / STEPS_EACH));
        match rng.below(6) {
            0 | 1 => region.place((first, one), project),
            2 if one != other && [one, other].contains(&first) => {
                late.push((other, region.share(one, other)))
            }
            2 | 3 => {
                let at = late.len().saturating_sub(1 + usize::try_from(rng.below(3)).unwrap_or(0));
                late.get(at).map(|(to, request)| region.try_once(*to, request));
            }
            _ => region.create_through(one, &format!("{project}.{step}")),
        }
        region.homes();
    }
    for zone in &mut region.zones {
        zone.world.end_all_faults();
    }
    region.insist(first, &Request::ListMembers(Default::default()));
    for &cell in &cells {
        region.insist(cell, &region.share(first, cell));
        for (project, home) in region.homes() {
            if region.directory(cell).cell_of(cell, &project) != home {
                region.violated(
                    "a project out of reach",
                    format!("{cell} does not find {project} in {home}"),
                );
            }
        }
    }
    let tally = core::mem::take(&mut region.tally);
    let mut outcome = region.finish().0;
    outcome.tally.add(&tally);
    outcome
}

impl SimRegion {
    fn directory(&self, cell: ZoneId) -> CellDirectory {
        let zone = self.zones.iter().find(|zone| zone.id == cell);
        zone.and_then(|zone| zone.world.control.state())
            .map(ZoneState::directory)
            .unwrap_or_default()
    }

    fn share(&self, from: ZoneId, to: ZoneId) -> Request {
        Request::ShareCells(directory_for(&self.directory(from), (from, to), true))
    }

    fn insist(&mut self, cell: ZoneId, request: &Request) {
        let zone = self.zones.iter_mut().find(|zone| zone.id == cell);
        if let Some(Err(detail)) = zone.map(|zone| zone.world.ask_until_done(request)) {
            self.violated("not alive", detail);
        }
    }

    /// Makes a call, and lets a step pass in all cells. Without an answer by then, it may still take effect.
    fn try_once(&mut self, cell: ZoneId, request: &Request) -> Option<Result<(), ApiError>> {
        let mut answer = None;
        for zone in &mut self.zones {
            let world = &mut zone.world;
            if zone.id == cell {
                world.control.ask_leader();
                world.control.awaited = Some(world.call(request.clone()));
            }
            let until = world.now + STEP;
            while world.step(until) {}
            (world.now, world.control.awaited) = (until, None);
            answer = world.control.answers.pop().or(answer);
        }
        answer.map(|answer| answer.map(drop))
    }

    /// As by a gateway that dies before it tells the chosen cell.
    fn place(&mut self, (first, cell): (ZoneId, ZoneId), project: String) {
        if self.bug == InjectedBug::TakeProjectsEarly {
            let projects =
                vec![v1::PlacedProject { project: project.clone(), cell: cell.to_string() }];
            let early = v1::ShareCellsRequest {
                projects,
                ..directory_for(&self.directory(first), (first, cell), false)
            };
            self.try_once(cell, &Request::ShareCells(early));
        }
        let request =
            v1::PlaceProjectRequest { project, cell: cell.to_string(), ..Default::default() };
        let answer = self.try_once(first, &Request::PlaceProject(request));
        self.tally.note(if answer == Some(Ok(())) {
            "projects placed"
        } else {
            "placements refused or unanswered"
        });
    }

    fn create_through(&mut self, gateway: ZoneId, name: &str) {
        let request = callers::create(name, "");
        let cell = cell_for(&self.directory(gateway), gateway, &request, None);
        let mut answer = self.try_once(cell, &request);
        if let Some(Err(error)) = &answer
            && let Some(cell) = redirection(&error.to_status())
        {
            self.tally.note("old directories");
            answer = self.try_once(cell, &request);
        }
        if answer == Some(Ok(())) {
            self.tally.note("volumes of projects");
        }
    }

    /// Where each project has its volumes.
    fn homes(&mut self) -> BTreeMap<String, ZoneId> {
        let states = self.zones.iter().filter_map(|zone| zone.world.control.state());
        let all = states
            .flat_map(ZoneState::volumes)
            .filter_map(|one| Some((project_of(&one.name)?.to_owned(), one.id.zone)));
        let mut homes = BTreeMap::new();
        for (project, cell) in Vec::from_iter(all) {
            if let Some(other) = homes.insert(project.clone(), cell).filter(|other| *other != cell)
            {
                self.violated("a project in two cells", format!("{project} in {cell} and {other}"));
            }
        }
        homes
    }
}
