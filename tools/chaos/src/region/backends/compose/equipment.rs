//! Disks, clocks and releases of containers: host files that `ashlar dev compose` mounts into them.
//!
//! A container keeps the file system that was mounted at a folder when it started, so remounting a disk requires
//! restarting its container.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use nix::sys::stat::{major, minor};
use serde_json::Value;

use super::{ComposeBackend, has};
use crate::region::backends::clock::FILE_VARIABLE;
use crate::region::backends::release::MARK_VARIABLE;
use crate::region::backends::start::StartOptions;
use crate::region::backends::{ClockControl, FaultyDisk, Release};
use crate::region::faults::{DiskFault, Fault, ProcessFault};

/// Mount point of the disk in a container (`docker/entry.sh`).
pub const DISK: &str = "/disk";
/// Marker that `docker/entry.sh` writes to the disk.
const USED: &str = ".used";

impl ComposeBackend {
    pub(super) fn disk(&self, process: &str) -> anyhow::Result<FaultyDisk> {
        let disk = disk_in(&self.inspect(process)?).filter(|disk| disk.image.exists());
        disk.with_context(|| format!("{process} has no disk of its own"))
    }

    pub(super) fn check_disk(&self, process: &str) -> anyhow::Result<()> {
        let is_used = self.disk(process)?.folder.join(USED).exists();
        ensure!(
            is_used,
            "{process} does not use its disk: check that it is mounted and that the image is up to \
             date"
        );
        Ok(())
    }

    pub(super) fn find_clock(&self, process: &str) -> anyhow::Result<Option<ClockControl>> {
        Ok(clock_in(&self.inspect(process)?).filter(|clock| clock.file.exists()))
    }

    pub(super) fn clock(&self, process: &str) -> anyhow::Result<ClockControl> {
        self.find_clock(process)?.with_context(|| format!("{process} has no clock of its own"))
    }

    fn find_release(&self, process: &str) -> anyhow::Result<Option<Release>> {
        let release = file_in(&self.inspect(process)?, MARK_VARIABLE).map(|mark| Release { mark });
        Ok(release.filter(|release| release.program().exists()))
    }

    pub(super) fn release(&self, process: &str) -> anyhow::Result<Release> {
        self.find_release(process)?.with_context(|| format!("{process} has no other release"))
    }

    /// Start options for a drift or for the other release.
    pub(super) fn find_start(&self, injury: &ProcessFault) -> anyhow::Result<Option<StartOptions>> {
        let process = &injury.process;
        Ok(match injury.fault {
            Fault::Drift(by) => {
                self.find_clock(process)?.map(|clock| StartOptions::Drift(clock, by))
            }
            _ => self.find_release(process)?.map(StartOptions::Release),
        })
    }

    pub(super) fn start(&self, injury: &ProcessFault) -> anyhow::Result<StartOptions> {
        self.find_start(injury)?.context("its container was created without support for this fault")
    }

    pub(super) fn begin_disk_fault(&self, process: &str, fault: DiskFault) -> anyhow::Result<()> {
        let id = self.id(process)?;
        self.disks.begin(&self.disk(process)?, fault, || self.docker(&["kill", id]))?;
        if fault == DiskFault::Foreign { self.start_ended(process) } else { Ok(()) }
    }

    pub(super) fn has_disk_fault(&self, process: &str, fault: DiskFault) -> anyhow::Result<bool> {
        if fault.keeps_process_down() && has(&self.inspect(process)?, "Running") {
            return Ok(false);
        }
        self.disks.has_taken_effect(&self.disk(process)?, fault)
    }

    pub(super) fn heal_disk(&self, process: &str, fault: DiskFault) -> anyhow::Result<()> {
        // The container may have been recreated without a disk.
        let Some(disk) = disk_in(&self.inspect(process)?) else { return Ok(()) };
        self.disks.end(&disk, fault, || ())?;
        match fault {
            DiskFault::Stall | DiskFault::Full | DiskFault::FlippedBits => Ok(()),
            // Even if the disk is healthy: the run that healed it may have been killed right afterwards.
            DiskFault::Error | DiskFault::Foreign => self.restart(process),
            DiskFault::PowerCut | DiskFault::Replaced => self.start_ended(process),
        }
    }

    /// Kills the container if it runs, and starts it at once.
    fn restart(&self, process: &str) -> anyhow::Result<()> {
        let id = self.id(process)?;
        // Fails if the container has just exited on its own.
        self.docker(&["kill", id]).ok();
        self.start_anew(process, &["restart", "-t", "0"])
    }
}

impl FaultyDisk {
    /// Whether a running container uses the disk.
    #[must_use]
    pub fn is_in_a_container(&self) -> bool {
        let Some(root) = self.open().ok().and_then(|root| root.metadata().ok()) else {
            return false;
        };
        let number = format!("{}:{}", major(root.dev()), minor(root.dev()));
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut mounts = processes.flat_map(|it| ashlar_env::mounts::of_process(it.path()));
        mounts.any(|mount| mount.number == number && mount.dir.as_os_str() == DISK)
    }
}

/// The disk in the output of `docker inspect`.
fn disk_in(container: &Value) -> Option<FaultyDisk> {
    let mut mounts = container.get("Mounts")?.as_array()?.iter();
    let mount = mounts.find(|mount| mount.get("Destination").is_some_and(|place| place == DISK))?;
    Some(FaultyDisk::at(PathBuf::from(mount.get("Source")?.as_str()?)))
}

/// The clock in the output of `docker inspect`.
fn clock_in(container: &Value) -> Option<ClockControl> {
    file_in(container, FILE_VARIABLE).map(|file| ClockControl { file })
}

/// The file that a variable of a container names. It has the same path on the host.
fn file_in(container: &Value, variable: &str) -> Option<PathBuf> {
    let mut variables = container.pointer("/Config/Env")?.as_array()?.iter();
    let file = variables.find_map(|line| line.as_str()?.strip_prefix(variable)?.strip_prefix('='));
    file.map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn disk_and_clock_are_those_that_the_container_was_given() {
        let container = json!({
            "Config": {"Env": ["ASHLAR_ZONES=a", "FAKETIME_TIMESTAMP_FILE=/my/clocks/a-node-1"]},
            "Mounts": [
                {"Source": "/volumes/data", "Destination": "/var/lib/ashlar"},
                {"Source": "/my/disks/a-node-1", "Destination": "/disk"},
            ],
        });
        assert_eq!(disk_in(&container).unwrap().image, PathBuf::from("/my/disks/a-node-1.img"));
        assert_eq!(clock_in(&container).unwrap().file, PathBuf::from("/my/clocks/a-node-1"));
        let plain = json!({"Config": {"Env": ["ASHLAR_ZONES=a"]}, "Mounts": []});
        assert_eq!((disk_in(&plain), clock_in(&plain)), (None, None));
    }
}
