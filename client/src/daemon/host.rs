//! Process settings that prevent a deadlock when the host is short of memory: the kernel frees memory by writing to the
//! volume, which needs this daemon to make progress. Best effort: without the privileges the daemon runs with the
//! defaults. See docs/internals/decisions/0020-mounts.md.

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use std::io;
use std::sync::Once;

const PR_SET_IO_FLUSHER: libc::c_int = 57;
/// Lock pages when they are touched, and not whole reservations such as thread stacks.
const MCL_ONFAULT: libc::c_int = 4;
/// Number of the capability to lock memory beyond the limit (linux/capability.h).
const CAP_IPC_LOCK: u32 = 14;
/// `oom_score_adj`: the last process to be killed, because killing it frees little memory.
const KILLED_LAST: &str = "-999";

/// Locks memory and marks the process as an I/O flusher. Threads inherit the mark.
pub fn prepare_for_writeback() {
    static ONCE: Once = Once::new();
    ONCE.call_once(ask);
}

fn ask() {
    if let Err(error) = set_io_flusher() {
        tracing::info!(%error, "cannot mark this process as an I/O flusher (CAP_SYS_RESOURCE)");
    }
    if let Err(error) = lock_memory() {
        tracing::info!(%error, "cannot lock memory");
    }
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", KILLED_LAST) {
        tracing::info!(%error, "cannot set oom_score_adj: this process may be killed when memory is short");
    }
}

fn set_io_flusher() -> io::Result<()> {
    #[allow(unsafe_code, reason = "nix does not wrap this prctl")]
    // SAFETY: this prctl takes numbers only and changes a flag of the calling thread.
    let done = unsafe { libc::prctl(PR_SET_IO_FLUSHER, 1_u64, 0_u64, 0_u64, 0_u64) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn lock_memory() -> io::Result<()> {
    let (soft, _) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
    // Under a limit, later allocations would fail, which is worse than being paged out.
    if soft != RLIM_INFINITY && !may_lock_memory(&std::fs::read_to_string("/proc/self/status")?) {
        return Err(io::Error::other(
            "RLIMIT_MEMLOCK is not unlimited, and CAP_IPC_LOCK is missing",
        ));
    }
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | MCL_ONFAULT;
    #[allow(unsafe_code, reason = "nix does not support MCL_ONFAULT")]
    // SAFETY: mlockall takes flags only; it changes no memory content.
    let done = unsafe { libc::mlockall(flags) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Whether a process with this `/proc/PID/status` may lock memory beyond the limit. Root may not in most containers,
/// and a non-root service may if its unit grants the capability.
#[must_use]
pub fn may_lock_memory(status: &str) -> bool {
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let rights = line.and_then(|line| u64::from_str_radix(line.trim(), 16).ok());
    rights.is_some_and(|rights| (rights >> CAP_IPC_LOCK) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_locked_by_right_and_not_by_user() {
        assert!(may_lock_memory("Name:\tashlar\nCapEff:\t000001ffffffffff\nCapBnd:\t0\n"));
        // An ordinary user with only this capability.
        assert!(may_lock_memory("CapEff:\t0000000000004000\n"));
        // Root in a default Docker container.
        assert!(!may_lock_memory("CapEff:\t00000000a80425fb\n") && !may_lock_memory(""));
    }
}
