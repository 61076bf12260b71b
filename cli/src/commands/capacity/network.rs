//! `ashlar network`.

mod change;

use ashlar_admin::Failure;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{completion, connect, size};
use ashlar_proto::v1;
use serde::Serialize;

use crate::commands::node;

/// Commands about the two networks of a zone.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum NetworkCommand {
    /// Check both networks, and whether some nodes could do without one at the last day's peak. Fails if not.
    Check {
        /// The zone (default: the configured one, or that of the member asked).
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// These nodes would lose their primary network.
        #[arg(long, value_name = "NODE", value_delimiter = ',', add = completion::nodes())]
        without_primary: Vec<String>,
        /// These nodes would lose their replication network.
        #[arg(long, value_name = "NODE", value_delimiter = ',', add = completion::nodes())]
        without_replication: Vec<String>,
    },
    /// Change this host's network in its turn, and undo the change if it does harm. Run it on each host.
    Change(change::ChangeArgs),
}

#[derive(Debug, Serialize)]
struct CheckedNetworkRow {
    node: u32,
    network: &'static str,
    interface: String,
    routes: Vec<String>,
    mtu: u32,
    round_trip_micros: u32,
    unreached_nodes: Vec<u32>,
    ceiling_bytes_per_second: Option<u64>,
    needed_bytes_per_second: Option<u64>,
}

#[derive(Debug, Serialize)]
struct NetworkCheckView {
    zone: String,
    networks: Vec<CheckedNetworkRow>,
    problems: Vec<String>,
}

impl Show for NetworkCheckView {
    fn table(&self) -> String {
        let rate =
            |rate: Option<u64>| rate.map_or("-".into(), |rate| format!("{}/s", size::show(rate)));
        let rows = self.networks.iter().map(|row| {
            [
                format!("node-{}", row.node),
                row.network.to_owned(),
                if row.interface.is_empty() { "-".into() } else { row.interface.clone() },
                row.mtu.to_string(),
                format!("{} µs", row.round_trip_micros),
                if row.unreached_nodes.is_empty() {
                    "all".into()
                } else {
                    format!("all but {}", row.unreached_nodes.len())
                },
                rate(row.ceiling_bytes_per_second),
                rate(row.needed_bytes_per_second),
            ]
        });
        let table = columns(
            [
                "NODE",
                "NETWORK",
                "INTERFACE",
                "MTU",
                "ROUND TRIP",
                "REACHES",
                "CEILING",
                "WOULD CARRY",
            ],
            rows,
        );
        if self.problems.is_empty() { format!("{table}\nzone {}: ok", self.zone) } else { table }
    }
}

pub(crate) fn run(
    command: NetworkCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let (mut zone, without_primary, without_replication) = match command {
        NetworkCommand::Check { zone, without_primary, without_replication } => {
            (zone, without_primary, without_replication)
        }
        NetworkCommand::Change(arguments) => return change::run(arguments, global, output),
    };
    let control = connect::find(global)?;
    let (without_primary, without_replication) = (
        node::numbers(without_primary, &mut zone, global)?,
        node::numbers(without_replication, &mut zone, global)?,
    );
    let zone = control.meant(zone)?;
    let what = format!("approve the networks of zone {zone}");
    let answer = control.ask(
        &what,
        &v1::CheckNetworksRequest { zone: zone.clone(), without_primary, without_replication },
    )?;
    let networks = answer.networks.into_iter().map(|one| {
        let v1::NetworkSurvey { interface, routes, mtu, round_trip_micros } =
            one.survey.unwrap_or_default();
        CheckedNetworkRow {
            node: one.node,
            network: if one.is_replication { "replication" } else { "primary" },
            interface,
            routes,
            mtu,
            round_trip_micros,
            unreached_nodes: one.unreached,
            ceiling_bytes_per_second: Some(one.ceiling_bytes_per_second).filter(|rate| *rate > 0),
            needed_bytes_per_second: one.needed_bytes_per_second,
        }
    });
    let view = NetworkCheckView { zone, networks: networks.collect(), problems: answer.problems };
    super::gate(output, &view, &what, &view.problems)
}
