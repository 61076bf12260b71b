//! `ashlar node remove`: permanently removes a shut-down node from its zone.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_proto::v1;
use serde::Serialize;

use super::NodeSelector;
use crate::output::consistency::ReadOptions;

/// Options of `ashlar node remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    which: NodeSelector,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call.
pub(super) fn run(
    arguments: RemoveArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let RemoveArgs { which, dry_run } = arguments;
    let known = which.find("remove", ReadOptions::default(), global)?;
    let request = v1::RemoveNodeRequest {
        node: known.number,
        client_token: client_token(),
        dry_run,
        zone: known.zone.clone(),
    };
    let answer = connect::find(global)?.ask(&format!("remove {}", known.id), &request)?;
    output.show(&RemoveView { zone: known.zone, node: known.id, dry_run: answer.dry_run })
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
struct RemoveView {
    zone: String,
    node: String,
    dry_run: bool,
}

impl Show for RemoveView {
    fn table(&self) -> String {
        let Self { zone, node, dry_run } = self;
        if *dry_run {
            return format!("dry run: {node} of zone {zone} would be removed");
        }
        format!("removed {node} of zone {zone}; wipe its disks before reusing them")
    }
}
