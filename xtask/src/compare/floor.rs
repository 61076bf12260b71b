//! `cargo xtask floor`: how fast three copies over TCP can be on this host, at best.
//!
//! Alternates a bare replicator (`tools/bench/src/bin/bare/`) with nbdkit and a whole zone.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};

use super::CompareOptions;
use super::loads::{BenchLoad, BenchRun, LOADS};
use super::subjects::Subjects;
use super::table::{median, sorted};
use crate::figures::FiguresPage;
use crate::{host, programs};

/// The page that receives the table.
pub(crate) const PAGE: FiguresPage =
    FiguresPage { path: "docs/benchmarks/data-path.md", command: "cargo xtask floor --page" };

/// Space for three copies of 1 GiB, and the journals.
const ROOM_MIB: u64 = 3_300;

/// The runs of nbdkit, the library, and the bare replicator as it sleeps and as it polls.
type FloorRound = [BenchRun; 4];

/// Measures and prints the table.
///
/// # Errors
/// The same as for `cargo xtask compare`.
pub(crate) fn run(options: &CompareOptions) -> anyhow::Result<ExitCode> {
    ensure!(options.json.is_none() && options.before.is_none(), "only `compare` keeps results");
    // On a disk, the bare replicator would gain from the page cache, and lose by its growing journal.
    ensure!(options.place == Path::new(super::PLACE), "the floor is measured only in memory");
    super::tools::check_tools()?;
    let (ashlar, bare) = (options.ashlar()?, super::build_bench(["--bin", "bare"], "bare")?);
    programs::catch_signals()?;
    eprintln!("starting nbdkit and a zone in {}", options.place.display());
    let subjects = Subjects::start(&ashlar, &options.place, false)?;
    subjects.fill()?;
    super::tools::check_space(subjects.folder(), ROOM_MIB)?;
    run_bare(&bare, subjects.folder(), "sleep 1024 4 sequential 0 0")?;
    let (mut rows, mut costs) = (String::new(), String::new());
    for load in &LOADS {
        let turn = |turn| {
            eprintln!("{}, turn {turn} of {}", load.name, options.turns);
            measure(&subjects, &bare, load)
        };
        let turns = (1..=options.turns).map(turn).collect::<anyhow::Result<Vec<_>>>()?;
        rows += &row(load.name, &turns, |run| run.iops);
        if load.counts_cpu {
            costs += &row(&format!("CPU time per {}", load.name), &turns, |run| run.cpu_micros);
        }
    }
    let figures = format!(
        "{}. Ratios to nbdkit: medians of {} turns.\n\n\
         | 4 KiB unless named | library | bare | bare, busy polling |\n|---|--:|--:|--:|\n{rows}{costs}",
        host::describe(subjects.folder()),
        options.turns
    );
    let figures = options.with_binary_named(&figures);
    print!("{figures}");
    if options.page {
        PAGE.write(&crate::repository(), &figures)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn measure(subjects: &Subjects, bare: &Path, load: &BenchLoad) -> anyhow::Result<FloorRound> {
    let [yardstick, library] = subjects.yardstick_and_library(load)?;
    let bare = |wait| run_bare(bare, subjects.folder(), &format!("{wait} {}", load.for_bare()));
    Ok([yardstick, library, bare("sleep")?, bare("spin")?])
}

fn run_bare(bare: &Path, folder: &Path, arguments: &str) -> anyhow::Result<BenchRun> {
    let output =
        programs::run("bare", Command::new(bare).arg(".").args(arguments.split(' ')), folder)?;
    let (iops, cpu) = output.trim().split_once(' ').context("unexpected output of `bare`")?;
    Ok(BenchRun { iops: iops.parse()?, cpu_micros: cpu.parse()?, p999_micros: 0.0 })
}

/// A line of the table. Each ratio compares two runs of the same round.
fn row(name: &str, turns: &[FloorRound], value: fn(BenchRun) -> f64) -> String {
    let mut line = format!("| {name} |");
    for column in 1..4 {
        let ratio = |runs: &FloorRound| Some(value(*runs.get(column)?) / value(runs[0]));
        write!(line, " {:.2} |", median(&sorted(turns.iter().filter_map(ratio)))).ok();
    }
    line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_round_changes_no_ratio() {
        let round = |scale: f64| {
            [10.0, 1.0, 3.0, 4.0].map(|iops| BenchRun {
                iops: iops * scale,
                cpu_micros: 1.0,
                p999_micros: 0.0,
            })
        };
        let line = row("write", &[round(100.0), round(7.0)], |run| run.iops);
        assert_eq!(line, "| write | 0.10 | 0.30 | 0.40 |\n");
    }
}
