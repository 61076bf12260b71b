//! `ashlar chaos replay`: replays the runs in a report and shows both verdicts.

use std::path::PathBuf;

use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::{ReplayReport, ReplayResult, Rerun, read_report};
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{connect, logging};
use ashlar_host::process::StopSignals;
use serde::Serialize;

use super::rounds::{RoundsProgress, result_text, verdict_text};
use super::{BackendArg, RegionArgs, verdict};

/// Options of `ashlar chaos replay`.
#[derive(Debug, clap::Args)]
pub struct ChaosReplayArgs {
    /// JSON report of `run` or `soak`, from -o json or --report FILE.json.
    #[arg(value_name = "REPORT.json")]
    report: PathBuf,
    /// Replay only this round of a soak (default: all).
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    round: Option<u32>,
    /// Kind of region (default: as in the report).
    #[arg(long, value_enum)]
    backend: Option<BackendArg>,
    /// Folder of the `ashlar dev` region.
    #[arg(long, env = ashlar_dev::FOLDER_VARIABLE, default_value = ashlar_dev::FOLDER)]
    dir: PathBuf,
}

impl ChaosReplayArgs {
    /// The runs selected for replay.
    fn reruns(&self) -> Result<Vec<Rerun>, Failure> {
        let refused =
            || Failure::new(FailureKind::Usage, format!("replay {}", self.report.display()));
        let bytes = ashlar_env::file::read_at_most(&self.report, 256 << 20)
            .map_err(|error| refused().because(error))?;
        let text = String::from_utf8_lossy(&bytes);
        let mut reruns = read_report(&text).map_err(|error| {
            refused().because(error).try_next("a report of `ashlar chaos run NAME -o json`")
        })?;
        if let Some(number) = self.round {
            let (count, index) = (reruns.len(), usize::try_from(number - 1).unwrap_or(usize::MAX));
            reruns = reruns.into_iter().skip(index).take(1).collect();
            if reruns.is_empty() {
                return Err(
                    refused().because(format!("it has {count} rounds; there is no round {number}"))
                );
            }
        }
        Ok(reruns)
    }
}

/// Runs the command.
///
/// # Errors
/// If the report is incomplete, there is no region, a run fails, or the user interrupts it.
pub(super) fn run(arguments: &ChaosReplayArgs, output: &Renderer) -> Result<(), Failure> {
    logging::start("warn");
    let reruns = arguments.reruns()?;
    let before = reruns.first().map(|rerun| BackendArg::from(rerun.before.backend));
    let backend = arguments.backend.or(before).unwrap_or(BackendArg::Processes);
    let place = RegionArgs::new(backend, arguments.dir.clone());
    let region = place.region()?;
    let progress = RoundsProgress::new(output.format());
    let notice = |notice| progress.show(notice);
    let (report, ended) = connect::runtime()?.block_on(async {
        let mut signals = StopSignals::new()?;
        let replay = ashlar_chaos::replay(&region, reruns, &notice, signals.wait());
        Ok::<_, Failure>(replay.await)
    })?;
    progress.end();
    let ended = ended.map_err(|error| place.explain("replay the report", error));
    if report.rounds.is_empty() {
        return ended;
    }
    let view = ChaosReplayView(report);
    output.show(&view)?;
    ended?;
    view.0.rounds.iter().try_for_each(|round| verdict(&round.now.report))
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ChaosReplayView(ReplayReport);

impl Show for ChaosReplayView {
    fn table(&self) -> String {
        match self.0.rounds.as_slice() {
            [round] => checks(round),
            rounds => {
                let rows = (1..).zip(rounds).map(|(number, round): (u32, _)| {
                    let [before, now] = verdicts(round);
                    [number.to_string(), round.before.scenario.clone(), before, now]
                });
                columns(["ROUND", "SCENARIO", "BEFORE", "NOW"], rows)
            }
        }
    }
}

/// Each check of a single run.
fn checks(round: &ReplayResult) -> String {
    let text = |passed, found: &str| format!("{}: {found}", result_text(passed));
    let rows = round.now.report.checks.iter().map(|check| {
        let before = round.before.checks.iter().find(|before| before.name == check.name);
        let before = before.map(|before| text(before.passed, &before.found));
        let before = before.unwrap_or_else(|| "not checked".to_owned());
        [check.promise.clone(), before, text(check.passed, &check.found)]
    });
    let [before, now] = verdicts(round);
    [
        columns(["PROMISE", "BEFORE", "NOW"], rows),
        String::new(),
        format!("{}: before {before}; now {now}", round.before.scenario),
    ]
    .join("\n")
}

/// The earlier verdict and the new one.
fn verdicts(round: &ReplayResult) -> [String; 2] {
    let before = round.before.checks.iter().map(|check| (check.name.as_str(), check.passed));
    let now = round.now.report.checks.iter().map(|check| (check.name, check.passed));
    [verdict_text(before), verdict_text(now)]
}
