//! Separate networks for a cluster (`ashlar dev --netns`). Each process gets a network namespace,
//! as if it had its own host, connected to the primary network and, for nodes, to the replication
//! network. These networks can be cut, delayed and captured with the usual tools. With `--drives`, the nodes of a host
//! share a namespace.
//!
//! ```text
//! this host ──┐                       namespace ashlar-<tag>-switch
//!             ├── bridge primary ─────┬── a-member-1 ...
//!             │                       └── a-node-1 ...
//!             └   bridge replication ──── a-node-1 ...
//! ```
//!
//! Both bridges are in a namespace too. This host gets one interface on the primary network,
//! `ashlar-<tag>`, for clients and commands. Everything is set up with `ip` from iproute2.
//! Leftovers of a killed run are removed first.

use std::fmt::Write as _;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use ashlar_admin::{Failure, FailureKind};
use ashlar_env::rng::{Rng, SeededRng};
use serde::{Deserialize, Serialize};

use super::layout::ClusterSpec;

/// Candidates for N in the address ranges 10.N.0.0/16 and 10.N+1.0.0/16.
const RANGES: std::ops::Range<u8> = 64..128;

/// Prefix length of the ranges.
const PREFIX_BITS: u8 = 16;

/// Port of the first process at each address.
pub(super) const PORT: u16 = 7_000;

/// The networks of a cluster; fixed when the cluster is created.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DevNetworks {
    /// Distinguishes the namespaces of several clusters on one host.
    tag: String,
    /// The primary network is 10.N.0.0/16, the replication network 10.N+1.0.0/16.
    range: u8,
}

/// Removes the networks on drop. Any process still running then loses its network.
#[derive(Debug)]
pub(crate) struct NetworkGuard<'a> {
    networks: &'a DevNetworks,
    _tag: UnixDatagram,
}

impl Drop for NetworkGuard<'_> {
    fn drop(&mut self) {
        self.networks.remove();
    }
}

impl DevNetworks {
    /// Chooses ranges that this host does not use.
    ///
    /// # Errors
    /// If there is no free range.
    pub(crate) fn choose() -> anyhow::Result<Self> {
        let pid = std::process::id();
        let pairs = RANGES.len() / 2;
        let first = usize::try_from(pid)? % pairs;
        let ranges = RANGES.step_by(2).cycle().skip(first).take(pairs);
        let mut free = ranges.into_iter().filter(|range| !is_used(*range) && !is_used(*range + 1));
        let claimed = free.find_map(|range| Some((range, claim(&format!("range-{range}"))?)));
        let (range, claim) = claimed.context("this host already uses all of 10.64.0.0/10")?;
        // Kept until this process ends: the range shows as used only once the networks exist.
        std::mem::forget(claim);
        Ok(Self { tag: format!("{:08x}", SeededRng::system().below(1 << 32)), range })
    }

    /// Address of a member.
    pub(crate) fn member(&self, zone: u8, id: u8) -> SocketAddr {
        address(self.range, 100 + zone, id)
    }

    /// Addresses of a node on the primary and the replication network.
    pub(crate) fn node(&self, zone: u8, host: u8, drive: u8) -> (SocketAddr, SocketAddr) {
        let on = |range| (ip(range, zone, host), PORT + u16::from(drive)).into();
        (on(self.range), on(self.range + 1))
    }

    /// Name of the namespace of a process.
    pub(crate) fn namespace(&self, process: &str) -> String {
        format!("ashlar-{}-{process}", self.tag)
    }

    /// Name of the switch namespace, where all veth pairs terminate.
    pub(crate) fn switch(&self) -> String {
        self.namespace("switch")
    }

    /// Name of this host's interface on the primary network.
    fn own_interface(&self) -> String {
        format!("ashlar-{}", self.tag)
    }

    /// Creates all namespaces, bridges and interfaces.
    ///
    /// # Errors
    /// If `ip` is missing or fails, or another cluster uses the same addresses. Nothing is left then.
    pub(crate) fn create(&self, cluster: &ClusterSpec) -> Result<NetworkGuard<'_>, Failure> {
        let what = "create the cluster's networks";
        let Some(tag) = claim(&self.tag) else {
            return Err(Failure::new(FailureKind::Conflict, what)
                .because("a cluster with the same networks is running: one folder is a copy of the other")
                .try_next("stop the other cluster, or use --dir for a new one"));
        };
        self.remove();
        let own = IpAddr::V4(ip(self.range, 0, 1));
        // Two clusters can pick the same range if each was created while the other was stopped. Commands for one would
        // reach the other.
        if source_address_for(own) == Some(own) {
            return Err(Failure::new(FailureKind::Conflict, what)
                .because(format!("another cluster or network already uses {own} on this host"))
                .try_next("stop the other cluster, or use --dir for a new one"));
        }
        let created = NetworkGuard { networks: self, _tag: tag };
        self.create_all(cluster).map_err(|error| {
            Failure::caused_by(what, &error).try_next(
                "run it as root with iproute2 installed, or without --netns to use loopback",
            )
        })?;
        Ok(created)
    }

    fn create_all(&self, cluster: &ClusterSpec) -> anyhow::Result<()> {
        let switch = self.switch();
        let own = self.own_interface();
        let mut made = format!("netns add {switch}\n");
        // Commands for the switch's namespace, and for the namespace of each process.
        let mut plugged = String::from("link set lo up\n");
        for network in ["primary", "replication"] {
            writeln!(plugged, "link add {network} type bridge\nlink set {network} up")?;
        }
        writeln!(made, "link add {own} type veth peer name host netns {switch}")?;
        writeln!(
            made,
            "addr add {} dev {own}",
            self.with_prefix(IpAddr::V4(ip(self.range, 0, 1)))
        )?;
        writeln!(made, "link set {own} up")?;
        writeln!(plugged, "link set host master primary up")?;
        let mut inside = Vec::new();
        for (process, cables) in processes(cluster) {
            let namespace = self.namespace(&process);
            writeln!(made, "netns add {namespace}")?;
            let mut own = String::from("link set lo up\n");
            for (network, address) in cables {
                let plug = plug(network, &process);
                writeln!(
                    made,
                    "link add {network} netns {namespace} type veth peer name {plug} netns {switch}"
                )?;
                writeln!(plugged, "link set {plug} master {network} up")?;
                let address = self.with_prefix(address.ip());
                writeln!(own, "addr add {address} dev {network}\nlink set {network} up")?;
            }
            inside.push((namespace, own));
        }
        batch(&[], &made)?;
        batch(&["-n", &switch], &plugged)?;
        inside.iter().try_for_each(|(namespace, text)| batch(&["-n", namespace], text))
    }

    fn with_prefix(&self, address: IpAddr) -> String {
        format!("{address}/{PREFIX_BITS}")
    }

    /// Removes what a killed cluster has left, unless a running one has the same networks.
    pub(super) fn remove_leftovers(&self) {
        if let Some(_tag) = claim(&self.tag) {
            self.remove();
        }
    }

    /// Removes everything that exists.
    fn remove(&self) {
        let mine = format!("ashlar-{}-", self.tag);
        let Ok(entries) = std::fs::read_dir("/run/netns") else { return };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(&mine)
                && let Err(error) = ip_command(&["netns", "del", &name], None)
            {
                tracing::warn!(target: "ashlar::dev::networks", %name, "cannot delete a network namespace: {error:#}");
            }
        }
        // It is deleted together with the switch, unless the switch was never created.
        drop(ip_command(&["link", "del", &self.own_interface()], None));
    }
}

/// Claims a name on this host until the result is dropped; `None` if it is taken. An abstract socket leaves no file.
fn claim(name: &str) -> Option<UnixDatagram> {
    let address = net::SocketAddr::from_abstract_name(format!("ashlar-networks-{name}")).ok()?;
    UnixDatagram::bind_addr(&address).ok()
}

/// Name of the switch-side interface that connects a process to a network.
pub(crate) fn plug(network: &str, process: &str) -> String {
    // Interface names have at most 15 characters.
    format!("{}-{process}", network.get(..1).unwrap_or_default())
}

/// All processes and hosts that get a namespace, with their addresses by network.
fn processes(
    cluster: &ClusterSpec,
) -> impl Iterator<Item = (String, Vec<(&'static str, SocketAddr)>)> + '_ {
    cluster.zones.iter().flat_map(|zone| {
        let members = zone
            .members
            .iter()
            .map(|member| (zone.member_name(member), vec![("primary", member.address)]));
        let nodes = zone.hosts().filter_map(<[_]>::first).map(|node| {
            let cables = vec![("primary", node.primary), ("replication", node.replication)];
            (zone.host_name(node), cables)
        });
        members.chain(nodes)
    })
}

fn ip(range: u8, third: u8, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, range, third, last)
}

fn address(range: u8, third: u8, last: u8) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(ip(range, third, last)), PORT)
}

/// Whether this host already uses the range: the local address of its route differs from the one
/// for an unused address.
fn is_used(range: u8) -> bool {
    source_address_for(ip(range, 0, 1).into())
        != source_address_for(Ipv4Addr::new(192, 0, 2, 1).into())
}

/// The source address of the route to `address`; equal to `address` if that is local.
fn source_address_for(address: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    // This sends nothing; it only looks up the route.
    socket.connect((address, 9)).ok()?;
    socket.local_addr().ok().map(|own| own.ip())
}

/// Runs several lines of `ip` in one process.
fn batch(options: &[&str], lines: &str) -> anyhow::Result<()> {
    ip_command(&[options, &["-batch", "-"]].concat(), Some(lines))
}

fn ip_command(arguments: &[&str], input: Option<&str>) -> anyhow::Result<()> {
    let mut child = Command::new("ip")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        // Ctrl-C in the terminal must reach only this process, which needs `ip` to remove the networks.
        .process_group(0)
        .spawn()
        .context("run `ip`")?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.unwrap_or_default().as_bytes()).context("write to `ip`")?;
    }
    let output = child.wait_with_output().context("wait for `ip`")?;
    if !output.status.success() {
        bail!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Fails early if this process cannot create namespaces.
///
/// # Errors
/// If this process does not run as root.
pub(crate) fn check_rights() -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(Failure::new(FailureKind::Usage, "create networks for the cluster")
        .because("creating network namespaces requires root")
        .try_next("run it as root, or without --netns to use loopback"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_that_are_created_at_once_share_neither_addresses_nor_names() {
        let [first, second] = [(); 2].map(|()| DevNetworks::choose().unwrap());
        assert!(first.range != second.range && first.tag != second.tag, "{first:?}, {second:?}");
        assert!(first.own_interface().len() <= 15, "the longest name of an interface");
    }
}
