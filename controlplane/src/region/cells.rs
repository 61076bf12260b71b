//! Finds the cell of a call, places projects, and shares the directory (`controlplane/core/src/state/cells.rs`).
//!
//! The leader of a first cell tells every cell of the region. Other leaders tell their first cell, which is how that
//! learns of a new cell, and of what it has lost in a restore. A zone of one cell sends nothing.

use super::{Gateway, RouteError, ZoneCall};
use crate::member::MemberInput;
use crate::methods::{Reply, Request, TargetZone, wrong_reply};
use crate::pipeline::CallContext;
use ashlar_controlplane_core::state::cells::CellDirectory;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::{VolumeId, ZoneId};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::Status;

const SHARE_EVERY: Duration = Duration::from_secs(3);
/// However many projects are being placed.
const SHARE_PAUSE_MIN: Duration = Duration::from_millis(200);
/// An election fits.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Whole directories on their way, each of up to 1.5 MB.
const COPIES_MAX: usize = 4;
/// New projects that go to all cells at once. Further ones follow in whole directories.
const NEWS_MAX: usize = 256;
/// Failed rounds in a row after which `health` names a cell.
const ROUNDS_BEHIND: u32 = 3;

/// The volume that a group or schedule names first, or that follows a zone's name, if it is given by its id.
fn id_in(request: &Request) -> Option<VolumeId> {
    let reference = match (request, request.properties().target) {
        (Request::SetGroup(set), _) => set.volumes.first()?,
        (Request::SetSnapshotSchedule(set), _) => set.schedule.as_ref()?.volumes.first()?,
        (_, TargetZone::Volume { name, .. }) => name,
        _ => return None,
    };
    reference.rsplit('/').next()?.parse().ok()
}

/// Whether a call means the zone of the cell that it names.
pub(super) fn is_about_volumes(request: &Request) -> bool {
    request.project().is_some() || id_in(request).is_some()
}

/// The cell for a call that names this cell or zone. `caller` is the project of a client that has one.
#[must_use]
pub fn cell_for(
    directory: &CellDirectory,
    named: ZoneId,
    request: &Request,
    caller: Option<&str>,
) -> ZoneId {
    let is_list = matches!(
        request,
        Request::ListMembers(_)
            | Request::ListDeletedVolumes(_)
            | Request::ListOperations(_)
            | Request::ListGroups(_)
            | Request::ListSnapshotSchedules(_)
            | Request::ListIncidents(_)
    );
    match request.project().or(caller.filter(|_| is_list)) {
        Some(project) => directory.cell_of(named, project),
        None => id_in(request)
            .map(|id| id.zone)
            .filter(|cell| directory.zone_of(*cell) == directory.zone_of(named))
            .unwrap_or(named),
    }
}

/// The cell to try instead, once.
#[must_use]
pub fn redirection(status: &Status) -> Option<ZoneId> {
    let error = ApiError::from_status(status)
        .filter(|it| it.exact_reason() == Some(ErrorReason::WrongCell))?;
    error.metadata.get("cell")?.parse().ok()
}

/// What `sender` tells a cell of its zone's directory, without addresses.
#[must_use]
pub fn directory_for(
    directory: &CellDirectory,
    (sender, to): (ZoneId, ZoneId),
    with_projects: bool,
) -> v1::ShareCellsRequest {
    let zone = directory.zone_of(sender);
    let is_told = |cell: &ZoneId| sender == zone || [sender, zone].contains(cell);
    let cells = directory
        .cells_of(zone)
        .filter(is_told)
        .map(|cell| v1::CellMembers { cell: cell.to_string(), members: Vec::new() });
    let projects = directory
        .projects
        .get(&zone)
        .filter(|_| with_projects)
        .into_iter()
        .flatten()
        .filter(|(_, cell)| is_told(cell));
    v1::ShareCellsRequest {
        zone: to.to_string(),
        sender: sender.to_string(),
        part_of: zone.to_string(),
        cells: cells.collect(),
        projects: projects
            .map(|(project, cell)| v1::PlacedProject {
                project: project.clone(),
                cell: cell.to_string(),
            })
            .collect(),
    }
}

/// A cell's room for one more project. New projects are still empty, so it is divided by their number.
fn room_in((cell, answer): ZoneCall, directory: &CellDirectory) -> Option<(u64, ZoneId)> {
    let Ok(Reply::GetCapacity(answer)) = answer else { return None };
    let is_open = answer.limits.iter().all(|one| {
        one.of != "zone"
            || !["volumes", "chunks"].contains(&&*one.what)
            || one.used < one.limit / 10 * 9
    });
    let fits = answer.capacity?.ledger?.fits;
    (is_open && fits > 0)
        .then(|| (fits / (u64::from(*directory.counts.get(&cell).unwrap_or(&0)) + 1), cell))
}

/// What all calls of one round share.
struct SharingRound {
    directory: Arc<CellDirectory>,
    region: Vec<v1::Zone>,
    /// Placed since the last round.
    news: Vec<v1::PlacedProject>,
    /// A cell with one of these lacks nothing else.
    digests: Vec<u64>,
    copies: Semaphore,
}

impl SharingRound {
    fn after(before: &CellDirectory, gateway: &Gateway) -> Self {
        let directory = gateway.directory();
        let zone = directory.zone_of(gateway.zone);
        let mut digests = Vec::from(
            [&*directory, before].map(|it| it.digests.get(&zone).copied().unwrap_or_default()),
        );
        digests.dedup();
        let mut news = directory_for(&directory, (gateway.zone, zone), digests.len() > 1).projects;
        news.retain(|one| {
            before.projects.get(&zone).is_none_or(|all| !all.contains_key(&one.project))
        });
        news.truncate(NEWS_MAX);
        Self {
            directory,
            region: gateway.zones().with_cells().zones,
            news,
            digests,
            copies: Semaphore::new(COPIES_MAX),
        }
    }
}

impl Gateway {
    pub(super) fn directory(&self) -> Arc<CellDirectory> {
        Arc::clone(&self.own.member().members().directory)
    }

    /// One for each zone, in order.
    pub(super) fn first_cells(&self) -> Vec<ZoneId> {
        let directory = self.directory();
        self.all().into_iter().filter(|cell| directory.zone_of(*cell) == *cell).collect()
    }

    pub(super) fn is_own_zone(&self, cell: &str) -> bool {
        let directory = self.directory();
        cell.parse().is_ok_and(|cell| directory.zone_of(cell) == directory.zone_of(self.zone))
    }

    /// A call that was forwarded stays here.
    pub(super) fn cell_for(
        &self,
        named: ZoneId,
        request: &Request,
        context: &CallContext,
    ) -> ZoneId {
        if context.hop.is_some() {
            named
        } else {
            cell_for(&self.directory(), named, request, context.principal.project())
        }
    }

    /// Chooses a cell if none is named, lets the first cell decide, and tells the chosen one without waiting for a round.
    pub(super) async fn place(
        &self,
        context: &CallContext,
        mut request: v1::PlaceProjectRequest,
    ) -> Result<Reply, Status> {
        let directory = self.directory();
        let zone = directory.zone_of(
            match [&request.zone, &request.cell].into_iter().find(|name| !name.is_empty()) {
                Some(named) => self.known(named.clone())?,
                None if self.first_cells().len() == 1 => self.zone,
                None => return Err(RouteError::Unnamed.to_error(self.zone, &self.names()).into()),
            },
        );
        request.zone = zone.to_string();
        if request.cell.is_empty()
            && directory.projects.get(&zone).is_none_or(|all| !all.contains_key(&request.project))
        {
            let ask = |cell| (cell, Request::GetCapacity(Default::default()));
            let answers =
                self.call_zones(directory.cells_of(zone).map(ask).collect(), context).await;
            let best = answers.into_iter().filter_map(|answer| room_in(answer, &directory)).max();
            // The place is for good, so it is not guessed.
            if best.is_none() && directory.zones.contains_key(&zone) {
                return Err(ErrorReason::IncorrectState
                    .error(format!("no cell of zone {zone} answers and has room; name one"))
                    .into());
            }
            (request.cell, request.unless_placed) =
                (best.map_or(zone, |(_, cell)| cell).to_string(), true);
        }
        let reply = self.call_cell(zone, Request::PlaceProject(request.clone()), context).await?;
        let Reply::PlaceProject(v1::PlaceProjectResponse { cell, .. }) = &reply else {
            return Err(wrong_reply(&reply));
        };
        let projects = vec![v1::PlacedProject { project: request.project, cell: cell.clone() }];
        let share = v1::ShareCellsRequest {
            sender: zone.to_string(),
            part_of: zone.to_string(),
            projects,
            ..Default::default()
        };
        let told = cell
            .parse()
            .into_iter()
            .chain([self.zone])
            .filter(|to| *to != zone && !request.dry_run);
        // Whoever misses it is told in a later round.
        self.call_zones(told.map(|to| (to, Request::ShareCells(share.clone()))).collect(), context)
            .await;
        Ok(reply)
    }

    /// Tells a cell the cells of this zone and the new projects, and all projects if it lacks others.
    async fn share_with(&self, to: ZoneId, round: &SharingRound) -> Result<(), Status> {
        let SharingRound { directory, region, news, digests, copies } = round;
        let tell = async |with_projects| {
            let mut request = directory_for(directory, (self.zone, to), with_projects);
            request.projects.extend(news.iter().filter(|_| !with_projects).cloned());
            for cell in &mut request.cells {
                cell.members.extend(
                    region
                        .iter()
                        .filter(|it| it.name == cell.cell)
                        .flat_map(|it| it.members.clone()),
                );
                cell.members.sort();
            }
            Box::pin(self.call_cell(
                to,
                Request::ShareCells(request),
                &CallContext::own(ANSWER_WITHIN),
            ))
            .await
        };
        if matches!(tell(false).await?, Reply::ShareCells(theirs) if !digests.contains(&theirs.digest))
        {
            let _place = copies.acquire().await;
            tell(true).await?;
        }
        Ok(())
    }

    /// Runs until it is dropped.
    pub(crate) async fn share_directory(self) {
        let (mut news, mut failed) =
            (self.own.member().members_watch(), BTreeMap::<ZoneId, (u32, String)>::new());
        let mut directory = self.directory();
        while news
            .wait_for(|known| known.directory.zones.contains_key(&self.zone) || !failed.is_empty())
            .await
            .is_ok()
        {
            let round = SharingRound::after(&directory, &self);
            directory = Arc::clone(&round.directory);
            let zone = directory
                .zones
                .get(&self.zone)
                .filter(|_| self.own.member().leadership().borrow().serving);
            let told = Vec::from_iter(self.all().into_iter().filter(|to| {
                *to != self.zone && zone.is_some_and(|zone| [self.zone, *to].contains(zone))
            }));
            let outcomes = join_all(told.iter().map(|to| self.share_with(*to, &round))).await;
            let count = |(to, outcome): (ZoneId, Result<(), Status>)| {
                let status = outcome.err()?;
                // A cell is sound without its first one.
                let counts = zone == Some(&self.zone)
                    || !matches!(
                        status.code(),
                        tonic::Code::Unavailable | tonic::Code::DeadlineExceeded
                    );
                counts.then(|| {
                    (
                        to,
                        (
                            failed.get(&to).map_or(1, |(rounds, _)| rounds + 1),
                            format!("{to}: {}", status.message()),
                        ),
                    )
                })
            };
            failed = told.into_iter().zip(outcomes).filter_map(count).collect();
            let behind = failed
                .values()
                .filter(|(rounds, _)| *rounds >= ROUNDS_BEHIND)
                .map(|(_, why)| why.clone());
            self.own.member().input(MemberInput::CellsBehind(behind.collect()));
            tokio::time::sleep(SHARE_PAUSE_MIN).await;
            tokio::time::timeout(SHARE_EVERY, news.wait_for(|known| known.directory != directory))
                .await
                .ok();
        }
    }
}
