//! Power cuts on a real file system: acknowledged data survives them.
//!
//! A writer runs on a file system in an in-memory image. At a random moment it is stopped, the image is copied, and the
//! copy is mounted and checked. This loses the page cache, as a power cut does and a process kill does not. There is
//! one module for each component that promises durability.
//!
//! The harness is meaningful only if the same check fails when one sync is missing. So these must each lose data within
//! a few cuts (`controls.rs`): plain sled, the log and a member without the fdatasync of log segments, and the store
//! without that of its journal, data, map or superblock.
//!
//! Needs permission to mount a loop device; without it the test prints a notice and checks nothing.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "test code"
)]

mod controls;
mod image;
mod log;
mod member;
mod meta;
mod store;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ashlar_env::rng::{Rng, SeededRng};
use ashlar_tests::sized;

use image::{Cut, cut_once};

const SUBJECT: &str = "ASHLAR_POWER_CUT_SUBJECT";
const FOLDER: &str = "ASHLAR_POWER_CUT_FOLDER";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Cuts power several times while `subject` writes, and expects no loss.
fn check(subject: &str, cuts: usize) {
    let mut rng = SeededRng::system();
    let mut lost = Vec::new();
    for cut in 0..cuts {
        let Some(outcome) = checked(subject, cut, &mut rng) else { return };
        lost.extend(outcome.err());
    }
    assert!(lost.is_empty(), "{lost:?}");
}

/// One cut, alternating between the file systems. Returns how much survived or what was lost; `None` if the host cannot
/// run it.
fn checked(subject: &str, cut: usize, rng: &mut SeededRng) -> Option<Result<u64, String>> {
    let file_system = if cut.is_multiple_of(2) { "ext4" } else { "xfs" };
    // A member syncs several times for each entry.
    let writes = if is_member(subject) { 40 + rng.below(200) } else { 100 + rng.below(3000) };
    match cut_once(subject, file_system, writes) {
        Cut::NotPossible(why) => {
            ashlar_test_size::skip_outside_ci(&why);
            None
        }
        Cut::Checked(Ok(acknowledged)) => {
            eprintln!("{subject}, {file_system}: {acknowledged} kept");
            Some(Ok(acknowledged))
        }
        Cut::Checked(Err(what)) => Some(Err(format!("{subject}, {file_system}: {what}"))),
    }
}

fn is_member(subject: &str) -> bool {
    subject.starts_with("member")
}

/// Checks that everything up to `acknowledged` is in the folder that `subject` wrote.
fn find(subject: &str, folder: &Path, acknowledged: u64) -> Result<(), String> {
    match subject {
        "sled" => meta::find_in_sled(folder, acknowledged),
        "log" | "log without a sync" => log::find_in_log(folder, acknowledged),
        "sled as it is" => controls::find_in_raw_sled(folder, acknowledged),
        _ if is_member(subject) => member::find(folder, u32::try_from(acknowledged).unwrap()),
        _store => store::find_in_store(folder, acknowledged),
    }
}

/// The writing process: this test does nothing unless the harness starts it.
#[test]
fn writer() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let folder = PathBuf::from(folder);
    match std::env::var(SUBJECT).unwrap().as_str() {
        "sled" => meta::write_sled(&folder),
        "log" => log::write_log(log::open_log(&folder).unwrap()),
        "log without a sync" => log::write_log(controls::open_unsynced_log(&folder)),
        "sled as it is" => controls::write_raw_sled(&folder),
        member if is_member(member) => member::write_member(member, &folder),
        store => store::write_store(store, &folder),
    }
}

fn acknowledge(n: u64) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "acknowledged {n}").and_then(|()| out.flush()).unwrap();
}

fn value(n: u64) -> Vec<u8> {
    format!("value {n} ").into_bytes().repeat(1 + usize::try_from(n % 60).unwrap())
}
