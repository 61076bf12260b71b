//! What remains of a run that failed or was stopped.

use std::collections::BTreeMap;

use crate::load::context::{RunTrace, ScenarioRun};
use crate::region::faults::Faults;
use crate::report::RunReport;
use crate::verdict::replicas::not_compared;
use crate::verdict::{RunEvidence, check};

/// The checks whose failure may show in the volumes.
const OF_DATA: [&str; 4] = ["nothing-lost", "linearizable", "requests-succeed", "replicas-equal"];

/// Exempts the volumes of a run from its cleanup, if they may be damaged.
pub(super) fn keep_if_damaged(report: &mut RunReport, faults: &Faults) {
    if report.checks.iter().all(|check| check.passed || !OF_DATA.contains(&check.name)) {
        return;
    }
    let kept = faults.record(|undo| {
        for name in undo.left().ids.clone().into_keys() {
            undo.deleted(&name)?;
            report.details.kept_volumes.push(name);
        }
        Ok(())
    });
    if let Err(error) = kept {
        tracing::warn!("cannot keep the volumes: {error:#}");
    }
}

/// Says what became of the blocks in which bits were flipped.
pub(super) fn add_flips(report: &mut RunReport, blocks: u64) {
    for check in
        report.checks.iter_mut().filter(|check| blocks > 0 && check.name == "replicas-equal")
    {
        let fate = if check.passed { ", and all are repaired or overwritten" } else { "" };
        check.found.push_str(&format!("; {blocks} blocks were flipped{fate}"));
    }
}

impl ScenarioRun<'_> {
    /// The faults and requests so far, with the checks that need no more than those.
    pub(super) fn unfinished_report(&self) -> Option<RunReport> {
        let RunTrace { load, mut injections } = self.trace.take();
        let (load, began) = load?;
        for unhealed in injections
            .iter_mut()
            .filter(|fault| fault.problem.is_none() && fault.to_seconds <= fault.from_seconds)
        {
            unhealed.to_seconds = began.elapsed().as_secs_f64();
        }
        let record = load.lock();
        let evidence = RunEvidence {
            injections,
            events: record.events.clone(),
            errors: record.errors.clone(),
            last: BTreeMap::new(),
            stall: record.longest(),
            whole_after: None,
            replicas: not_compared("stopped"),
            neighbours: None,
        };
        let mut report = self.report(evidence, began, began.elapsed());
        // The last reads take the record away.
        report.checks.retain(|check| {
            report.requests > 0 && ["requests-succeed", "longest-stall"].contains(&check.name)
        });
        report.add(check(
            "finished",
            "the run reaches its verdict".to_owned(),
            &["it was stopped".to_owned()],
            String::new(),
        ));
        Some(report)
    }
}
