//! Turns a process of the node plugin's container into an attach daemon of the host.
//!
//! When a container ends, its runtime kills all processes in its cgroups, and deletes its files. So the daemon moves to
//! cgroups of its own, and to the root folder that `root.rs` has made. It shares the host's processes and network already.

use std::convert::Infallible;
use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ashlar_admin::{Failure, FailureKind};
use ashlar_env::mounts;
use ashlar_host_base::daemons::DAEMON_ROOT_VARIABLE;
use ashlar_install::pod::MEMBER_PORT;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};

use super::root::{HOSTS, MEMBER_NAMES, ROOTS};
use crate::api::variable;
use crate::{PROGRAM, at};

/// Where the chart mounts the host's `/sys/fs/cgroup`. The container's own may show only its part of the tree.
const CGROUPS: &str = "/host-cgroups";
/// The cgroup of all attach daemons of a host, directly below the root of each hierarchy.
const DAEMONS_CGROUP: &str = "ashlar-attach";

/// Replaces this process by `ashlar ARGUMENTS`, outside the container.
///
/// # Errors
/// If the container is not privileged, or lacks a mount of the chart.
pub fn become_daemon(mut arguments: Vec<String>) -> Result<Infallible, Failure> {
    let position = |option: &str| arguments.iter().position(|word| word == option).map(|at| at + 1);
    let (attachments, endpoint) =
        (position("--state").and_then(|at| arguments.get(at)), position("--endpoint"));
    let state_dir = attachments.and_then(|folder| Path::new(folder).parent()).map(Path::to_owned);
    let state_dir = state_dir.ok_or_else(|| {
        Failure::new(FailureKind::Usage, "start an attach daemon")
            .because("its arguments lack --state")
    })?;
    if let Some(members) = endpoint.and_then(|at| arguments.get_mut(at)) {
        members.extend(MEMBER_NAMES.map(|name| format!(",{name}:{MEMBER_PORT}")));
    }
    let root = PathBuf::from(variable(DAEMON_ROOT_VARIABLE)?);
    let kubelet_dir = PathBuf::from(variable("ASHLAR_KUBELET_DIR")?);
    leave_cgroups()?;
    enter_root(&root, &state_dir, &kubelet_dir).map_err(at(&root))?;
    Err(at(PROGRAM)(Command::new(PROGRAM).args(arguments).env_remove(DAEMON_ROOT_VARIABLE).exec()))
}

fn leave_cgroups() -> Result<(), Failure> {
    // From a cgroup namespace of its own, a process may not move to a cgroup outside it.
    let namespace = "/proc/1/ns/cgroup";
    let of_host = fs::File::open(namespace).map_err(at(namespace))?;
    setns(of_host, CloneFlags::CLONE_NEWCGROUP).map_err(at(namespace))?;
    let mut hierarchies = mounts::of_process("/proc/self");
    hierarchies.retain(|mount| mount.kind.starts_with("cgroup") && mount.dir.starts_with(CGROUPS));
    if hierarchies.is_empty() {
        return Err(at(CGROUPS)(
            "the host's cgroups are not mounted there, so the daemon would end with this pod",
        ));
    }
    hierarchies
        .iter()
        .try_for_each(|hierarchy| join_cgroup(&hierarchy.dir).map_err(at(&hierarchy.dir)))
}

fn join_cgroup(hierarchy: &Path) -> io::Result<()> {
    let group = hierarchy.join(DAEMONS_CGROUP);
    fs::create_dir_all(&group)?;
    // A new cpuset of cgroup v1 takes no process until it has processors and memory.
    for name in ["cpuset.cpus", "cpuset.mems"] {
        if let Ok(all) = fs::read(hierarchy.join(name)) {
            fs::write(group.join(name), all)?;
        }
    }
    fs::write(group.join("cgroup.procs"), std::process::id().to_string())
}

/// Gives this process a mount namespace with nothing of the container in it.
///
/// The folders of the plugin and of the kubelet keep sharing their mounts with the host, which is how the driver and the
/// kubelet see the daemon's FUSE file. No other mount or unmount here may reach the host or the container.
fn enter_root(root: &Path, state_dir: &Path, kubelet_dir: &Path) -> io::Result<()> {
    let none = None::<&str>;
    let change = |path: &Path, flags| mount(none, path, none, flags, none);
    let inside = |path: &Path| root.join(path.strip_prefix("/").unwrap_or(path));
    match std::os::unix::fs::symlink(state_dir.join(HOSTS), root.join("etc/hosts")) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    change("/".as_ref(), MsFlags::MS_PRIVATE)?;
    change(ROOTS.as_ref(), MsFlags::MS_PRIVATE)?;
    mount(Some(root), root, none, MsFlags::MS_BIND, none)?;
    // Some systems mount /var with noexec, which this clears.
    change(root, MsFlags::MS_BIND | MsFlags::MS_REMOUNT)?;
    let of_kernel = ["/dev", "/proc", "/sys"].map(Path::new);
    for folder in of_kernel.into_iter().chain([state_dir, kubelet_dir]) {
        let place = inside(folder);
        fs::create_dir_all(&place)?;
        mount(Some(folder), &place, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?;
        if of_kernel.contains(&folder) {
            change(&place, MsFlags::MS_PRIVATE | MsFlags::MS_REC)?;
        }
    }
    let container = Path::new("/container");
    fs::create_dir_all(inside(container))?;
    nix::unistd::pivot_root(root, &inside(container))?;
    std::env::set_current_dir("/")?;
    change(container, MsFlags::MS_PRIVATE | MsFlags::MS_REC)?;
    Ok(umount2(container, MntFlags::MNT_DETACH)?)
}
