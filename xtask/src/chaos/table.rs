//! The table of all runs: a row for each scenario, and three columns for each kind of region.

use std::fmt::{self, Write as _};
use std::time::Duration;

use serde_json::{Value, json};

use super::regions::{RegionKind, SIZE};

/// How a run ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RunOutcome {
    Passed,
    /// With the failed checks, or the reason why there is no verdict.
    Failed(String),
    /// The region does not support the scenario, for this reason.
    Impossible(String),
}

impl RunOutcome {
    pub(super) const fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

/// A run.
#[derive(Debug)]
pub(super) struct ChaosRow {
    pub(super) scenario: String,
    pub(super) backend: RegionKind,
    pub(super) outcome: RunOutcome,
    /// The longest time that a request took, in seconds; `None` without a report.
    pub(super) stall: Option<f64>,
    /// The whole run, with the waits before and after the faults.
    pub(super) took: Duration,
}

/// Formats a progress line.
impl fmt::Display for ChaosRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}: ", self.scenario, self.backend.name())?;
        match &self.outcome {
            RunOutcome::Passed => f.write_str("passed")?,
            RunOutcome::Failed(what) => write!(f, "FAILED ({what})")?,
            RunOutcome::Impossible(why) => return write!(f, "– ({why})"),
        }
        if let Some(stall) = self.stall {
            write!(f, ", longest stall {}", seconds(stall))?;
        }
        write!(f, ", {}", seconds(self.took.as_secs_f64()))
    }
}

/// All runs.
#[derive(Debug)]
pub(super) struct ChaosTable {
    /// Description of the host.
    pub(super) host: String,
    pub(super) rows: Vec<ChaosRow>,
}

impl ChaosTable {
    /// The kinds of regions, in run order.
    pub(super) fn backends(&self) -> Vec<RegionKind> {
        distinct(self.rows.iter().map(|row| row.backend))
    }

    /// Names of the scenarios, in order of their first run.
    pub(super) fn scenarios(&self) -> Vec<&str> {
        distinct(self.rows.iter().map(|row| row.scenario.as_str()))
    }

    /// Finds a run; it may be missing under a time budget.
    pub(super) fn row(&self, scenario: &str, backend: RegionKind) -> Option<&ChaosRow> {
        self.rows.iter().find(|row| row.scenario == scenario && row.backend == backend)
    }

    /// The longest stall of each run, as a chart.
    pub(super) fn svg(&self) -> String {
        let backends = self.backends();
        let stalls =
            |name| (name, backends.iter().map(|kind| self.row(name, *kind)?.stall).collect());
        let rows: Vec<_> = self.scenarios().into_iter().map(stalls).collect();
        let names: Vec<_> = backends.iter().map(|kind| kind.name()).collect();
        ashlar_plot::bars("Longest stall of each scenario", "s", &names, &rows)
    }

    /// How many runs passed and failed, and on what.
    pub(super) fn summary(&self) -> String {
        let passed = self.rows.iter().filter(|row| row.outcome == RunOutcome::Passed).count();
        let failed = self.rows.iter().filter(|row| row.outcome.is_failure()).count();
        format!(
            "{passed} runs passed, {failed} failed. The backends run side by side, on regions of {SIZE}. \
             `ten-thousand-volumes` runs alone, and so do outages, on larger regions. {}.\n",
            self.host
        )
    }

    /// As Markdown.
    pub(super) fn markdown(&self) -> String {
        let backends = self.backends();
        let mut text = format!("{}\n| scenario |", self.summary());
        for backend in &backends {
            write!(text, " {} | longest stall | time |", backend.name()).ok();
        }
        writeln!(text, "\n|---|{}", "---|--:|--:|".repeat(backends.len())).ok();
        for scenario in self.scenarios() {
            let cells = backends.iter().map(|backend| cells(self.row(scenario, *backend)));
            writeln!(text, "| `{scenario}` |{}", cells.collect::<String>()).ok();
        }
        for (backend, why) in self.reasons() {
            let is_meant = |row: &&ChaosRow| row.backend == backend && row.outcome == *why;
            let names = self.rows.iter().filter(is_meant).map(|row| format!("`{}`", row.scenario));
            let names = names.collect::<Vec<_>>().join(", ");
            if let RunOutcome::Impossible(why) = why {
                writeln!(text, "\n– on {} ({why}): {names}.", backend.name()).ok();
            }
        }
        text
    }

    /// Why some scenarios are unsupported on some kinds of regions.
    fn reasons(&self) -> Vec<(RegionKind, &RunOutcome)> {
        let impossible = |row: &&ChaosRow| matches!(row.outcome, RunOutcome::Impossible(_));
        distinct(self.rows.iter().filter(impossible).map(|row| (row.backend, &row.outcome)))
    }

    /// As JSON, for other programs.
    pub(super) fn json(&self) -> Value {
        let row = |row: &ChaosRow| {
            let (verdict, reason) = match &row.outcome {
                RunOutcome::Passed => ("passed", None),
                RunOutcome::Failed(what) => ("failed", Some(what)),
                RunOutcome::Impossible(why) => ("impossible", Some(why)),
            };
            json!({
                "scenario": row.scenario,
                "backend": row.backend.name(),
                "verdict": verdict,
                "reason": reason,
                "longest_stall_seconds": row.stall,
                "seconds": row.took.as_secs_f64(),
            })
        };
        json!({ "host": self.host, "runs": self.rows.iter().map(row).collect::<Vec<_>>() })
    }
}

/// Verdict, longest stall and time of a run.
fn cells(row: Option<&ChaosRow>) -> String {
    let Some(ChaosRow { outcome, stall, took, .. }) = row else { return " | | |".to_owned() };
    let verdict = match outcome {
        RunOutcome::Passed => "passed".to_owned(),
        RunOutcome::Failed(what) => format!("**failed**: {}", what.replace(['\n', '|'], " ")),
        RunOutcome::Impossible(_) => return " – | | |".to_owned(),
    };
    let stall = stall.map(seconds).unwrap_or_default();
    format!(" {verdict} | {stall} | {} |", seconds(took.as_secs_f64()))
}

fn seconds(time: f64) -> String {
    format!("{time:.1} s")
}

/// Removes duplicates, keeping first occurrences.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut all = Vec::new();
    for item in items {
        if !all.contains(&item) {
            all.push(item);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two scenarios, each on two kinds of regions.
    fn table() -> ChaosTable {
        let row = |scenario: &str, backend, outcome, stall| ChaosRow {
            scenario: scenario.to_owned(),
            backend,
            outcome,
            stall,
            took: Duration::from_secs(24),
        };
        let impossible = RunOutcome::Impossible("has no networks".to_owned());
        let failed = RunOutcome::Failed("nothing-lost".to_owned());
        let rows = vec![
            row("kill", RegionKind::Processes, RunOutcome::Passed, Some(1.5)),
            row("cut", RegionKind::Processes, impossible, None),
            row("kill", RegionKind::Netns, failed, Some(5.0)),
            row("cut", RegionKind::Netns, RunOutcome::Passed, Some(2.0)),
        ];
        ChaosTable { host: "2 cores".to_owned(), rows }
    }

    #[test]
    fn a_row_has_the_verdict_of_each_kind_of_region() {
        let text = table().markdown();
        for line in [
            "| scenario | processes | longest stall | time | netns | longest stall | time |",
            "|---|---|--:|--:|---|--:|--:|",
            "| `kill` | passed | 1.5 s | 24.0 s | **failed**: nothing-lost | 5.0 s | 24.0 s |",
            "| `cut` | – | | | passed | 2.0 s | 24.0 s |",
            "– on processes (has no networks): `cut`.",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn programs_get_each_run() {
        let json = table().json();
        assert_eq!(json["runs"][0]["longest_stall_seconds"], 1.5);
        assert_eq!(
            (&json["runs"][1]["verdict"], &json["runs"][1]["reason"]),
            (&json!("impossible"), &json!("has no networks"))
        );
    }
}
