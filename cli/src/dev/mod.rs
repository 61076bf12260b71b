//! `ashlar dev`: a complete region on this machine, for testing and development.
//!
//! Runs these steps: lock, addresses, configurations, processes, readiness, demo volume; and the
//! reverse at the end. The next run in the same folder finds the same cluster and data. Every
//! process is a real one with its own addresses and folder; nothing is simulated.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Instant;

use ashlar_proto::address::Address;
use ashlar_proto::connector::use_credentials;
use ashlar_tls::Credentials;
use clap::Subcommand;
use nix::sys::signal::Signal;

use crate::connect;
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::process::StopSignals;
use crate::render::quoted;
use crate::{completion, logging, process};

mod certificates;
mod clocks;
mod compose;
mod config;
pub(crate) mod control;
mod counts;
mod demo;
mod disks;
mod equipment;
mod layout;
mod monitoring;
mod networks;
mod readiness;
mod region;
mod releases;
mod supervisor;

pub(crate) use certificates::admin_certificate;
use counts::NodeCounts;
use layout::{ClusterSpec, Layout, Sizes};
pub(crate) use region::{CHAOS_FILE, region};
use supervisor::Supervisor;

/// Default folder of the cluster.
pub(crate) const FOLDER: &str = ".dev";

/// Environment variable that sets the folder.
pub(crate) const FOLDER_VARIABLE: &str = "ASHLAR_DEV_DIR";

/// Printed once everything is up, after the setup lines for another terminal. Scripts wait for the last line.
const WHAT_TO_TRY: &str = "  ashlar status                      all zones on one screen
  ashlar dev kill NODE               the volume stays available; `ashlar dev start NODE` brings it back
  ashlar volume create scratch --size 1GiB
  ashlar bench scratch --overwrite   4 KiB random writes, 32 at a time
Ctrl-C stops everything; the next run finds the same data";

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
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=i64::from(config::STORES_MAX)))]
    stores: Option<u8>,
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
    Compose(compose::ComposeArgs),
    /// Unmount the disks of stopped containers, and disks left by a killed `dev`.
    Unmount,
}

/// Runs a cluster until Ctrl-C or SIGTERM, or sends a command to a running one.
///
/// # Errors
/// If the folder is in use or contains another cluster, or a process cannot be started.
pub(crate) fn run(arguments: &DevArgs) -> Result<(), Failure> {
    let layout = || absolute(&arguments.dir).map(|root| Layout::new(&root));
    match &arguments.command {
        Some(DevCommand::Stop { names }) => control::stop(&arguments.dir, names, Signal::SIGTERM),
        Some(DevCommand::Kill { names }) => control::stop(&arguments.dir, names, Signal::SIGKILL),
        Some(DevCommand::Start { names }) => control::start(&arguments.dir, names),
        Some(DevCommand::Compose(wanted)) => compose::run(wanted, &layout()?.of_containers()),
        Some(DevCommand::Unmount) => disks::unmount_all(&layout()?),
        None => run_cluster(arguments),
    }
}

fn run_cluster(arguments: &DevArgs) -> Result<(), Failure> {
    check_members(arguments.members)?;
    process::die_with_parent();
    logging::start("warn");
    process::allow_all_descriptors();
    let began = Instant::now();
    let layout = Layout::new(&absolute(&arguments.dir)?);
    let _lock = layout.lock()?;
    let DevArgs { zones, members, nodes, netns, regional, .. } = *arguments;
    if netns {
        networks::check_rights()?;
    }
    let cluster = layout.open_cluster(Sizes { zones, members, nodes, netns, regional })?;
    clocks::prepare(&layout, &cluster, arguments.clocks)?;
    releases::prepare(&layout, arguments.other_release.as_deref())?;
    certificates::issue_all(&layout, &cluster, arguments.tls).map_err(|error| {
        Failure::new(FailureKind::Error, "issue the cluster's certificates").because(error)
    })?;
    use_credentials(|| {
        certificates::folder_of(&layout, "admin")
            .map(|folder| Credentials::open(folder, true))
            .unwrap_or_default()
    });
    let repository = repository(arguments, &layout)?;
    let runtime = connect::runtime()?;
    // From here on a signal must not kill this process immediately, which would leak disks and networks.
    let stop = {
        let _context = runtime.enter();
        StopSignals::new()?
    };
    // Dropped last: the nodes have ended by then.
    let disks = disks::mount_all(&layout, &cluster, arguments.disks)?;
    let _networks = match &cluster.networks {
        Some(networks) => {
            networks::check_rights()?;
            Some(networks.create(&cluster)?)
        }
        None => None,
    };
    config::write_all(
        &layout,
        &cluster,
        arguments.stores.unwrap_or(1),
        arguments.small,
        repository.as_deref(),
    )
    .map_err(|error| Failure::caused_by("write the cluster's configuration", &error))?;
    let mut supervisor = Supervisor::new(layout.clone());
    let outcome =
        runtime.block_on(serve(&layout, &cluster, &mut supervisor, arguments, began, stop));
    disks.resume();
    supervisor.stop_all();
    outcome
}

/// Where snapshots go. Nowhere beside another release, which may refuse the key.
fn repository(arguments: &DevArgs, layout: &Layout) -> Result<Option<String>, Failure> {
    let failed = |error: &dyn std::error::Error| {
        Failure::new(FailureKind::Usage, "use the repository").because(error)
    };
    let folder = match &arguments.repository {
        Some(url) if url.contains("://") => {
            return ashlar_snapshot::check_location(url)
                .map(|()| Some(url.clone()))
                .map_err(|error| failed(&error));
        }
        Some(folder) => absolute(folder.as_ref())?,
        None if arguments.other_release.is_some() => return Ok(None),
        None => layout.root().join("snapshots"),
    };
    fs::create_dir_all(&folder).map_err(|error| failed(&error))?;
    Ok(Some(folder.display().to_string()))
}

/// Starts everything, waits for Ctrl-C or SIGTERM, and unmounts the volume. The caller stops the
/// processes in any case.
async fn serve(
    layout: &Layout,
    cluster: &ClusterSpec,
    supervisor: &mut Supervisor,
    arguments: &DevArgs,
    began: Instant,
    mut stop: StopSignals,
) -> Result<(), Failure> {
    start_processes(layout, cluster, supervisor)
        .map_err(|error| Failure::caused_by("start the cluster's processes", &error))?;
    let ready = all_ready(layout, cluster);
    match supervised(supervisor, &mut stop, true, ready).await? {
        Some(outcome) => outcome?,
        None => return Ok(()),
    }
    fs::write(layout.formed(), "").map_err(|error| {
        Failure::new(FailureKind::Error, "record that the cluster is up").because(error)
    })?;
    print_line(&welcome(layout, cluster, began));
    let mut _metrics = None;
    if arguments.other_release.is_none() {
        let lines = monitoring::prepare(layout, cluster);
        print_line(&lines.map_err(|error| {
            Failure::new(FailureKind::Error, "write the files for Prometheus").because(error)
        })?);
        let serve = |address| crate::metrics::serve(address, layout.attachments());
        _metrics = monitoring::of_clients(cluster)
            .map(|address| ashlar_env::task::spawn_named("http", serve(address)).abort_on_drop());
    }
    let volume = demo::ensure_volume(layout, cluster, arguments.small);
    match supervised(supervisor, &mut stop, true, volume).await? {
        Some(outcome) => outcome?,
        None => return Ok(()),
    }
    demo::clean_up(layout);
    supervisor
        .start(demo::PROCESS, None, demo::attach_arguments(layout, cluster))
        .map_err(|error| Failure::caused_by("start the demo volume's attach daemon", &error))?;
    let shown = demo::show(layout, cluster, !arguments.no_mount);
    match supervised(supervisor, &mut stop, true, shown).await? {
        Some(outcome) => print_line(&outcome?),
        None => return demo::unmount(layout, cluster).await,
    }
    print_line(&format!("everything is up after {:.1} s", began.elapsed().as_secs_f64()));
    let program = std::env::args_os().next().map(PathBuf::from).unwrap_or_default();
    print_line(&suggested_commands(&program, layout.root()));
    supervised(supervisor, &mut stop, false, std::future::pending::<()>()).await?;
    print_line("stopping");
    demo::unmount(layout, cluster).await
}

async fn all_ready(layout: &Layout, cluster: &ClusterSpec) -> Result<(), Failure> {
    let zones = cluster.zones.iter().map(|zone| {
        let is_held = |name: String| layout.hold(&name).exists();
        let held = zone.nodes.iter().filter(|node| is_held(zone.node_name(node))).count();
        readiness::wait(zone, held)
    });
    futures::future::try_join_all(zones).await.map(drop)
}

/// Summary of what is running, with addresses.
fn welcome(layout: &Layout, cluster: &ClusterSpec, began: Instant) -> String {
    let zones = cluster.zones.len();
    let mut text = format!(
        "{zones} {} ready after {:.1} s, with {}, in {}",
        if zones == 1 { "zone is" } else { "zones are" },
        began.elapsed().as_secs_f64(),
        cluster.members_and_nodes(),
        layout.root().display()
    );
    for zone in &cluster.zones {
        text.push_str(&format!("\n  zone {}: {}", zone.name, zone.endpoints().join(",")));
    }
    if let Some(networks) = &cluster.networks {
        let namespace = networks.namespace("PROCESS");
        text.push_str(&format!(
            "\n  networks: `ip -n {namespace} link set primary down` disconnects a process; the \
             same works with `replication`"
        ));
    }
    text
}

fn start_processes(
    layout: &Layout,
    cluster: &ClusterSpec,
    supervisor: &mut Supervisor,
) -> anyhow::Result<()> {
    let mut start = |name: String, noun: &str| {
        let config = layout.config(&name).display().to_string();
        let arguments = [noun, "run", "--config", &config].map(str::to_owned).to_vec();
        let namespace = cluster.networks.as_ref().map(|networks| networks.namespace(&name));
        supervisor.start(&name, namespace, arguments)
    };
    for zone in &cluster.zones {
        for member in &zone.members {
            start(zone.member_name(member), "controlplane")?;
        }
    }
    for zone in &cluster.zones {
        for node in &zone.nodes {
            start(zone.node_name(node), "node")?;
        }
    }
    Ok(())
}

/// Runs `work` while the processes are supervised. Returns `None` if a stop is requested first.
/// While `starting`, it fails if a process does not come up.
async fn supervised<T>(
    supervisor: &mut Supervisor,
    stop: &mut StopSignals,
    starting: bool,
    work: impl Future<Output = T>,
) -> Result<Option<T>, Failure> {
    tokio::select! {
        outcome = work => Ok(Some(outcome)),
        () = stop.wait() => Ok(None),
        failure = supervisor.watch(starting) => Err(failure),
    }
}

/// Control-plane addresses of the cluster in `folder`, if there is one.
pub(crate) fn endpoints(folder: &Path) -> Option<Vec<String>> {
    Layout::new(folder).read_cluster().ok().flatten().map(|cluster| cluster.endpoints())
}

/// The folder of the `dev` cluster, if commands refer to it, by default or by the address of a member.
pub(crate) fn folder_meant(global: &GlobalArgs) -> Option<PathBuf> {
    let own = endpoints(&folder())?;
    let is_own = |named: &String| Address::list(named).any(|one| own.contains(&Address::url(one)));
    global.endpoint.as_ref().is_none_or(is_own).then(folder)
}

/// Folder with the attachments of the `dev` cluster, if commands refer to it.
pub(crate) fn attach_folder(global: &GlobalArgs) -> Option<PathBuf> {
    let folder = folder();
    let is_meant = global.endpoint.is_none() && endpoints(&folder).is_some();
    is_meant.then(|| Layout::new(&folder).attachments())
}

/// Configuration files of the `dev` cluster, if commands refer to it.
pub(crate) fn config_files(global: &GlobalArgs) -> Vec<PathBuf> {
    let folder = folder();
    if global.endpoint.is_some() || endpoints(&folder).is_none() {
        return Vec::new();
    }
    let layout = Layout::new(&folder);
    let files = layout.processes().into_iter().map(|process| layout.config(&process));
    files.filter(|file| file.exists()).collect()
}

/// Whether commands refer to a `dev` cluster whose processes have networks of their own.
pub(crate) fn has_networks(global: &GlobalArgs) -> bool {
    let cluster = Layout::new(&folder()).read_cluster().ok().flatten();
    global.endpoint.is_none() && cluster.is_some_and(|cluster| cluster.networks.is_some())
}

/// The folder of the cluster that commands refer to.
pub(crate) fn folder() -> PathBuf {
    std::env::var_os(FOLDER_VARIABLE).map_or_else(|| PathBuf::from(FOLDER), PathBuf::from)
}

/// Names of all processes of the cluster in `folder`, running or not.
pub(crate) fn process_names(folder: &Path) -> Vec<String> {
    Layout::new(folder).processes()
}

/// Deletes a stopped cluster, including anything that a killed `dev` left on this host.
///
/// # Errors
/// If it is running, or its folder cannot be deleted.
pub(crate) fn delete(folder: &Path) -> Result<(), Failure> {
    let folder = &absolute(folder)?;
    let (layout, what) = (Layout::new(folder), format!("delete {}", folder.display()));
    if layout.is_held() {
        return Err(
            Failure::new(FailureKind::Conflict, what).because("an `ashlar dev` is running there")
        );
    }
    if !folder.exists() {
        return Ok(());
    }
    demo::clean_up(&layout);
    for disk in layout.processes().iter().filter_map(|name| disks::disk_of(&layout, name)) {
        disk.unmount().map_err(|error| Failure::caused_by(what.clone(), &error))?;
    }
    let cluster = layout.read_cluster().ok().flatten();
    if let Some(networks) = cluster.and_then(|cluster| cluster.networks) {
        networks.remove_leftovers();
    }
    fs::remove_dir_all(folder)
        .map_err(|error| Failure::new(FailureKind::Error, what).because(error))
}

/// Process ids of the running processes of the cluster in `folder`.
pub(crate) fn processes(folder: &Path) -> Vec<u32> {
    Layout::new(folder).running()
}

/// Suggested commands that work from any folder: `program` may not be in `PATH`, and commands look for the cluster in
/// their working folder.
fn suggested_commands(program: &Path, cluster: &Path) -> String {
    let mut text = "things to try in another terminal:".to_owned();
    if program.components().count() > 1
        && let Ok(program) = std::path::absolute(program)
        && let Some(folder) = program.parent()
    {
        text.push_str(&format!("\n  export PATH={}:$PATH", quoted(&folder.to_string_lossy())));
    }
    let cluster = quoted(&cluster.to_string_lossy());
    format!("{text}\n  export {FOLDER_VARIABLE}={cluster}\n{WHAT_TO_TRY}")
}

/// Prints a message. Continues if standard output is closed, because the cluster is more important.
fn print_line(line: &str) {
    drop(writeln!(std::io::stdout(), "{line}"));
}

fn check_members(members: Option<u8>) -> Result<(), Failure> {
    if let Some(members) = members.filter(|members| !matches!(members, 1 | 3 | 5)) {
        return Err(Failure::new(FailureKind::Usage, format!("run {members} members"))
            .because("a control plane must have 1, 3 or 5 members")
            .try_next("ashlar dev --members 3"));
    }
    Ok(())
}

/// Child processes run in the same folder, but the paths of sockets and mounts are shown to the
/// user, so make them absolute.
fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| {
        Failure::new(FailureKind::Usage, "find the cluster's folder").because(error)
    })
}

#[cfg(test)]
mod tests {
    use super::layout::FolderLock;
    use super::*;
    use clap::Parser;

    /// A new cluster with one zone, one member and one node. Its folder is locked until the lock is dropped.
    pub(super) fn smallest_cluster(folder: &Path) -> (Layout, FolderLock, ClusterSpec) {
        let layout = Layout::new(&folder.join("cluster"));
        let lock = layout.lock().unwrap();
        let sizes = Sizes {
            zones: Some(1),
            members: Some(1),
            nodes: Some(NodeCounts::each(1)),
            netns: false,
            regional: false,
        };
        let cluster = layout.open_cluster(sizes).unwrap();
        (layout, lock, cluster)
    }

    #[test]
    fn what_is_printed_works_in_another_terminal() {
        let installed = suggested_commands(Path::new("ashlar"), Path::new("/tmp/x"));
        let begin =
            "things to try in another terminal:\n  export ASHLAR_DEV_DIR=/tmp/x\n  ashlar status ";
        assert!(installed.starts_with(begin), "{installed}");
        let built =
            suggested_commands(Path::new("/src/target/ashlar"), Path::new("/tmp/it's here"));
        assert!(built.contains("\n  export PATH=/src/target:$PATH\n"), "{built}");
        assert!(built.contains(r"ASHLAR_DEV_DIR='/tmp/it'\''s here'"), "{built}");
    }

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
