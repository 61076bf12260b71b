//! Several runs on one region, one after another, until a verdict fails.

use std::pin::pin;
use std::time::Instant;

use serde::Serialize;

use crate::region::backends::RunningRegion;
use crate::report::RunReport;
use crate::run::{ChaosError, RunNotice, RunOptions, run};
use crate::scenario::Scenario;

/// One of several runs.
#[derive(Clone, Debug, Serialize)]
pub struct Round {
    /// When it began, in seconds since the first one.
    pub began_seconds: f64,
    /// Its result. Without the timeline if it passed: there may be a thousand of them.
    #[serde(flatten)]
    pub report: RunReport,
}

/// Runs scenarios until a verdict fails, none is left, or `stop` completes. Returns all that have a verdict, and why
/// the last one has none.
pub(crate) async fn run_each(
    region: &RunningRegion,
    runs: impl Iterator<Item = (Scenario, RunOptions)>,
    notice: &dyn Fn(RunNotice),
    stop: impl Future<Output = ()>,
) -> (Vec<Round>, Result<(), ChaosError>) {
    let began = Instant::now();
    let mut stop = pin!(stop);
    let mut rounds = Vec::new();
    for (number, (scenario, options)) in (1..).zip(runs) {
        let tell = |passed| {
            notice(RunNotice::Round { number, scenario: scenario.name.clone(), passed });
        };
        tell(None);
        let began_seconds = began.elapsed().as_secs_f64();
        let outcome = Box::pin(run(region, &scenario, &options, notice, stop.as_mut())).await;
        let mut report = match outcome {
            Ok(report) => report,
            Err(error) => return (rounds, Err(error)),
        };
        let passed = report.passed;
        tell(Some(passed));
        if passed {
            report.timeline = Vec::new();
        }
        rounds.push(Round { began_seconds, report });
        if !passed {
            break;
        }
    }
    (rounds, Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::backends::BackendKind;
    use crate::region::backends::fake::FakeBackend;
    use std::cell::RefCell;
    use std::sync::Arc;

    #[tokio::test]
    async fn a_run_without_a_verdict_ends_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let region = RunningRegion {
            kind: BackendKind::Processes,
            processes: Vec::new(),
            backend: Arc::new(FakeBackend::new(false)),
            undo: folder.path().join("undo"),
        };
        let kill = Scenario::named("kill-primary").unwrap();
        let said = RefCell::new(Vec::new());
        let notice = |notice: RunNotice| said.borrow_mut().push(format!("{notice:?}"));
        let runs = [(kill.clone(), RunOptions::default()), (kill, RunOptions::default())];
        let never = std::future::pending();
        let (rounds, ended) = run_each(&region, runs.into_iter(), &notice, never).await;
        assert!(rounds.is_empty() && matches!(ended, Err(ChaosError::NoZone(_))), "{ended:?}");
        assert_eq!(said.borrow().len(), 1, "{said:?}");
    }
}
