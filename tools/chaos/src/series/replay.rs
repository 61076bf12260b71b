//! Replays the runs of a report, and compares the old and new verdicts.
//!
//! Faults occur at the same offsets, and the load has the same seed. Targets are roles, which may resolve to other
//! processes by now.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use crate::region::backends::{BackendKind, RunningRegion};
use crate::run::{ChaosError, RunNotice, RunOptions};
use crate::scenario::plan::RunPlan;
use crate::scenario::{Scenario, ScenarioError};
use crate::series::rounds::{Round, run_each};

/// An earlier run, as recorded in its report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EarlierRun {
    /// Name of the scenario, or its file.
    pub scenario: String,
    /// The region's backend.
    pub backend: BackendKind,
    /// The target zone.
    pub zone: String,
    /// Whether every check passed.
    pub passed: bool,
    /// One check for each guarantee.
    pub checks: Vec<CheckBefore>,
    /// The run's plan. Serialized only once, with the new result.
    #[serde(skip_serializing)]
    plan: RunPlan,
}

/// A check of an earlier run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckBefore {
    /// Stable name.
    pub name: String,
    /// Whether the promise was kept.
    pub passed: bool,
    /// Whether the guarantee held.
    pub found: String,
}

/// An earlier run that can be replayed.
#[derive(Clone, Debug)]
pub struct Rerun {
    /// The run as recorded in the report.
    pub before: EarlierRun,
    scenario: Scenario,
    options: RunOptions,
}

/// Why a report cannot be replayed.
#[derive(Debug, Error)]
pub enum ReplayError {
    /// It is not JSON, e.g. an HTML report.
    #[error("it is not JSON: {0}")]
    NotJson(serde_json::Error),
    /// A field is missing or malformed.
    #[error("{run}: {error}")]
    Unsuitable {
        /// Which run of the report.
        run: String,
        /// The error, which names the field.
        error: serde_json::Error,
    },
    /// No run has such a plan.
    #[error("{0}: it is delayed or repeated for over an hour")]
    TooLong(String),
    /// Its scenario is invalid in this build.
    #[error(transparent)]
    Scenario(#[from] ScenarioError),
    /// A soak that was stopped early.
    #[error("it has no completed round")]
    Empty,
}

/// Result of a replay.
#[derive(Clone, Debug, Serialize)]
pub struct ReplayReport {
    /// Whether every run was replayed and passed.
    pub passed: bool,
    /// The runs, in order.
    pub rounds: Vec<ReplayResult>,
}

/// A replayed run.
#[derive(Clone, Debug, Serialize)]
pub struct ReplayResult {
    /// The earlier result.
    pub before: EarlierRun,
    /// The new one.
    #[serde(flatten)]
    pub now: Round,
}

/// The runs in a report of a run, a soak or a replay.
///
/// # Errors
/// If it lacks a required field.
pub fn read_report(text: &str) -> Result<Vec<Rerun>, ReplayError> {
    let report: Value = serde_json::from_str(text).map_err(ReplayError::NotJson)?;
    let Some(rounds) = report.get("rounds").and_then(Value::as_array) else {
        return Ok(vec![rerun("the report", &report)?]);
    };
    if rounds.is_empty() {
        return Err(ReplayError::Empty);
    }
    let rounds = (1..).zip(rounds);
    rounds.map(|(number, round): (u32, _)| rerun(&format!("round {number}"), round)).collect()
}

/// Longest delay of a run's faults, and longest time for which they are repeated.
const MILLIS_MAX: u64 = 3_600_000;

fn rerun(run: &str, report: &Value) -> Result<Rerun, ReplayError> {
    let before = EarlierRun::deserialize(report);
    let before = before.map_err(|error| ReplayError::Unsuitable { run: run.to_owned(), error })?;
    let plan = &before.plan;
    let scenario = Scenario::parse(&before.scenario, &plan.scenario)?;
    if plan.delay_millis.max(plan.at_least_millis) > MILLIS_MAX {
        return Err(ReplayError::TooLong(run.to_owned()));
    }
    let options = RunOptions {
        zone: Some(before.zone.clone()),
        at_least: Duration::from_millis(plan.at_least_millis),
        stall_max: Some(Duration::from_millis(plan.stall_max_millis)),
        seed: Some(plan.seed),
        delay: Duration::from_millis(plan.delay_millis),
        wrong_block: false,
    };
    Ok(Rerun { before, scenario, options })
}

/// Replays runs until a verdict fails, all are done, or `stop` completes. Returns the result so far, and the error if
/// the last run has no verdict. Call it within a tokio runtime.
pub async fn replay(
    region: &RunningRegion,
    reruns: Vec<Rerun>,
    notice: &dyn Fn(RunNotice),
    stop: impl Future<Output = ()>,
) -> (ReplayReport, Result<(), ChaosError>) {
    let runs = reruns.iter().map(|rerun| (rerun.scenario.clone(), rerun.options.clone()));
    let (rounds, ended) = run_each(region, runs, notice, stop).await;
    let is_all = rounds.len() == reruns.len();
    let passed = is_all && rounds.iter().all(|round| round.report.passed);
    let both = reruns.into_iter().zip(rounds);
    let rounds = both.map(|(rerun, now)| ReplayResult { before: rerun.before, now }).collect();
    (ReplayReport { passed, rounds }, ended)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::RunReport;
    use crate::report::tests::report;

    /// A complete report of a scenario that began 1.5 s late.
    fn whole() -> RunReport {
        let scenario = Scenario::named("kill-and-cut").unwrap();
        let options = RunOptions { delay: Duration::from_millis(1_500), ..RunOptions::default() };
        RunReport { plan: RunPlan::of(&scenario, &options, 7), ..report() }
    }

    #[test]
    fn what_was_done_is_done_again_at_the_same_offsets_with_the_same_seed() {
        let text = serde_json::to_string(&whole()).unwrap();
        let Rerun { before, scenario, options } = read_report(&text).unwrap().remove(0);
        assert_eq!((options.seed, options.zone.as_deref()), (Some(7), Some("a")));
        assert_eq!(options.stall_max, Some(Duration::from_secs(4)), "that of the scenario");
        let steps = scenario.later(options.delay);
        let times: Vec<_> = steps.schedule().iter().map(|(at, ..)| at.as_millis()).collect();
        assert_eq!(times, [3_500, 4_000]);
        assert_eq!((before.passed, before.checks[0].name.as_str()), (false, "nothing-lost"));
        let again = RunPlan::of(&scenario, &options, 7);
        assert_eq!(again, whole().plan, "a replay can be replayed");
    }

    #[test]
    fn a_soak_gives_each_of_its_rounds() {
        let round = serde_json::to_value(whole()).unwrap();
        let text = serde_json::json!({"seed": 7, "rounds": [&round, &round]}).to_string();
        assert_eq!(read_report(&text).unwrap().len(), 2);
    }

    #[test]
    fn what_a_report_lacks_is_named() {
        let refused = |report: &Value| read_report(&report.to_string()).unwrap_err().to_string();
        let whole = serde_json::to_value(whole()).unwrap();
        for field in ["scenario", "backend", "zone", "passed", "checks", "plan"] {
            let mut report = whole.clone();
            report.as_object_mut().unwrap().remove(field);
            let error = refused(&report);
            assert!(error.contains(&format!("the report: missing field `{field}`")), "{error}");
            let error = refused(&serde_json::json!({"rounds": [&whole, report]}));
            assert!(error.contains(&format!("round 2: missing field `{field}`")), "{error}");
        }
        assert!(refused(&serde_json::json!({"rounds": []})).contains("no completed round"));
        assert!(read_report("<!DOCTYPE html>").unwrap_err().to_string().contains("not JSON"));
        let mut newer = whole;
        newer["plan"]["scenario"] = Value::from("about = \"x\"\nstall-max = \"1s\"\nstep = []");
        assert!(refused(&newer).contains("no [[step]]"));
    }
}
