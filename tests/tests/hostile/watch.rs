//! The resources that a process holds, and whether they have grown.

use ashlar_tests::needs::{self, Need};
use nix::unistd::Pid;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// How much memory a process may have gained, since its allocator keeps its peak allocation. The warm-up sent every
/// kind to every socket many times, so a leak of 2 KiB per case exceeds this, or 13 bytes per case in a nightly run.
pub(crate) const GROWTH_MAX_KIB: u64 = 12 << 10;
/// How many descriptors it may have gained: nodes reconnect to each other occasionally.
pub(crate) const DESCRIPTORS_MORE_MAX: usize = 16;

/// The resources of one process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Held {
    pub(crate) resident_kib: u64,
    pub(crate) descriptors: usize,
}

/// The current resources of a process; `None` if there is no such process.
pub(crate) fn held(pid: Pid) -> Option<Held> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let resident_kib = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(Held { resident_kib, descriptors: fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() })
}

/// Why a process that held `before` and now holds `now` has grown; `None` if it has not.
pub(crate) fn growth(before: Held, now: Held) -> Option<String> {
    let memory_grew = now.resident_kib > before.resident_kib + GROWTH_MAX_KIB;
    let descriptors_grew = now.descriptors > before.descriptors + DESCRIPTORS_MORE_MAX;
    (memory_grew || descriptors_grew).then(|| format!("from {before:?} to {now:?}"))
}

/// The resources of a process that has run `takes`. It is a separate process, because other tests of this program
/// allocate and free memory all the time.
fn held_by_one_that(takes: &str) -> Held {
    let mut process = Command::new("bash")
        .args(["-c", &format!("{takes}; echo taken; read -r end")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut said).unwrap();
    assert_eq!(said, "taken\n");
    let held = held(Pid::from_raw(process.id().cast_signed())).unwrap();
    process.wait().unwrap();
    held
}

#[test]
fn the_judge_sees_memory_and_descriptors_that_leak() {
    if !needs::has_all("the judge of leaks", &[Need::Tool("bash")]) {
        return;
    }
    let before = held_by_one_that("true");
    assert_eq!(growth(before, held_by_one_that("true")), None);
    let bytes = 2 * (GROWTH_MAX_KIB << 10);
    let more = held_by_one_that(&format!("all=$(head -c {bytes} /dev/zero | tr '\\0' a)"));
    assert!(growth(before, more).is_some(), "{bytes} bytes unseen: {more:?}");
    let files = 2 * DESCRIPTORS_MORE_MAX;
    let more =
        held_by_one_that(&format!("for i in {{1..{files}}}; do exec {{file}}</dev/null; done"));
    assert!(growth(before, more).is_some(), "{files} descriptors unseen: {more:?}");
}
