//! A zone on a disk, and the ways in which a load reaches its volumes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

use super::fio::{self, Fio};
use super::loads::{BenchLoad, BenchRun};
use crate::dev::{self, DevRegion};
use crate::programs;

/// A zone with the filled volume `raw`, and with the journals of installed nodes.
pub(super) struct DiskZone {
    ashlar: PathBuf,
    pub(super) folder: PathBuf,
    gib: u64,
    _dev: DevRegion,
}

impl DiskZone {
    /// `flags` are further ones for `ashlar dev`, each after a space.
    pub(super) fn start(
        ashlar: &Path,
        folder: PathBuf,
        gib: u64,
        flags: &str,
    ) -> anyhow::Result<Self> {
        fs::create_dir(&folder)?;
        let mut command =
            dev::command(ashlar, &format!("dev --zones 1 --members 1 --no-mount{flags}"));
        command.env("ASHLAR_DEV_STORE_GIB", (4 * gib + 8).to_string());
        let zone = Self {
            _dev: DevRegion::start(command, &folder)?,
            ashlar: ashlar.to_owned(),
            folder,
            gib,
        };
        zone.ashlar(&format!("volume create raw --size {gib}GiB --wait"))?;
        zone.bench("--fill --seconds 1").map(|_| zone)
    }

    /// Adds a second volume, which is mounted at `mounted` and holds one filled file.
    pub(super) fn with_mount(self) -> anyhow::Result<Self> {
        let gib = self.gib + 1 + self.gib / 8;
        self.ashlar(&format!("volume create files --size {gib}GiB --wait"))?;
        self.ashlar("mount files mounted --mkfs ext4")?;
        self.fio_on_file("mounted/file").fill().map(|()| self)
    }

    fn ashlar(&self, arguments: &str) -> anyhow::Result<String> {
        let arguments = format!("--timeout 60 {arguments}");
        programs::run("ashlar", &mut dev::command(&self.ashlar, &arguments), &self.folder)
    }

    /// Runs `ashlar bench`, which uses the library.
    pub(super) fn bench(&self, options: &str) -> anyhow::Result<BenchRun> {
        // With the offsets of the last run, a read would find what that has left in memory.
        let seed = std::time::UNIX_EPOCH.elapsed()?.as_secs();
        BenchRun::of_bench(
            &self.ashlar(&format!("bench raw --overwrite --seed {seed} {options} -o json"))?,
        )
    }

    pub(super) fn run_on_mount(&self, load: &BenchLoad) -> anyhow::Result<BenchRun> {
        self.fio_on_file("mounted/file").run(load, &[])
    }

    pub(super) fn run_on_fuse_file(&self, load: &BenchLoad) -> anyhow::Result<BenchRun> {
        let attached: Value = serde_json::from_str(&self.ashlar("attach raw -o json")?)?;
        let file = attached.get("fuse_file").and_then(Value::as_str);
        // A link gives fio a path without special characters.
        let link = self.folder.join("raw.file");
        std::os::unix::fs::symlink(file.context("the attachment has no FUSE file")?, &link)?;
        let run = self.fio_on_file("raw.file").run(load, &[])?;
        fs::remove_file(link)?;
        self.ashlar("detach raw").map(|_| run)
    }

    pub(super) fn run_on_vhost(&self, load: &BenchLoad, driver: &Path) -> anyhow::Result<BenchRun> {
        self.ashlar("attach raw --no-fuse --vhost-user raw.sock")?;
        let mut driver = Command::new(driver);
        driver.arg("raw.sock").args(load.for_vhost_driver().split(' '));
        let report = programs::run("vhost", &mut driver, &self.folder)?;
        self.ashlar("detach raw")?;
        BenchRun::of_driver(&serde_json::from_str(&report)?, 0.0)
    }

    fn fio_on_file(&self, file: &str) -> Fio {
        self.fio(&format!("--ioengine=io_uring --direct=1 --filename={file} --size={}g", self.gib))
    }

    /// fio in this zone's folder, with these options for its engine and volume.
    pub(super) fn fio(&self, target: &str) -> Fio {
        Fio {
            folder: self.folder.clone(),
            target: format!("{target} --randrepeat=0"),
            command: fio::command,
        }
    }
}

impl Drop for DiskZone {
    fn drop(&mut self) {
        for volume in ["raw", "files"] {
            self.ashlar(&format!("detach {volume} --force")).ok();
        }
    }
}
