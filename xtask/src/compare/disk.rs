//! `cargo xtask compare --disk`: the ways that people use a volume, with its replicas on a disk.
//!
//! The library without and with TLS, a mount, the FUSE file, vhost-user, an earlier release and a rival take turns, on
//! volumes as large as the disk allows. The counters of the disk and of the processors give what a request costs, so
//! nothing else should use the host.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::sys::stat::{major, minor};

use super::disk_zone::DiskZone;
use super::loads::{BenchLoad, LOADS};
use super::table::{grouped, median, sorted};
use super::{CompareOptions, database, journals, subjects, tools};
use crate::host;

/// For each build: three volumes with three replicas each, and a tenth to spare.
const ROOM_PER_GIB: u64 = 10;
/// For each build: journals, and a database.
const ROOM_BESIDE_GIB: u64 = 6;
/// A store's map costs no more per write beyond this size, and filling takes ten minutes on a slow disk.
const VOLUME_GIB_MAX: u64 = 32;
/// Writes per second at which the tail is measured, and for how long: several checkpoints.
const TAIL: (u32, u32) = (2_500, 8);
/// Turns that show how much large writes vary.
const STEADINESS_TURNS: u32 = 8;
/// The unit of `/proc/stat`.
const MICROS_PER_TICK: f64 = 10_000.0;

/// How a load reaches a volume of Ashlar.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Library,
    Tls,
    Mount,
    FuseFile,
    Vhost,
}

const WAYS: [(Way, &str); 5] = [
    (Way::Library, "library"),
    (Way::Tls, "with TLS"),
    (Way::Mount, "mount"),
    (Way::FuseFile, "FUSE file"),
    (Way::Vhost, "vhost-user"),
];

/// The zones of one binary.
struct Build {
    name: &'static str,
    plain: DiskZone,
    tls: DiskZone,
}

/// What takes a turn.
#[derive(Clone, Copy)]
enum Subject<'a> {
    /// Another store, with its name and the options of fio.
    Rival(&'a [String; 2]),
    Ashlar(&'a Build, Way),
}

struct DiskSubjects {
    this: Build,
    earlier: Option<Build>,
    vhost: PathBuf,
    rival: Option<[String; 2]>,
}

/// The requests a second of a run, and what each has cost the host.
#[derive(Clone, Copy)]
struct DiskRun {
    iops: f64,
    cpu_micros: f64,
    /// The disk's writes, KiB and flushes.
    disk: [f64; 3],
}

/// The runs of one load: for each subject, one for each turn.
type LoadRuns = Vec<Vec<DiskRun>>;

pub(super) fn middle<T>(turns: &[T], value: impl Fn(&T) -> f64) -> f64 {
    median(&sorted(turns.iter().map(value)))
}

pub(super) fn measure(ashlar: &Path, options: &CompareOptions) -> anyhow::Result<String> {
    let vhost = super::vhost_driver(options)?;
    let earlier = options.earlier.as_deref().map(Path::canonicalize).transpose();
    let earlier = earlier.context("use the binary of --earlier")?;
    let folder = subjects::create_folder(&options.place)?;
    disk_counters(folder.path()).context("--dir must be on a disk")?;
    let builds = 1 + u64::from(earlier.is_some());
    let free_gib = (tools::free_mib(folder.path())? >> 10) / builds;
    let fits = free_gib.saturating_sub(ROOM_BESIDE_GIB) / ROOM_PER_GIB;
    let gib = options.gib.unwrap_or(fits.clamp(1, VOLUME_GIB_MAX));
    tools::check_space(folder.path(), (builds * (gib * ROOM_PER_GIB + ROOM_BESIDE_GIB)) << 10)?;
    eprintln!("filling {} volumes of {gib} GiB", 3 * builds);
    let start = |name, binary: &Path, prefix| {
        let place = |zone| folder.path().join(format!("{prefix}{zone}"));
        let plain = DiskZone::start(binary, place("plain"), gib, "")?.with_mount()?;
        anyhow::Ok(Build {
            name,
            plain,
            tls: DiskZone::start(binary, place("tls"), gib, " --tls")?,
        })
    };
    let all = DiskSubjects {
        this: start("this build", ashlar, "")?,
        earlier: earlier.map(|binary| start("earlier build", &binary, "old-")).transpose()?,
        vhost,
        rival: options.rival.first_chunk().cloned(),
    };
    let turns = options.turns;
    let mounts: Vec<_> = all.builds().map(|build| (build.name, &*build.plain.folder)).collect();
    let tables = [
        all.speeds(turns)?,
        all.steadiness()?,
        all.tails(turns)?,
        database::pgbench(&mounts, turns)?,
    ];
    let host = host::describe(folder.path());
    Ok(format!("{host}, volumes of {gib} GiB. Medians of {turns} turns.\n\n{}", tables.join("\n")))
}

/// Writes, KiB and flushes so far (the kernel's `Documentation/block/stat.rst`). Linux counts a flush as a write too.
fn disk_counters(folder: &Path) -> anyhow::Result<[f64; 3]> {
    let device = fs::metadata(folder)?.dev();
    let text =
        fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)))?;
    let field = |place| {
        text.split_whitespace().nth(place).and_then(|it| it.parse().ok()).unwrap_or(f64::NAN)
    };
    Ok([field(4) - field(15), field(6) / 2.0, field(15)])
}

/// The microseconds for which the host's processors have worked, from the text of `/proc/stat`. That includes the
/// kernel's threads for loop devices, which belong to no process.
fn busy_micros(stat: &str) -> f64 {
    // After the name: user, nice, system, idle, iowait, irq, softirq (proc_stat(5)).
    let fields = stat.split_whitespace().skip(1).take(7).enumerate();
    let busy = fields.filter(|(place, _)| ![3, 4].contains(place));
    busy.map(|(_, ticks)| ticks.parse().unwrap_or(f64::NAN)).sum::<f64>() * MICROS_PER_TICK
}

/// The median, over the turns, of a subject's value as a ratio to the first subject's in the same turn.
fn ratio(runs: &LoadRuns, subject: usize, value: fn(&DiskRun) -> f64) -> f64 {
    let (Some(first), Some(own)) = (runs.first(), runs.get(subject)) else { return f64::NAN };
    median(&sorted(own.iter().zip(first).map(|(own, first)| value(own) / value(first))))
}

fn geometric_mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) =
        values.fold((0.0, 0.0), |(sum, count), value| (sum + value.ln(), count + 1.0));
    (sum / count).exp()
}

impl Subject<'_> {
    fn name(self) -> String {
        match self {
            Self::Rival([name, _]) => name.clone(),
            Self::Ashlar(build, way) => {
                let named = WAYS.iter().find(|(known, _)| *known == way);
                format!("{}, {}", named.map_or("", |(_, name)| name), build.name)
            }
        }
    }
}

impl DiskSubjects {
    fn builds(&self) -> impl Iterator<Item = &Build> {
        std::iter::once(&self.this).chain(&self.earlier)
    }

    /// The rival, and then each of these ways with every build. The first is the base of all ratios.
    fn subjects(&self, ways: &[Way]) -> Vec<Subject<'_>> {
        let of_way = |way: &Way| {
            let way = *way;
            self.builds().map(move |build| Subject::Ashlar(build, way))
        };
        self.rival.iter().map(Subject::Rival).chain(ways.iter().flat_map(of_way)).collect()
    }

    fn run(&self, subject: Subject<'_>, load: &BenchLoad) -> anyhow::Result<DiskRun> {
        let folder = &self.this.plain.folder;
        let busy = || fs::read_to_string("/proc/stat").map(|stat| busy_micros(&stat));
        let (disk_before, busy_before) = (disk_counters(folder)?, busy()?);
        let run = match subject {
            // Each of Ashlar's writes is durable. The rival's are once for each full queue.
            Subject::Rival([_, target]) => {
                let every = if load.only_writes() { load.depth } else { 0 };
                self.this.plain.fio(&format!("{target} --fsync={every}")).run(load, &[])
            }
            Subject::Ashlar(build, Way::Library) => build.plain.bench(&load.for_bench()),
            Subject::Ashlar(build, Way::Tls) => build.tls.bench(&load.for_bench()),
            Subject::Ashlar(build, Way::Mount) => build.plain.run_on_mount(load),
            Subject::Ashlar(build, Way::FuseFile) => build.plain.run_on_fuse_file(load),
            Subject::Ashlar(build, Way::Vhost) => build.plain.run_on_vhost(load, &self.vhost),
        }?;
        let requests = run.iops * load.time.as_secs_f64();
        let (mut disk, cpu_micros) = (disk_counters(folder)?, (busy()? - busy_before) / requests);
        disk.iter_mut()
            .zip(disk_before)
            .for_each(|(now, before)| *now = (*now - before) / requests);
        eprintln!("{}, {}: {:.0}/s, {cpu_micros:.0} µs", load.name, subject.name(), run.iops);
        Ok(DiskRun { iops: run.iops, cpu_micros, disk })
    }

    fn take_turns(
        &self,
        subjects: &[Subject<'_>],
        load: &BenchLoad,
        turns: u32,
    ) -> anyhow::Result<LoadRuns> {
        let mut all: LoadRuns = vec![Vec::new(); subjects.len()];
        for _ in 0..turns {
            for (runs, subject) in all.iter_mut().zip(subjects) {
                runs.push(self.run(*subject, load)?);
            }
        }
        Ok(all)
    }

    /// Ratios to the rival, or else to this build's library. Those of an earlier build follow in brackets.
    fn speeds(&self, turns: u32) -> anyhow::Result<String> {
        let subjects = self.subjects(&WAYS.map(|(way, _)| way));
        let measure = |load| Ok((load, self.take_turns(&subjects, &load, turns)?));
        let loads = LOADS.iter().filter_map(BenchLoad::on_disk);
        let all = loads.map(measure).collect::<anyhow::Result<Vec<_>>>()?;
        let (library, builds) = (usize::from(self.rival.is_some()), self.builds().count());
        let cells = |value: &dyn Fn(usize) -> f64| {
            let cell = |this| match self.earlier {
                Some(_) => format!(" {:.2} ({:.2}) |", value(this), value(this + 1)),
                None => format!(" {:.2} |", value(this)),
            };
            (library..subjects.len()).step_by(builds).map(cell).collect::<String>()
        };
        let mut speeds = format!(
            "| 4 KiB unless named | {}, per second | {} |\n|---|--:|{}\n",
            subjects.first().map(|base| base.name()).unwrap_or_default(),
            WAYS.map(|(_, name)| name).join(" | "),
            "--:|".repeat(WAYS.len()),
        );
        let mut costs =
            "| for each write of the library | disk writes | KiB | flushes |\n|---|--:|--:|--:|\n"
                .to_owned();
        for (load, runs) in &all {
            let base = runs.first().map_or(f64::NAN, |base| middle(base, |run| run.iops));
            let ratios = cells(&|subject| ratio(runs, subject, |run| run.iops));
            writeln!(speeds, "| {} | {} |{ratios}", load.name, grouped(base))?;
            if let Some(own) = runs.get(library).filter(|_| load.name.contains("write")) {
                let [writes, kib, flushes] = [0, 1, 2]
                    .map(|nth| middle(own, |run| run.disk.get(nth).copied().unwrap_or(f64::NAN)));
                writeln!(costs, "| {} | {writes:.2} | {kib:.1} | {flushes:.2} |", load.name)?;
            }
        }
        let means = |value| {
            cells(&|subject| {
                geometric_mean(all.iter().map(|(_, runs)| ratio(runs, subject, value)))
            })
        };
        writeln!(speeds, "| **geometric mean** | |{}", means(|run| run.iops))?;
        writeln!(speeds, "| **CPU time per request**, mean | |{}", means(|run| run.cpu_micros))?;
        Ok(format!("{speeds}\n{costs}"))
    }

    /// How much large writes vary from turn to turn.
    fn steadiness(&self) -> anyhow::Result<String> {
        let mut table = format!(
            "| 1 MiB writes a second, in {STEADINESS_TURNS} turns | slowest | median | fastest | lowest ratio to the \
             first row | flushes for each |\n|---|--:|--:|--:|--:|--:|\n"
        );
        let subjects = self.subjects(&[Way::Library]);
        let load = LOADS.iter().find(|load| load.is_large_write()).context("no large writes")?;
        let all = self.take_turns(&subjects, load, STEADINESS_TURNS)?;
        for (subject, runs) in subjects.iter().zip(&all) {
            let rates = sorted(runs.iter().map(|run| run.iops));
            let ends = [rates.first(), rates.last()];
            let [slowest, fastest] = ends.map(|rate| grouped(rate.copied().unwrap_or(f64::NAN)));
            let pairs = runs.iter().zip(all.first().into_iter().flatten());
            let lowest = pairs.map(|(own, first)| own.iops / first.iops).fold(f64::NAN, f64::min);
            let flushes = middle(runs, |DiskRun { disk: [.., flushes], .. }| *flushes);
            let (name, median) = (subject.name(), grouped(median(&rates)));
            writeln!(
                table,
                "| {name} | {slowest} | {median} | {fastest} | {lowest:.2} | {flushes:.1} |"
            )?;
        }
        Ok(table)
    }

    fn tails(&self, turns: u32) -> anyhow::Result<String> {
        let ((rate, seconds), Build { plain, tls, .. }) = (TAIL, &self.this);
        let of = |zone: &DiskZone| {
            zone.bench(&format!("--rate {rate} --depth 256 --seconds {seconds}"))
                .map(|run| run.p999_micros)
        };
        let turn = |_| Ok((journals::tail(&plain.folder, rate, seconds)?, of(plain)?, of(tls)?));
        let all = (0..turns).map(turn).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(format!(
            "| at {} writes a second | three bare journals | library | with TLS |\n|---|--:|--:|--:|\n\
             | p99.9, ms | {:.1} | {:.1} | {:.1} |\n",
            grouped(rate.into()),
            middle(&all, |turn| turn.0 / 1e3),
            middle(&all, |turn| turn.1 / 1e3),
            middle(&all, |turn| turn.2 / 1e3),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_waiting_and_stolen_time_are_no_work() {
        let stat = "cpu  1 2 4 1000 2000 8 16 4000 0 0\ncpu0 1 2 4 1000 2000 8 16 4000 0 0\n";
        assert!((busy_micros(stat) - 310_000.0).abs() < 1e-6);
    }

    #[test]
    fn a_ratio_compares_runs_of_the_same_turn() {
        let runs = |rates: [f64; 3]| {
            rates.map(|iops| DiskRun { iops, cpu_micros: 0.0, disk: [0.0; 3] }).to_vec()
        };
        let all = vec![runs([100.0, 10.0, 1.0]), runs([200.0, 5.0, 3.0])];
        assert!((ratio(&all, 1, |run| run.iops) - 2.0).abs() < 1e-9);
        assert!((geometric_mean([2.0, 8.0].into_iter()) - 4.0).abs() < 1e-9);
    }
}
