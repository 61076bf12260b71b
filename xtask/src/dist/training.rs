//! The work from which the compiler learns which code is hot. What never runs here is optimised for size.
//!
//! So it covers each way to a volume (library, NBD, FUSE), both kinds of store (in memory, on a disk), and what must be
//! fast after a failure: elections, the start of a node, and fills. The finished binary must pass it too.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use crate::compare::tools;
use crate::dev::{self, DevRegion};
use crate::programs::{self, ChildProcess, Folder};

/// Stores in memory take other paths than those on a disk. The names are short, because a zone has sockets.
const PLACES: [&str; 2] = ["/dev/shm", "/var/tmp"];

/// Space for the replicas, journals and logs of one zone.
const ROOM_MIB: u64 = 3 << 10;

/// Time limit for the attach daemon to start, and to exit.
const DAEMON_WITHIN: Duration = Duration::from_secs(60);

/// Each load runs for a second: KiB per request, requests in flight, percentage of reads.
const LOADS: [(u32, u32, u8); 8] = [
    (4, 1, 0),
    (4, 1, 100),
    (4, 32, 0),
    (4, 32, 100),
    (16, 8, 50),
    (128, 8, 50),
    (1024, 4, 0),
    (1024, 4, 100),
];

/// The exports of the attached volume, as options of fio.
const NBD: &str = "--ioengine=nbd --uri=nbd+unix:///?socket=region/attach/hot/nbd.sock";
const FUSE_FILE: &str = "region/attach/hot/fuse/volume";

/// Checks for the usual causes of a failed training, before the first build. A lack of io_uring shows only in the profile.
///
/// # Errors
/// If fio, FUSE or space is missing.
pub(super) fn check_host() -> anyhow::Result<()> {
    tools::check_fio()?;
    let fuse = File::options().read(true).write(true).open("/dev/fuse");
    fuse.context("missing: access to /dev/fuse")?;
    let helper = Command::new("fusermount3").arg("--version").output();
    helper.context("missing: fusermount3 (package fuse3)")?;
    PLACES.into_iter().try_for_each(|place| tools::check_space(Path::new(place), ROOM_MIB))
}

/// Runs the work on a zone in each place. Instrumented processes write their counts when they exit.
///
/// # Errors
/// If a program fails or crashes, content is wrong, or the user interrupts it.
pub(super) fn run(ashlar: &Path) -> anyhow::Result<()> {
    for place in PLACES {
        eprintln!("a zone in {place}");
        let path = Path::new(place).join(format!("ashlar-dist-{}", std::process::id()));
        let folder = Folder::create(path).with_context(|| format!("use {place}"))?;
        let zone = TrainingZone { ashlar, folder: folder.path() };
        let _dev = DevRegion::start(zone.command("dev --zones 1 --no-mount"), zone.folder)?;
        zone.use_library()?;
        zone.use_exports()?;
        zone.lose_processes()?;
        zone.export_and_import()?;
        zone.check_crashes()?;
    }
    Ok(())
}

#[derive(Debug)]
struct TrainingZone<'a> {
    ashlar: &'a Path,
    folder: &'a Path,
}

impl TrainingZone<'_> {
    fn command(&self, arguments: &str) -> Command {
        let mut command = dev::command(self.ashlar, arguments);
        // The counts must go to the folder that the build has named.
        command.env_remove("LLVM_PROFILE_FILE");
        dev::die_with_this_program(&mut command);
        command
    }

    fn ashlar(&self, arguments: &str) -> anyhow::Result<()> {
        programs::run("ashlar", &mut self.command(arguments), self.folder).map(drop)
    }

    fn use_library(&self) -> anyhow::Result<()> {
        eprintln!("  the client library");
        self.ashlar("volume create hot --size 256MiB --chunk-size 64MiB --wait --timeout 60")?;
        self.ashlar("bench hot --overwrite --fill --seconds 1")?;
        LOADS.into_iter().try_for_each(|load| self.bench(load))
    }

    fn bench(&self, (kib, depth, reads): (u32, u32, u8)) -> anyhow::Result<()> {
        let load = format!("--block {kib}KiB --depth {depth} --reads {reads}");
        self.ashlar(&format!("bench hot --overwrite --seconds 1 {load}"))
    }

    fn use_exports(&self) -> anyhow::Result<()> {
        eprintln!("  NBD and FUSE");
        let mut attach = self.command("attach hot --foreground");
        let mut daemon = ChildProcess::start("attach", &mut attach, self.folder)?;
        programs::wait("the export over FUSE", DAEMON_WITHIN, || {
            ensure!(!daemon.has_ended()?, "the attach daemon has ended");
            Ok(self.folder.join(FUSE_FILE).exists().then_some(()))
        })?;
        let fuse = format!("--ioengine=libaio --direct=1 --filename={FUSE_FILE}");
        let timed = "--time_based --runtime=1 --fsync=64";
        for export in [NBD, &fuse] {
            for (kib, depth, reads) in LOADS {
                let load = format!("--bs={kib}k --iodepth={depth} --rwmixread={reads}");
                self.fio(&format!("{export} {timed} --rw=randrw {load}"))?;
            }
            self.fio(&format!("{export} --rw=randwrite --iodepth=8 --size=8m --verify=crc32c"))?;
        }
        self.fio(&format!("{NBD} --rw=randrw --bs=512 --iodepth=8 --io_size=1m"))?;
        self.fio(&format!("{NBD} --rw=randtrim --bs=64k --iodepth=8 --io_size=32m"))?;
        self.ashlar("detach hot --timeout 60")?;
        programs::wait("the end of the attach daemon", DAEMON_WITHIN, || {
            Ok(daemon.has_ended()?.then_some(()))
        })
    }

    fn fio(&self, options: &str) -> anyhow::Result<()> {
        let mut fio = Command::new("fio");
        fio.args(["--name=training", "--thread"]).args(options.split(' '));
        programs::run("fio", &mut fio, self.folder).map(drop)
    }

    /// Each member is away once, together with a node. The last node is drained.
    fn lose_processes(&self) -> anyhow::Result<()> {
        eprintln!("  elections and fills");
        self.ashlar("volume create wide --size 8GiB --chunk-size 64MiB --wait --timeout 60")?;
        for number in 1..=3 {
            let names = format!("member-{number} node-{number}");
            self.ashlar(&format!("dev stop {names}"))?;
            self.bench((16, 8, 0))?;
            self.ashlar(&format!("dev start {names}"))?;
            dev::wait_until_whole(self.ashlar, self.folder)?;
        }
        self.ashlar("node drain 4 --wait --timeout 60")?;
        self.ashlar("volume delete wide --wait --timeout 60")
    }

    fn export_and_import(&self) -> anyhow::Result<()> {
        eprintln!("  export and import");
        self.ashlar("volume export hot image")?;
        self.ashlar("volume import image --name imported")
    }

    /// `dev` restarts a process that has crashed, and leaves a note.
    fn check_crashes(&self) -> anyhow::Result<()> {
        for entry in fs::read_dir(self.folder.join(dev::FOLDER).join("run"))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if let Some(process) = name.strip_suffix(".crashes") {
                bail!("{process} has crashed");
            }
        }
        Ok(())
    }
}
