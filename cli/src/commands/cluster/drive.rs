//! `ashlar cluster drive`: the arguments and output of `host/install/src/drives.rs`.

use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_install::drives::{self, DriveChange, HostDrive, NewDrive};
use serde::Serialize;

#[derive(Debug, clap::Args)]
pub(crate) struct DriveArgs {
    /// From `cluster token`. With TLS, a host without a member needs it to add or remove a node.
    #[arg(long, global = true)]
    token: Option<String>,
    #[command(subcommand)]
    command: Option<DriveCommand>,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum DriveCommand {
    /// Start a node on each of these mounted drives.
    Add {
        /// Mount points, each with an optional class: nvme=/srv/disk-1.
        #[arg(required = true, value_name = "[CLASS=]DIR")]
        drives: Vec<NewDrive>,
    },
    /// Add a drive and remove another, or use the empty one that is mounted in place of a dead one.
    Replace {
        /// Mount point or node of the old drive.
        drive: String,
        /// Mount point of the new drive (default: the old one's, and its class).
        #[arg(value_name = "[CLASS=]DIR")]
        new: Option<NewDrive>,
    },
    /// Drain a drive, which may be dead, and remove its node.
    ///
    /// Refuses if a replica has no other place or source. Repeat the command after an interruption.
    Remove {
        /// Its mount point or node.
        drive: String,
    },
}

#[derive(Debug, Serialize)]
struct DriveList {
    drives: Vec<HostDrive>,
}

impl Show for DriveList {
    fn table(&self) -> String {
        let row = |drive: &HostDrive| {
            [
                drive.folder.display().to_string(),
                format!("node-{}", drive.node),
                if drive.class.is_empty() { "-" } else { &drive.class }.to_owned(),
                drive.state.to_owned(),
                drive.replicas.to_string(),
                drive.unit.clone(),
            ]
        };
        columns(
            ["DRIVE", "NODE", "CLASS", "STATE", "REPLICAS", "UNIT"],
            self.drives.iter().map(row),
        )
    }
}

pub(super) fn run(
    arguments: &DriveArgs,
    within: Duration,
    output: &Renderer,
    progress: &dyn Fn(&str),
) -> Result<(), Failure> {
    let change = arguments.command.clone().map(|command| match command {
        DriveCommand::Add { drives } => DriveChange::Add(drives),
        DriveCommand::Replace { drive, new } => DriveChange::Replace(drive, new),
        DriveCommand::Remove { drive } => DriveChange::Remove(drive),
    });
    output.show(&DriveList {
        drives: drives::change(change, arguments.token.as_deref(), within, progress)?,
    })
}
