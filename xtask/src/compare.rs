//! `cargo xtask compare`: Ashlar's speed relative to nbdkit's memory plugin in the same run.
//!
//! Decides the order of measurements and the output: progress and regressions on stderr, the table on stdout. Each load
//! runs in rounds: nbdkit, the client library, the NBD export, and Ceph if installed.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};

use crate::figures::FiguresPage;
use crate::mutants::minutes;
use crate::{host, programs};
use loads::{BenchLoad, BenchRun, LOADS, RUN_TIME};
use subjects::Subjects;
use table::{CompareRow, CompareTable, PreviousRatios};

mod ceph;
mod database;
mod disk;
mod disk_zone;
mod fio;
mod journals;
mod loads;
mod subjects;
mod table;
pub(crate) mod tools;

/// The page that receives the table.
pub(crate) const PAGE: FiguresPage =
    FiguresPage { path: "docs/benchmarks/data-path.md", command: "cargo xtask compare --page" };

pub(crate) const DISK_PAGE: FiguresPage = FiguresPage {
    path: "docs/benchmarks/data-path.md",
    command: "cargo xtask compare --disk --page",
};

/// Default location of the replicas: in memory, so that no disk is measured.
const PLACE: &str = "/dev/shm";

#[derive(Debug, clap::Args)]
pub(crate) struct CompareOptions {
    /// Rounds per load. A hundred take three hours.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    turns: u32,
    /// Parent of the folder that holds the replicas.
    #[arg(long = "dir", value_name = "FOLDER", default_value = PLACE)]
    place: PathBuf,
    /// The binary to measure, instead of a release build of these sources.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Keep the result in this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Fail if a ratio is 10 % worse than in such a file.
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// Write the table to docs/benchmarks/data-path.md.
    #[arg(long)]
    page: bool,
    /// Leave out Ceph even if it is installed.
    #[arg(long = "no-ceph", action = clap::ArgAction::SetFalse)]
    ceph: bool,
    /// Measure the library, TLS, a mount, the FUSE file, vhost-user and pgbench instead, with --dir on a disk.
    #[arg(long)]
    disk: bool,
    /// With --disk: the size of each volume, instead of the largest that fits.
    #[arg(long, requires = "disk", value_parser = clap::value_parser!(u64).range(1..=1024))]
    gib: Option<u64>,
    /// With --disk: another store that takes turns, as its name and the options with which fio reaches a filled volume
    /// of it. That volume is overwritten.
    #[arg(long, requires = "disk", num_args = 2, value_names = ["NAME", "FIO_OPTIONS"], allow_hyphen_values = true)]
    rival: Vec<String>,
    /// With --disk: the binary of an earlier release, which takes turns too.
    #[arg(long, requires = "disk", value_name = "FILE")]
    earlier: Option<PathBuf>,
}

impl CompareOptions {
    /// The binary to measure; builds it unless one is named.
    fn ashlar(&self) -> anyhow::Result<PathBuf> {
        let Some(binary) = &self.binary else { return crate::build_release() };
        // It runs in another folder.
        binary.canonicalize().with_context(|| format!("use {}", binary.display()))
    }

    /// Says above a table which binary was measured.
    fn with_binary_named(&self, figures: &str) -> String {
        let binary = self.binary.as_deref().unwrap_or(Path::new("target/release/ashlar"));
        format!("`{}` on {figures}", binary.display())
    }
}

/// Measures everything; fails if a ratio is 10 % worse than before.
///
/// # Errors
/// If a tool is missing, a program fails, a file cannot be read or written, or the user interrupts it.
pub(crate) fn run(options: &CompareOptions) -> anyhow::Result<ExitCode> {
    if options.disk { tools::check_fio() } else { tools::check_tools() }?;
    // Open both files now to fail early: the measurement takes minutes.
    let former = options.before.as_deref().map(read_former).transpose()?;
    if let Some(path) = &options.json {
        let file = File::options().create(true).append(true).open(path);
        file.with_context(|| format!("write {}", path.display()))?;
    }
    let ashlar = options.ashlar()?;
    programs::catch_signals()?;
    if options.disk {
        ensure!(former.is_none() && options.json.is_none(), "--disk has no --json or --before");
        let figures = options.with_binary_named(&disk::measure(&ashlar, options)?);
        print!("{figures}");
        if options.page {
            DISK_PAGE.write(&crate::repository(), &figures)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let table = measure(&ashlar, options)?;
    let figures = options.with_binary_named(&table.markdown());
    print!("{figures}");
    if let Some(path) = &options.json {
        let text = format!("{:#}\n", table.json());
        fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
    }
    if options.page {
        PAGE.write(&crate::repository(), &figures)?;
    }
    Ok(crate::exit_code(former.is_none_or(|former| is_as_fast(&table, &former))))
}

/// The driver of vhost-user: the one beside a binary that was named, if there is one. Otherwise it is built together
/// with the binary's package, so that they share compiled dependencies.
fn vhost_driver(options: &CompareOptions) -> anyhow::Result<PathBuf> {
    let beside = options.binary.as_ref().map(|binary| binary.with_file_name("examples/vhost"));
    if let Some(driver) = beside.and_then(|driver| driver.canonicalize().ok()) {
        return Ok(driver);
    }
    let mut cargo = programs::cargo();
    cargo.current_dir(crate::repository()).args(["build", "--release", "--locked"]);
    cargo.args(["-p", "ashlar-cli", "-p", "ashlar-bench", "--example", "vhost"]);
    ensure!(cargo.status().context("run cargo build")?.success(), "cargo build failed");
    Ok(crate::target_folder().join("release/examples/vhost"))
}

fn read_former(path: &Path) -> anyhow::Result<PreviousRatios> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    PreviousRatios::parse(&text)
        .with_context(|| format!("{} was not written by `--json`", path.display()))
}

fn measure(ashlar: &Path, options: &CompareOptions) -> anyhow::Result<CompareTable> {
    let ceph = options.ceph.then(tools::ceph_version).flatten();
    let runs = u32::try_from(LOADS.len())? * options.turns * (3 + u32::from(ceph.is_some()));
    eprintln!("{runs} runs take {}", minutes(RUN_TIME * runs));
    let others = if ceph.is_some() { "nbdkit, Ceph" } else { "nbdkit" };
    eprintln!("starting {others} and a zone in {}", options.place.display());
    let subjects = Subjects::start(ashlar, &options.place, ceph.is_some())?;
    eprintln!("filling the volumes");
    subjects.fill()?;
    let (mut rows, mut costs) = (Vec::new(), Vec::new());
    for load in &LOADS {
        let turns = (1..=options.turns).map(|turn| measure_turn(&subjects, load, turn));
        let turns = turns.collect::<anyhow::Result<Vec<_>>>()?;
        rows.push(row(load.name.to_owned(), false, &turns, |run| run.iops));
        if load.counts_cpu {
            let name = format!("CPU time of all processes per {}", load.name);
            costs.push(row(name, true, &turns, |run| run.cpu_micros));
        }
    }
    rows.append(&mut costs);
    Ok(CompareTable { host: host::describe(subjects.folder()), ceph, rows })
}

/// The runs of nbdkit, the library and the NBD export; and that of Ceph.
type CompareRound = ([BenchRun; 3], Option<BenchRun>);

fn measure_turn(subjects: &Subjects, load: &BenchLoad, turn: u32) -> anyhow::Result<CompareRound> {
    let runs = subjects.turn(load).context(load.name)?;
    let ceph = subjects.on_ceph(load).context(load.name)?;
    let [yardstick, library, nbd] = runs.map(|run| run.iops);
    let of_ceph = ceph.map(|run| format!(", Ceph {:.0}/s", run.iops)).unwrap_or_default();
    eprintln!(
        "{}, turn {turn}: nbdkit {yardstick:.0}/s, library {library:.0}/s, NBD {nbd:.0}/s{of_ceph}",
        load.name
    );
    Ok((runs, ceph))
}

fn row(
    name: String,
    is_cost: bool,
    turns: &[CompareRound],
    value: fn(BenchRun) -> f64,
) -> CompareRow {
    let ceph = turns.iter().filter_map(|(_, ceph)| ceph.map(value)).collect();
    CompareRow {
        name,
        is_cost,
        turns: turns.iter().map(|(runs, _)| runs.map(value)).collect(),
        ceph,
    }
}

/// Reports regressions.
fn is_as_fast(table: &CompareTable, former: &PreviousRatios) -> bool {
    if table.host != former.host {
        eprintln!("the earlier table is from another host, so ratios may differ: {}", former.host);
    }
    for name in table.new_rows(former) {
        eprintln!("not measured before: {name}");
    }
    let losses = table.losses(former);
    for loss in &losses {
        eprintln!("loss: {loss}");
    }
    if losses.is_empty() {
        eprintln!("no ratio is 10 % worse than before");
    }
    losses.is_empty()
}
