//! `ashlar quota`.

use ashlar_proto::v1;
use serde::Serialize;

use super::{InZones, OfProject, RegionCapacity};
use crate::connect::{self, client_token};
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show, columns};
use crate::size;
use crate::unreachable_zones::{self, MissingZone};

/// Commands for the quotas of projects. Each zone counts for itself.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum QuotaCommand {
    /// Limit what a project may have in each zone. Limits that are not given stay, and so does what exists.
    #[command(group = clap::ArgGroup::new("limit").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        of: OfProject,
        /// The number of its volumes, with those in the recycle bin.
        #[arg(long, value_name = "NUMBER", group = "limit")]
        volumes: Option<u64>,
        /// The sum of their sizes.
        #[arg(long, group = "limit", value_parser = size::parse)]
        size: Option<u64>,
        /// The number of its snapshots.
        #[arg(long, value_name = "NUMBER", group = "limit")]
        snapshots: Option<u64>,
    },
    /// List quotas and their use.
    #[command(alias = "ls")]
    List(InZones),
    /// Remove a project's quota.
    Clear(OfProject),
}

#[derive(Debug, Serialize)]
struct QuotaRow {
    project: String,
    zone: String,
    volumes: u64,
    volumes_max: Option<u64>,
    bytes: u64,
    bytes_max: Option<u64>,
    snapshots_max: Option<u64>,
}

#[derive(Debug, Serialize)]
struct QuotaList {
    quotas: Vec<QuotaRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl Show for QuotaList {
    fn table(&self) -> String {
        let of = |used, limit: Option<u64>, show: fn(u64) -> String| {
            limit.map_or(show(used), |limit| format!("{} of {}", show(used), show(limit)))
        };
        let rows = self.quotas.iter().map(|row| {
            [
                row.project.clone(),
                row.zone.clone(),
                of(row.volumes, row.volumes_max, |count| count.to_string()),
                of(row.bytes, row.bytes_max, size::show),
                row.snapshots_max.map_or("-".into(), |limit| format!("at most {limit}")),
            ]
        });
        let table = columns(["PROJECT", "ZONE", "VOLUMES", "SIZE", "SNAPSHOTS"], rows);
        unreachable_zones::below(
            if self.quotas.is_empty() { "no quotas".into() } else { table },
            &self.unreachable_zones,
        )
    }
}

pub(crate) fn run(
    command: QuotaCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = connect::find(global)?;
    let change = |of: OfProject, to: &dyn Fn(v1::ProjectQuota) -> v1::ProjectQuota| {
        let what = format!("change the quota of {}", of.project);
        for (zone, one) in
            RegionCapacity::ask(&control, &of.zones, &of.project)?.whole(&what)?.projects()
        {
            let quota = Some(to(one.quota.unwrap_or_default()));
            if quota == one.quota {
                continue;
            }
            let request = v1::SetQuotaRequest {
                zone: zone.clone(),
                project: of.project.clone(),
                quota,
                client_token: client_token(),
                dry_run: false,
            };
            control.ask(&format!("{what} in zone {zone}"), &request)?;
        }
        RegionCapacity::ask(&control, &of.zones, "")
    };
    let region = match command {
        QuotaCommand::List(zones) => RegionCapacity::ask(&control, &zones, "")?,
        QuotaCommand::Clear(of) => change(of, &|_| v1::ProjectQuota::default())?,
        QuotaCommand::Set { of, volumes, size, snapshots } => {
            change(of, &|old| v1::ProjectQuota {
                volumes: volumes.or(old.volumes),
                bytes: size.or(old.bytes),
                snapshots: snapshots.or(old.snapshots),
            })?
        }
    };
    let quotas = region.projects().filter_map(|(zone, one)| {
        let quota = one.quota.filter(|quota| *quota != v1::ProjectQuota::default())?;
        Some(QuotaRow {
            project: one.project.clone(),
            zone: zone.clone(),
            volumes: one.volumes,
            volumes_max: quota.volumes,
            bytes: one.bytes,
            bytes_max: quota.bytes,
            snapshots_max: quota.snapshots,
        })
    });
    output.show(&QuotaList { quotas: quotas.collect(), unreachable_zones: region.missing.clone() })
}
