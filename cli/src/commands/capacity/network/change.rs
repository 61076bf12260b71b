//! `ashlar network change`.

use std::io::Write;
use std::time::Duration;

use ashlar_admin::{Failure, NetworkChange, NetworkChangeOptions};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::{completion, connect, duration};
use ashlar_host::process;
use serde::Serialize;

use crate::commands::node;

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    /// Shell command that makes the change on this host.
    #[arg(long, value_name = "COMMAND", required_unless_present = "resume")]
    apply: Option<String>,
    /// Shell command that takes it back, also after a part of it.
    #[arg(long, value_name = "COMMAND", required_unless_present = "resume")]
    undo: Option<String>,
    /// How long to watch the zone after the change. A slow or lossy network takes 30 s to show.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration::parse_span)]
    watch: u64,
    /// How long new problems of networks may last in all. A stuck volume is never tolerated.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::parse_span)]
    tolerate: u64,
    /// Change a zone that has problems already, or cannot do without this host.
    #[arg(long)]
    accept_problems: bool,
    /// The nodes that the change concerns (default: those with an address of this host).
    #[arg(long, value_name = "NODE", value_delimiter = ',', add = completion::nodes())]
    nodes: Vec<String>,
    /// Change nothing, but let changes begin again after one has failed.
    #[arg(long, conflicts_with_all = ["apply", "undo"])]
    resume: bool,
    /// The zone (default: the configured one, or that of the member asked).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
}

#[derive(Debug, Serialize)]
struct NetworkChangeView {
    zone: String,
    kept: Option<NetworkChange>,
    /// The host that has the turn after --resume, and the milliseconds left.
    turn: Option<(String, u64)>,
}

impl Show for NetworkChangeView {
    fn table(&self) -> String {
        match (&self.kept, &self.turn) {
            (Some(change), _) => format!("the change on {} did no harm, and is kept", change.host),
            (_, Some((host, left))) => {
                format!(
                    "nothing is stopped: {host} has the turn for up to {}",
                    duration::age(*left)
                )
            }
            _ => format!("network changes may begin in zone {}", self.zone),
        }
    }
}

pub(super) fn run(
    mut arguments: ChangeArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let (control, mut options) = (connect::find(global)?, NetworkChangeOptions::default());
    options.nodes = node::numbers(arguments.nodes, &mut arguments.zone, global)?;
    let (zone, admin) = (control.meant(arguments.zone)?, control.admin());
    let Some((apply, undo)) = arguments.apply.zip(arguments.undo) else {
        let turn = connect::block_on(admin.resume_network_changes(&zone))?;
        return output.show(&NetworkChangeView {
            zone,
            kept: None,
            turn: (turn.left_millis > 0).then_some((turn.host, turn.left_millis)),
        });
    };
    (options.zone, options.accept_problems) = (zone.clone(), arguments.accept_problems);
    [options.watch, options.tolerate] =
        [arguments.watch, arguments.tolerate].map(Duration::from_millis);
    let progress = |line: &str| drop(writeln!(std::io::stderr(), "{line}"));
    let kept = connect::block_on(async {
        process::ignore_suspension()?;
        let mut signals = process::StopSignals::new()?;
        admin.change_network([&apply, &undo], options, &progress, signals.wait()).await
    })?;
    output.show(&NetworkChangeView { zone, kept: Some(kept), turn: None })
}
