//! Presents the cluster to `ashlar chaos` as a region: its processes, and the files used to kill them and keep them
//! stopped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use ashlar_admin::Failure;
use ashlar_chaos::region::backends::local::{LocalBackend, ProcessFiles};
use ashlar_chaos::region::backends::{
    BackendKind, Interface, ProcessRole, RegionProcess, RunningRegion,
};
use ashlar_chaos::region::faults::FaultNetwork;
use ashlar_proto::address::Address;

use super::clocks::clock_of;
use super::disks::disk_of;
use super::layout::{ClusterSpec, Layout};
use super::networks::plug;
use super::releases::release_of;

/// State file of the runs of `ashlar chaos`, in the cluster's folder.
pub const CHAOS_FILE: &str = "chaos.jsonl";

/// The cluster in the folder `root`, running or not; `None` if there is none.
///
/// # Errors
/// If its file cannot be read.
pub fn region(root: &Path) -> Result<Option<RunningRegion>, Failure> {
    let layout = Layout::new(root);
    let read = layout.read_cluster();
    let cluster = read.map_err(|error| Failure::caused_by("read the cluster", &error))?;
    Ok(cluster.map(|cluster| region_of(&layout, &cluster)))
}

fn region_of(layout: &Layout, cluster: &ClusterSpec) -> RunningRegion {
    let processes = processes(cluster);
    let files = |process: &RegionProcess| {
        let name = process.name.clone();
        let host = cluster.host_of(&name);
        let namespace = cluster.networks.as_ref().map(|networks| networks.namespace(&host));
        let plugs = process.links.iter().filter_map(|(network, _)| {
            let namespace = cluster.networks.as_ref()?.switch();
            Some((*network, Interface { namespace, name: plug(network.name(), &host) }))
        });
        let plugs = plugs.collect();
        let (lock, pid, hold) = (layout.root().join("lock"), layout.pid(&name), layout.hold(&name));
        let (disk, clock) = (disk_of(layout, &name), clock_of(layout, &name));
        let (release, signalled) = (release_of(layout, &name), layout.signalled(&name));
        let crashes = layout.crashes(&name);
        (
            name,
            ProcessFiles {
                lock,
                pid,
                hold,
                signalled,
                crashes,
                namespace,
                plugs,
                disk,
                clock,
                release,
            },
        )
    };
    let files: BTreeMap<String, ProcessFiles> = processes.iter().map(files).collect();
    RunningRegion {
        kind: if cluster.networks.is_some() { BackendKind::Netns } else { BackendKind::Processes },
        processes,
        backend: Arc::new(LocalBackend::new(files)),
        undo: layout.root().join(CHAOS_FILE),
    }
}

fn processes(cluster: &ClusterSpec) -> Vec<RegionProcess> {
    // On loopback, no network can be cut.
    let link = |network, address: SocketAddr| {
        cluster.networks.as_ref().map(|_networks| (network, address.ip()))
    };
    let mut processes = Vec::new();
    for zone in &cluster.zones {
        processes.extend(zone.members.iter().map(|member| {
            let endpoint = Address::url(member.address);
            RegionProcess {
                name: zone.member_name(member),
                zone: zone.name.clone(),
                role: ProcessRole::Member { id: u64::from(member.id), endpoint },
                links: link(FaultNetwork::Primary, member.address).into_iter().collect(),
            }
        }));
        processes.extend(zone.nodes.iter().map(|node| {
            let primary = link(FaultNetwork::Primary, node.primary);
            let replication = link(FaultNetwork::Replication, node.replication);
            RegionProcess {
                name: zone.node_name(node),
                zone: zone.name.clone(),
                role: ProcessRole::Node(u32::from(node.id)),
                links: primary.into_iter().chain(replication).collect(),
            }
        }));
    }
    processes
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_cluster_is_a_region_whose_processes_have_the_names_of_dev_kill() {
        let folder = tempfile::tempdir().unwrap();
        assert!(region(folder.path()).unwrap().is_none());
        let text = "version = 1\nzone = \"a\"\n[[members]]\nid = 1\naddress = \"127.3.1.1:1\"\n\
                    [[nodes]]\nid = 2\nprimary = \"127.1.1.2:1\"\nreplication = \"127.2.1.2:1\"\n";
        fs::write(folder.path().join("cluster.toml"), text).unwrap();
        let region = region(folder.path()).unwrap().unwrap();
        let names: Vec<&str> = region.processes.iter().map(|p| p.name.as_str()).collect();
        assert_eq!(names, ["member-1", "node-2"]);
        assert_eq!((region.kind, region.endpoints("a").len()), (BackendKind::Processes, 1));
        assert!(region.processes.iter().all(|process| process.links.is_empty()));
        assert!(!region.is_up().unwrap());
    }
}
