//! `ashlar volume grow`: makes a volume larger, whether it is attached or not.
//!
//! The control plane adds the chunks and reports when they serve; attached clients notice the new
//! size by themselves. The user has to enlarge the file system on the volume; the output says how.

use ashlar_admin::wait::wait_grown;
use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{ZoneClient, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, counted};
use ashlar_cli_base::size::{self, NewSize};
use ashlar_host_base::resize::wait_local_resize;
use ashlar_proto::v1;
use serde::Serialize;

use super::VolumeView;
use crate::commands::attach::AttachFolder;

/// Options of `ashlar volume grow`.
#[derive(Debug, clap::Args)]
pub(crate) struct GrowArgs {
    /// Volume, by id or name.
    #[arg(add = completion::volumes())]
    volume: String,
    /// New total size, for example 20GiB, or an increment, for example +10GiB.
    #[arg(
        value_parser = size::new_size,
        allow_hyphen_values = true,
        required_unless_present = "named_size"
    )]
    size: Option<NewSize>,
    /// New size, given as an option as in `create`.
    #[arg(long = "size", value_name = "SIZE", value_parser = size::new_size, conflicts_with = "size")]
    named_size: Option<NewSize>,
    /// Validate and place the new chunks, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Wait up to --timeout for the volume, and its device on this host, to reach the new size. The volume keeps
    /// growing if you interrupt the command.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Idempotency token, for safely retrying the command (default: a new token).
    #[arg(long)]
    client_token: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call.
pub(super) fn run(
    zone: &ZoneClient,
    arguments: GrowArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let GrowArgs { volume, size, named_size, dry_run, wait, client_token: token } = arguments;
    let what = format!("grow volume {volume}");
    let size = size.or(named_size);
    let size =
        size.ok_or_else(|| Failure::new(FailureKind::Usage, &what).because("no size is given"))?;
    let size_bytes = match size {
        NewSize::Total(bytes) => bytes,
        NewSize::More(_) if token.is_some() => {
            return Err(Failure::new(FailureKind::Usage, what)
                .because("`+` adds to the size on every call, so it cannot be idempotent")
                .try_next("the new total size, or no --client-token"));
        }
        NewSize::More(bytes) => size_now(zone, &volume)?.saturating_add(bytes),
    };
    let request = v1::GrowVolumeRequest {
        volume,
        size_bytes,
        client_token: token.unwrap_or_else(client_token),
        dry_run,
    };
    let answer = zone.ask(&what, &request)?;
    let volume = answer.volume.unwrap_or_default();
    super::degraded::warn(&volume);
    let volume = if wait { wait_grown(zone, &what, (volume, answer.revision))? } else { volume };
    let has_followed =
        wait && wait_local_resize(&what, &volume, &AttachFolder::of_host().root(global))?;
    output.show(&GrowView {
        volume: VolumeView::from(&volume),
        has_followed,
        chunks_added: answer.chunks_added,
        nodes: answer.nodes.iter().map(|node| format!("node-{node}")).collect(),
        dry_run: answer.dry_run,
    })
}

/// The size of the volume, or the one that it is growing to.
fn size_now(zone: &ZoneClient, volume: &str) -> Result<u64, Failure> {
    let volume = super::show(zone, volume)?.volume.unwrap_or_default();
    let geometry = volume.geometry.unwrap_or_default();
    Ok(geometry.size_bytes.max(volume.growing_to_bytes))
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
struct GrowView {
    volume: VolumeView,
    /// The device on this host has the new size.
    #[serde(skip)]
    has_followed: bool,
    chunks_added: u32,
    nodes: Vec<String>,
    dry_run: bool,
}

impl Show for GrowView {
    fn table(&self) -> String {
        let VolumeView { id, size_bytes, growing_to_bytes, attachment, .. } = &self.volume;
        let chunks = match self.chunks_added {
            0 => "no new chunks".to_owned(),
            count => {
                let chunks = counted(count, "new chunk", "new chunks");
                format!("{chunks} on {}", self.nodes.join(", "))
            }
        };
        if self.dry_run {
            return format!("dry run: {id} would have {}, {chunks}", size::show(*size_bytes));
        }
        if *growing_to_bytes > 0 {
            let to = size::show(*growing_to_bytes);
            return format!(
                "{id} has {} and is growing to {to}, {chunks}\nnext: `ashlar volume show {id}` \
                 shows its progress",
                size::show(*size_bytes)
            );
        }
        let grown = format!("{id} has {}, {chunks}", size::show(*size_bytes));
        match attachment {
            None => grown,
            Some(_) if self.has_followed => format!(
                "{grown}\nnext: enlarge the file system with `resize2fs` (ext4) or `xfs_growfs` \
                 (xfs); NBD clients must reconnect"
            ),
            // The client notices within seconds; only the user knows what is on the volume.
            Some(attachment) => format!(
                "{grown}\nnext: the client {} detects the new size within seconds; then enlarge the file system \
                 with `resize2fs` (ext4) or `xfs_growfs` (xfs); NBD clients must reconnect",
                ashlar_env::printable::line(&attachment.client_name)
            ),
        }
    }
}
