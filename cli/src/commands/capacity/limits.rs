//! `ashlar limits report`.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::size;
use ashlar_proto::v1;
use serde::Serialize;

use super::{InZones, RegionCapacity};
use crate::output::failure::warn;
use crate::output::unreachable_zones::{self, MissingZone};

/// Commands about the limits of zones.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum LimitsCommand {
    /// Show use against limit for quotas, descriptors, connections, queues and memory, the fullest first.
    Report(InZones),
}

#[derive(Debug, Serialize)]
struct LimitRow {
    zone: String,
    of: String,
    what: String,
    used: u64,
    limit: u64,
    percent: u64,
}

#[derive(Debug, Serialize)]
struct LimitReport {
    limits: Vec<LimitRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl Show for LimitReport {
    fn table(&self) -> String {
        let rows = self.limits.iter().map(|row| {
            let show = |count: u64| {
                if row.what.ends_with("bytes") { size::show(count) } else { count.to_string() }
            };
            [
                row.zone.clone(),
                row.of.clone(),
                row.what.clone(),
                show(row.used),
                show(row.limit),
                format!("{} %", row.percent),
            ]
        });
        unreachable_zones::below(
            columns(["ZONE", "OF", "WHAT", "USED", "LIMIT", "FULL"], rows),
            &self.unreachable_zones,
        )
    }
}

/// Only the repository knows the number of snapshots.
fn of_snapshots(
    control: &ZoneClient,
    region: &RegionCapacity,
) -> Result<Vec<(String, v1::LimitUse)>, Failure> {
    let quotas: Vec<_> = region
        .projects()
        .filter_map(|(zone, one)| Some((zone, &one.project, one.quota?.snapshots?)))
        .collect();
    let (mut request, mut all) = (v1::ListSnapshotsRequest::default(), Vec::new());
    while !quotas.is_empty() {
        let page = control.ask("count snapshots", &request)?;
        all.extend(
            page.snapshots
                .into_iter()
                .filter(|one| !(1..=connect::unix_millis()).contains(&one.purge_unix_millis))
                .map(|one| (one.volume_id, one.volume_name)),
        );
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() && std::mem::replace(&mut request.deleted, true) {
            break;
        }
    }
    let row = |(zone, project, limit): (&String, &String, u64)| {
        let is_in_zone = |id: &str| {
            id.parse::<ashlar_types::VolumeId>().is_ok_and(|id| id.zone.to_string() == *zone)
        };
        let used = all
            .iter()
            .filter(|(id, name)| {
                ashlar_types::project::project_of(name) == Some(project) && is_in_zone(id)
            })
            .count() as u64;
        (
            zone.clone(),
            v1::LimitUse {
                of: format!("project {project}"),
                what: "snapshots".into(),
                used,
                limit,
            },
        )
    };
    Ok(quotas.into_iter().map(row).collect())
}

pub(crate) fn run(
    LimitsCommand::Report(zones): LimitsCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = connect::find(global)?;
    let region = zones.capacity(&control, None)?;
    let snapshots = of_snapshots(&control, &region).inspect_err(|failure| {
        warn(&format!("snapshots are not counted: {}", failure.outermost_cause()))
    });
    let all = region
        .zones
        .into_iter()
        .flat_map(|(zone, answer)| answer.limits.into_iter().map(move |one| (zone.clone(), one)));
    let row = |(zone, v1::LimitUse { of, what, used, limit })| LimitRow {
        zone,
        of,
        what,
        used,
        limit,
        percent: used.saturating_mul(100).checked_div(limit).unwrap_or(100),
    };
    let mut limits: Vec<_> = all.chain(snapshots.unwrap_or_default()).map(row).collect();
    limits.sort_by_key(|row| std::cmp::Reverse(row.percent));
    output.show(&LimitReport { limits, unreachable_zones: region.missing })
}
