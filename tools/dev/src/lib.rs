//! `ashlar dev`: a complete region on this machine, for testing and development.
//!
//! Runs these steps: lock, addresses, configurations, processes, readiness, demo volume; and the
//! reverse at the end. The next run in the same folder finds the same cluster and data. Every
//! process is a real one with its own addresses and folder; nothing is simulated.
//!
//! Where a function takes an `endpoint`, that is the `--endpoint` of a command.

use ashlar_admin::connect::ZoneClient;
use std::convert::Infallible;
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

use ashlar_admin::internal::quoted;
use ashlar_admin::{Failure, FailureKind};
use ashlar_host::process::{self, StopSignals};
use ashlar_proto::address::Address;
use ashlar_proto::connector::use_credentials;
use ashlar_tls::Credentials;
use futures::future::BoxFuture;

mod certificates;
mod clocks;
mod compose;
mod config;
pub mod control;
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

pub use certificates::admin_certificate;
pub use compose::{ComposeOptions, compose};
pub use config::STORES_MAX;
pub use counts::NodeCounts;
pub use equipment::ContainerOptions;
use layout::{ClusterSpec, Layout, Sizes};
pub use layout::{MEMBERS_DEFAULT, NODES_DEFAULT, ZONES_DEFAULT};
pub use region::{CHAOS_FILE, region};
use supervisor::Supervisor;

/// Default folder of the cluster.
pub const FOLDER: &str = ".dev";

/// Environment variable that sets the folder.
pub const FOLDER_VARIABLE: &str = "ASHLAR_DEV_DIR";

/// Printed once everything is up, after the setup lines for another terminal. Scripts wait for the last line.
const WHAT_TO_TRY: &str = "  ashlar status                      all zones on one screen
  ashlar dev kill NODE               the volume stays available; `ashlar dev start NODE` brings it back
  ashlar volume create scratch --size 1GiB
  ashlar bench scratch --overwrite   4 KiB random writes, 32 at a time
Ctrl-C stops everything; the next run finds the same data";

/// The options of `ashlar dev`.
#[derive(Debug)]
#[allow(missing_docs, reason = "the command's help describes each")]
pub struct DevOptions {
    pub zones: Option<u8>,
    pub nodes: Option<NodeCounts>,
    pub members: Option<u8>,
    pub stores: Option<u8>,
    pub drives: Option<u8>,
    pub regional: bool,
    pub cells: Option<u8>,
    pub small: bool,
    pub netns: bool,
    pub disks: bool,
    pub clocks: bool,
    pub other_release: Option<PathBuf>,
    pub repository: Option<String>,
    pub tls: bool,
    pub no_mount: bool,
    pub dir: PathBuf,
}

/// Serves the metrics of the attachments in a folder until it is dropped.
pub type ServeMetrics = fn(SocketAddr, PathBuf) -> BoxFuture<'static, Infallible>;

/// Unmounts the disks of stopped containers, and those that a killed `dev` has left.
///
/// # Errors
/// If one cannot be unmounted.
pub fn unmount(folder: &Path) -> Result<(), Failure> {
    disks::unmount_all(&Layout::new(&absolute(folder)?))
}

/// Runs a cluster until Ctrl-C or SIGTERM, and prints its progress. This process must be `ashlar`.
///
/// # Errors
/// If the folder is in use or contains another cluster, or a process cannot be started.
pub fn run_cluster(arguments: &DevOptions, metrics: ServeMetrics) -> Result<(), Failure> {
    check_members(arguments.members)?;
    process::die_with_parent();
    process::allow_all_descriptors();
    let began = Instant::now();
    let layout = Layout::new(&absolute(&arguments.dir)?);
    let _lock = layout.lock()?;
    let DevOptions { zones, members, nodes, drives, netns, regional, cells, .. } = *arguments;
    if netns {
        networks::check_rights()?;
    }
    let cluster =
        layout.open_cluster(Sizes { zones, members, nodes, drives, netns, regional, cells })?;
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
    let runtime = ashlar_admin::connect::runtime()?;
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
    let outcome = runtime.block_on(serve(
        &layout,
        &cluster,
        &mut supervisor,
        arguments,
        began,
        stop,
        metrics,
    ));
    disks.resume();
    supervisor.stop_all();
    outcome
}

/// Where snapshots go. Nowhere beside another release, which may refuse the key.
fn repository(arguments: &DevOptions, layout: &Layout) -> Result<Option<String>, Failure> {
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
    arguments: &DevOptions,
    began: Instant,
    mut stop: StopSignals,
    metrics: ServeMetrics,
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
        let serve = |address| metrics(address, layout.attachments());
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
    name_attachments(layout);
    demo::unmount(layout, cluster).await
}

/// What the user has attached waits for the next run, and keeps a mount in the cluster's folder meanwhile.
fn name_attachments(layout: &Layout) {
    for (folder, id, name) in ashlar_client::daemon::list(&layout.attachments()) {
        if name != demo::VOLUME && ashlar_client::daemon::status(&folder).is_ok() {
            let (volume, state) = (if name.is_empty() { id } else { name }, layout.attachments());
            let state = quoted(&state.to_string_lossy());
            print_line(&format!(
                "{volume} stays attached, and waits for the next run; before you delete this cluster, run \
                 `ashlar detach {volume} --force --state {state}`"
            ));
        }
    }
}

async fn all_ready(layout: &Layout, cluster: &ClusterSpec) -> Result<(), Failure> {
    let zones = cluster.zones.iter().map(|zone| {
        let is_held = |name: String| layout.hold(&name).exists();
        let held = zone.nodes.iter().filter(|node| is_held(zone.node_name(node))).count();
        readiness::wait(zone, held)
    });
    futures::future::try_join_all(zones).await?;
    let admin = ZoneClient::of(cluster.endpoints()).with_timeout(readiness::READY_WITHIN).admin();
    for cell in cluster.later_cells().filter(|_| !layout.formed().exists()) {
        admin.add_cell(layout::ZONE_NAMES[0], &cell.endpoints()).await?;
    }
    Ok(())
}

/// Summary of what is running, with addresses.
fn welcome(layout: &Layout, cluster: &ClusterSpec, began: Instant) -> String {
    let [zones, ..] = cluster.sizes();
    let mut text = format!(
        "{zones} {} ready after {:.1} s, with {}, in {}",
        if zones == 1 { "zone is" } else { "zones are" },
        began.elapsed().as_secs_f64(),
        cluster.members_and_nodes(),
        layout.root().display()
    );
    for zone in &cluster.zones {
        let kind = if layout::LATER_CELLS.contains(&&*zone.name) { "cell" } else { "zone" };
        text.push_str(&format!("\n  {kind} {}: {}", zone.name, zone.endpoints().join(",")));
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
        let namespace =
            cluster.networks.as_ref().map(|networks| networks.namespace(&cluster.host_of(&name)));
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
pub fn endpoints(folder: &Path) -> Option<Vec<String>> {
    Layout::new(folder).read_cluster().ok().flatten().map(|cluster| cluster.endpoints())
}

/// The folder of the `dev` cluster, if commands refer to it, by default or by the address of a member.
pub fn folder_meant(endpoint: Option<&str>) -> Option<PathBuf> {
    let own = endpoints(&folder())?;
    let is_own = |named: &str| Address::list(named).any(|one| own.contains(&Address::url(one)));
    endpoint.is_none_or(is_own).then(folder)
}

/// Checks that the `dev` cluster has joined its cells, if commands refer to it.
///
/// # Errors
/// If it has not. Each cell is then a zone of its own, which accepts the placement of a project without recording it.
pub fn check_cells_joined(endpoint: Option<&str>, what: &str) -> Result<(), Failure> {
    if folder_meant(endpoint).is_some_and(|folder| has_unjoined_cells(&Layout::new(&folder))) {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because("`ashlar dev` has not joined the cells of its zone yet")
            .try_next("repeat this command when `ashlar dev` says that the zone is ready"));
    }
    Ok(())
}

fn has_unjoined_cells(layout: &Layout) -> bool {
    let cluster = layout.read_cluster().ok().flatten();
    cluster.is_some_and(|cluster| cluster.later_cells().count() > 0) && !layout.formed().exists()
}

/// Folder with the attachments of the `dev` cluster, if commands refer to it.
pub fn attach_folder(endpoint: Option<&str>) -> Option<PathBuf> {
    let folder = folder();
    let is_meant = endpoint.is_none() && endpoints(&folder).is_some();
    is_meant.then(|| Layout::new(&folder).attachments())
}

/// Configuration files of the `dev` cluster, if commands refer to it.
pub fn config_files(endpoint: Option<&str>) -> Vec<PathBuf> {
    let folder = folder();
    if endpoint.is_some() || endpoints(&folder).is_none() {
        return Vec::new();
    }
    let layout = Layout::new(&folder);
    let files = layout.processes().into_iter().map(|process| layout.config(&process));
    files.filter(|file| file.exists()).collect()
}

/// Whether commands refer to a `dev` cluster whose processes have networks of their own.
pub fn has_networks(endpoint: Option<&str>) -> bool {
    let cluster = Layout::new(&folder()).read_cluster().ok().flatten();
    endpoint.is_none() && cluster.is_some_and(|cluster| cluster.networks.is_some())
}

/// The folder of the cluster that commands refer to.
pub fn folder() -> PathBuf {
    std::env::var_os(FOLDER_VARIABLE).map_or_else(|| PathBuf::from(FOLDER), PathBuf::from)
}

/// Names of all processes of the cluster in `folder`, running or not.
pub fn process_names(folder: &Path) -> Vec<String> {
    Layout::new(folder).processes()
}

/// Deletes a stopped cluster, including anything that a killed `dev` left on this host.
///
/// # Errors
/// If it is running, or its folder cannot be deleted.
pub fn delete(folder: &Path) -> Result<(), Failure> {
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
pub fn processes(folder: &Path) -> Vec<u32> {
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
pub fn print_line(line: &str) {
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

    /// A new cluster with one zone, one member and one node. Its folder is locked until the lock is dropped.
    pub(super) fn smallest_cluster(folder: &Path) -> (Layout, FolderLock, ClusterSpec) {
        let layout = Layout::new(&folder.join("cluster"));
        let lock = layout.lock().unwrap();
        let sizes = Sizes {
            zones: Some(1),
            members: Some(1),
            nodes: Some(NodeCounts::each(1)),
            drives: None,
            netns: false,
            regional: false,
            cells: None,
        };
        let cluster = layout.open_cluster(sizes).unwrap();
        (layout, lock, cluster)
    }

    #[test]
    fn cells_count_as_joined_only_once_their_cluster_has_been_up() {
        let folder = tempfile::tempdir().unwrap();
        let (single, _lock, _cluster) = smallest_cluster(folder.path());
        assert!(!has_unjoined_cells(&single));
        let layout = Layout::new(&folder.path().join("cells"));
        let _lock = layout.lock().unwrap();
        let sizes = Sizes {
            zones: None,
            members: Some(1),
            nodes: Some(NodeCounts::each(1)),
            drives: None,
            netns: false,
            regional: false,
            cells: Some(2),
        };
        layout.open_cluster(sizes).unwrap();
        assert!(has_unjoined_cells(&layout));
        fs::write(layout.formed(), "").unwrap();
        assert!(!has_unjoined_cells(&layout));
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
}
