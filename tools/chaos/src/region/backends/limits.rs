//! Resource limits on a running process: no more file descriptors, or no more memory.
//!
//! The soft limit is set to the current usage. The process keeps what it has and can reuse what it frees; the kernel
//! rejects anything more (EMFILE, ENOMEM).

use std::collections::BTreeSet;
use std::fs;

use anyhow::Context;
use nix::unistd::Pid;

use super::command;
use crate::region::faults::Resource;

/// Slack for memory that a process may have just freed and needs again for its next requests.
const MEMORY_LEFT_BYTES: u64 = 1 << 20;

/// The soft limit of a process; `None` if it has none.
pub(super) fn soft(pid: Pid, resource: Resource) -> anyhow::Result<Option<u64>> {
    soft_in(&read(pid, "limits")?, resource)
}

/// Whether a process is at its limit, or has exited because of it. Tightens the limit again if the process has freed
/// some. `find` returns its pid while it runs.
pub(super) fn is_short_of(
    find: impl Fn() -> anyhow::Result<Option<Pid>>,
    resource: Resource,
) -> anyhow::Result<bool> {
    let Some(pid) = find()? else { return Ok(true) };
    let reached = match is_reached(pid, resource) {
        Ok(false) => tighten(pid, resource).map(|()| false),
        reached => reached,
    };
    if find()? == Some(pid) { reached } else { Ok(true) }
}

/// Restores the previous limit. A restarted process already has its own.
pub(super) fn restore(
    find: impl Fn() -> anyhow::Result<Option<Pid>>,
    resource: Resource,
    soft: Option<u64>,
) -> anyhow::Result<()> {
    let Some(pid) = find()? else { return Ok(()) };
    let set = set(pid, resource, soft);
    if find()? == Some(pid) { set } else { Ok(()) }
}

/// Sets the soft limit; the hard one stays.
fn set(pid: Pid, resource: Resource, soft: Option<u64>) -> anyhow::Result<()> {
    let name = match resource {
        Resource::Descriptors => "nofile",
        Resource::Memory => "data",
    };
    let soft = soft.map_or_else(|| "unlimited".to_owned(), |soft| soft.to_string());
    let (pid, limit) = (format!("--pid={pid}"), format!("--{name}={soft}:"));
    command::run(&["prlimit", &pid, &limit], "").map(drop)
}

/// Limits a process to its current usage.
pub(super) fn tighten(pid: Pid, resource: Resource) -> anyhow::Result<()> {
    set(pid, resource, Some(used(pid, resource)?))
}

/// Whether a process is at its limit.
fn is_reached(pid: Pid, resource: Resource) -> anyhow::Result<bool> {
    let left = match resource {
        Resource::Descriptors => 0,
        Resource::Memory => MEMORY_LEFT_BYTES,
    };
    let enough = used(pid, resource)?.saturating_add(left);
    Ok(soft(pid, resource)?.is_some_and(|soft| soft <= enough))
}

/// Usage as the limit counts it: the number of the next descriptor, or bytes of memory.
fn used(pid: Pid, resource: Resource) -> anyhow::Result<u64> {
    match resource {
        Resource::Descriptors => {
            let path = format!("/proc/{pid}/fd");
            let open = fs::read_dir(&path).with_context(|| format!("read {path}"))?;
            let number = |name: &str| name.parse().ok();
            let open: BTreeSet<u64> =
                open.filter_map(|entry| number(entry.ok()?.file_name().to_str()?)).collect();
            (0..).find(|number| !open.contains(number)).context("it has no free descriptor number")
        }
        Resource::Memory => {
            memory_in(&read(pid, "status")?).context("the kernel reports no VmData")
        }
    }
}

fn read(pid: Pid, name: &str) -> anyhow::Result<String> {
    let path = format!("/proc/{pid}/{name}");
    fs::read_to_string(&path).with_context(|| format!("read {path}"))
}

/// The soft limit in the text of `/proc/PID/limits`.
fn soft_in(limits: &str, resource: Resource) -> anyhow::Result<Option<u64>> {
    let name = match resource {
        Resource::Descriptors => "Max open files",
        Resource::Memory => "Max data size",
    };
    let columns = limits.lines().find_map(|line| line.strip_prefix(name));
    let columns = columns.with_context(|| format!("the kernel reports no `{name}`"))?;
    match columns.split_whitespace().next().unwrap_or_default() {
        "unlimited" => Ok(None),
        soft => soft.parse().map(Some).with_context(|| format!("parse the limit `{soft}`")),
    }
}

/// The bytes in the text of `/proc/PID/status` that count as data: heap, thread stacks and so on.
fn memory_in(status: &str) -> Option<u64> {
    let data = status.lines().find_map(|line| line.strip_prefix("VmData:"))?;
    data.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_from_what_the_kernel_says() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units\n\
                      Max data size             unlimited            unlimited            bytes\n\
                      Max open files            1024                 524288               files\n";
        assert_eq!(soft_in(limits, Resource::Memory).unwrap(), None);
        assert_eq!(soft_in(limits, Resource::Descriptors).unwrap(), Some(1_024));
        assert!(soft_in("", Resource::Memory).is_err());
        assert_eq!(memory_in("VmSize:\t    3896 kB\nVmData:\t     428 kB\n"), Some(428 << 10));
        assert_eq!(memory_in("State:\tZ (zombie)\n"), None);
    }
}
