//! `ashlar chaos run`: one scenario, or several in turn. A failed verdict does not stop the later ones.

use std::path::PathBuf;
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::region::backends::Capabilities;
use ashlar_chaos::report::RunReport;
use ashlar_chaos::run::zone_of;
use ashlar_chaos::scenario::Scenario;
use ashlar_chaos::{ChaosError, RunNotice, RunOptions};
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{completion, connect, logging};
use ashlar_host::process::StopSignals;
use serde::Serialize;

use super::own_region::{self, OwnRegion};
use super::rounds::verdict_text;
use super::{
    RegionArgs, check_file, conclude, invalid, progress, report_table, scenario, show, verdict,
    write_report,
};

/// Options of `ashlar chaos run`.
#[derive(Debug, clap::Args)]
pub struct ChaosRunArgs {
    /// Scenario names; see `ashlar chaos list`.
    #[arg(required_unless_present_any = ["file", "all"], conflicts_with_all = ["file", "all"])]
    name: Vec<String>,
    /// Custom scenario file.
    #[arg(long, value_name = "SCENARIO.toml")]
    file: Option<PathBuf>,
    /// Run every scenario that the region supports, except those that need their own region or another release.
    #[arg(long, conflicts_with = "file")]
    all: bool,
    #[command(flatten)]
    place: RegionArgs,
    /// Target zone (default: the first).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Repeat the scenario until this time has passed.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=3600))]
    seconds: u64,
    /// Maximum request latency, such as 4s or 500ms (default: set by the scenario).
    #[arg(long, value_name = "TIME", value_parser = super::stall_limit)]
    stall_max: Option<Duration>,
    /// Seed of the load and of the choice of nodes (default: random).
    #[arg(long)]
    seed: Option<u64>,
    /// Also write a report to this file: HTML with plots, or JSON for `ashlar chaos replay` if the name ends in .json.
    #[arg(long, value_name = "FILE", value_parser = ashlar_cli_base::output_file::report())]
    report: Option<PathBuf>,
    /// Corrupt a block, to test that the run then fails.
    #[arg(long, hide = true)]
    wrong_block: bool,
}

impl ChaosRunArgs {
    fn options(&self) -> RunOptions {
        let (zone, at_least) = (self.zone.clone(), Duration::from_secs(self.seconds));
        let Self { stall_max, seed, wrong_block, .. } = *self;
        RunOptions { zone, at_least, stall_max, seed, wrong_block, ..RunOptions::default() }
    }

    /// The scenarios to run, and those that `--all` skips.
    fn scenarios(&self) -> Result<(Vec<Scenario>, Vec<Scenario>), Failure> {
        if self.all {
            let (region, all) =
                (self.place.region()?, Scenario::all().map_err(|error| invalid(&error))?);
            return Ok(all.into_iter().partition(|one| {
                let can_share =
                    one.own_region().is_none() && !one.needs().contains(&Capabilities::Releases);
                // The first run reports a wrong zone.
                can_share
                    && matches!(
                        zone_of(&region, one, &self.options()),
                        Ok(_) | Err(ChaosError::NoZone(_))
                    )
            }));
        }
        let named = self.name.iter().map(|name| scenario(None, Some(name)));
        let chosen = named.chain(self.file.iter().map(|file| scenario(Some(file), None)));
        Ok((chosen.collect::<Result<_, _>>()?, Vec::new()))
    }

    /// Adds a report for each scenario, also for one that is stopped.
    async fn run_each(
        &self,
        scenarios: &[Scenario],
        notice: &dyn Fn(RunNotice),
        reports: &mut Vec<RunReport>,
    ) -> Result<(), Failure> {
        let (mut signals, announce) = (StopSignals::new()?, |line| notice(RunNotice::Event(line)));
        for (number, scenario) in (1..).zip(scenarios) {
            if scenarios.len() > 1 {
                announce(format!("{number} of {}: {}", scenarios.len(), scenario.name));
            }
            let mut own = None;
            if let Some(wanted) = own_region::wanted(scenario, &self.place)? {
                let folder = own_region::folder(&self.place.dir, &scenario.name);
                announce(format!("starting a region in {}", folder.display()));
                own = Some(OwnRegion::start(folder, wanted, signals.wait()).await?);
            }
            let place = own.as_ref().map(OwnRegion::place);
            let place = place.as_ref().unwrap_or(&self.place);
            let mut outcome = ashlar_chaos::run(
                &place.region()?,
                scenario,
                &self.options(),
                notice,
                signals.wait(),
            )
            .await;
            if let Err(ChaosError::Stopped(unfinished)) = &mut outcome {
                reports.extend(unfinished.take().map(|report| *report));
            }
            let report =
                outcome.map_err(|error| place.explain(&format!("run {}", scenario.name), error))?;
            if let Some(own) = own.as_mut().filter(|_| !report.passed) {
                own.is_kept = true;
                announce(format!(
                    "logs and data stay in {} until `ashlar chaos clean`",
                    place.dir.display()
                ));
            }
            reports.push(report);
        }
        Ok(())
    }
}

pub(super) fn run(arguments: &ChaosRunArgs, output: &Renderer) -> Result<(), Failure> {
    logging::start("warn");
    let (scenarios, skipped) = arguments.scenarios()?;
    let file = arguments.report.as_deref();
    file.map_or(Ok(()), check_file)?;
    let (bar, mut rounds) = (progress(output.format()), Vec::new());
    let notice = |notice| show(&bar, output.format(), notice);
    let ended = connect::runtime()?.block_on(arguments.run_each(&scenarios, &notice, &mut rounds));
    bar.finish_and_clear();
    let outcome = ended.and(rounds.iter().try_for_each(verdict));
    let view = match rounds.as_slice() {
        [] => {
            return outcome.and(Err(Failure::new(
                FailureKind::Conflict,
                "find a scenario that fits the region",
            )));
        }
        [one] if !arguments.all && scenarios.len() == 1 => ChaosView::One(one),
        rounds => ChaosView::Several {
            rounds,
            passed: outcome.is_ok(),
            skipped: skipped.into_iter().map(|one| one.name).collect(),
        },
    };
    // Print the result first: it took minutes, and writing the file may fail.
    let shown = output.show(&view);
    let page = || match view {
        ChaosView::One(report) => report.html(),
        ChaosView::Several { rounds, .. } => RunReport::html_of_all(rounds),
    };
    let written = file.map_or(Ok(()), |file| write_report(file, &view, page));
    shown?;
    conclude(outcome, written)
}

/// Printable view of the reports.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum ChaosView<'a> {
    One(&'a RunReport),
    Several { rounds: &'a [RunReport], passed: bool, skipped: Vec<String> },
}

impl Show for ChaosView<'_> {
    fn table(&self) -> String {
        let (rounds, skipped) = match self {
            Self::One(report) => return report_table(report),
            Self::Several { rounds, skipped, .. } => (rounds, skipped),
        };
        let row = |report: &RunReport| {
            let result = verdict_text(report.checks.iter().map(|check| (check.name, check.passed)));
            [report.scenario.clone(), format!("{:.0} ms", report.longest_millis), result]
        };
        let skipped =
            skipped.iter().map(|name| [name.clone(), String::new(), "skipped".to_owned()]);
        let summary =
            columns(["SCENARIO", "LONGEST STALL", "RESULT"], skipped.chain(rounds.iter().map(row)));
        rounds.iter().map(report_table).chain([summary]).collect::<Vec<_>>().join("\n\n")
    }
}
