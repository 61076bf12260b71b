//! The cluster as a region for `ashlar chaos`: its processes, and the files through which they are
//! held and killed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use ashlar_chaos::backends::local::{Local, Supervised};
use ashlar_chaos::backends::{Interface, Kind, Process, Region, Role};
use ashlar_chaos::faults::Network;

use super::clocks::clock_of;
use super::disks::disk_of;
use super::layout::{Cluster, Layout};
use super::networks::plug;
use super::releases::release_of;
use crate::failure::Failure;

/// State file of the runs of `ashlar chaos`, in the cluster's folder.
pub(crate) const CHAOS_FILE: &str = "chaos.jsonl";

/// The cluster in the folder `root`, running or not; `None` if there is none.
///
/// # Errors
/// If its file cannot be read.
pub(crate) fn region(root: &Path) -> Result<Option<Region>, Failure> {
    let layout = Layout::new(root);
    let read = layout.read_cluster();
    let cluster = read.map_err(|error| Failure::caused_by("read the cluster", &error))?;
    Ok(cluster.map(|cluster| region_of(&layout, &cluster)))
}

fn region_of(layout: &Layout, cluster: &Cluster) -> Region {
    let processes = processes(cluster);
    let files = |process: &Process| {
        let name = process.name.clone();
        let namespace = cluster.networks.as_ref().map(|networks| networks.namespace(&name));
        let plugs = process.links.iter().filter_map(|(network, _)| {
            let namespace = cluster.networks.as_ref()?.switch();
            Some((*network, Interface { namespace, name: plug(network.name(), &name) }))
        });
        let plugs = plugs.collect();
        let (lock, pid, hold) = (layout.root().join("lock"), layout.pid(&name), layout.hold(&name));
        let (disk, clock) = (disk_of(layout, &name), clock_of(layout, &name));
        let (release, signalled) = (release_of(layout, &name), layout.signalled(&name));
        (name, Supervised { lock, pid, hold, signalled, namespace, plugs, disk, clock, release })
    };
    let files: BTreeMap<String, Supervised> = processes.iter().map(files).collect();
    Region {
        kind: if cluster.networks.is_some() { Kind::Netns } else { Kind::Processes },
        processes,
        backend: Arc::new(Local::new(files)),
        undo: layout.root().join(CHAOS_FILE),
    }
}

fn processes(cluster: &Cluster) -> Vec<Process> {
    // On loopback, no network can be cut.
    let link = |network, address: SocketAddr| {
        cluster.networks.as_ref().map(|_networks| (network, address.ip()))
    };
    let mut processes = Vec::new();
    for zone in &cluster.zones {
        processes.extend(zone.members.iter().map(|member| {
            let endpoint = format!("http://{}", member.address);
            Process {
                name: zone.member_name(member),
                zone: zone.name.clone(),
                role: Role::Member { id: u64::from(member.id), endpoint },
                links: link(Network::Primary, member.address).into_iter().collect(),
            }
        }));
        processes.extend(zone.nodes.iter().map(|node| {
            let primary = link(Network::Primary, node.primary);
            let replication = link(Network::Replication, node.replication);
            Process {
                name: zone.node_name(node),
                zone: zone.name.clone(),
                role: Role::Node(u32::from(node.id)),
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
        assert_eq!((region.kind, region.endpoints("a").len()), (Kind::Processes, 1));
        assert!(region.processes.iter().all(|process| process.links.is_empty()));
        assert!(!region.is_up().unwrap());
    }
}
