//! The directory: which cells a zone has, and in which of them each project lives (docs/operate/cells.md).
//!
//! Only a zone's first cell places a project, once, and only while it has nothing of it. Other cells copy that. A cell
//! takes only the projects that its own directory gives it, so an old copy costs a hop, and never makes a second home.

use crate::state::ZoneState;
use crate::state::apply::CommandRefusal;
use crate::state::command::{ZoneAction, request_hash};
use crate::state::key::Key;
use crate::state::projects::ReservationStep;
use crate::state::records::TaggedRecord;
use crate::state::settings::OtherZoneRecord;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::ZoneId;
use ashlar_types::project::project_of;

/// Most cells of a region's zones that have several.
pub const CELLS_MAX: usize = 128;
/// Most placed projects of a zone. Every member keeps them, and one call carries them all.
pub const PLACED_MAX: usize = 20_000;

/// A cell of a zone that has several. Its id is the cell's name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CellRecord {
    /// Its zone.
    #[prost(string, tag = "1")]
    pub zone: String,
}

/// Its id is `ZONE/PROJECT`. A project without one lives in the first cell.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PlacedRecord {
    /// The project's cell.
    #[prost(string, tag = "1")]
    pub cell: String,
}

/// Additions to the directory of one zone.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CellChange {
    /// The zone.
    #[prost(string, tag = "1")]
    pub zone: String,
    /// Cells, each with its members if these are news.
    #[prost(message, repeated, tag = "2")]
    pub cells: Vec<OtherZoneRecord>,
    /// The cell of each project.
    #[prost(btree_map = "string, string", tag = "3")]
    pub projects: BTreeMap<String, String>,
    /// The projects were placed before, and are only copied.
    #[prost(bool, tag = "4")]
    pub is_copy: bool,
}

/// The directories of all zones, as one cell knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CellDirectory {
    /// The zone of each cell, for zones that have several.
    pub zones: BTreeMap<ZoneId, ZoneId>,
    /// By zone, the cell of each placed project.
    pub projects: BTreeMap<ZoneId, BTreeMap<String, ZoneId>>,
    /// By zone, a digest of these.
    pub digests: BTreeMap<ZoneId, u64>,
    /// By cell, their number.
    pub counts: BTreeMap<ZoneId, u32>,
}

impl CellDirectory {
    /// Whether a change of this entry changes it.
    #[must_use]
    pub const fn has_key(key: &Key) -> bool {
        matches!(key, Key::Record(CellRecord::KIND | PlacedRecord::KIND, _))
    }

    /// The zone of a cell.
    #[must_use]
    pub fn zone_of(&self, cell: ZoneId) -> ZoneId {
        self.zones.get(&cell).copied().unwrap_or(cell)
    }

    /// The name of a cell's zone; empty if that has no other cell.
    #[must_use]
    pub fn part_of(&self, cell: ZoneId) -> String {
        self.zones.get(&cell).map(ToString::to_string).unwrap_or_default()
    }

    /// The cells of a zone in order; none if it has only one.
    pub fn cells_of(&self, zone: ZoneId) -> impl Iterator<Item = ZoneId> {
        self.zones.iter().filter(move |(_, of)| **of == zone).map(|(cell, _)| *cell)
    }

    /// The project's cell in the zone that `named` is a cell of.
    #[must_use]
    pub fn cell_of(&self, named: ZoneId, project: &str) -> ZoneId {
        let zone = self.zone_of(named);
        self.projects.get(&zone).and_then(|all| all.get(project)).copied().unwrap_or(zone)
    }
}

impl ZoneState {
    /// The zone of this cell.
    #[must_use]
    pub fn part_of(&self) -> ZoneId {
        let own = self.records.cells.get(self.zone.to_string().as_bytes());
        own.and_then(|cell| cell.zone.parse().ok()).unwrap_or(self.zone)
    }

    /// A copy of all directories.
    #[must_use]
    pub fn directory(&self) -> CellDirectory {
        let cells = self.records.cells.iter().filter_map(|(id, cell)| {
            Some((str::from_utf8(id).ok()?.parse().ok()?, cell.zone.parse().ok()?))
        });
        let mut all = CellDirectory { zones: cells.collect(), ..Default::default() };
        for (id, placed) in &self.records.placed {
            let (zone, project) =
                str::from_utf8(id).ok().and_then(|id| id.split_once('/')).unwrap_or_default();
            let (Ok(zone), Ok(cell)) = (zone.parse(), placed.cell.parse()) else { continue };
            all.projects.entry(zone).or_default().insert(project.into(), cell);
            *all.counts.entry(cell).or_default() += 1;
            let digest = all.digests.entry(zone).or_default();
            let next = request_hash(0, &[placed.cell.as_bytes(), id, &digest.to_le_bytes()]);
            *digest = u64::try_from(next >> 64).unwrap_or_default();
        }
        all
    }

    fn placed(&self, zone: impl core::fmt::Display, project: &str) -> Option<ZoneId> {
        self.records.placed.get(format!("{zone}/{project}").as_bytes())?.cell.parse().ok()
    }

    /// The cell of a project that was placed, or has anything here.
    #[must_use]
    pub fn cell_of_project(&self, project: &str) -> Option<ZoneId> {
        let bin = self.records.recycled.values().map(|one| &one.name);
        let mut names = bin.chain(self.schedules().map(|one| &one.name));
        let is_here = self.volumes_of_project(project).next().is_some()
            || self.project(project).is_some()
            || names.any(|name| project_of(name) == Some(project))
            || self
                .operations()
                .any(|one| !one.is_finished() && project_of(&one.subject) == Some(project));
        self.placed(self.part_of(), project).or(is_here.then_some(self.zone))
    }

    /// Refuses to give a project anything outside its cell.
    pub(super) fn check_cell(&self, action: &ZoneAction) -> Result<(), CommandRefusal> {
        let project = match action {
            ZoneAction::CreateVolume { name, .. }
            | ZoneAction::CreateLimitedVolume { name, .. }
            | ZoneAction::UndeleteVolume { name, .. } => Some(project_of(name).unwrap_or_default()),
            ZoneAction::Schedule { name, set: Some(_), .. } => project_of(name),
            ZoneAction::Configure { change, .. } => change
                .project
                .as_ref()
                .filter(|it| it.step() == ReservationStep::None)
                .map(|it| &*it.name),
            _ => None,
        };
        match project.map(|project| self.placed(self.part_of(), project).unwrap_or(self.part_of()))
        {
            Some(cell) if cell == self.zone => Ok(()),
            Some(cell) if matches!(action, ZoneAction::UndeleteVolume { .. }) => {
                Err(CommandRefusal::Cells(format!(
                    "that name belongs to cell {cell}, and a volume cannot leave its cell"
                )))
            }
            Some(cell) => Err(CommandRefusal::WrongCell(cell)),
            None => Ok(()),
        }
    }

    /// Checks an addition to the directory.
    ///
    /// # Errors
    /// If it contradicts the directory or what this cell holds, or passes a limit.
    pub fn check_cells(&self, change: &CellChange) -> Result<(), CommandRefusal> {
        let (refuse, known, own) =
            (|why| Err(CommandRefusal::Cells(why)), &self.records.cells, self.zone.to_string());
        let mut count = known.len();
        for OtherZoneRecord { zone: cell, .. } in &change.cells {
            match known.get(cell.as_bytes()) {
                Some(CellRecord { zone }) if *zone != change.zone => {
                    return refuse(format!("{cell} is a cell of zone {zone}"));
                }
                Some(_) => {}
                None if cell.parse() == Ok(ZoneId::REGIONAL) => {
                    return refuse(
                        "the regional cell belongs to no zone, and has no others".into(),
                    );
                }
                None if *cell == own
                    && own != change.zone
                    && !(self.volumes.is_empty() && self.records.projects.is_empty()) =>
                {
                    return refuse(format!(
                        "{cell} has volumes or quotas, so it cannot become a cell"
                    ));
                }
                None => count += 1,
            }
        }
        let placed = self.records.placed.range(
            format!("{}/", change.zone).into_bytes()..format!("{}0", change.zone).into_bytes(),
        );
        let more = change
            .projects
            .keys()
            .filter(|project| self.placed(&change.zone, project).is_none())
            .count();
        if count > CELLS_MAX || placed.count() + more > PLACED_MAX {
            return refuse(format!(
                "a region has at most {CELLS_MAX} cells, and a zone {PLACED_MAX} placed projects"
            ));
        }
        for (project, cell) in &change.projects {
            if known.get(cell.as_bytes()).is_none_or(|known| known.zone != change.zone)
                && change.cells.iter().all(|new| new.zone != *cell)
            {
                return refuse(format!("zone {} has no cell {cell}", change.zone));
            }
            if !change.is_copy
                && let Some(home) =
                    self.cell_of_project(project).filter(|home| cell.parse() != Ok(*home))
            {
                return refuse(format!(
                    "project {project} lives in cell {home}, and cannot be moved"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn change_cells(
        &mut self,
        change: &CellChange,
        changed: &mut BTreeSet<Key>,
    ) -> Result<(), CommandRefusal> {
        self.check_cells(change)?;
        for cell in &change.cells {
            self.put_record(
                cell.zone.as_bytes(),
                CellRecord { zone: change.zone.clone() },
                changed,
            );
            if !cell.members.is_empty() {
                self.put_record(cell.zone.as_bytes(), cell.clone(), changed);
            }
        }
        for (project, cell) in &change.projects {
            if self.placed(&change.zone, project).is_none() {
                self.put_record(
                    format!("{}/{project}", change.zone).as_bytes(),
                    PlacedRecord { cell: cell.clone() },
                    changed,
                );
            }
        }
        Ok(())
    }

    /// The projects of a removed cell are new again.
    pub(super) fn forget_cell(&mut self, cell: &str, changed: &mut BTreeSet<Key>) {
        let Some(record) = self.records.cells.get(cell.as_bytes()).cloned() else { return };
        self.remove_record::<CellRecord>(cell.as_bytes(), changed);
        let placed = self.records.placed.extract_if(.., |_, placed| placed.cell == cell);
        changed.extend(placed.map(|(id, _)| Key::Record(PlacedRecord::KIND, id)));
        if self.records.cells.values().filter(|other| **other == record).count() == 1 {
            self.forget_cell(&record.zone, changed);
        }
    }
}
