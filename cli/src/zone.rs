//! `ashlar zone`: lists the zones of a region, as the member that answers sees them.

use ashlar_proto::v1;
use clap::Subcommand;
use serde::Serialize;

use crate::connect;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::process;
use crate::render::{Renderer, Show, columns};

/// Commands for zones.
#[derive(Debug, Subcommand)]
pub(crate) enum ZonesCommand {
    /// List the zones of the region.
    #[command(alias = "ls")]
    List,
}

/// Runs the command.
///
/// # Errors
/// If no member answers.
pub(crate) fn run(
    command: &ZonesCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    match command {
        ZonesCommand::List => {
            let answer = connect::find(global)?.zones()?;
            output.show(&ZoneList { zones: answer.zones.into_iter().map(ZoneView::from).collect() })
        }
    }
}

#[derive(Debug, Serialize)]
struct ZoneView {
    name: String,
    /// As last observed by the member that answered.
    reachable: bool,
    cause: String,
    members: Vec<String>,
}

impl From<v1::Zone> for ZoneView {
    fn from(zone: v1::Zone) -> Self {
        let v1::Zone { name, members, reachable, cause } = zone;
        Self { name, reachable, cause, members }
    }
}

#[derive(Debug, Serialize)]
struct ZoneList {
    zones: Vec<ZoneView>,
}

impl Show for ZoneList {
    fn table(&self) -> String {
        columns(
            ["ZONE", "REACHABLE", "MEMBERS", "CAUSE"],
            self.zones.iter().map(|zone| {
                [
                    zone.name.clone(),
                    if zone.reachable { "yes" } else { "no" }.to_owned(),
                    zone.members.join(" "),
                    if zone.cause.is_empty() { "-".to_owned() } else { zone.cause.clone() },
                ]
            }),
        )
    }
}
