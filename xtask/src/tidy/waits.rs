//! Enforces that all retries use the one backoff (`types/src/backoff.rs`). In April 2011, nodes that all retried
//! without a pause kept a zone down for days.
//!
//! A retry takes its delay from `next_wait`. Every other sleep is listed below with its purpose. Tests, fault injection
//! and benchmarks are exempt.

use super::{SourceFile, TidyReport};

/// Sources of the production code.
const SHIPPED: &[&str] = &[
    "cli/src/",
    "client/src/",
    "controlplane/src/",
    "env/src/",
    "log/src/",
    "node/src/",
    "proto/src/",
];

/// Sleeps that are not retries: their purpose, and their number per file.
const WAITS: &[(&str, &[(&str, usize)])] = &[
    (
        "waiting for a local process to exit, or for a mount, lock or port to be released",
        &[
            ("cli/src/attach.rs", 3),
            ("cli/src/chaos/cleanup_process.rs", 1),
            ("cli/src/dev/demo.rs", 1),
            ("cli/src/dev/layout.rs", 1),
            ("cli/src/dev/supervisor.rs", 2),
            ("cli/src/mount.rs", 1),
            ("cli/src/volume/grow.rs", 1),
            ("client/src/daemon/commands.rs", 1),
            ("client/src/daemon/end.rs", 4),
            ("client/src/daemon/file_use.rs", 1),
            ("client/src/export/nbd/socket_file.rs", 1),
            ("client/src/holder.rs", 2),
            ("client/src/mount.rs", 1),
            ("client/src/mount/clients.rs", 1),
            ("client/src/mount/loopdev.rs", 1),
            ("client/src/mount/loopdev/lookup.rs", 1),
            ("client/src/mount/unmount.rs", 1),
            ("controlplane/src/rescue.rs", 1),
            ("env/src/disk/direct.rs", 1),
            ("env/src/listener.rs", 1),
            ("env/src/meta/sled_store.rs", 1),
        ],
    ),
    (
        "waiting for free file descriptors",
        &[
            ("client/src/daemon/control_socket.rs", 1),
            ("client/src/export/nbd.rs", 1),
            ("node/src/net/listen.rs", 1),
        ],
    ),
    (
        "polling at a fixed interval, one request at a time",
        &[
            ("cli/src/chaos/own_region.rs", 1),
            ("cli/src/dev/readiness.rs", 1),
            ("cli/src/doctor/attachments.rs", 1),
            ("cli/src/node/wait.rs", 1),
            ("cli/src/volume.rs", 1),
            ("cli/src/watch.rs", 1),
            ("client/src/control.rs", 1),
            ("client/src/task/poll.rs", 1),
        ],
    ),
    (
        "timers and deadlines",
        &[
            ("cli/src/attach/log.rs", 1),
            ("client/src/daemon.rs", 1),
            ("client/src/daemon/held.rs", 1),
            ("client/src/replicas.rs", 2),
            ("client/src/task/rare.rs", 1),
            ("controlplane/src/machine.rs", 1),
            ("controlplane/src/watch.rs", 1),
            ("node/src/startup_gate.rs", 1),
        ],
    ),
    ("letting other threads have a lock", &[("node/src/store/shared.rs", 1)]),
    (
        "asking again after a refusal that only an operator can resolve",
        &[("node/src/control.rs", 1)],
    ),
    (
        "waiting for a circuit breaker to allow a call; its backoff is in the core",
        &[("controlplane/src/region/remote_zone.rs", 1)],
    ),
];

/// Checks every sleep in the production sources against the list.
pub(crate) fn check(files: &[SourceFile], report: &mut TidyReport) {
    let listed = || WAITS.iter().flat_map(|(_, files)| files.iter().copied());
    for (path, _) in listed() {
        if !files.iter().any(|file| file.path == path) {
            report.problems.push(format!("the list of waits names {path}, which does not exist"));
        }
    }
    for file in files.iter().filter(|file| is_shipped(&file.path)) {
        let known = listed().find(|(path, _)| *path == file.path).map_or(0, |(_, waits)| waits);
        let found = waits_in(&file.text);
        if found != known {
            report.problems.push(format!(
                "{}: has {found} sleeps other than retries, {known} are listed: retries must use \
                 types/src/backoff.rs; for other sleeps update xtask/src/tidy/waits.rs",
                file.path
            ));
        }
    }
}

fn is_shipped(path: &str) -> bool {
    let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
    path.ends_with(".rs") && !is_test && SHIPPED.iter().any(|folder| path.starts_with(folder))
}

/// Number of sleeps other than backoff in a file, excluding its tests.
fn waits_in(text: &str) -> usize {
    let code = text.split("\n#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let has_backoff = code.contains(".next_wait(");
    let is_retry =
        |line: &str| has_backoff && (line.contains(".next_wait(") || line.contains("sleep(wait)"));
    let lines = code.lines().map(str::trim_start);
    let lines = lines.filter(|line| !line.starts_with("//") && !is_retry(line));
    let sleeps = |line: &str| ["sleep(", "sleep_until("].map(|call| line.matches(call).count());
    lines.flat_map(sleeps).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_with_the_shared_backoff_needs_no_row_and_one_without_it_is_found() {
        let shared = "let wait = backoff.next_wait(rng);\nsleep(wait).await;\n";
        assert_eq!(waits_in(shared), 0);
        assert_eq!(waits_in("sleep(backoff.next_wait(rng)).await;\n"), 0);
        assert_eq!(waits_in("loop {\n    call();\n    thread::sleep(A_SECOND);\n}\n"), 1);
        assert_eq!(waits_in("let wait = A_SECOND;\nsleep(wait).await;\n"), 1);
        assert_eq!(waits_in("// sleep(long)\n\n#[cfg(test)]\nmod tests {\nsleep(long);\n}\n"), 0);
    }

    #[test]
    fn a_file_that_sleeps_more_often_than_it_is_listed_for_is_refused() {
        let of = |path: &str, text: &str| SourceFile { path: path.into(), text: text.into() };
        let listed = WAITS.iter().flat_map(|(_, files)| files.iter());
        let mut files: Vec<SourceFile> =
            listed.map(|(path, waits)| of(path, &"sleep(LONG);\n".repeat(*waits))).collect();
        let problems = |files: &[SourceFile]| {
            let mut report = TidyReport::default();
            check(files, &mut report);
            report.problems
        };
        assert!(problems(&files).is_empty());
        files.push(of("node/src/new.rs", "sleep(LONG);\n"));
        files.push(of("node/tests/new.rs", "sleep(LONG);\n"));
        let found = problems(&files);
        assert!(found.len() == 1 && found[0].starts_with("node/src/new.rs: has 1 "), "{found:?}");
    }
}
