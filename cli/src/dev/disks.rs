//! Disks of the nodes' own (`ashlar dev --disks`), which `ashlar chaos` can hurt one by one.
//!
//! Each is a file system in a sparse file, for the first store of a node. The store's usual folder
//! is a link into it, not the place where it is mounted: while the disk is away, the node must not
//! find an empty folder, in which it would make a new store.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Context;
use ashlar_chaos::backends::Disk;
use nix::unistd::geteuid;

use super::config::CAPACITY_BYTES;
use super::layout::{Cluster, Layout};
use crate::failure::{Failure, Kind};

/// Size of a disk: what a store needs for its capacity, and some more (docs/disk.md).
const DISK_BYTES: u64 = CAPACITY_BYTES + CAPACITY_BYTES / 8;

/// Allocates loop devices.
const LOOP_CONTROL: &str = "/dev/loop-control";

/// Leads to the write cache of a disk.
const FUSE: &str = "/dev/fuse";

/// Mounted disks; unmounted when they are dropped.
#[derive(Debug)]
pub(super) struct Disks(Vec<Disk>);

impl Disks {
    /// Lets every disk go on that `ashlar chaos` has stalled. Until then its node cannot end, not
    /// even by SIGKILL.
    pub(super) fn resume(&self) {
        for disk in &self.0 {
            if let Err(error) = disk.resume() {
                tracing::warn!("cannot resume a stalled disk: {error:#}");
            }
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            if let Err(error) = disk.unmount() {
                tracing::warn!("a disk stays mounted until the next run: {error:#}");
            }
        }
    }
}

/// The disk of a process, if it has one.
pub(super) fn disk_of(layout: &Layout, process: &str) -> Option<Disk> {
    Some(place(layout, process)).filter(|disk| disk.image.exists())
}

fn place(layout: &Layout, process: &str) -> Disk {
    let folder = layout.root().join("disks").join(process);
    let program = std::env::current_exe().unwrap_or_else(|_| "ashlar".into());
    let server = vec![program.display().to_string(), "chaos".to_owned(), "disk".to_owned()];
    Disk { image: folder.with_extension("img"), folder, server }
}

/// Mounts the disks of all nodes that have one. `wanted`: every node gets one.
///
/// # Errors
/// If this host cannot mount them, or a node has a store without a disk of its own.
pub(super) fn mount_all(
    layout: &Layout,
    cluster: &Cluster,
    wanted: bool,
) -> Result<Disks, Failure> {
    let nodes =
        cluster.zones.iter().flat_map(|zone| zone.nodes.iter().map(|node| zone.node_name(node)));
    let mut disks = Disks(Vec::new());
    for node in nodes {
        let disk = place(layout, &node);
        if !wanted && !disk.image.exists() {
            continue;
        }
        let what = format!("give {node} a disk of its own");
        check_host(&what)?;
        let store = layout.data(&node).join("store");
        if fs::symlink_metadata(&store).is_ok_and(|there| !there.is_symlink()) {
            return Err(Failure::new(Kind::Conflict, what)
                .because("the cluster was created without disks, and has stores")
                .try_next("run it without --disks, or use --dir for a new cluster"));
        }
        disks.0.push(disk.clone());
        prepare(&disk, &node, &store).map_err(|error| Failure::caused_by(what, &error))?;
    }
    Ok(disks)
}

fn prepare(disk: &Disk, node: &str, store: &Path) -> anyhow::Result<()> {
    let what = || format!("create {}", store.display());
    for folder in [disk.folder.parent(), store.parent()].into_iter().flatten() {
        fs::create_dir_all(folder).with_context(what)?;
    }
    disk.make(DISK_BYTES)?;
    disk.mount()?;
    fs::create_dir_all(disk.folder.join("store")).with_context(what)?;
    if store.is_symlink() {
        return Ok(());
    }
    // Relative, so that the cluster's folder can be moved.
    symlink(Path::new("../../disks").join(node).join("store"), store).with_context(what)
}

/// Refuses early if this process cannot mount disks.
fn check_host(what: &str) -> Result<(), Failure> {
    let missing = match (geteuid().is_root(), Path::new(LOOP_CONTROL).exists()) {
        (true, true) if !Path::new(FUSE).exists() => "this host has no FUSE (/dev/fuse)",
        (true, true) => return Ok(()),
        (false, _) => "mounting it requires root",
        (true, false) => "this host has no loop devices (/dev/loop-control)",
    };
    Err(Failure::new(Kind::Usage, what).because(missing).try_next(
        "run it as root on a host with loop devices and FUSE, or use --dir for a new cluster",
    ))
}

#[cfg(test)]
mod tests {
    use super::super::tests::smallest_cluster;
    use super::*;

    #[test]
    fn a_cluster_whose_stores_have_no_disks_keeps_them_and_gets_none() {
        let folder = tempfile::tempdir().unwrap();
        let (layout, _lock, cluster) = smallest_cluster(folder.path());
        fs::create_dir_all(layout.data("node-1").join("store")).unwrap();
        assert!(mount_all(&layout, &cluster, false).unwrap().0.is_empty());
        assert!(disk_of(&layout, "node-1").is_none());
        let refused = mount_all(&layout, &cluster, true).unwrap_err();
        let wanted = if check_host("").is_ok() { Kind::Conflict } else { Kind::Usage };
        assert_eq!(refused.kind(), wanted);
    }
}
