//! `ashlar health`: runs only the doctor's checks of the region and its zones, and shows only
//! problems.
//!
//! Intended for a quick look and for scripts: one word, then one line per problem with its stable
//! code. `ashlar doctor` also checks this host.

use ashlar_proto::v1;
use serde::Serialize;

use super::files::Configs;
use super::{CheckOutcome, DoctorCheck, region, zone};
use crate::connect;
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show, columns};
use crate::{completion, process};

/// This check is about the host, not the zone.
const OF_THIS_HOST: &str = "ZONE_REACHED_FROM_HERE";

/// Checks whose warning means only that the zone is busy or at risk from the next fault, not that something is wrong
/// now.
const OF_RISKS: &[&str] = &[
    "ZONE_QUORUM",
    "ZONE_HEARTBEATS",
    "ZONE_SPARE_NODE",
    "ZONE_HEADROOM",
    "ZONE_NETWORKS_DIFFER",
    "ZONE_SCRUB",
];

/// Checks based on data that nodes report only to the leader.
const OF_NODES: &[&str] = &[
    "ZONE_NODES_UP",
    "ZONE_NETWORKS",
    "ZONE_HEARTBEATS",
    "ZONE_SPARE_NODE",
    "ZONE_STORES",
    "ZONE_ROOM",
    "ZONE_HEADROOM",
    "ZONE_SCRUB",
    "ZONE_ERASED",
];

/// Whether the response includes the data that nodes report to the leader. A follower's response (`--stale`) does not.
pub(crate) const fn knows_nodes(answer: &v1::GetStatusResponse) -> bool {
    answer.chunks.is_some()
}

/// The checks that can be run on this status response.
fn checks_of(answer: &v1::GetStatusResponse) -> Vec<DoctorCheck> {
    let mut checks = zone::of_answer(answer);
    checks.retain(|check| knows_nodes(answer) || !OF_NODES.contains(&check.code));
    checks
}

/// The checks of a zone that fail.
pub(crate) fn failures(answer: &v1::GetStatusResponse) -> Vec<&'static str> {
    let failed =
        checks_of(answer).into_iter().filter(|check| check.outcome == CheckOutcome::Failure);
    failed.map(|check| check.code).collect()
}

/// A zone's one-word health for `ashlar status`, and the checks that warn of a risk. Both come from the checks of
/// `ashlar health` and `ashlar doctor`. `impaired` means that writes are currently blocked.
pub(crate) fn of_zone(answer: &v1::GetStatusResponse) -> (&'static str, Vec<&'static str>) {
    let checks = checks_of(answer);
    let is_risk = |check: &DoctorCheck| {
        check.outcome == CheckOutcome::Warning && OF_RISKS.contains(&check.code)
    };
    let bad = checks
        .iter()
        .filter(|c| matches!(c.outcome, CheckOutcome::Warning | CheckOutcome::Failure));
    let (risks, faults): (Vec<&DoctorCheck>, Vec<&DoctorCheck>) =
        bad.partition(|check| is_risk(check));
    let is_blocked = faults
        .iter()
        .any(|check| check.code == "ZONE_CHUNKS_STUCK" && check.outcome == CheckOutcome::Failure);
    let word = match (is_blocked, faults.is_empty()) {
        (true, _) => "impaired",
        (false, true) => "ok",
        (false, false) => "warning",
    };
    (word, risks.iter().map(|check| check.code).collect())
}

/// Options of `ashlar health`.
#[derive(Debug, clap::Args)]
pub(crate) struct HealthArgs {
    /// Check only this zone.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
}

#[derive(Debug, Serialize)]
struct HealthView {
    /// The worst outcome of all checks.
    health: CheckOutcome,
    /// Checks with a warning or failure.
    checks: Vec<DoctorCheck>,
}

impl HealthView {
    fn of(checks: Vec<DoctorCheck>) -> Self {
        let is_bad = |check: &DoctorCheck| {
            matches!(check.outcome, CheckOutcome::Warning | CheckOutcome::Failure)
        };
        let checks = checks.into_iter().filter(|check| check.code != OF_THIS_HOST);
        let checks: Vec<DoctorCheck> = checks.filter(is_bad).collect();
        let health = if checks.iter().any(|check| check.outcome == CheckOutcome::Failure) {
            CheckOutcome::Failure
        } else if checks.is_empty() {
            CheckOutcome::Ok
        } else {
            CheckOutcome::Warning
        };
        Self { health, checks }
    }
}

impl Show for HealthView {
    fn table(&self) -> String {
        if self.checks.is_empty() {
            return self.health.word().to_owned();
        }
        let mut checks: Vec<&DoctorCheck> = self.checks.iter().collect();
        checks.sort_by_key(|check| check.outcome != CheckOutcome::Failure);
        let rows = checks.into_iter().map(|check| {
            let outcome = check.outcome.word().to_owned();
            [outcome, check.code.to_owned(), check.about.clone(), check.found.clone()]
        });
        let table = columns(["OUTCOME", "CHECK", "OF", "FOUND"], rows);
        format!("{}\n{table}", self.health.word())
    }
}

/// Prints all problems.
///
/// # Errors
/// If a check failed, or the control plane cannot be reached.
pub(crate) fn run(
    arguments: &HealthArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    let answers = region::ask(&control, arguments.zone.as_deref(), global);
    let mut checks = region::checks(&answers);
    checks.extend(zone::checks(&answers, &Configs::default()));
    let health = HealthView::of(checks);
    output.show(&health)?;
    if health.health == CheckOutcome::Failure {
        return Err(Failure::new(FailureKind::Error, "the region has problems")
            .try_next("`ashlar doctor` suggests fixes"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_is_that_of_the_worst_check_and_shows_only_what_is_not_ok() {
        let fine = DoctorCheck::ok("A", "zone a", "fine");
        let odd = DoctorCheck::warning("B", "zone a", "odd", "straighten it");
        let gone = DoctorCheck::failure("C", "zone a", "gone", "bring it back");
        let here = DoctorCheck::failure(OF_THIS_HOST, "zone a", "refused", "open the way");
        let of =
            |checks: &[&DoctorCheck]| HealthView::of(checks.iter().map(|c| (*c).clone()).collect());
        assert_eq!(of(&[&fine, &here]).table(), "ok");
        let warning = of(&[&fine, &odd]);
        assert_eq!((warning.health, warning.checks.len()), (CheckOutcome::Warning, 1));
        assert!(of(&[&odd, &gone]).table().starts_with("failure\nOUTCOME"));
    }
}
