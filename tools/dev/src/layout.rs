//! The folder of a `dev` cluster, and the addresses that stay the same between runs.
//!
//! ```text
//! <dir>/lock            held by a running `dev`: one at a time
//!       cluster.toml    addresses and sizes, chosen once (`ClusterSpec` in this file)
//!       config/*.toml   configuration of each process; rewritten at each start
//!       data/<process>/ data of each member and node
//!       disks/<node>.img disk of a node's first store, mounted beside it (`disks.rs`)
//!       clocks/<process> how far its clock is ahead, if it has one of its own (`clocks.rs`)
//!       attach/<volume>/ state of each attach daemon
//!       tls/<process>/  certificates, with `authority` and `admin`, if it has TLS (`certificates.rs`)
//!       log/<process>.log
//!       run/<process>.pid, run/demo.sock
//!       run/releases/   another release, and marks of the processes that run it (`releases.rs`)
//!       hold/<process>  stopped by `dev stop`: not restarted until `dev start`
//!       mnt/demo        mount point of the demo volume
//!       chaos.jsonl     faults of a running `ashlar chaos`
//! ```
//!
//! Processes are named `node-1` or `member-1` in a cluster of one zone, and `a-node-1` or
//! `b-member-2` in a cluster of several.
//!
//! Unless the cluster has its own networks (`networks.rs`), it uses loopback addresses, one per
//! process and role, so that blocking an address cuts one network of one process: control
//! 127.3.zone.member, primary 127.1.zone.node, replication 127.2.zone.node. Ports are chosen once,
//! below the range that the host uses for outgoing connections.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::address::Address;
use ashlar_types::regional::CELL;
use serde::{Deserialize, Serialize};

use super::counts::NodeCounts;
use super::networks::DevNetworks;

/// Version of `cluster.toml`; newer ones are refused. Version 1 had a single zone, and version 2 no
/// networks of its own.
const CLUSTER_VERSION: u32 = 3;

/// Names of the zones, in order.
pub(super) const ZONE_NAMES: [&str; 3] = ["a", "b", "c"];

/// In the addresses of the regional cell.
pub(super) const CELL_NUMBER: u8 = 4;

/// Its nodes, which stand in the three zones in turn, as its members do.
pub(super) const CELL_NODES: u8 = 6;

/// The further cells of the first zone. Their numbers follow the regional cell's.
pub(super) const LATER_CELLS: [&str; 7] = ["a2", "a3", "a4", "a5", "a6", "a7", "a8"];
/// Zones of a new cluster.
pub const ZONES_DEFAULT: u8 = 3;

/// Members of each zone of a new cluster.
pub const MEMBERS_DEFAULT: u8 = 3;

/// Nodes of each zone of a new cluster.
pub const NODES_DEFAULT: NodeCounts = NodeCounts::each(4);

/// Longest path of a Unix socket (108 bytes including the terminating zero, unix(7)).
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Timeout for acquiring the folder's lock.
const LOCKED_WITHIN: Duration = Duration::from_secs(2);
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// First port to try.
const PORT_FIRST: u16 = 10_240;

/// Upper limit; Linux uses higher ports for outgoing connections.
const PORT_LAST: u16 = 32_000;

/// A member of the control plane.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberEntry {
    /// Number of the member, from 1.
    pub(crate) id: u8,
    /// Address of its gRPC services.
    pub(crate) address: SocketAddr,
}

/// A storage node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeEntry {
    /// Number of the node, from 1.
    pub(crate) id: u8,
    /// Listener on the primary network.
    pub(crate) primary: SocketAddr,
    /// Listener on the replication network.
    pub(crate) replication: SocketAddr,
    /// Number of the host whose IP addresses it shares with other nodes, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) host: Option<u8>,
}

/// A zone.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ZoneEntry {
    /// Its name.
    pub(crate) name: String,
    /// Members of its control plane.
    pub(crate) members: Vec<MemberEntry>,
    /// Its nodes.
    pub(crate) nodes: Vec<NodeEntry>,
    /// Prefix of the names of its processes; empty in a cluster of one zone.
    #[serde(skip)]
    prefix: String,
}

impl ZoneEntry {
    /// Addresses of its control plane, in the form that gRPC clients expect.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| Address::url(member.address)).collect()
    }

    /// Name of a member's process.
    pub(crate) fn member_name(&self, member: &MemberEntry) -> String {
        format!("{}member-{}", self.prefix, member.id)
    }

    /// Name of a node's process.
    pub(crate) fn node_name(&self, node: &NodeEntry) -> String {
        format!("{}node-{}", self.prefix, node.id)
    }

    /// Name of a node's host, which is its own unless it shares one.
    pub(crate) fn host_name(&self, node: &NodeEntry) -> String {
        node.host.map_or_else(|| self.node_name(node), |host| format!("{}host-{host}", self.prefix))
    }

    /// The nodes of each host.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &[NodeEntry]> {
        self.nodes.chunk_by(|one, next| one.host.is_some() && one.host == next.host)
    }
}

/// Properties that are fixed when a cluster is created.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterSpec {
    version: u32,
    /// The cluster's own networks; `None` if it uses loopback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) networks: Option<DevNetworks>,
    /// The zones; never empty.
    pub(crate) zones: Vec<ZoneEntry>,
}

/// Requested size of a cluster; `None` keeps the present size, or the default for a new cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizes {
    /// Zones.
    pub(crate) zones: Option<u8>,
    /// Members of each zone's control plane.
    pub(crate) members: Option<u8>,
    /// Hosts with nodes in each zone.
    pub(crate) nodes: Option<NodeCounts>,
    /// Nodes of each of them.
    pub(crate) drives: Option<u8>,
    /// Whether it gets its own networks.
    pub(crate) netns: bool,
    /// Whether it gets a regional cell.
    pub(crate) regional: bool,
    /// Cells of the first zone.
    pub(crate) cells: Option<u8>,
}

impl ClusterSpec {
    fn of(networks: Option<DevNetworks>, zones: Vec<ZoneEntry>) -> Self {
        let mut cluster = Self { version: CLUSTER_VERSION, networks, zones };
        if cluster.zones.len() > 1 {
            for zone in &mut cluster.zones {
                // The name of an interface has 15 characters.
                zone.prefix =
                    if zone.name == CELL { "r-".into() } else { format!("{}-", zone.name) };
            }
        }
        cluster
    }

    /// Addresses of all control planes, those of the first zone first, in the form that gRPC
    /// clients expect.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.zones.iter().flat_map(ZoneEntry::endpoints).collect()
    }

    /// Names of the processes of all members and nodes.
    pub(crate) fn processes(&self) -> impl Iterator<Item = String> {
        self.zones.iter().flat_map(|zone| {
            let members = zone.members.iter().map(|member| zone.member_name(member));
            members.chain(zone.nodes.iter().map(|node| zone.node_name(node)))
        })
    }

    /// The name of each node's process, with that of its host.
    pub(crate) fn node_hosts(&self) -> impl Iterator<Item = (String, String)> {
        self.zones.iter().flat_map(|zone| {
            zone.nodes.iter().map(|node| (zone.node_name(node), zone.host_name(node)))
        })
    }

    /// The name that the namespace and the interfaces of a process have.
    pub(crate) fn host_of(&self, process: &str) -> String {
        self.node_hosts()
            .find(|(node, _)| node == process)
            .map_or_else(|| process.to_owned(), |(_, host)| host)
    }

    /// Number of zones, and of members and nodes in the first one.
    pub(crate) fn sizes(&self) -> [usize; 3] {
        let first = self.zones.first();
        [
            self.zones.len() - self.later_cells().count(),
            first.map_or(0, |zone| zone.members.len()),
            first.map_or(0, |zone| zone.nodes.len()),
        ]
    }

    /// The cells of the first zone, other than its first.
    pub(crate) fn later_cells(&self) -> impl Iterator<Item = &ZoneEntry> {
        self.zones.iter().filter(|zone| LATER_CELLS.contains(&&*zone.name))
    }

    /// Whether the cluster has the requested size.
    fn has(&self, wanted: Sizes) -> bool {
        let [zones, members, _] = self.sizes();
        let has_cell = self.zones.iter().any(|zone| zone.name == CELL);
        let is = |wanted: Option<u8>, kept: usize| {
            wanted.is_none_or(|wanted| usize::from(wanted) == kept)
        };
        let has_nodes = |wanted: NodeCounts| {
            let mut each =
                self.zones.iter().take(zones).filter(|zone| zone.name != CELL).enumerate();
            each.all(|(at, zone)| usize::from(wanted.of_zone(at)) == zone.hosts().count())
        };
        (has_cell || !wanted.regional)
            && is(wanted.zones, zones - usize::from(has_cell))
            && self
                .zones
                .iter()
                .flat_map(ZoneEntry::hosts)
                .all(|host| is(wanted.drives, host.len()))
            && is(wanted.members, members)
            && is(wanted.cells, 1 + self.later_cells().count())
            && wanted.nodes.is_none_or(has_nodes)
    }

    /// Member and node counts of its zones, formatted for display.
    pub(crate) fn members_and_nodes(&self) -> String {
        let [zones, members, nodes] = self.sizes();
        let each = if zones < self.zones.len() {
            " in each cell"
        } else if zones == 1 {
            ""
        } else {
            " each"
        };
        if self.zones.iter().all(|zone| zone.nodes.len() == nodes) {
            return format!("{members} members and {nodes} nodes{each}");
        }
        let nodes = self.zones.iter().map(|zone| zone.nodes.len().to_string());
        format!("{members} members{each} and {} nodes", nodes.collect::<Vec<_>>().join(", "))
    }
}

/// Just the version of the file.
#[derive(Debug, Deserialize)]
struct SpecVersion {
    version: u32,
}

/// Format of version 1.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OneZone {
    #[serde(rename = "version")]
    _version: u32,
    zone: String,
    members: Vec<MemberEntry>,
    nodes: Vec<NodeEntry>,
}

/// The folder of one `dev` cluster.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
}

/// Locks the folder for this process until it is dropped.
#[derive(Debug)]
pub(crate) struct FolderLock {
    _file: File,
}

impl Layout {
    /// The cluster folder at `root`.
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.to_path_buf() }
    }

    /// Creates the folders and takes the lock.
    ///
    /// # Errors
    /// A conflict if another `dev` is using the folder; otherwise the error of the host.
    pub(crate) fn lock(&self) -> Result<FolderLock, Failure> {
        let what = format!("use {} for a cluster", self.root.display());
        let longest = self.attachments().join("demo").join("control.sock");
        if longest.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            return Err(Failure::new(FailureKind::Usage, what)
                .because(format!(
                    "the paths of its sockets would be too long (limit: {} bytes)",
                    SOCKET_PATH_BYTES_MAX
                ))
                .try_next("choose a folder with a shorter path with --dir"));
        }
        let failed =
            |error: std::io::Error| Failure::new(FailureKind::Error, what.clone()).because(error);
        if let Some(found) = self.foreign_content() {
            return Err(Failure::new(FailureKind::Conflict, what)
                .because(format!("{} exists and is not from `ashlar dev`", found.display()))
                .try_next("choose another folder with --dir"));
        }
        for folder in ["config", "data", "log", "run", "hold"] {
            fs::create_dir_all(self.root.join(folder)).map_err(failed)?;
        }
        let path = self.root.join("lock");
        let mut file = OpenOptions::new()
            .create(true)
            .write(true)
            .truncate(false)
            .open(path)
            .map_err(failed)?;
        match take_lock(&file, || thread::sleep(LOCK_RETRY)) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::new(FailureKind::Conflict, what)
                    .because("another `ashlar dev` is running in this folder")
                    .try_next("stop it with Ctrl-C, or use another folder with --dir"));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        file.set_len(0).map_err(failed)?;
        writeln!(file, "{}", std::process::id()).map_err(failed)?;
        Ok(FolderLock { _file: file })
    }

    /// What a start would overwrite or delete in a folder that has no cluster yet.
    fn foreign_content(&self) -> Option<PathBuf> {
        let lock = self.root.join("lock");
        let is_pid = |text: Vec<u8>| text.trim_ascii().iter().all(u8::is_ascii_digit);
        let has_files =
            |folder: &PathBuf| fs::read_dir(folder).is_ok_and(|mut all| all.next().is_some());
        let found =
            [self.root.join("config"), self.clocks(), self.releases()].into_iter().find(has_files);
        let found =
            found.or_else(|| fs::read(&lock).is_ok_and(|text| !is_pid(text)).then_some(lock));
        found.filter(|_| !self.root.join("cluster.toml").exists())
    }

    /// Whether a `dev` is running in this folder.
    pub(crate) fn is_held(&self) -> bool {
        // A shared lock, so that two concurrent probes do not mistake each other for `dev`.
        File::open(self.root.join("lock"))
            .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Opens the cluster in this folder, or creates one of the given size.
    ///
    /// # Errors
    /// A conflict if the existing cluster has another size.
    pub(crate) fn open_cluster(&self, sizes: Sizes) -> Result<ClusterSpec, Failure> {
        let what = || format!("open the cluster in {}", self.root.display());
        if let Some(cluster) =
            self.read_cluster().map_err(|error| Failure::caused_by(what(), &error))?
        {
            if !cluster.has(sizes) {
                let (zones, each) = (cluster.sizes()[0], cluster.members_and_nodes());
                return Err(Failure::new(FailureKind::Conflict, what())
                    .because(format!("it has {zones} zones with {each}"))
                    .try_next("omit the sizes to run it, or use --dir for a new cluster"));
            }
            if sizes.netns && cluster.networks.is_none() {
                return Err(Failure::new(FailureKind::Conflict, what())
                    .because("it was created on loopback, without its own networks")
                    .try_next("run it without --netns, or use --dir for a new cluster"));
            }
            return Ok(cluster);
        }
        let cluster = new_cluster(sizes).map_err(|error| Failure::caused_by(what(), &error))?;
        self.write_cluster(&cluster).map_err(|error| Failure::caused_by(what(), &error))?;
        Ok(cluster)
    }

    /// The cluster in this folder, if there is one.
    ///
    /// # Errors
    /// If the file cannot be read, is damaged, or has a newer version.
    pub(crate) fn read_cluster(&self) -> anyhow::Result<Option<ClusterSpec>> {
        let path = self.root.join("cluster.toml");
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        };
        let parsed = || format!("parse {}", path.display());
        let SpecVersion { version } = toml::from_str(&text).with_context(parsed)?;
        let (networks, zones) = match version {
            1 => {
                let OneZone { zone, members, nodes, .. } =
                    toml::from_str(&text).with_context(parsed)?;
                (None, vec![ZoneEntry { name: zone, members, nodes, prefix: String::new() }])
            }
            2 | CLUSTER_VERSION => {
                let kept: ClusterSpec = toml::from_str(&text).with_context(parsed)?;
                (kept.networks, kept.zones)
            }
            newer => {
                bail!(
                    "{} has version {newer}; this build supports up to {CLUSTER_VERSION}",
                    path.display()
                )
            }
        };
        if zones.is_empty() {
            bail!("{} has no zone", path.display());
        }
        Ok(Some(ClusterSpec::of(networks, zones)))
    }

    fn write_cluster(&self, cluster: &ClusterSpec) -> anyhow::Result<()> {
        let text = toml::to_string(cluster).context("render cluster.toml")?;
        ashlar_env::file::replace(&self.root.join("cluster.toml"), text.as_bytes())
            .context("write cluster.toml")
    }

    /// Configuration file of a process.
    pub(crate) fn config(&self, process: &str) -> PathBuf {
        self.root.join("config").join(format!("{process}.toml"))
    }

    /// Data folder of a process.
    pub(crate) fn data(&self, process: &str) -> PathBuf {
        self.root.join("data").join(process)
    }

    /// Log file of a process.
    pub(crate) fn log(&self, process: &str) -> PathBuf {
        self.root.join("log").join(format!("{process}.log"))
    }

    /// PID file of a running process.
    pub(crate) fn pid(&self, process: &str) -> PathBuf {
        self.root.join("run").join(format!("{process}.pid"))
    }

    /// Writes the PID file of a started process.
    pub(crate) fn note_pid(&self, process: &str, pid: u32) -> std::io::Result<()> {
        write_number(&self.pid(process), pid)
    }

    /// Holds how often a process has crashed since `dev` started, if it has.
    pub(crate) fn crashes(&self, process: &str) -> PathBuf {
        self.pid(process).with_extension("crashes")
    }

    /// Writes that file.
    pub(crate) fn note_crashes(&self, process: &str, count: u32) -> std::io::Result<()> {
        write_number(&self.crashes(process), count)
    }

    /// While this file exists, the process is not restarted.
    pub(crate) fn hold(&self, process: &str) -> PathBuf {
        self.root.join("hold").join(process)
    }

    /// Marks the next exit as intended, not a crash. Exists from `dev stop` until the process exits, which may be after
    /// `dev start`.
    pub(crate) fn signalled(&self, name: &str) -> PathBuf {
        self.hold(name).with_extension("signalled")
    }

    /// NBD socket of a volume.
    pub(crate) fn socket(&self, volume: &str) -> PathBuf {
        self.root.join("run").join(format!("{volume}.sock"))
    }

    /// Mount point of a volume.
    pub(crate) fn mount_point(&self, volume: &str) -> PathBuf {
        self.root.join("mnt").join(volume)
    }

    /// Written once all members and nodes have been up for the first time. From then on a member
    /// with an empty folder has lost data and must not vote.
    pub(crate) fn formed(&self) -> PathBuf {
        self.root.join("formed")
    }

    /// Folder with the clocks of processes.
    pub(crate) fn clocks(&self) -> PathBuf {
        self.root.join("clocks")
    }

    /// Folder with another release for the processes.
    pub(crate) fn releases(&self) -> PathBuf {
        self.root.join("run/releases")
    }

    /// Images of the processes' own disks, and the folders where they are mounted.
    pub(crate) fn disks(&self) -> PathBuf {
        self.root.join("disks")
    }

    /// The layout for containers' disks and clocks, kept apart because containers have the same names as local
    /// processes.
    pub(crate) fn of_containers(&self) -> Self {
        Self::new(&self.root.join("compose"))
    }

    /// Folder with the state of attachments.
    pub(crate) fn attachments(&self) -> PathBuf {
        self.root.join("attach")
    }

    /// Names of all processes that ever ran here, found by their logs.
    pub(crate) fn processes(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.root.join("log")) else { return Vec::new() };
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter_map(|name| name.strip_suffix(".log").map(str::to_owned))
            .collect();
        names.sort_unstable();
        names
    }

    /// Process ids of all running processes.
    pub(crate) fn running(&self) -> Vec<u32> {
        let Ok(entries) = fs::read_dir(self.root.join("run")) else { return Vec::new() };
        entries
            .filter_map(Result::ok)
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "pid"))
            .filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok())
            .collect()
    }

    /// The folder itself.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }
}

/// Locks a folder. Commands that probe for a running `dev` hold the lock briefly, as does a killed `dev` until the
/// kernel has cleaned up. So this retries for a while; flock(2) has no timeout.
fn take_lock(file: &File, mut pause: impl FnMut()) -> Result<(), TryLockError> {
    let deadline = Instant::now() + LOCKED_WITHIN;
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => pause(),
            tried => return tried,
        }
    }
}

fn new_cluster(sizes: Sizes) -> anyhow::Result<ClusterSpec> {
    let mut ports = Ports::from_process();
    let networks = sizes.netns.then(DevNetworks::choose).transpose()?;
    let mut zones = Vec::new();
    let count =
        usize::from(sizes.zones.unwrap_or(if sizes.cells.is_some() { 1 } else { ZONES_DEFAULT }));
    let later = (CELL_NUMBER + 1..)
        .zip(LATER_CELLS)
        .take(sizes.cells.unwrap_or(1).saturating_sub(1).into());
    for (zone, name) in (1..)
        .zip(ZONE_NAMES)
        .take(count)
        .chain(sizes.regional.then_some((CELL_NUMBER, CELL)))
        .chain(later)
    {
        let mut entry = ZoneEntry {
            name: name.to_owned(),
            members: Vec::new(),
            nodes: Vec::new(),
            prefix: String::new(),
        };
        for id in 1..=sizes.members.filter(|_| name != CELL).unwrap_or(MEMBERS_DEFAULT) {
            let address = match &networks {
                Some(networks) => networks.member(zone, id),
                None => ports.free(loopback(3, zone, id))?,
            };
            entry.members.push(MemberEntry { id, address });
        }
        let nodes = if name == CELL {
            CELL_NODES
        } else {
            sizes.nodes.unwrap_or(NODES_DEFAULT).of_zone(if zone > CELL_NUMBER {
                0
            } else {
                zones.len()
            })
        };
        let drives = sizes.drives.unwrap_or(1);
        for id in 1..=nodes.checked_mul(drives).context("a zone has at most 255 drives here")? {
            let (host, drive) = ((id - 1) / drives + 1, (id - 1) % drives);
            let (primary, replication) = match &networks {
                Some(networks) => networks.node(zone, host, drive),
                None => {
                    (ports.free(loopback(1, zone, host))?, ports.free(loopback(2, zone, host))?)
                }
            };
            entry.nodes.push(NodeEntry {
                id,
                primary,
                replication,
                host: sizes.drives.map(|_| host),
            });
        }
        zones.push(entry);
    }
    Ok(ClusterSpec::of(networks, zones))
}

/// 127.role.zone.number; zones are numbered from 1.
fn loopback(role: u8, zone: u8, number: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(127, role, zone, number))
}

/// Finds free ports. Several clusters on one host share the addresses, so each starts its search at
/// a different port.
struct Ports {
    next: u16,
}

impl Ports {
    fn from_process() -> Self {
        let span = u32::from(PORT_LAST - PORT_FIRST);
        // Spreads consecutive process ids over the range.
        let offset = std::process::id().wrapping_mul(2_654_435_761) % span;
        Self { next: PORT_FIRST + u16::try_from(offset).unwrap_or(0) }
    }

    fn free(&mut self, address: IpAddr) -> anyhow::Result<SocketAddr> {
        for _ in PORT_FIRST..PORT_LAST {
            let candidate = SocketAddr::new(address, self.next);
            self.next = if self.next + 1 >= PORT_LAST { PORT_FIRST } else { self.next + 1 };
            if TcpListener::bind(candidate).is_ok() {
                return Ok(candidate);
            }
        }
        bail!("no free port on {address}")
    }
}

/// Replaces a file atomically, because other processes read it.
fn write_number(path: &Path, number: u32) -> std::io::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, number.to_string())?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("ashlar-layout-{name}-{}", std::process::id()))
    }

    #[test]
    fn a_second_run_finds_the_same_cluster() {
        let root = folder("same");
        let layout = Layout::new(&root);
        let lock = layout.lock().unwrap();
        let first = layout.open_cluster(NO_SIZES).unwrap();
        let second = layout.open_cluster(NO_SIZES).unwrap();
        assert_eq!(format!("{first:?}"), format!("{second:?}"));
        assert_eq!(first.sizes(), [3, 3, 4]);
        let b = &first.zones[1];
        assert_eq!((b.member_name(&b.members[0]), b.node_name(&b.nodes[3])), names("b-"));
        let other = Sizes { members: Some(1), ..NO_SIZES };
        assert_eq!(layout.open_cluster(other).unwrap_err().kind(), FailureKind::Conflict);
        let nodes = |text: &str| Sizes { nodes: Some(text.parse().unwrap()), ..NO_SIZES };
        assert!(layout.open_cluster(nodes("4")).is_ok());
        assert_eq!(layout.open_cluster(nodes("4,3")).unwrap_err().kind(), FailureKind::Conflict);
        drop(lock);
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn zones_may_differ_in_their_nodes() {
        let root = folder("differ");
        let layout = Layout::new(&root);
        let _lock = layout.lock().unwrap();
        let sizes = Sizes { zones: Some(2), nodes: Some("3,1".parse().unwrap()), ..NO_SIZES };
        let cluster = layout.open_cluster(sizes).unwrap();
        let nodes: Vec<usize> = cluster.zones.iter().map(|zone| zone.nodes.len()).collect();
        assert_eq!(nodes, [3, 1]);
        assert_eq!(cluster.members_and_nodes(), "3 members each and 3, 1 nodes");
        assert!(layout.open_cluster(sizes).is_ok(), "as the same command says again");
        fs::remove_dir_all(root).unwrap();
    }

    const NO_SIZES: Sizes = Sizes {
        zones: None,
        members: None,
        nodes: None,
        drives: None,
        netns: false,
        regional: false,
        cells: None,
    };

    fn names(prefix: &str) -> (String, String) {
        (format!("{prefix}member-1"), format!("{prefix}node-4"))
    }

    #[test]
    fn a_cluster_of_one_zone_keeps_its_names_whichever_version_wrote_it() {
        let root = folder("one");
        let layout = Layout::new(&root);
        let _lock = layout.lock().unwrap();
        let one = Sizes { zones: Some(1), ..NO_SIZES };
        let zone = layout.open_cluster(one).unwrap().zones.remove(0);
        assert_eq!((zone.member_name(&zone.members[0]), zone.node_name(&zone.nodes[3])), names(""));
        let old = "version = 1\nzone = \"a\"\n[[members]]\nid = 1\naddress = \"127.3.1.1:1\"\n\
                   [[nodes]]\nid = 1\nprimary = \"127.1.1.1:1\"\nreplication = \"127.2.1.1:1\"\n";
        fs::write(root.join("cluster.toml"), old).unwrap();
        let zone = layout.open_cluster(NO_SIZES).unwrap().zones.remove(0);
        assert_eq!(zone.member_name(&zone.members[0]), "member-1");
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_folder_too_deep_for_sockets_is_refused_before_anything_is_made() {
        let of_length = |bytes: usize| folder(&"d".repeat(bytes - folder("").as_os_str().len()));
        let (longest, beyond) = (of_length(82), of_length(83));
        assert_eq!(Layout::new(&beyond).lock().unwrap_err().kind(), FailureKind::Usage);
        assert!(!beyond.exists());
        drop(Layout::new(&longest).lock().unwrap());
        fs::remove_dir_all(longest).unwrap();
    }

    #[test]
    fn a_held_folder_is_refused_until_it_is_free() {
        let root = folder("held");
        let layout = Layout::new(&root);
        let lock = layout.lock().unwrap();
        assert_eq!(layout.lock().unwrap_err().kind(), FailureKind::Conflict);
        assert!(layout.is_held());
        drop(lock);
        let looking = File::open(root.join("lock")).unwrap();
        looking.lock_shared().unwrap();
        assert!(!layout.is_held());
        let (file, mut looking) = (File::open(root.join("lock")).unwrap(), Some(looking));
        assert!(take_lock(&file, || drop(looking.take())).is_ok(), "a status check holds the lock");
        assert!(looking.is_none(), "taken during a status check");
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_newer_or_damaged_cluster_file_is_refused() {
        let root = folder("newer");
        let layout = Layout::new(&root);
        let _lock = layout.lock().unwrap();
        for text in ["version = 9\nzone = \"a\"\nmembers = []\nnodes = []\n", "not toml at all ["] {
            fs::write(root.join("cluster.toml"), text).unwrap();
            assert!(layout.open_cluster(NO_SIZES).is_err());
        }
        fs::remove_dir_all(root).unwrap();
    }
}
