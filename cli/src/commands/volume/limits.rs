//! `ashlar volume modify`, and the limit options that it shares with `create`.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{ZoneClient, block_on, client_token};
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::{completion, size};
use ashlar_proto::v1;
use serde::Serialize;

use super::VolumeView;

#[derive(Debug, clap::Args)]
pub(crate) struct VolumeLimitArgs {
    /// Limit on requests per second, reads and writes together: at least 100, or `none`.
    #[arg(long, value_name = "COUNT", value_parser = iops)]
    pub(super) iops: Option<u64>,
    /// Limit on bytes per second, reads and writes together, for example 100MiB: at least 1MiB, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = bandwidth)]
    pub(super) bandwidth: Option<u64>,
}

impl VolumeLimitArgs {
    pub(super) fn of_new_volume(&self) -> Option<v1::VolumeLimits> {
        let (iops, bytes_per_second) = (self.iops.unwrap_or(0), self.bandwidth.unwrap_or(0));
        (iops > 0 || bytes_per_second > 0).then_some(v1::VolumeLimits { iops, bytes_per_second })
    }
}

fn iops(text: &str) -> Result<u64, String> {
    if text == "none" {
        Ok(0)
    } else {
        text.parse().map_err(|_| "use a whole number, or `none`".into())
    }
}

fn bandwidth(text: &str) -> Result<u64, String> {
    if text == "none" { Ok(0) } else { size::parse(text.strip_suffix("/s").unwrap_or(text)) }
}

/// Options of `ashlar volume modify`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change").args(["iops", "bandwidth", "copies", "class"]).required(true).multiple(true))]
pub(crate) struct ModifyArgs {
    /// Volume, by id or name.
    #[arg(add = completion::volumes())]
    volume: String,
    #[command(flatten)]
    limits: VolumeLimitArgs,
    /// Number of replicas, 1 to 5. They are added or removed in the background: see `volume show`.
    #[arg(long)]
    copies: Option<u32>,
    /// Move it to drives of this class in the background: see `volume show`. `any` lets it use all drives.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    class: Option<String>,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Idempotency token, for safely retrying the command (default: a new token).
    #[arg(long)]
    client_token: Option<String>,
}

pub(super) fn modify(
    zone: &ZoneClient,
    arguments: ModifyArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let request = v1::ModifyVolumeRequest {
        volume: arguments.volume,
        iops: arguments.limits.iops,
        bytes_per_second: arguments.limits.bandwidth,
        client_token: arguments.client_token.unwrap_or_else(client_token),
        dry_run: arguments.dry_run,
        copies: arguments.copies,
        drive_class: arguments.class.clone().unwrap_or_default(),
    };
    let answer = block_on(zone.admin().modify(request))?;
    let volume = VolumeView::from(&answer.volume.unwrap_or_default());
    output.show(&ModifyView {
        volume,
        dry_run: answer.dry_run,
        has_copies: arguments.copies.is_some() || arguments.class.is_some(),
    })
}

#[derive(Debug, Serialize)]
struct ModifyView {
    volume: VolumeView,
    dry_run: bool,
    #[serde(skip)]
    has_copies: bool,
}

impl Show for ModifyView {
    fn table(&self) -> String {
        let VolumeView { id, name, .. } = &self.volume;
        let (name, limits) = (if name.is_empty() { id } else { name }, self.volume.limits());
        if self.has_copies {
            format!(
                "{}copies of {name}: {}; limits: {limits}",
                if self.dry_run { "dry run: " } else { "" },
                self.volume.replicas()
            )
        } else if self.dry_run {
            format!("dry run: the limits of {name} would be: {limits}")
        } else {
            format!("limits of {name}: {limits}")
        }
    }
}

impl VolumeView {
    pub(super) fn replicas(&self) -> String {
        let target = if self.copies_target > 0 {
            format!(", changing to {}", self.copies_target)
        } else {
            String::new()
        };
        let class = match (self.class.as_str(), self.chunks_off_class) {
            ("", _) => String::new(),
            (class, 0) => format!(", in class {class}"),
            (class, left) => format!(
                ", moving to class {class} ({left} of {} chunks left)",
                self.size_bytes.div_ceil(self.chunk_bytes.max(1)).max(left.into())
            ),
        };
        format!("{} wanted, {} needed to write{target}{class}", self.copies_wanted, self.copies_min)
    }

    pub(super) fn limits(&self) -> String {
        match (self.iops_max, self.bytes_per_second_max) {
            (0, 0) => "none".to_owned(),
            (iops, 0) => format!("{iops} IOPS"),
            (0, bytes) => format!("{}/s", size::show(bytes)),
            (iops, bytes) => format!("{iops} IOPS, {}/s", size::show(bytes)),
        }
    }
}
