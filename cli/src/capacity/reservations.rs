//! `ashlar capacity reserve`, `list` and `reset`.

use ashlar_proto::v1;
use ashlar_types::message::load::units_for;
use ashlar_types::regional::CELL;
use serde::Serialize;

use super::{OfProject, RegionCapacity, settled};
use crate::connect::{ZoneClient, client_token};
use crate::failure::{Failure, FailureKind};
use crate::render::{Show, columns};
use crate::unreachable_zones::{self, MissingZone};
use crate::{duration, size};

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("need").required(true).multiple(true))]
pub(crate) struct ReserveArgs {
    #[command(flatten)]
    of: OfProject,
    /// At least so many units. The largest of the needs given decides.
    #[arg(long, group = "need")]
    units: Option<u64>,
    /// Enough for volumes of this total size, those that exist included.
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
                row.left_millis.map_or("never".into(), duration::age),
                row.decreases_left.to_string(),
                row.lacks.clone(),
            ]
        });
        let table = columns(
            ["PROJECT", "ZONE", "STATE", "UNITS", "ENDS IN", "DECREASES LEFT", "LACKS"],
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
    let what = format!("reserve capacity for {}", of.project);
    let total = units_for(size.unwrap_or(0), iops.unwrap_or(0), bandwidth.unwrap_or(0))
        .max(units.unwrap_or(0));
    if total == 0 {
        return Err(Failure::new(FailureKind::Usage, what)
            .because("that is nothing")
            .try_next("`ashlar capacity reset` ends a reservation"));
    }
    // A zone that does not answer may be in use.
    let mut region = RegionCapacity::ask(control, &of.zones, &of.project)?.whole(&what)?;
    let is_cell_meant = of.zones.zone.is_some()
        || region.projects().any(|(zone, one)| zone == CELL && (one.volumes > 0 || one.units > 0));
    region.zones.retain(|(zone, _)| zone != CELL || is_cell_meant);
    // A zone that holds units stays in use: the others may be unable to take them over.
    let has_any = |one: &v1::ProjectCapacity| one.volumes > 0 || one.units > 0;
    let is_new = !region.projects().any(|(_, one)| has_any(one));
    let is_used = |one: &v1::ProjectCapacity| has_any(one) || is_new;
    let each =
        total.div_ceil(region.projects().filter(|(_, one)| is_used(one)).count().max(1) as u64);
    set(control, &what, &region, life.unwrap_or(0), |one| {
        if is_used(one) { u32::try_from(each).unwrap_or(u32::MAX) } else { 0 }
    })?;
    settled(control, of, |one| one.effective_units == one.units || !one.lacks.is_empty())
        .map(ReservationList::of)
}

pub(super) fn reset(control: &ZoneClient, of: &OfProject) -> Result<ReservationList, Failure> {
    let (what, region) = (
        format!("reset the reservation of {}", of.project),
        RegionCapacity::ask(control, &of.zones, &of.project)?,
    );
    let region = region.whole(&what)?;
    if region.projects().all(|(_, one)| one.units == 0) {
        crate::failure::warn(&format!("{} has no reservation", of.project));
    }
    set(control, &what, &region, 0, |_| 0)?;
    RegionCapacity::ask(control, &of.zones, "").map(ReservationList::of)
}

/// No zone is changed unless each would accept its share.
fn set(
    control: &ZoneClient,
    what: &str,
    region: &RegionCapacity,
    life_millis: u64,
    share: impl Fn(&v1::ProjectCapacity) -> u32,
) -> Result<(), Failure> {
    for dry_run in [true, false] {
        for (zone, one) in region.projects().filter(|(_, one)| one.units > 0 || share(one) > 0) {
            let request = v1::ReserveCapacityRequest {
                zone: zone.clone(),
                project: one.project.clone(),
                units: share(one),
                life_millis,
                client_token: client_token(),
                dry_run,
            };
            control.ask(&format!("{what} in zone {zone}"), &request)?;
        }
    }
    Ok(())
}
