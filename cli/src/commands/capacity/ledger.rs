//! `ashlar capacity show`.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::{Show, columns};
use ashlar_cli_base::{duration, size};
use ashlar_proto::v1;
use serde::Serialize;

use super::RegionCapacity;
use super::overcommit::OvercommitView;
use crate::output::unreachable_zones::{self, MissingZone};

#[derive(Debug, Default, Serialize)]
struct LedgerRow {
    zone: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    class: String,
    physical_bytes: u64,
    quarantined_bytes: u64,
    allocated_bytes: u64,
    headroom_bytes: u64,
    reserved_bytes: u64,
    free_bytes: u64,
    fits_bytes: u64,
    written_bytes: u64,
    rebuild_bytes_per_second: Option<u64>,
    full_in_millis: Option<u64>,
    throughput_units: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    overcommit: Option<OvercommitView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cells: Vec<Self>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    classes: Vec<Self>,
}

impl LedgerRow {
    fn of(zone: &str, ledger: v1::CapacityLedger) -> Self {
        Self {
            zone: zone.to_owned(),
            physical_bytes: ledger.physical,
            quarantined_bytes: ledger.quarantined,
            allocated_bytes: ledger.allocated,
            headroom_bytes: ledger.headroom,
            reserved_bytes: ledger.reserved,
            free_bytes: ledger.free,
            fits_bytes: ledger.fits,
            written_bytes: ledger.written,
            rebuild_bytes_per_second: Some(ledger.rebuild_bytes_per_second)
                .filter(|rate| *rate > 0),
            full_in_millis: ledger.full_in_millis,
            throughput_units: ledger.throughput_units,
            ..Self::default()
        }
    }

    /// A volume must fit into one cell, and the zone counts as full when any cell is.
    fn add(&mut self, cell: Self) {
        self.physical_bytes += cell.physical_bytes;
        self.quarantined_bytes += cell.quarantined_bytes;
        self.allocated_bytes += cell.allocated_bytes;
        self.headroom_bytes += cell.headroom_bytes;
        self.reserved_bytes += cell.reserved_bytes;
        self.free_bytes += cell.free_bytes;
        self.written_bytes += cell.written_bytes;
        self.throughput_units += cell.throughput_units;
        self.fits_bytes = self.fits_bytes.max(cell.fits_bytes);
        self.full_in_millis = self.full_in_millis.into_iter().chain(cell.full_in_millis).min();
        self.rebuild_bytes_per_second =
            self.rebuild_bytes_per_second.into_iter().chain(cell.rebuild_bytes_per_second).min();
        self.cells.push(cell);
    }
}

#[derive(Debug, Serialize)]
pub(super) struct LedgerList {
    zones: Vec<LedgerRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl LedgerList {
    pub(super) fn of(region: RegionCapacity) -> Result<Self, Failure> {
        let is_one = region.zones.len() + region.missing.len() == 1;
        let rows = region.zones.into_iter().filter_map(|(zone, answer)| {
            let capacity = answer.capacity?;
            let of_class = |one: v1::ClassCapacity| {
                Some(LedgerRow { class: one.drive_class, ..LedgerRow::of(&zone, one.ledger?) })
            };
            let overcommit = OvercommitView::of(&capacity);
            let classes = capacity.classes.into_iter().filter_map(of_class).collect();
            Some((
                answer.part_of,
                LedgerRow { classes, overcommit, ..LedgerRow::of(&zone, capacity.ledger?) },
            ))
        });
        let mut zones = Vec::<LedgerRow>::new();
        for (zone, row) in rows {
            match zones.last_mut() {
                _ if zone.is_empty() || is_one => zones.push(row),
                Some(sum) if sum.zone == zone => sum.add(row),
                _ => zones.push_mut(LedgerRow { zone, ..Default::default() }).add(row),
            }
        }
        if zones.is_empty() {
            let failure = Failure::new(FailureKind::Error, "show the ledger")
                .because("a project's client sees only its project");
            return Err(failure.try_next("`ashlar capacity list` or `ashlar quota list`"));
        }
        Ok(Self { zones, unreachable_zones: region.missing })
    }
}

impl Show for LedgerList {
    fn table(&self) -> String {
        let rows = self.zones.iter().flat_map(|zone| {
            [("", zone)].into_iter().chain(zone.cells.iter().map(|cell| ("  cell ", cell)))
        });
        let notes: String = rows
            .clone()
            .filter_map(|(_, row)| {
                Some(format!("\n{}: {}", row.zone, row.overcommit.as_ref()?.sentence()))
            })
            .collect();
        let rows = rows.flat_map(|(prefix, row)| {
            let classes = row.classes.iter().map(|one| (format!("  class {}", one.class), one));
            [(format!("{prefix}{}", row.zone), row)].into_iter().chain(classes)
        });
        let rows = rows.map(|(name, row)| {
            [
                name,
                size::show(row.physical_bytes),
                size::show(row.quarantined_bytes),
                size::show(row.allocated_bytes),
                size::show(row.headroom_bytes),
                size::show(row.reserved_bytes),
                size::show(row.free_bytes),
                size::show(row.fits_bytes),
                size::show(row.written_bytes),
                row.rebuild_bytes_per_second
                    .map_or("not measured".into(), |rate| format!("{}/s", size::show(rate))),
                row.full_in_millis.map_or("-".into(), duration::age),
                format!("{} units", row.throughput_units),
            ]
        });
        let header = [
            "ZONE",
            "PHYSICAL",
            "QUARANTINED",
            "ALLOCATED",
            "HEADROOM",
            "RESERVED",
            "FREE",
            "FITS",
            "WRITTEN",
            "REBUILD",
            "FULL IN",
            "THROUGHPUT",
        ];
        unreachable_zones::below(columns(header, rows) + &notes, &self.unreachable_zones)
    }
}
