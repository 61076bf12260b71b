//! `ashlar chaos soak`: runs random scenarios for hours, and reports one row per round.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::{Round, RunOptions, SoakReport, new_seed};
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{completion, connect, logging};
use ashlar_host::process::StopSignals;
use serde::Serialize;

use super::rounds::{RoundsProgress, verdict_text};
use super::{RegionArgs, check_file, conclude, is_data, verdict, write_report};

/// Allowed duration in hours: from about a second to a week.
const HOURS: std::ops::RangeInclusive<f64> = 0.0003..=168.0;

/// Options of `ashlar chaos soak`.
#[derive(Debug, clap::Args)]
pub struct SoakArgs {
    /// Duration in hours, for example 8 or 0.5. The last round runs to completion.
    #[arg(long, value_parser = hours)]
    hours: Duration,
    /// Seed of an earlier soak, to repeat its rounds (default: a new seed).
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    place: RegionArgs,
    /// Target zone (default: the first).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Maximum request latency, such as 4s or 500ms (default: set by each scenario).
    #[arg(long, value_name = "TIME", value_parser = super::stall_limit)]
    stall_max: Option<Duration>,
    /// Also write a report to this file: HTML, or JSON for `ashlar chaos replay` if the name ends in .json.
    #[arg(long, value_name = "FILE", value_parser = ashlar_cli_base::output_file::report())]
    report: Option<PathBuf>,
}

fn hours(text: &str) -> Result<Duration, String> {
    let hours = text.parse::<f64>().ok().filter(|hours| HOURS.contains(hours));
    let time = hours.and_then(|hours| Duration::try_from_secs_f64(hours * 3_600.0).ok());
    time.ok_or_else(|| {
        format!("`{text}` is not a number of hours up to 168; use for example 8 or 0.5")
    })
}

/// Runs the command.
///
/// # Errors
/// If there is no region, a round fails, or the user stops it.
pub(super) fn run(arguments: &SoakArgs, output: &Renderer) -> Result<(), Failure> {
    logging::start("warn");
    if let Some(file) = &arguments.report {
        check_file(file)?;
    }
    let region = arguments.place.region()?;
    let seed = arguments.seed.unwrap_or_else(new_seed);
    let options = RunOptions {
        zone: arguments.zone.clone(),
        stall_max: arguments.stall_max,
        ..RunOptions::default()
    };
    let progress = RoundsProgress::new(output.format());
    progress.print_line(&format!("seed {seed}"));
    let notice = |notice| progress.show(notice);
    let (report, ended) = connect::runtime()?.block_on(async {
        let mut signals = StopSignals::new()?;
        let (lasts, stop) = (arguments.hours, signals.wait());
        let soak = ashlar_chaos::soak(&region, lasts, seed, &options, &notice, stop);
        Ok::<_, Failure>(soak.await)
    })?;
    progress.end();
    let ended = ended.map_err(|error| arguments.place.explain("run the soak test", error));
    if report.rounds.is_empty() {
        let none = Failure::new(FailureKind::Conflict, "choose a scenario")
            .because("the zone has too few processes for any scenario");
        return ended.and(Err(none));
    }
    let view = SoakView(report);
    // Print the result first, as for a single run.
    let shown = output.show(&view);
    let file = arguments.report.as_deref();
    let written = file.map_or(Ok(()), |file| write_report(file, &view.0, || view.0.html()));
    shown?;
    conclude(ended.and_then(|()| check(&view.0, file)), written)
}

/// Only the last round can have failed; if so, the command fails.
fn check(report: &SoakReport, file: Option<&Path>) -> Result<(), Failure> {
    let Some(last) = report.rounds.last() else { return Ok(()) };
    let again = match file.filter(|file| is_data(file)) {
        Some(file) => {
            format!("ashlar chaos replay {} --round {}", file.display(), report.rounds.len())
        }
        None => format!("--seed {} repeats the same rounds", report.seed),
    };
    verdict(&last.report).map_err(|failure| failure.try_next(again))
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct SoakView(SoakReport);

impl Show for SoakView {
    fn table(&self) -> String {
        let SoakReport { seed, backend, zone, passed, seconds, rounds } = &self.0;
        let row = |(number, round): (u32, &Round)| {
            [
                number.to_string(),
                format!("{:.0} s", round.began_seconds),
                round.report.scenario.clone(),
                round.report.requests.to_string(),
                format!("{:.0} ms", round.report.longest_millis),
                verdict_text(round.report.checks.iter().map(|check| (check.name, check.passed))),
            ]
        };
        let header = ["ROUND", "BEGAN", "SCENARIO", "REQUESTS", "LONGEST", "RESULT"];
        let result = if *passed { "passed" } else { "did not pass" };
        [
            columns(header, (1..).zip(rounds).map(row)),
            String::new(),
            format!(
                "{} rounds: zone {zone} ({backend}) {result} after {seconds:.0} s with seed {seed}",
                rounds.len()
            ),
        ]
        .join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_are_read_as_people_write_them() {
        assert_eq!(hours("8"), Ok(Duration::from_secs(8 * 3_600)));
        assert_eq!(hours("0.5"), Ok(Duration::from_secs(1_800)));
        for wrong in ["", "0", "-1", "169", "inf", "NaN", "8h"] {
            assert!(hours(wrong).unwrap_err().contains("for example 8 or 0.5"), "{wrong}");
        }
    }
}
