//! `cargo xtask chaos`: runs every scenario of `ashlar chaos` on every kind of region that this host supports.
//!
//! Decides the order of the runs and the output: progress on stderr, the table on stdout, and a report for each failed
//! run. A region is replaced after a failure, so that the next scenario starts on a healthy one. If a region fails to
//! start, its kind is skipped. The kinds run side by side, because scenarios mostly wait. Whole-zone scenarios run
//! last and alone, each on its own region; if time is short, they are left to the nightly outage test.

use std::fs::{self, File};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::figures::FiguresPage;
use crate::mutants::{generated, minutes};
use crate::{host, programs};
use regions::{RegionKind, TestRegion};
use scenarios::ListedScenario;
use table::{ChaosRow, ChaosTable, RunOutcome};

mod containers;
mod regions;
pub(crate) mod released;
mod scenarios;
mod table;

/// The page that receives the table.
pub(crate) const PAGE: FiguresPage =
    FiguresPage { path: "docs/benchmarks/stalls.md", command: "cargo xtask chaos --page" };

/// The chart next to that page, and the name by which the page links it.
const DRAWING: &str = "docs/benchmarks/longest-stalls.svg";
const DRAWING_ON_PAGE: &str = "![longest stall of each scenario](longest-stalls.svg)";

/// Average duration of a run.
const SECONDS_PER_RUN: u64 = 30;

#[derive(Debug, clap::Args)]
pub(crate) struct ChaosOptions {
    /// Kinds of regions (default: all that this host supports).
    #[arg(long = "backend", num_args = 1..)]
    backends: Vec<RegionKind>,
    /// Only these scenarios.
    #[arg(long = "scenario", num_args = 1..)]
    scenarios: Vec<String>,
    /// Keep the result in this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the table to docs/benchmarks/stalls.md.
    #[arg(long)]
    page: bool,
    /// Run only as many as fit, the next ones each day, without outages.
    #[arg(long = "minutes", value_parser = crate::time_in::<60>)]
    time: Option<Duration>,
}

/// Runs the scenarios; fails if any of them fails.
///
/// # Errors
/// If this host lacks what was asked for, a region does not start, a file cannot be written, or the user interrupts it.
pub(crate) fn run(options: &ChaosOptions) -> anyhow::Result<ExitCode> {
    let has_all = options.scenarios.is_empty() && options.time.is_none();
    ensure!(has_all || !options.page, "--page requires all scenarios and no --minutes");
    if let Some(path) = &options.json {
        // Open the file now to fail before the long runs.
        let file = File::options().create(true).append(true).open(path);
        file.with_context(|| format!("write {}", path.display()))?;
    }
    let backends = backends(&options.backends)?;
    let ashlar = crate::build_release()?;
    let scenarios = scenarios::chosen(&ashlar, &options.scenarios, options.time.is_some())?;
    programs::catch_signals()?;
    let mut runs: Vec<Run<'_>> = Vec::new();
    for backend in backends {
        runs.extend(scenarios.iter().map(|scenario| (backend, scenario)));
    }
    if let Some(time) = options.time {
        begin_elsewhere(&mut runs, time, generated::days()?);
    }
    let mut table = ChaosTable { host: host::describe(&std::env::temp_dir()), rows: Vec::new() };
    let equipment = regions::equipment(&ashlar, runs.iter().any(|(_, run)| run.other_release))?;
    let runner = Runner { ashlar: &ashlar, equipment, time: options.time, began: Instant::now() };
    let ended = runner.run_all(&runs, &mut table.rows);
    if !table.rows.is_empty() {
        print!("{}", table.markdown());
    }
    ended?;
    if let Some(path) = &options.json {
        let text = format!("{:#}\n", table.json());
        fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
    }
    if options.page {
        let repository = crate::repository();
        fs::write(repository.join(DRAWING), table.svg()).context("write the chart")?;
        PAGE.write(&repository, &format!("{}\n{DRAWING_ON_PAGE}\n", table.summary()))?;
    }
    Ok(crate::exit_code(table.rows.iter().all(|row| !row.outcome.is_failure())))
}

/// The named kinds of regions, or all that this host supports. In the latter case plain processes are skipped if
/// namespaces are available, which support the same faults and more.
fn backends(named: &[RegionKind]) -> anyhow::Result<Vec<RegionKind>> {
    let wanted: &[RegionKind] = if named.is_empty() { &RegionKind::ALL } else { named };
    let mut found = Vec::new();
    for backend in wanted {
        match backend.missing() {
            None => found.push(*backend),
            Some(why) if named.is_empty() => eprintln!("without {}: {why}", backend.name()),
            Some(why) => bail!("this host does not support the backend {}: {why}", backend.name()),
        }
    }
    if named.is_empty() && found.contains(&RegionKind::Netns) {
        found.retain(|backend| *backend != RegionKind::Processes);
    }
    Ok(found)
}

/// If the time budget is too small for all runs, each day starts where the previous day stopped.
fn begin_elsewhere<T>(runs: &mut [T], time: Duration, day: u64) {
    let at_once = (time.as_secs() / SECONDS_PER_RUN).max(1);
    let first = (day * at_once).checked_rem(runs.len() as u64).unwrap_or(0);
    runs.rotate_left(usize::try_from(first).unwrap_or(0));
}

/// A scenario on a kind of region.
type Run<'a> = (RegionKind, &'a ListedScenario);

/// What all runs share.
struct Runner<'a> {
    ashlar: &'a Path,
    equipment: Vec<String>,
    /// No run starts after this time.
    time: Option<Duration>,
    began: Instant,
}

impl Runner<'_> {
    /// Runs each kind of region on a thread, and then the scenarios that need the host for themselves.
    fn run_all(&self, runs: &[Run<'_>], rows: &mut Vec<ChaosRow>) -> anyhow::Result<()> {
        let (alone, shared): (Vec<Run<'_>>, Vec<Run<'_>>) =
            runs.iter().partition(|(_, scenario)| scenario.needs_whole_host());
        let mut outcome = Ok(());
        let run_kind = |kind: RegionKind| {
            let runs: Vec<_> = shared.iter().filter(|(of, _)| *of == kind).copied().collect();
            let mut rows = Vec::new();
            (self.run_each(&runs, &mut rows), rows)
        };
        std::thread::scope(|scope| {
            for thread in RegionKind::ALL.map(|kind| scope.spawn(move || run_kind(kind))) {
                let (ended, more) = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
                rows.extend(more);
                if outcome.is_ok() {
                    outcome = ended;
                }
            }
        });
        outcome.and_then(|()| self.run_each(&alone, rows))
    }

    /// Runs the scenarios in order, reusing a region for consecutive runs on the same kind.
    fn run_each(&self, runs: &[Run<'_>], rows: &mut Vec<ChaosRow>) -> anyhow::Result<()> {
        let reports = crate::target_folder().join("chaos");
        fs::create_dir_all(&reports)?;
        let (began, mut last) = (Instant::now(), None::<TestRegion>);
        let mut broken: Vec<RegionKind> = Vec::new();
        let count = u32::try_from(runs.len())?;
        for (number, (backend, scenario)) in (1..).zip(runs) {
            if self.time.is_some_and(|time| self.began.elapsed() >= time) {
                break;
            }
            if broken.contains(backend) {
                continue;
            }
            let own = scenario.own_region.as_deref();
            if let Some(row) = scenario.impossible_on(*backend) {
                rows.push(row);
                continue;
            }
            // Stop the previous region first.
            let is_usual = |region: &TestRegion| region.backend() == *backend && own.is_none();
            let region = match last.take().filter(is_usual) {
                Some(region) => Ok(region),
                None => TestRegion::start(self.ashlar, *backend, own, &self.equipment),
            };
            let since = Instant::now();
            let (outcome, stall) = match &region {
                Ok(region) => region.run(&scenario.name, &reports)?,
                Err(error) => {
                    programs::check_signals()?;
                    broken.extend(own.is_none().then_some(*backend));
                    (RunOutcome::Failed(format!("the region failed to start: {error:#}")), None)
                }
            };
            let (scenario, took) = (scenario.name.clone(), since.elapsed());
            let row = ChaosRow { backend: *backend, scenario, outcome, stall, took };
            let left = minutes(began.elapsed() / number * (count - number));
            eprintln!("{number:3} of {count}, {left} left  {row}");
            if let Ok(region) = region {
                if row.outcome.is_failure() {
                    region.keep_logs(&row.scenario, &reports)?;
                    eprintln!("  report and logs: {}", reports.display());
                } else {
                    last = own.is_none().then_some(region);
                }
            }
            rows.push(row);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_a_few_days_every_scenario_has_its_turn() {
        let time = Duration::from_secs(3 * SECONDS_PER_RUN);
        let first = |day| {
            let mut runs: Vec<u32> = (0..10).collect();
            begin_elsewhere(&mut runs, time, day);
            runs[0]
        };
        assert_eq!([20, 21, 22, 23].map(first), [0, 3, 6, 9]);
        begin_elsewhere::<u32>(&mut [], time, 20);
    }
}
