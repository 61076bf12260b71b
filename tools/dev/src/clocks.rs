//! Per-process wall clocks (`ashlar dev --clocks`), which `ashlar chaos` can step.
//!
//! One file per process holds its clock offset. Offsets are reset at each start; without the option there are no such
//! clocks.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;

use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::region::backends::ClockControl;

use super::layout::{ClusterSpec, Layout};

/// The clock of a process, if it has one of its own.
pub(super) fn clock_of(layout: &Layout, process: &str) -> Option<ClockControl> {
    Some(place(layout, process)).filter(|clock| clock.file.exists())
}

fn place(layout: &Layout, process: &str) -> ClockControl {
    ClockControl { file: layout.clocks().join(process) }
}

/// Removes the clocks of earlier runs, and gives each process its own clock if `wanted`.
///
/// # Errors
/// If this host lacks a prerequisite, or a file cannot be written.
pub(super) fn prepare(layout: &Layout, cluster: &ClusterSpec, wanted: bool) -> Result<(), Failure> {
    match fs::remove_dir_all(layout.clocks()) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Failure::new(FailureKind::Error, "delete the clocks of the last run")
                .because(error))
        }
        _ if wanted => {
            cluster.processes().try_for_each(|process| provide(layout, &process).map(drop))
        }
        _ => Ok(()),
    }
}

/// Gives a process its own clock, with no offset.
///
/// # Errors
/// If this host lacks a prerequisite, or a file cannot be written.
pub(super) fn provide(layout: &Layout, process: &str) -> Result<ClockControl, Failure> {
    let what = "set up per-process clocks";
    if let Some(missing) = ClockControl::missing() {
        return Err(Failure::new(FailureKind::Usage, what)
            .because(missing)
            .try_next("`apt install libfaketime` on Debian, or run it without --clocks"));
    }
    let (clock, folder) = (place(layout, process), fs::create_dir_all(layout.clocks()));
    folder.map_err(|error| Failure::new(FailureKind::Error, what).because(error))?;
    clock.reset().map_err(|error| Failure::caused_by(what, &error))?;
    Ok(clock)
}

/// Environment variables that give a process its own clock; empty if it uses the host's.
pub(super) fn environment(layout: &Layout, process: &str) -> Vec<(&'static str, OsString)> {
    clock_of(layout, process).map_or_else(Vec::new, |clock| clock.environment())
}

/// Deletes the shared memory that a killed process with its own clock left behind.
pub(super) fn clean_up_after(layout: &Layout, process: &str) {
    let pid = fs::read_to_string(layout.pid(process)).ok();
    if let Some(pid) = pid.and_then(|text| text.trim().parse().ok()) {
        ClockControl::clean_up_after(pid);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::smallest_cluster;
    use super::*;

    #[test]
    fn clocks_are_there_for_one_run_or_refused_by_name() {
        let folder = tempfile::tempdir().unwrap();
        let (layout, _lock, cluster) = smallest_cluster(folder.path());
        match prepare(&layout, &cluster, true) {
            Ok(()) => {
                assert!(clock_of(&layout, "member-1").is_some());
                assert!(!environment(&layout, "node-1").is_empty());
                assert!(environment(&layout, "demo").is_empty());
            }
            Err(refused) => assert_eq!(refused.kind(), FailureKind::Usage),
        }
        prepare(&layout, &cluster, false).unwrap();
        assert!(clock_of(&layout, "node-1").is_none());
    }
}
