//! `ashlar quota`.

use ashlar_admin::Failure;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{connect, size};
use ashlar_proto::v1;
use serde::Serialize;

use super::{InZones, OfProject};
use crate::output::unreachable_zones::{self, MissingZone};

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
        /// The sum of their sizes, and of what their local snapshots hold.
        #[arg(long, group = "limit", value_parser = size::parse)]
        size: Option<u64>,
        /// The number of its snapshots, local ones and those in the repository together.
        #[arg(long, value_name = "NUMBER", group = "limit")]
        snapshots: Option<u64>,
        /// The number of its snapshot schedules (default: half of those that others leave).
        #[arg(long, value_name = "NUMBER", group = "limit")]
        schedules: Option<u64>,
        /// The number of replicas of each volume.
        #[arg(long, value_name = "NUMBER", group = "limit")]
        copies: Option<u64>,
        /// Requests per second of each volume, also of those that exist.
        #[arg(long, value_name = "NUMBER", group = "limit")]
        iops: Option<u64>,
        /// Bytes per second of each volume, also of those that exist.
        #[arg(long, value_name = "SIZE", group = "limit", value_parser = size::parse)]
        bandwidth: Option<u64>,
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
    /// It counts for `bytes_max` too.
    local_snapshot_bytes: u64,
    /// Counted only for a project with `snapshots_max`.
    snapshots: Option<u64>,
    snapshots_max: Option<u64>,
    schedules_max: Option<u64>,
    copies_max: Option<u64>,
    iops_max: Option<u64>,
    bytes_per_second_max: Option<u64>,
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
        let at_most =
            |limit: Option<u64>| limit.map_or("-".into(), |limit| format!("at most {limit}"));
        let rows = self.quotas.iter().map(|row| {
            [
                row.project.clone(),
                row.zone.clone(),
                of(row.volumes, row.volumes_max, |count| count.to_string()),
                of(row.bytes + row.local_snapshot_bytes, row.bytes_max, size::show),
                row.snapshots.map_or("-".into(), |used| {
                    of(used, row.snapshots_max, |count| count.to_string())
                }),
                at_most(row.schedules_max),
                at_most(row.copies_max),
                at_most(row.iops_max),
                row.bytes_per_second_max
                    .map_or("-".into(), |limit| format!("at most {}/s", size::show(limit))),
            ]
        });
        let table = columns(
            [
                "PROJECT",
                "ZONE",
                "VOLUMES",
                "SIZE",
                "SNAPSHOTS",
                "SCHEDULES",
                "COPIES",
                "IOPS",
                "BANDWIDTH",
            ],
            rows,
        );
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
        connect::block_on(control.admin().set_quota(&of.project, of.zones.zone.as_deref(), to))?;
        of.zones.capacity(&control, None)
    };
    let region = match command {
        QuotaCommand::List(zones) => zones.capacity(&control, None)?,
        QuotaCommand::Clear(of) => change(of, &|_| v1::ProjectQuota::default())?,
        QuotaCommand::Set { of, volumes, size, snapshots, schedules, copies, iops, bandwidth } => {
            change(of, &|old| v1::ProjectQuota {
                volumes: volumes.or(old.volumes),
                bytes: size.or(old.bytes),
                snapshots: snapshots.or(old.snapshots),
                schedules: schedules.or(old.schedules),
                copies: copies.or(old.copies),
                iops: iops.or(old.iops),
                bytes_per_second: bandwidth.or(old.bytes_per_second),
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
            local_snapshot_bytes: one.local_snapshot_bytes,
            snapshots: quota.snapshots.map(|_| one.snapshots),
            snapshots_max: quota.snapshots,
            schedules_max: quota.schedules,
            copies_max: quota.copies,
            iops_max: quota.iops,
            bytes_per_second_max: quota.bytes_per_second,
        })
    });
    output.show(&QuotaList { quotas: quotas.collect(), unreachable_zones: region.missing.clone() })
}
