//! `ashlar capacity usage` and `estimate`.

use std::io::Read;
use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Show, columns};
use ashlar_cli_base::{connect, size};
use ashlar_controlplane::health::words::date;
use ashlar_proto::{capacity, v1};
use ashlar_types::message::load::units_for;
use serde::Serialize;

use super::{InZones, RegionCapacity};
use crate::output::unreachable_zones::{self, MissingZone};

const WHAT: &str = "estimate a reservation";
const RESULT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Serialize)]
struct UsageRow {
    zone: String,
    at_unix_millis: u64,
    reserved_units: u32,
    used_units: u64,
    peak_iops: u64,
    peak_bytes_per_second: u64,
    allocated_bytes: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct UsageList {
    hours: Vec<UsageRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl UsageList {
    pub(super) fn of(region: RegionCapacity) -> Self {
        let hours = region.projects().flat_map(|(zone, project)| {
            project.usage.iter().map(|hour| UsageRow {
                zone: zone.clone(),
                at_unix_millis: hour.at_unix_millis,
                reserved_units: hour.reserved_units,
                used_units: hour.used_units,
                peak_iops: hour.peak_iops,
                peak_bytes_per_second: hour.peak_bytes_per_second,
                allocated_bytes: hour.allocated_bytes,
            })
        });
        Self { hours: hours.collect(), unreachable_zones: region.missing }
    }
}

impl Show for UsageList {
    fn table(&self) -> String {
        let rows = self.hours.iter().map(|row| {
            [
                row.zone.clone(),
                date(row.at_unix_millis),
                row.reserved_units.to_string(),
                row.used_units.to_string(),
                row.peak_iops.to_string(),
                format!("{}/s", size::show(row.peak_bytes_per_second)),
                size::show(row.allocated_bytes),
            ]
        });
        unreachable_zones::below(
            columns(
                ["ZONE", "HOUR", "RESERVED", "USED", "PEAK IOPS", "PEAK BANDWIDTH", "ALLOCATED"],
                rows,
            ),
            &self.unreachable_zones,
        )
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct EstimateArgs {
    /// Use this project's busiest second of the last week.
    #[arg(required_unless_present = "from_bench", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    project: Option<String>,
    #[command(flatten)]
    zones: InZones,
    /// Use the result of `ashlar bench -o json` instead; of a sweep, its knees.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["project", "zone"])]
    from_bench: Option<PathBuf>,
    /// The expected load, as a multiple of that.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    times: f64,
}

fn factor(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|factor| capacity::TIMES.contains(factor))
        .ok_or("use a number from 0.001 to 10000")
}

#[derive(Debug, Serialize)]
pub(super) struct EstimateView {
    units: u64,
    size_bytes: u64,
    iops: u64,
    bytes_per_second: u64,
}

impl Show for EstimateView {
    fn table(&self) -> String {
        let Self { units, size_bytes, iops, bytes_per_second } = *self;
        let rows = [
            ("size", size::show(size_bytes), units_for(size_bytes, 0, 0)),
            ("iops", iops.to_string(), units_for(0, iops, 0)),
            (
                "bandwidth",
                format!("{}/s", size::show(bytes_per_second)),
                units_for(0, 0, bytes_per_second),
            ),
        ];
        let table = columns(
            ["NEED", "EXPECTED", "UNITS"],
            rows.map(|(need, expected, units)| [need.to_owned(), expected, units.to_string()]),
        );
        format!("{table}\nreserve it with --units {units}")
    }
}

/// Requests and bytes per second.
fn of_bench(file: &Path) -> Result<(f64, f64), Failure> {
    let failed = |why: String| {
        Failure::new(FailureKind::Usage, WHAT).because(format!("{}: {why}", file.display()))
    };
    let opened = std::fs::File::open(file).map_err(|error| failed(error.to_string()))?;
    let result: serde_json::Value =
        serde_json::from_reader(std::io::BufReader::new(opened.take(RESULT_BYTES_MAX)))
            .unwrap_or_default();
    let runs = result
        .get("knees")
        .and_then(|knees| knees.as_array())
        .map_or(std::slice::from_ref(&result), Vec::as_slice);
    let most = |key: &str| runs.iter().filter_map(|run| run.get(key)?.as_f64()).reduce(f64::max);
    let rates = most("iops").zip(most("mib_per_second").map(|mib| mib * f64::from(1 << 20)));
    rates.ok_or_else(|| failed("it is no result of `ashlar bench -o json`".into()))
}

pub(super) fn run(arguments: EstimateArgs, global: &GlobalArgs) -> Result<EstimateView, Failure> {
    let EstimateArgs { project, zones, from_bench, times } = arguments;
    let v1::EstimateCapacityResponse { units, size_bytes, iops, bytes_per_second } =
        match from_bench {
            Some(file) => capacity::estimate_of_peaks(0, of_bench(&file)?, times),
            None => {
                let (admin, project) =
                    (connect::find(global)?.admin(), project.unwrap_or_default());
                connect::block_on(admin.estimate(&project, zones.zone.as_deref(), times))?
            }
        };
    Ok(EstimateView { units, size_bytes, iops, bytes_per_second })
}
