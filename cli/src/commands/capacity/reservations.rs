//! `ashlar capacity reserve`, `list` and `reset`.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{ZoneClient, block_on};
use ashlar_cli_base::render::{Show, columns};
use ashlar_cli_base::{duration, size};
use ashlar_proto::v1;
use ashlar_types::message::load::units_for;
use serde::Serialize;

use super::{OfProject, RegionCapacity};
use crate::output::unreachable_zones::{self, MissingZone};

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("need").required(true).multiple(true))]
pub(crate) struct ReserveArgs {
    #[command(flatten)]
    of: OfProject,
    /// At least so many units. The largest of the needs given decides.
    #[arg(long, group = "need")]
    units: Option<u64>,
    /// Enough for volumes of this total size, those that exist included. This alone reserves no throughput.
    #[arg(long, group = "need", value_parser = size::parse)]
    size: Option<u64>,
    /// Enough for so many requests per second.
    #[arg(long, group = "need")]
    iops: Option<u64>,
    /// Enough for this much per second.
    #[arg(long, group = "need", value_name = "SIZE", value_parser = size::parse)]
    bandwidth: Option<u64>,
    /// It ends after this time, up to a year (default: never).
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_span)]
    life: Option<u64>,
}

#[derive(Debug, Serialize)]
struct ReservationRow {
    project: String,
    zone: String,
    state: &'static str,
    units: u32,
    effective_units: u32,
    throughput_units: u32,
    lacks: String,
    left_millis: Option<u64>,
    decreases_left: u32,
    modified_unix_millis: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct ReservationList {
    reservations: Vec<ReservationRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl ReservationList {
    /// One sentence for each zone that does not keep all of its share.
    pub(super) fn shortfalls(&self) -> Vec<String> {
        let short = self.reservations.iter().filter(|row| row.effective_units < row.units);
        short
            .map(|row| {
                format!(
                    "zone {} keeps {} of {} units; the rest follow once they fit",
                    row.zone, row.effective_units, row.units
                )
            })
            .collect()
    }

    pub(super) fn of(region: RegionCapacity) -> Self {
        let rows =
            region.projects().filter(|(_, one)| one.units > 0).map(|(zone, one)| ReservationRow {
                project: one.project.clone(),
                zone: zone.clone(),
                state: match one.state() {
                    v1::ReservationState::Provisioned => "provisioned",
                    v1::ReservationState::Degraded => "degraded",
                    v1::ReservationState::Pending | v1::ReservationState::Unspecified => "pending",
                },
                units: one.units,
                effective_units: one.effective_units,
                throughput_units: one.throughput_units.unwrap_or(one.units),
                lacks: one.lacks.clone(),
                left_millis: one.left_millis,
                decreases_left: one.decreases_left,
                modified_unix_millis: one.modified_unix_millis,
            });
        Self { reservations: rows.collect(), unreachable_zones: region.missing }
    }
}

impl Show for ReservationList {
    fn table(&self) -> String {
        let rows = self.reservations.iter().map(|row| {
            [
                row.project.clone(),
                row.zone.clone(),
                row.state.to_owned(),
                format!("{} of {}", row.effective_units, row.units),
                row.throughput_units.to_string(),
                row.left_millis.map_or("never".into(), duration::age),
                row.decreases_left.to_string(),
                row.lacks.clone(),
            ]
        });
        let table = columns(
            [
                "PROJECT",
                "ZONE",
                "STATE",
                "UNITS",
                "WITH THROUGHPUT",
                "ENDS IN",
                "DECREASES LEFT",
                "LACKS",
            ],
            rows,
        );
        unreachable_zones::below(
            if self.reservations.is_empty() { "no reservations".into() } else { table },
            &self.unreachable_zones,
        )
    }
}

pub(super) fn reserve(
    control: &ZoneClient,
    arguments: &ReserveArgs,
) -> Result<ReservationList, Failure> {
    let ReserveArgs { of, units, size, iops, bandwidth, life } = arguments;
    let throughput =
        units_for(0, iops.unwrap_or(0), bandwidth.unwrap_or(0)).max(units.unwrap_or(0));
    let total = units_for(size.unwrap_or(0), 0, 0).max(throughput);
    let (zone, life) = (of.zones.zone.as_deref(), life.unwrap_or(0));
    block_on(control.admin().reserve_space(&of.project, zone, total, throughput, life))
        .map(ReservationList::of)
}

pub(super) fn reset(control: &ZoneClient, of: &OfProject) -> Result<ReservationList, Failure> {
    if !block_on(control.admin().end_reservation(&of.project, of.zones.zone.as_deref()))? {
        crate::output::failure::warn(&format!("{} has no reservation", of.project));
    }
    of.zones.capacity(control, None).map(ReservationList::of)
}
