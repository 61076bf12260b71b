//! Checks of a zone's operations, snapshot workers and restores. They appear only if something is wrong, because a zone
//! need not use snapshots.

use std::collections::BTreeSet;

use ashlar_proto::v1;

use super::DoctorCheck;
use crate::render::counted;

pub(super) fn checks(about: &str, status: &v1::GetStatusResponse) -> Vec<DoctorCheck> {
    let Some(v1::OperationSummary { pending, dead_letters, workers, .. }) = &status.operations
    else {
        return Vec::new();
    };
    let mut checks = Vec::new();
    let mut warn = |code, faults: Vec<String>, remedy: &str| {
        checks.extend(
            (!faults.is_empty())
                .then(|| DoctorCheck::warning(code, about, faults.join("; "), remedy)),
        );
    };
    let dead = counted(*dead_letters, "operation has used up its", "operations have used up their");
    let remedy = "see `ashlar operation list --dead-letters`; `redrive` or `discard` each";
    warn(
        "ZONE_DEAD_LETTERS",
        (*dead_letters > 0).then(|| format!("{dead} attempts")).into_iter().collect(),
        remedy,
    );
    let broken = workers.iter().filter(|worker| !worker.error.is_empty());
    let mut faults: Vec<String> =
        broken.map(|worker| format!("{}: {}", worker.name, worker.error)).collect();
    let opened = || workers.iter().filter(|worker| !worker.repository.is_empty());
    if opened().map(|worker| &worker.repository).collect::<BTreeSet<_>>().len() > 1 {
        let each: Vec<String> =
            opened().map(|worker| format!("{} has {}", worker.name, worker.repository)).collect();
        faults.push(format!("the workers use different repositories: {}", each.join(", ")));
    }
    // Only the leader hears from workers.
    if *pending > 0 && workers.is_empty() && super::health::knows_nodes(status) {
        faults.push(format!(
            "{} for a worker, but none calls",
            counted(*pending, "operation waits", "operations wait")
        ));
    }
    warn(
        "ZONE_REPOSITORY",
        faults,
        "check `snapshots.repository` of each member, and the repository itself",
    );
    let waiting = status.volumes.iter().filter_map(|volume| {
        let cause = Some(&volume.restore.as_ref()?.waits_for).filter(|cause| !cause.is_empty())?;
        Some(format!("the restore of {} waits: {cause}", volume.id))
    });
    warn(
        "ZONE_RESTORES",
        waiting.take(3).collect(),
        "requests for absent data wait until the cause is removed",
    );
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_and_broken_differing_or_missing_workers_are_named() {
        let codes = |pending, dead_letters, workers: &[(&str, &str)]| {
            let worker = |(repository, error): &(&str, &str)| v1::WorkerStatus {
                name: "w".into(),
                repository: (*repository).into(),
                error: (*error).into(),
            };
            let workers = workers.iter().map(worker).collect();
            let operations =
                Some(v1::OperationSummary { pending, running: 0, dead_letters, workers });
            let status = v1::GetStatusResponse {
                operations,
                chunks: Some(Default::default()),
                ..Default::default()
            };
            checks("zone a", &status).iter().map(|check| check.code).collect::<Vec<_>>()
        };
        assert!(
            codes(0, 0, &[]).is_empty()
                && codes(1, 0, &[("r", ""), ("r", ""), ("", "")]).is_empty()
        );
        assert_eq!(codes(0, 1, &[]), ["ZONE_DEAD_LETTERS"]);
        for workers in [&[][..], &[("r", ""), ("s", "")], &[("", "denied")]] {
            assert_eq!(codes(1, 0, workers), ["ZONE_REPOSITORY"]);
        }
    }
}
