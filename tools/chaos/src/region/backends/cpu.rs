//! The CPU of a running process: a quota through a cgroup (v1 or v2), or half of the cores.
//!
//! Healing gives it what its parent has, as a restart would.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::{AccessFlags, Pid, access};

use crate::region::faults::CoreHalf;

const V1_ROOT: &str = "/sys/fs/cgroup/cpu";
const V2_ROOT: &str = "/sys/fs/cgroup";

fn is_v1() -> bool {
    Path::new(V1_ROOT).join("cpu.cfs_quota_us").exists()
}

fn root() -> &'static Path {
    Path::new(if is_v1() { V1_ROOT } else { V2_ROOT })
}

fn own_group(pid: i32) -> PathBuf {
    root().join(format!("ashlar-chaos-{pid}"))
}

fn write(file: &Path, value: impl ToString) -> anyhow::Result<()> {
    fs::write(file, value.to_string()).with_context(|| format!("write {}", file.display()))
}

/// The number after a word at the beginning of a line.
fn number_in(file: &Path, word: &str) -> anyhow::Result<i32> {
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let number = text.lines().find_map(|line| line.strip_prefix(word)?.trim().parse().ok());
    number.with_context(|| format!("{} has no {word}", file.display()))
}

fn parent_of(pid: Pid) -> anyhow::Result<Pid> {
    number_in(format!("/proc/{pid}/status").as_ref(), "PPid:").map(Pid::from_raw)
}

fn group_of(pid: Pid) -> anyhow::Result<PathBuf> {
    let (all, wanted) =
        (fs::read_to_string(format!("/proc/{pid}/cgroup"))?, if is_v1() { "cpu" } else { "" });
    let mut groups = all.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    let found = groups.find(|(controllers, _)| controllers.split(',').any(|name| name == wanted));
    Ok(root().join(found.context("it has no cgroup for its CPU")?.1))
}

/// The quota for the kernel's default period of 100 ms.
pub(super) fn quota_micros(percent: u8) -> u32 {
    u32::from(percent) * 1_000
}

pub(super) fn check_quotas() -> anyhow::Result<()> {
    let enabled = fs::read_to_string(root().join("cgroup.subtree_control")).unwrap_or_default();
    ensure!(
        is_v1() || enabled.split_whitespace().any(|name| name == "cpu"),
        "{V2_ROOT} has no cpu controller"
    );
    access(root(), AccessFlags::W_OK).context("creating a cgroup requires root")
}

pub(super) fn set_quota(pid: i32, percent: u8) -> anyhow::Result<()> {
    let group = own_group(pid);
    fs::create_dir(&group).with_context(|| format!("create {}", group.display()))?;
    write(
        &group.join(if is_v1() { "cpu.cfs_quota_us" } else { "cpu.max" }),
        quota_micros(percent),
    )?;
    write(&group.join("cgroup.procs"), pid)
}

/// Whether the process has had to wait because of its quota.
pub(super) fn is_throttled(pid: Pid) -> anyhow::Result<bool> {
    Ok(number_in(&group_of(pid)?.join("cpu.stat"), "nr_throttled")? > 0)
}

pub(super) fn clear_quota(pid: i32) -> anyhow::Result<()> {
    let group = own_group(pid);
    let Ok(inside) = fs::read_to_string(group.join("cgroup.procs")) else { return Ok(()) };
    if !inside.is_empty() {
        write(&group_of(parent_of(Pid::from_raw(pid))?)?.join("cgroup.procs"), pid)?;
    }
    fs::remove_dir(&group).with_context(|| format!("delete {}", group.display()))
}

/// The cores of a process's parent, or half of them.
fn cores(pid: Pid, half: Option<CoreHalf>) -> anyhow::Result<CpuSet> {
    let mut set = sched_getaffinity(parent_of(pid)?)?;
    let Some(half) = half else { return Ok(set) };
    let all: Vec<usize> =
        (0..CpuSet::count()).filter(|core| set.is_set(*core) == Ok(true)).collect();
    ensure!(all.len() > 1, "there is only one core");
    let (lower, upper) = all.split_at(all.len().div_ceil(2));
    let others = if half == CoreHalf::Lower { upper } else { lower };
    others.iter().try_for_each(|core| set.unset(*core))?;
    Ok(set)
}

/// Confines all threads of a process to half of the cores, or ends that.
pub(crate) fn confine(pid: Pid, half: Option<CoreHalf>) -> anyhow::Result<()> {
    let set = cores(pid, half)?;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = Pid::from_raw(thread?.file_name().to_string_lossy().parse()?);
        if sched_getaffinity(thread) != Ok(set) {
            match sched_setaffinity(thread, &set) {
                // It has ended, or is a worker of io_uring, which the kernel places.
                Ok(()) | Err(Errno::ESRCH | Errno::EINVAL) => {}
                Err(error) => return Err(error).context("set the cores of a thread"),
            }
        }
    }
    Ok(())
}

pub(super) fn is_confined(pid: Pid, half: CoreHalf) -> anyhow::Result<bool> {
    Ok(sched_getaffinity(pid)? == cores(pid, Some(half))?)
}

/// Confines the calling thread, and those that it starts.
pub(crate) fn confine_this_thread(half: CoreHalf) -> anyhow::Result<()> {
    Ok(sched_setaffinity(Pid::from_raw(0), &cores(Pid::this(), Some(half))?)?)
}
