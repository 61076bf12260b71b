//! `ashlar capacity show`.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::{Show, columns};
use ashlar_cli_base::{duration, size};
use serde::Serialize;

use super::RegionCapacity;
use crate::output::unreachable_zones::{self, MissingZone};

#[derive(Debug, Serialize)]
struct LedgerRow {
    zone: String,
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
}

#[derive(Debug, Serialize)]
pub(super) struct LedgerList {
    zones: Vec<LedgerRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl LedgerList {
    pub(super) fn of(region: RegionCapacity) -> Result<Self, Failure> {
        let zones = region.zones.into_iter().filter_map(|(zone, answer)| {
            let ledger = answer.capacity?.ledger?;
            Some(LedgerRow {
                zone,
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
            })
        });
        let zones: Vec<_> = zones.collect();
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
        let rows = self.zones.iter().map(|row| {
            [
                row.zone.clone(),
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
        unreachable_zones::below(columns(header, rows), &self.unreachable_zones)
    }
}
