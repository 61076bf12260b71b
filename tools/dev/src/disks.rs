//! Per-process disks (`ashlar dev --disks`), into which `ashlar chaos` can inject faults individually.
//!
//! Each is a file system in a sparse file, and holds a node's first store or a member's folder. The usual data folder
//! is a symlink into it rather than the mount point: while the disk is unmounted, the process must not find an empty
//! folder and reinitialize it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::Context;
use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::region::backends::FaultyDisk;
use nix::unistd::geteuid;

use super::config::CAPACITY_BYTES;
use super::layout::{ClusterSpec, Layout, ZoneEntry};

/// Size of a disk: what a store needs for its capacity, plus a margin (docs/internals/disk.md).
const DISK_BYTES: u64 = CAPACITY_BYTES + CAPACITY_BYTES / 8;

/// Allocates loop devices.
const LOOP_CONTROL: &str = "/dev/loop-control";

/// Needed for a disk's write cache.
const FUSE: &str = "/dev/fuse";

/// Mounted disks; unmounted when they are dropped.
#[derive(Debug)]
pub(super) struct Disks(Vec<FaultyDisk>);

impl Disks {
    /// Resumes all disks that `ashlar chaos` has stalled. A process on a stalled disk cannot exit, even on SIGKILL.
    pub(super) fn resume(&self) {
        for disk in &self.0 {
            if let Err(error) = disk.resume() {
                tracing::warn!(target: "ashlar::dev::disks", "cannot resume a stalled disk: {error:#}");
            }
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            if let Err(error) = disk.unmount() {
                tracing::warn!(
                    target: "ashlar::dev::disks", "cannot unmount a disk; it stays mounted until the next run: {error:#}"
                );
            }
        }
    }
}

/// The disk of a process, if it has one.
pub(super) fn disk_of(layout: &Layout, process: &str) -> Option<FaultyDisk> {
    Some(place(layout, process)).filter(|disk| disk.image.exists())
}

fn place(layout: &Layout, process: &str) -> FaultyDisk {
    FaultyDisk::at(layout.disks().join(process))
}

/// Mounts the disks of all processes that have one. If `wanted`, every process gets one.
///
/// # Errors
/// If this host cannot mount them, or a process already has data but no disk of its own.
pub(super) fn mount_all(
    layout: &Layout,
    cluster: &ClusterSpec,
    wanted: bool,
) -> Result<Disks, Failure> {
    let mut disks = Disks(Vec::new());
    for (process, link) in cluster.zones.iter().flat_map(|zone| links(layout, zone)) {
        let disk = place(layout, &process);
        if !wanted && !disk.image.exists() {
            continue;
        }
        let what = format!("create a dedicated disk for {process}");
        check_host(&what)?;
        if fs::symlink_metadata(layout.root().join(&link)).is_ok_and(|there| !there.is_symlink()) {
            return Err(Failure::new(FailureKind::Conflict, what)
                .because("it was created without one, and has data")
                .try_next("run it without --disks, or use --dir for a new cluster"));
        }
        disks.0.push(disk.clone());
        let made = prepare(&disk).and_then(|()| make_link(layout, &link, &disk));
        made.map_err(|error| Failure::caused_by(what, &error))?;
    }
    Ok(disks)
}

/// The processes of a zone, each with its symlink path relative to the cluster's folder.
fn links(layout: &Layout, zone: &ZoneEntry) -> Vec<(String, PathBuf)> {
    let data = |process: &str| within(layout, &layout.data(process));
    let nodes = zone.nodes.iter().map(|node| zone.node_name(node));
    let members = zone.members.iter().map(|member| zone.member_name(member));
    let nodes = nodes.map(|node| (node.clone(), data(&node).join("store")));
    nodes.chain(members.map(|member| (member.clone(), data(&member)))).collect()
}

fn within(layout: &Layout, path: &Path) -> PathBuf {
    path.strip_prefix(layout.root()).unwrap_or(path).to_owned()
}

/// Creates the disk if necessary, and remounts it.
fn prepare(disk: &FaultyDisk) -> anyhow::Result<()> {
    let what = || format!("create {}", disk.store().display());
    fs::create_dir_all(disk.folder.parent().unwrap_or(&disk.folder)).with_context(what)?;
    disk.make(DISK_BYTES)?;
    disk.mount()?;
    fs::create_dir_all(disk.store()).with_context(what)
}

fn make_link(layout: &Layout, link: &Path, disk: &FaultyDisk) -> anyhow::Result<()> {
    let path = layout.root().join(link);
    if path.is_symlink() {
        return Ok(());
    }
    // Relative, so that the cluster's folder can be moved.
    let up: PathBuf = link.components().skip(1).map(|_| "..").collect();
    let made = fs::create_dir_all(path.parent().unwrap_or(&path))
        .and_then(|()| symlink(up.join(within(layout, &disk.store())), &path));
    made.with_context(|| format!("create {}", path.display()))
}

/// Mounts a container's disk until [`unmount_all`]. A working mount is left as is, because it may be in use.
///
/// # Errors
/// If this host cannot mount it.
pub(super) fn mount_for_container(layout: &Layout, process: &str) -> Result<FaultyDisk, Failure> {
    let (disk, what) = (place(layout, process), format!("create a dedicated disk for {process}"));
    check_host(&what)?;
    if !disk.works() || !disk.store().exists() {
        prepare(&disk).map_err(|error| Failure::caused_by(what, &error))?;
    }
    Ok(disk)
}

/// `ashlar dev unmount`: unmounts the disks of containers, and those left by a killed `dev`.
///
/// # Errors
/// If a disk cannot be unmounted; the others still are.
pub(super) fn unmount_all(layout: &Layout) -> Result<(), Failure> {
    let of_containers = FaultyDisk::all_in(&layout.of_containers().disks()).into_iter();
    let (in_use, mut all): (Vec<FaultyDisk>, Vec<FaultyDisk>) =
        of_containers.partition(FaultyDisk::is_in_a_container);
    if !layout.is_held() {
        all.extend(FaultyDisk::all_in(&layout.disks()));
    }
    let mounted = all.iter().filter(|disk| disk.is_mounted()).count();
    let outcomes: Vec<anyhow::Result<()>> = all.iter().map(FaultyDisk::unmount).collect();
    let outcome: anyhow::Result<()> = outcomes.into_iter().collect();
    outcome.map_err(|error| Failure::caused_by("unmount a disk", &error))?;
    super::print_line(&format!("unmounted {mounted} disks in {}", layout.root().display()));
    if in_use.is_empty() {
        return Ok(());
    }
    Err(Failure::new(FailureKind::Conflict, format!("unmount {} more", in_use.len()))
        .because("their containers are running")
        .try_next("`docker-compose down` first"))
}

/// Fails early if this process cannot mount disks.
fn check_host(what: &str) -> Result<(), Failure> {
    let missing = match (geteuid().is_root(), Path::new(LOOP_CONTROL).exists()) {
        (true, true) if !Path::new(FUSE).exists() => "this host has no FUSE (/dev/fuse)",
        (true, true) => return Ok(()),
        (false, _) => "mounting it requires root",
        (true, false) => "this host has no loop devices (/dev/loop-control)",
    };
    Err(Failure::new(FailureKind::Usage, what).because(missing).try_next(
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
        let wanted =
            if check_host("").is_ok() { FailureKind::Conflict } else { FailureKind::Usage };
        assert_eq!(refused.kind(), wanted);
    }
}
