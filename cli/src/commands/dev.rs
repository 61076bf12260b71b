//! `ashlar dev`: the arguments of the region on this machine (`tools/dev/`).

use std::io::Write;
use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::quoted;
use ashlar_cli_base::{completion, logging};
use ashlar_dev::{
    ComposeOptions, ContainerOptions, DevOptions, FOLDER, FOLDER_VARIABLE, MEMBERS_DEFAULT,
    NODES_DEFAULT, NodeCounts, STORES_MAX, ZONES_DEFAULT, control,
};
use ashlar_host::process;
use clap::Subcommand;
use nix::sys::signal::Signal;

use crate::commands::metrics;

/// Options of `ashlar dev`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    /// Number of zones, 1 to 3 (default: unchanged, or 3 in a new folder).
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
    zones: Option<u8>,
    /// Storage nodes per zone, 1 to 64, or one count per zone, for example 12,4 (default: unchanged, or 4 in a new
    /// folder).
    #[arg(long)]
    nodes: Option<NodeCounts>,
    /// Control-plane members per zone: 1, 3 or 5 (default: unchanged, or 3 in a new folder).
    #[arg(long)]
    members: Option<u8>,
    /// Stores (disks) per node; can be increased at any start (default: unchanged, or 1 in a new folder).
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=i64::from(STORES_MAX)))]
    stores: Option<u8>,
    /// Drives per host in a new cluster, each with a node. --nodes then counts hosts, which `dev kill` and --netns know
    /// as host-1 and so on.
    #[arg(long, conflicts_with_all = ["stores", "other_release"], value_parser = clap::value_parser!(u8).range(1..=64))]
    drives: Option<u8>,
    /// Cells of zone a, 1 to 8: a, a2 and so on, each with that zone's sizes. Makes one zone the default.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=8))]
    cells: Option<u8>,
    /// Add a regional cell to a new cluster: r-member-1 to 3 and r-node-1 to 6, which stand in zones a, b and c in turn.
    #[arg(long, conflicts_with = "other_release")]
    regional: bool,
    /// Limit each store to 128 MiB and allow small chunks, so that a zone fills within seconds. Required by `ashlar
    /// chaos run april-2011` (this run only).
    #[arg(long)]
    small: bool,
    /// Run each process in its own network namespace, with primary and replication networks that can be cut (needs
    /// root; persists for this folder).
    #[arg(long)]
    netns: bool,
    /// Give each member and each node's first store its own disk, which `ashlar chaos` can stall, fill, fail, corrupt
    /// and power off (needs root, loop devices and FUSE; persists for this folder).
    #[arg(long)]
    disks: bool,
    /// Give each process its own clocks, which `ashlar chaos` can step or drift (needs libfaketime; this run only).
    #[arg(long)]
    clocks: bool,
    /// `ashlar` binary of another release, to which `ashlar chaos` can switch members and nodes (this run only).
    #[arg(long, value_name = "PROGRAM")]
    other_release: Option<PathBuf>,
    /// Snapshot repository: a folder, or 's3://BUCKET/PREFIX?credentials=FILE&endpoint=URL' (default: `snapshots` in
    /// the cluster folder; this run only).
    #[arg(long, value_name = "LOCATION", conflicts_with = "other_release")]
    repository: Option<String>,
    /// Require mutual TLS, as an installed cluster does (persists for this folder).
    #[arg(long, conflicts_with = "other_release")]
    tls: bool,
    /// Attach the demo volume, but do not mount it.
    #[arg(long)]
    no_mount: bool,
    /// Cluster folder. Reuse it to restart the same cluster.
    #[arg(long, global = true, env = FOLDER_VARIABLE, default_value = FOLDER)]
    dir: PathBuf,
    #[command(subcommand)]
    command: Option<DevCommand>,
}

/// Commands for a running cluster or a containerized one.
#[derive(Debug, Subcommand)]
enum DevCommand {
    /// Stop processes and keep them stopped.
    ///
    /// Use the names in the log folder, such as a-node-1 or b-member-2. `node-1` is enough if only one zone has such a
    /// process.
    Stop {
        /// The processes.
        #[arg(required = true, add = completion::processes())]
        names: Vec<String>,
    },
    /// Kill processes (SIGKILL) and keep them stopped.
    Kill {
        /// The processes.
        #[arg(required = true, add = completion::processes())]
        names: Vec<String>,
    },
    /// Restart stopped processes.
    Start {
        /// The processes.
        #[arg(required = true, add = completion::processes())]
        names: Vec<String>,
    },
    /// Print a Docker Compose file for a region of a custom size, optionally with disks and clocks for `ashlar chaos`.
    Compose(ComposeArgs),
    /// Unmount the disks of stopped containers, and disks left by a killed `dev`.
    Unmount,
}

/// Options of `ashlar dev compose`.
#[derive(Debug, clap::Args)]
struct ComposeArgs {
    /// Number of zones, 1 to 3.
    #[arg(long, default_value_t = ZONES_DEFAULT, value_parser = clap::value_parser!(u8).range(1..=3))]
    zones: u8,
    /// Storage nodes per zone, 1 to 64, or one count per zone, for example 12,4.
    #[arg(long, default_value_t = NODES_DEFAULT)]
    nodes: NodeCounts,
    /// Control-plane members per zone: 1, 3 or 5.
    #[arg(long, default_value_t = MEMBERS_DEFAULT)]
    members: u8,
    /// Limit each store to 128 MiB and allow small chunks, as `ashlar dev --small` does. Disables Docker's health checks.
    #[arg(long)]
    small: bool,
    /// Add a regional cell, as `ashlar dev --regional` does.
    #[arg(long, conflicts_with = "members")]
    regional: bool,
    /// Give each member and node its own disk, for fault injection with `ashlar chaos`. The disks are in --dir and stay
    /// mounted until `ashlar dev unmount` (needs root, loop devices and FUSE).
    #[arg(long)]
    disks: bool,
    /// Give each member and node its own clocks, which `ashlar chaos` can step or drift (needs libfaketime).
    #[arg(long)]
    clocks: bool,
    /// `ashlar` binary of another release, to which `ashlar chaos` can switch members and nodes.
    #[arg(long, value_name = "PROGRAM")]
    other_release: Option<PathBuf>,
    /// Output file.
    #[arg(long, value_name = "FILE", value_parser = ashlar_cli_base::output_file::compose())]
    file: Option<PathBuf>,
}

/// Runs a cluster until Ctrl-C or SIGTERM, or sends a command to a running one.
///
/// # Errors
/// If the folder is in use or contains another cluster, or a process cannot be started.
pub(crate) fn run(arguments: &DevArgs) -> Result<(), Failure> {
    match &arguments.command {
        Some(DevCommand::Stop { names }) => control::stop(&arguments.dir, names, Signal::SIGTERM),
        Some(DevCommand::Kill { names }) => control::stop(&arguments.dir, names, Signal::SIGKILL),
        Some(DevCommand::Start { names }) => control::start(&arguments.dir, names),
        Some(DevCommand::Compose(wanted)) => compose(wanted, &arguments.dir),
        Some(DevCommand::Unmount) => ashlar_dev::unmount(&arguments.dir),
        None => run_cluster(arguments),
    }
}

fn run_cluster(arguments: &DevArgs) -> Result<(), Failure> {
    logging::start("warn");
    let options = DevOptions {
        zones: arguments.zones,
        nodes: arguments.nodes,
        members: arguments.members,
        stores: arguments.stores,
        drives: arguments.drives,
        regional: arguments.regional,
        cells: arguments.cells,
        small: arguments.small,
        netns: arguments.netns,
        disks: arguments.disks,
        clocks: arguments.clocks,
        other_release: arguments.other_release.clone(),
        repository: arguments.repository.clone(),
        tls: arguments.tls,
        no_mount: arguments.no_mount,
        dir: arguments.dir.clone(),
    };
    ashlar_dev::run_cluster(&options, |address, root| Box::pin(metrics::serve(address, root)))
}

/// Prints the Compose file or writes it to the requested path.
fn compose(wanted: &ComposeArgs, folder: &Path) -> Result<(), Failure> {
    let ComposeArgs { zones, nodes, members, small, regional, disks, clocks, .. } = *wanted;
    let equipment = ContainerOptions { disks, clocks, other_release: wanted.other_release.clone() };
    let options = ComposeOptions { zones, nodes, members, small, regional, equipment };
    let text = ashlar_dev::compose(&options, folder)?;
    let Some(path) = &wanted.file else {
        process::end_on_broken_pipe();
        return std::io::stdout()
            .write_all(text.as_bytes())
            .map_err(|error| Failure::new(FailureKind::Error, "print the file").because(error));
    };
    std::fs::write(path, text).map_err(|error| {
        Failure::new(FailureKind::Error, format!("write {}", path.display())).because(error)
    })?;
    let file = quoted(&path.to_string_lossy());
    ashlar_dev::print_line(&format!("`docker-compose -f {file} up -d` starts the region"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    #[test]
    fn a_region_has_3_zones_of_5_members_and_64_nodes_with_8_stores() {
        let is_taken = |sizes: &str| {
            let line = format!("ashlar dev {sizes}");
            crate::Cli::try_parse_from(line.split(' ')).is_ok()
        };
        assert!(is_taken("--zones 3 --members 5 --nodes 64 --stores 8"));
        assert!(is_taken("--zones 2 --nodes 12,4 --small"));
        for beyond in ["--zones 4", "--nodes 65", "--nodes 4,4,4,4", "--stores 9"] {
            assert!(!is_taken(beyond), "{beyond}");
        }
    }
}
