//! `cargo xtask compare --disk`: the ways that people use a volume, with its replicas on a disk.
//!
//! The library, a mount and vhost-user take turns on volumes far larger than the journals. The disk's own counters give
//! what a write costs it, so nothing else should use it. Then pgbench runs on the mount, and on the same disk directly.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::sys::stat::{major, minor};

use super::fio::{self, Fio};
use super::loads::{BenchLoad, BenchRun, LOADS};
use super::table::{grouped, median, sorted};
use super::{CompareOptions, subjects, tools};
use crate::dev::{self, DevRegion};
use crate::{host, programs};

/// Two volumes with three replicas each, journals, and a database.
const ROOM_MIB: u64 = 16 << 10;
const POSTGRES: &str = "/usr/lib/postgresql/15/bin";
const WAYS: [&str; 3] = ["library", "mount", "vhost-user"];

struct DiskZone {
    ashlar: PathBuf,
    vhost: PathBuf,
    folder: PathBuf,
}

/// A run, and the disk's writes, KiB and flushes for each of its requests.
type DiskRun = (BenchRun, [f64; 3]);

fn middle<T>(turns: &[T], value: impl Fn(&T) -> f64) -> f64 {
    median(&sorted(turns.iter().map(value)))
}

pub(super) fn measure(ashlar: &Path, options: &CompareOptions) -> anyhow::Result<String> {
    let vhost = super::build_bench(["--example", "vhost"], "examples/vhost")?;
    let folder = subjects::create_folder(&options.place)?;
    tools::check_space(folder.path(), ROOM_MIB)?;
    let zone = DiskZone { ashlar: ashlar.to_owned(), vhost, folder: folder.path().to_owned() };
    zone.counters().context("--dir must be on a disk")?;
    let _dev = DevRegion::start(dev::command(ashlar, "dev --zones 1 --no-mount"), folder.path())?;
    let figures = zone.fill().and_then(|()| zone.tables(options.turns));
    for volume in ["raw", "files"] {
        zone.ashlar(&format!("detach {volume} --force")).ok();
    }
    Ok(format!(
        "{}. Medians of {} turns.\n\n{}",
        host::describe(folder.path()),
        options.turns,
        figures?
    ))
}

impl DiskZone {
    fn ashlar(&self, arguments: &str) -> anyhow::Result<String> {
        let arguments = format!("--timeout 60 {arguments}");
        programs::run("ashlar", &mut dev::command(&self.ashlar, &arguments), &self.folder)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        programs::run("program", &mut fio::command(line), &self.folder)
    }

    fn fio(&self) -> Fio {
        let target = "--ioengine=io_uring --direct=1 --filename=mounted/file --size=2g".to_owned();
        Fio { folder: self.folder.clone(), target, command: fio::command }
    }

    fn fill(&self) -> anyhow::Result<()> {
        eprintln!("filling the volumes");
        self.ashlar("volume create raw --size 2GiB --wait")?;
        self.ashlar("bench raw --overwrite --fill --seconds 1")?;
        self.ashlar("volume create files --size 3GiB --wait")?;
        self.ashlar("mount files mounted --mkfs ext4")?;
        self.fio().fill()
    }

    /// Writes, KiB and flushes so far (the kernel's `Documentation/block/stat.rst`).
    fn counters(&self) -> anyhow::Result<[f64; 3]> {
        let device = fs::metadata(&self.folder)?.dev();
        let text =
            fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)))?;
        let field = |place| {
            text.split_whitespace().nth(place).and_then(|it| it.parse().ok()).unwrap_or(f64::NAN)
        };
        Ok([field(4), field(6) / 2.0, field(15)])
    }

    fn one(&self, way: &str, load: &BenchLoad) -> anyhow::Result<DiskRun> {
        let before = self.counters()?;
        let run = match way {
            "library" => BenchRun::of_bench(
                &self.ashlar(&format!("bench raw --overwrite {} -o json", load.for_bench()))?,
            )?,
            "mount" => self.fio().run(load, &[])?,
            _ => {
                self.ashlar("attach raw --no-fuse --vhost-user raw.sock")?;
                let mut driver = std::process::Command::new(&self.vhost);
                driver.arg("raw.sock").args(load.for_bare().split(' '));
                let report = programs::run("vhost", &mut driver, &self.folder)?;
                self.ashlar("detach raw")?;
                BenchRun::of_driver(&serde_json::from_str(&report)?, 0.0)?
            }
        };
        let mut cost = self.counters()?;
        let requests = run.iops * load.time.as_secs_f64();
        cost.iter_mut().zip(before).for_each(|(now, before)| *now = (*now - before) / requests);
        eprintln!("{}, {way}: {:.0}/s", load.name, run.iops);
        Ok((run, cost))
    }

    fn tables(&self, turns: u32) -> anyhow::Result<String> {
        let mut speeds = "| 4 KiB unless named | library, per second | mount : library | vhost-user : library | \
            p99.9 of the three, ms |\n|---|--:|--:|--:|--:|\n"
            .to_owned();
        let mut costs =
            "| for each write of the library | disk writes | KiB | flushes |\n|---|--:|--:|--:|\n"
                .to_owned();
        for load in LOADS.iter().filter_map(BenchLoad::on_disk) {
            let turn = |_| {
                let [library, mount, vhost] = WAYS.map(|way| self.one(way, &load));
                anyhow::Ok([library?, mount?, vhost?])
            };
            let all = (0..turns).map(turn).collect::<anyhow::Result<Vec<_>>>()?;
            let of = |way: usize, value: fn(&DiskRun, &DiskRun) -> f64| {
                middle(&all, |turn @ [library, ..]| {
                    turn.get(way).map_or(f64::NAN, |run| value(run, library))
                })
            };
            let [mount, vhost] =
                [1, 2].map(|way| of(way, |run, library| run.0.iops / library.0.iops));
            let tails =
                [0, 1, 2].map(|way| format!("{:.1}", of(way, |run, _| run.0.p999_micros / 1e3)));
            let (name, rate) = (load.name, grouped(of(0, |run, _| run.0.iops)));
            writeln!(
                speeds,
                "| {name} | {rate} | {mount:.2} | {vhost:.2} | {} |",
                tails.join(", ")
            )?;
            if name.contains("write") {
                let [writes, kib, flushes] = [0, 1, 2].map(|nth| {
                    middle(&all, |[(_, cost), ..]| cost.get(nth).copied().unwrap_or(f64::NAN))
                });
                writeln!(costs, "| {name} | {writes:.2} | {kib:.1} | {flushes:.2} |")?;
            }
        }
        Ok(format!("{speeds}\n{costs}\n{}", self.pgbench(turns)?))
    }

    fn pgbench(&self, turns: u32) -> anyhow::Result<String> {
        let postgres =
            |line: String| self.run(&format!("runuser -u postgres -- {POSTGRES}/{line}"));
        let places =
            ["direct", "mounted/db"].map(|name| self.folder.join(name).display().to_string());
        let measured = || {
            for place in &places {
                self.run(&format!("install -d -m 700 -o postgres {place}"))?;
                postgres(format!("initdb --no-sync {place}"))?;
                let sockets =
                    format!("listen_addresses = ''\nunix_socket_directories = '{place}'\n");
                fs::write(format!("{place}/postgresql.auto.conf"), sockets)?;
                postgres(format!("pg_ctl -D {place} -l {place}/log -w start"))?;
                postgres(format!("pgbench -h {place} -i -q -s 10 postgres"))?;
            }
            let mut table = "| pgbench, scale 10 | the disk alone, per second | mount : disk |\n|---|--:|--:|\n".to_owned();
            for clients in [1, 8] {
                let rate = |place: &String| {
                    let report =
                        postgres(format!("pgbench -h {place} -c {clients} -T 4 postgres"))?;
                    let rate = report
                        .split_once("tps = ")
                        .and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
                    rate.context("pgbench reports no rate")
                };
                let [direct, mounted] = &places;
                let all = (0..turns)
                    .map(|_| Ok((rate(direct)?, rate(mounted)?)))
                    .collect::<anyhow::Result<Vec<_>>>()?;
                let (direct, ratio) = (middle(&all, |it| it.0), middle(&all, |it| it.1 / it.0));
                writeln!(table, "| clients: {clients} | {} | {ratio:.2} |", grouped(direct))?;
            }
            Ok(table)
        };
        let table = measured();
        places
            .iter()
            .for_each(|place| drop(postgres(format!("pg_ctl -D {place} -m immediate stop"))));
        table
    }
}
