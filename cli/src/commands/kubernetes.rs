//! `ashlar kubernetes`: the commands of the Helm chart's pods (`host/kubernetes/`). No user types them.

use std::ffi::OsString;
use std::path::PathBuf;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::{logging, size};
use ashlar_kubernetes::driver::{self, NodePluginOptions};
use ashlar_kubernetes::storage::{self, ReadinessOf, StorageOptions, Subnet};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Make this Kubernetes node a host of the zone, and run its member and its storage node.
    Storage(StorageArgs),
    /// Fail with the reason unless this host's replicas are in sync.
    Ready {
        /// Answer for the guard pod, which is unready from the first sign of a problem.
        #[arg(long)]
        guard: bool,
    },
    /// Run the CSI driver against the members that the release's secret names.
    Driver {
        /// On a node: the host's folder for attachments and their secrets. It has the same path in the container.
        #[arg(long, value_name = "DIR")]
        state_dir: Option<PathBuf>,
        /// On a node: the port for the metrics of its attachments.
        #[arg(long, value_name = "PORT", default_value = "7181")]
        metrics_port: u16,
        /// More arguments for `ashlar csi`.
        #[arg(last = true)]
        arguments: Vec<OsString>,
    },
    /// Become an attach daemon that outlives the driver's pod.
    Daemon {
        /// The daemon's arguments.
        #[arg(last = true)]
        arguments: Vec<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct StorageArgs {
    /// The name of the Helm release, with which the names of its objects begin.
    #[arg(long, value_name = "NAME")]
    release: String,
    /// The labels of the Kubernetes nodes that run a storage pod.
    #[arg(long, value_name = "KEY=VALUE,...")]
    node_selector: String,
    /// How many nodes must have these labels before a new zone is founded.
    #[arg(long, value_name = "NUMBER")]
    initial_nodes: usize,
    /// The mount point of a drive; repeat for each.
    #[arg(long = "drive", value_name = "DIR")]
    drives: Vec<PathBuf>,
    /// The folder that stands in for a drive if none is given.
    #[arg(long, value_name = "DIR")]
    default_drive: PathBuf,
    /// The space that each drive offers (default: 90 % of a drive, or half of the default drive's file system).
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    capacity: Option<u64>,
    /// The primary network (default: that of the node's InternalIP).
    #[arg(long, value_name = "CIDR")]
    primary_network: Option<Subnet>,
    /// The replication network (default: the primary one).
    #[arg(long, value_name = "CIDR")]
    replication_network: Option<Subnet>,
}

pub(crate) fn run(command: KubernetesCommand) -> Result<(), Failure> {
    match command {
        KubernetesCommand::Storage(arguments) => {
            logging::start("info");
            storage::run(StorageOptions {
                release: arguments.release,
                node_selector: arguments.node_selector,
                initial_nodes: arguments.initial_nodes,
                drives: arguments.drives,
                default_drive: arguments.default_drive,
                capacity_bytes: arguments.capacity,
                primary_network: arguments.primary_network,
                replication_network: arguments.replication_network,
            })
        }
        KubernetesCommand::Ready { guard } => {
            let pod = if guard { ReadinessOf::Guard } else { ReadinessOf::Storage };
            // A list of events shows only the first line of a probe's output.
            storage::check_ready(pod)
                .map_or(Ok(()), |problem| Err(Failure::new(FailureKind::Error, problem)))
        }
        KubernetesCommand::Driver { state_dir, metrics_port, arguments } => {
            logging::start("info");
            driver::run(
                state_dir.map(|state_dir| NodePluginOptions { state_dir, metrics_port }),
                arguments,
            )
        }
        KubernetesCommand::Daemon { arguments } => driver::become_daemon(arguments).map(drop),
    }
}
