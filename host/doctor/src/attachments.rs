//! Checks of volumes attached to this host: whether their daemons run and make progress.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use ashlar_client::daemon::{self, DaemonError, DaemonStatus};
use ashlar_controlplane::health::stuck;
use ashlar_controlplane::health::words::counted;
use ashlar_host_base::daemons::{dead_mount, is_starting, unserved};
use ashlar_host_base::describe::right;

use super::{CheckOutcome, DoctorCheck};

/// Response timeout for a daemon that is starting or restarting.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// Polling interval during that wait.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// A zone that knows of a waiting request has reported it long before.
const UNHEARD_AFTER_MILLIS: u64 = 30_000;
/// Folder of the memory controller of cgroup v1.
const MEMORY_GROUPS: &str = "/sys/fs/cgroup/memory";
/// A cgroup v1 without a limit reports one above this size.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// Runs all checks of attachments.
pub(super) fn checks(root: &Path) -> Vec<DoctorCheck> {
    let kept = daemon::list(root);
    if kept.is_empty() {
        return vec![DoctorCheck::skipped("ATTACHED_DAEMON", "host", "no volume is attached here")];
    }
    let mut checks = Vec::new();
    for (folder, volume, name) in kept {
        let name = if name.is_empty() { volume } else { name };
        let about = format!("volume {name}");
        let dead = dead_mount(&folder, &name);
        match status_of(&folder) {
            Ok(status) => {
                let of_process = |name| fs::read_to_string(format!("/proc/{}/{name}", status.pid));
                checks.extend(of_daemon(
                    &about,
                    &status,
                    &of_process("status").unwrap_or_default(),
                ));
                checks.push(flusher(&about, &of_process("stat").unwrap_or_default()));
                checks.push(limited(&about, &of_process("cgroup").unwrap_or_default(), |file| {
                    fs::read_to_string(Path::new(MEMORY_GROUPS).join(file)).ok()
                }));
            }
            Err(error) => checks.push(DoctorCheck::failure(
                "ATTACHED_DAEMON",
                &about,
                unserved(&folder, &error),
                // A new daemon alone would leave the mount unusable.
                dead.as_ref().map_or_else(
                    || {
                        format!(
                            "run `ashlar attach {name}` to restart it, or `ashlar detach {name}`"
                        )
                    },
                    |(_, remedy)| remedy.clone(),
                ),
            )),
        }
        checks.extend(dead.map(|dead| lost_mount(&about, dead)));
    }
    checks
}

fn lost_mount(about: &str, (found, remedy): (String, String)) -> DoctorCheck {
    DoctorCheck::failure("ATTACHED_MOUNT", about, found, remedy)
}

/// Warns of the volumes below `root` whose requests all fail, or have waited for long. A zone hears nothing of an attachment
/// that has ended, or whose volume it does not know.
pub(super) fn unusable_volumes(root: &Path) -> Vec<DoctorCheck> {
    let check = |(folder, volume, name): (PathBuf, String, String)| {
        let name = if name.is_empty() { volume } else { name };
        let about = format!("volume {name}");
        let dead = dead_mount(&folder, &name).map(|dead| lost_mount(&about, dead));
        let failed = dead.or_else(|| {
            let (status, _) = daemon::figures(&folder).ok()?;
            let has_waited = status.waiting_millis >= UNHEARD_AFTER_MILLIS;
            let checks =
                [Some(fenced(&about, &status)), has_waited.then(|| stuck(&about, &status))];
            checks.into_iter().flatten().find(|it| it.outcome == CheckOutcome::Failure)
        })?;
        Some(DoctorCheck { outcome: CheckOutcome::Warning, ..failed })
    };
    daemon::list(root).into_iter().filter_map(check).collect()
}

/// The status of the daemon in `folder`, or why it does not respond.
fn status_of(folder: &Path) -> Result<DaemonStatus, DaemonError> {
    let until = Instant::now() + ANSWERS_WITHIN;
    loop {
        match daemon::status(folder) {
            Err(_) if Instant::now() < until && is_starting(folder) => {
                // Poll: there is no notification when the restarted daemon is ready.
                thread::sleep(POLL_EVERY);
            }
            answer => return answer,
        }
    }
}

fn of_daemon(about: &str, status: &DaemonStatus, memory: &str) -> Vec<DoctorCheck> {
    vec![
        DoctorCheck::ok("ATTACHED_DAEMON", about, format!("served by process {}", status.pid)),
        fenced(about, status),
        connected(about, status),
        stuck(about, status),
        held(about, status),
        locked(about, memory),
    ]
}

/// Which process keeps its FUSE connection if the daemon dies.
fn held(about: &str, status: &DaemonStatus) -> DoctorCheck {
    let code = "ATTACHED_HOLDER";
    match (&status.fuse_file, status.held_by) {
        (None, _) => DoctorCheck::skipped(code, about, "attached without a FUSE file"),
        (Some(_), Some(by)) if by.after_crash => DoctorCheck::ok(
            code,
            about,
            format!("process {} holds the FUSE connection open if the daemon dies", by.pid),
        ),
        (Some(_), Some(_)) => DoctorCheck::warning(
            code,
            about,
            "mounts survive an upgrade of the daemon, but not a crash",
            "use Linux 6.9 or newer, which resends lost requests",
        ),
        (Some(_), None) => DoctorCheck::warning(
            code,
            about,
            "no process holds the FUSE connection open: mounts are lost if the daemon exits",
            "see the daemon's log for the reason; then detach and attach again",
        ),
    }
}

fn fenced(about: &str, status: &DaemonStatus) -> DoctorCheck {
    let code = "ATTACHED_RIGHT";
    match &status.fenced {
        None => DoctorCheck::ok(code, about, right(status)),
        Some(why) => DoctorCheck::failure(
            code,
            about,
            format!("the attachment was fenced: {why}"),
            "unmount and detach it on this host; unless the volume was deleted, attach it again where you need it",
        ),
    }
}

fn connected(about: &str, status: &DaemonStatus) -> DoctorCheck {
    let code = "ATTACHED_CONNECTIONS";
    if status.nodes_down.is_empty() {
        let found = format!("connected to {}", counted(status.nodes_up.len(), "node", "nodes"));
        return DoctorCheck::ok(code, about, found);
    }
    let down: Vec<String> = status.nodes_down.iter().map(|node| format!("node-{node}")).collect();
    let remedy = "start the nodes, or restore access to the primary network";
    DoctorCheck::warning(code, about, format!("no connection to {}", down.join(", ")), remedy)
}

/// A failover blocks requests for about a second and needs no action.
fn stuck(about: &str, status: &DaemonStatus) -> DoctorCheck {
    let code = "ATTACHED_STUCK";
    let requests = counted(status.requests, "request in progress", "requests in progress");
    if status.stuck_chunks.is_empty() || status.waiting_millis < stuck::AFTER_MILLIS {
        return DoctorCheck::ok(code, about, requests);
    }
    let chunks = status.stuck_chunks.iter().map(|chunk| format!("chunk {chunk}"));
    let chunks = chunks.collect::<Vec<_>>().join(", ");
    let found = format!("{requests}; no primary found for {chunks}");
    let remedy = "run `ashlar status` to see what the chunks are waiting for";
    DoctorCheck::failure(code, about, found, remedy)
}

/// Parses `VmLck:     12 kB` in the daemon's `/proc/PID/status`.
fn locked(about: &str, memory: &str) -> DoctorCheck {
    let code = "ATTACHED_MEMORY_LOCKED";
    let line = memory.lines().find_map(|line| line.strip_prefix("VmLck:"));
    let Some(kibibytes) = line.and_then(|line| line.trim().strip_suffix(" kB")) else {
        return DoctorCheck::skipped(code, about, "cannot read the status of the process");
    };
    if kibibytes.trim() != "0" {
        return DoctorCheck::ok(code, about, format!("{kibibytes} KiB are locked"));
    }
    DoctorCheck::warning(
        code,
        about,
        "its memory is not locked: the host can deadlock when it runs out of memory",
        "run it with ulimit -l unlimited (LimitMEMLOCK=infinity), then detach and attach",
    )
}

/// Parses the ninth field of the daemon's `/proc/PID/stat`: its flags.
fn flusher(about: &str, stat: &str) -> DoctorCheck {
    /// Linux's `PF_MEMALLOC_NOIO`, which `PR_SET_IO_FLUSHER` sets.
    const NEVER_WAITS_FOR_IO: u64 = 0x0008_0000;
    let code = "ATTACHED_IO_FLUSHER";
    // The second field is a name in parentheses, which may contain any character.
    let flags = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(6));
    match flags.and_then(|flags| flags.parse::<u64>().ok()) {
        None => DoctorCheck::skipped(code, about, "cannot read the status of the process"),
        Some(flags) if flags & NEVER_WAITS_FOR_IO != 0 => {
            DoctorCheck::ok(code, about, "it is marked as an I/O flusher")
        }
        Some(_) => DoctorCheck::warning(
            code,
            about,
            "it is not marked as an I/O flusher: it can deadlock with its own writes when memory \
             runs out",
            "give it CAP_SYS_RESOURCE, or do not run it under a memory limit shared with programs \
             that use the mount",
        ),
    }
}

/// Whether programs that share the daemon's memory limit can exhaust it with dirty pages that only the daemon can write
/// back; the daemon then cannot even open a connection. cgroup v2 throttles such programs earlier. `groups` are the
/// process's cgroups; `read` returns a file of a cgroup v1 memory group.
fn limited(about: &str, groups: &str, read: impl Fn(&Path) -> Option<String>) -> DoctorCheck {
    let code = "ATTACHED_MEMORY_LIMIT";
    let group = groups.lines().find_map(|line| line.split_once(":memory:")).map(|(_, path)| path);
    let Some(group) = group else {
        return DoctorCheck::ok(
            code,
            about,
            "cgroup v2 throttles writers under the same memory limit",
        );
    };
    // In a container the path is that of the host, and the container's own group is the root.
    let folders = [group.trim_start_matches('/'), ""];
    let stated = folders.iter().find_map(|folder| read(&Path::new(folder).join("memory.stat")));
    let limit = stated.as_deref().and_then(|text| {
        text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?.parse().ok()
    });
    match limit {
        None => DoctorCheck::skipped(code, about, "its memory limit cannot be read"),
        Some(UNLIMITED_BYTES..) => DoctorCheck::ok(code, about, "it has no memory limit"),
        Some(limit) => DoctorCheck::warning(
            code,
            about,
            format!(
                "programs under the same memory limit ({} MiB) can use it up with dirty pages and \
                 deadlock with the daemon",
                limit >> 20
            ),
            "boot with cgroup v2, or do not run it under a memory limit shared with programs that \
             use the mount",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::CheckOutcome::{Failure, Ok as Fine, Skipped, Warning};
    use super::*;
    use ashlar_client::daemon::HeldBy;

    fn well() -> DaemonStatus {
        DaemonStatus {
            generation: 3,
            pid: 7,
            nodes_up: vec![1, 2],
            fuse_file: Some("/f".into()),
            held_by: Some(HeldBy { pid: 8, after_crash: true }),
            ..DaemonStatus::default()
        }
    }

    #[test]
    fn a_daemon_that_gets_on_is_fine() {
        for check in of_daemon("volume v", &well(), "VmLck:\t    128 kB\n") {
            assert_eq!(check.outcome(), Fine, "{check:?}");
        }
    }

    #[test]
    fn each_trouble_of_a_daemon_is_found() {
        let trouble = DaemonStatus {
            nodes_down: vec![3],
            stuck_chunks: vec![0],
            waiting_millis: 2_000,
            fenced: Some("attached elsewhere".to_owned()),
            ..well()
        };
        assert_eq!(fenced("v", &trouble).outcome(), Failure);
        assert_eq!(connected("v", &trouble).outcome(), Warning);
        assert_eq!(stuck("v", &trouble).outcome(), Failure);
        let failing_over = DaemonStatus { waiting_millis: 1_999, ..trouble.clone() };
        assert_eq!(stuck("v", &failing_over).outcome(), Fine);
        assert_eq!(held("v", &DaemonStatus { held_by: None, ..well() }).outcome(), Warning);
        assert_eq!(locked("v", "VmLck:\t       0 kB\n").outcome(), Warning);
        assert_eq!(locked("v", "").outcome(), Skipped);
        let stat = |flags: u64| format!("7 (a (b) c) S 1 7 7 0 -1 {flags} 0 0");
        assert_eq!(flusher("v", &stat(0x0040_0100)).outcome(), Warning);
        assert_eq!(flusher("v", &stat(0x0048_0100)).outcome(), Fine);
        assert_eq!(flusher("v", "").outcome(), Skipped);
    }

    #[test]
    fn a_memory_limit_that_writers_can_fill_is_found() {
        let second = "0::/user.slice\n";
        let first = "5:cpu:/a\n4:memory:/a/b\n0::/\n";
        let stat =
            |limit: u64| format!("cache 1\nhierarchical_memory_limit {limit}\ntotal_cache 1\n");
        let outcome = |groups, folder: &str, limit| {
            let read =
                |file: &Path| (file == Path::new(folder).join("memory.stat")).then(|| stat(limit));
            limited("v", groups, read).outcome()
        };
        assert_eq!(outcome(second, "a/b", 1 << 20), Fine);
        assert_eq!(outcome(first, "a/b", 1 << 20), Warning);
        assert_eq!(outcome(first, "", 1 << 20), Warning);
        assert_eq!(outcome(first, "a/b", 0x7FFF_FFFF_FFFF_F000), Fine);
        assert_eq!(outcome(first, "elsewhere", 1 << 20), Skipped);
    }
}
