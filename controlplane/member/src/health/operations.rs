//! Checks of a zone's operations, snapshot workers and restores. They appear only if something is wrong, because a zone
//! need not use snapshots.

use std::collections::BTreeSet;

use ashlar_proto::v1;

use super::warning;
use super::words::{age, counted};

/// A worker calls twice a second.
const SILENT_AFTER_MILLIS: u64 = 5_000;
/// Most schedules, and most faults that workers have found, in one check.
const NAMED_MAX: usize = 8;

pub(super) fn checks(status: &v1::GetStatusResponse) -> Vec<v1::HealthCheck> {
    let Some(summary) = &status.operations else { return Vec::new() };
    let v1::OperationSummary { pending, dead_letters, workers, .. } = summary;
    let mut checks = Vec::new();
    let mut warn = |code, faults: Vec<String>, remedy: &str| {
        checks.extend((!faults.is_empty()).then(|| warning(code, faults.join("; "), remedy)));
    };
    let dead = counted(*dead_letters, "operation has used up its", "operations have used up their");
    let remedy = "see `ashlar operation list --dead-letters`; `redrive` or `discard` each";
    warn(
        "ZONE_DEAD_LETTERS",
        (*dead_letters > 0).then(|| format!("{dead} attempts")).into_iter().collect(),
        remedy,
    );
    let (workers, silent): (Vec<_>, Vec<_>) =
        workers.iter().partition(|worker| worker.heard_millis_ago < SILENT_AFTER_MILLIS);
    let broken = workers.iter().filter(|worker| !worker.error.is_empty());
    let mut faults: Vec<String> =
        broken.map(|worker| format!("{}: {}", worker.name, worker.error)).collect();
    // A member that is down has its own check.
    let has_member = |worker: &&v1::WorkerStatus| {
        status
            .members
            .iter()
            .any(|member| member.reachable && worker.name == format!("member-{}", member.id))
    };
    let words = |worker: &v1::WorkerStatus| {
        format!(
            "the worker of {} has been silent for {}",
            worker.name,
            age(worker.heard_millis_ago)
        )
    };
    faults.extend(silent.into_iter().filter(has_member).map(words));
    let opened = || workers.iter().filter(|worker| !worker.repository.is_empty());
    if opened().map(|worker| &worker.repository).collect::<BTreeSet<_>>().len() > 1 {
        let each: Vec<String> =
            opened().map(|worker| format!("{} has {}", worker.name, worker.repository)).collect();
        faults.push(format!("the workers use different repositories: {}", each.join(", ")));
    }
    // Only the leader hears from workers.
    if *pending > 0 && workers.is_empty() && super::knows_nodes(status) {
        faults.push(format!(
            "{} for a worker, but none calls",
            counted(*pending, "operation waits", "operations wait")
        ));
    }
    let general = "see `ashlar config get snapshots.repository`, and check the repository itself from each member's host";
    warn(
        "ZONE_REPOSITORY",
        faults,
        &open_folder(status, &workers).unwrap_or_else(|| general.to_owned()),
    );
    warn(
        "ZONE_SNAPSHOTS",
        snapshot_faults(summary),
        "see `ashlar snapshot list` and `ashlar snapshot schedule list`",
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
    checks.extend(reverts(status));
    checks.extend(backup(status, summary).map(super::risk));
    checks
}

/// The remedy if the members of installed hosts cannot use the repository's folder.
fn open_folder(status: &v1::GetStatusResponse, workers: &[&v1::WorkerStatus]) -> Option<String> {
    let setting = status.config.iter().find(|setting| setting.key == "snapshots.repository")?;
    let location = setting.value.as_ref().filter(|it| it.starts_with('/') && !it.contains('`'))?;
    let hosts_with = |fault: v1::FolderFault| {
        let has_fault = |member: &&v1::Member| {
            let mut own =
                workers.iter().filter(|worker| worker.name == format!("member-{}", member.id));
            !member.host_name.is_empty() && own.any(|worker| worker.folder_fault() == fault)
        };
        Vec::from_iter(
            status.members.iter().filter(has_fault).map(|member| member.host_name.as_str()),
        )
    };
    let folder = ashlar_env::printable::quoted(location);
    match (&hosts_with(v1::FolderFault::Empty)[..], &hosts_with(v1::FolderFault::Closed)[..]) {
        ([], []) => None,
        ([], [host, ..]) => Some(format!(
            "on {host}, run `mkdir -p {folder} && chown -R ashlar: {folder}`. All members' hosts must share that folder, \
             and give the user ashlar the same number"
        )),
        (hosts, _) => Some(format!(
            "mount the shared file system that holds the repository at {folder} of {}. To begin a new one there, without \
             the earlier backups, run `ashlar snapshot accept-repository --zone {}`",
            hosts.join(", "),
            status.zone
        )),
    }
}

/// The volumes that a revert from the repository keeps from their clients.
fn reverts(status: &v1::GetStatusResponse) -> Option<v1::HealthCheck> {
    let reverts = status.volumes.iter().filter_map(|volume| volume.revert.as_ref()).take(NAMED_MAX);
    let (found, remedies): (Vec<&str>, Vec<&str>) =
        reverts.map(|revert| (revert.description.as_str(), revert.next_action.as_str())).unzip();
    (!found.is_empty()).then(|| warning("ZONE_REVERTS", found.join("; "), remedies.join("; ")))
}

fn backup(
    status: &v1::GetStatusResponse,
    summary: &v1::OperationSummary,
) -> Option<v1::HealthCheck> {
    let unscheduled = summary.unscheduled_volumes?;
    // The name `daily` may belong to a schedule of other volumes, which this one would replace.
    let zone = if status.part_of.is_empty() { &status.zone } else { &status.part_of };
    let schedule = format!(
        "run `ashlar snapshot schedule set all-daily --all-volumes --every 1d --keep 7 --zone {zone}`"
    );
    if status.config.iter().all(|setting| setting.key != "snapshots.repository") {
        let remedy = format!(
            "run `ashlar config set snapshots.repository LOCATION` with a shared folder or an S3 bucket; then {schedule}"
        );
        return Some(warning(
            "ZONE_BACKUP",
            "no backup: the zone has no snapshot repository",
            remedy,
        ));
    }
    let found = format!(
        "no backup: {} in no snapshot schedule",
        counted(unscheduled, "volume is", "volumes are")
    );
    (unscheduled > 0).then(|| warning("ZONE_BACKUP", found, schedule))
}

/// Schedules that fail or are late, and what workers have found in the repository.
fn snapshot_faults(summary: &v1::OperationSummary) -> Vec<String> {
    let schedules = summary.schedules.iter().filter_map(|schedule| {
        let v1::SnapshotSchedule { name, error, overdue_millis, .. } = schedule;
        match (error.is_empty(), *overdue_millis) {
            (true, 0) => (schedule.copy_overdue_millis > 0).then(|| {
                format!(
                    "the last copy of schedule {name} at {} is {} old, or missing",
                    schedule.copy_to,
                    age(schedule.copy_overdue_millis)
                )
            }),
            (true, old) => Some(format!("schedule {name} has had no success for {}", age(old))),
            (false, _) => Some(format!("schedule {name} fails, and is tried again: {error}")),
        }
    });
    let running = summary.workers.iter().filter(|one| one.heard_millis_ago < SILENT_AFTER_MILLIS);
    let found: BTreeSet<&String> = running.flat_map(|worker| &worker.snapshot_faults).collect();
    schedules.take(NAMED_MAX).chain(found.into_iter().take(NAMED_MAX).cloned()).collect()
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
                ..Default::default()
            };
            let workers = workers.iter().map(worker).collect();
            let operations =
                Some(v1::OperationSummary { pending, dead_letters, workers, ..Default::default() });
            let status = v1::GetStatusResponse {
                operations,
                chunks: Some(Default::default()),
                ..Default::default()
            };
            checks(&status).into_iter().map(|check| check.code).collect::<Vec<_>>()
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

    #[test]
    fn a_silent_worker_is_named_if_its_member_runs() {
        let workers = vec![v1::WorkerStatus {
            name: "member-1".into(),
            heard_millis_ago: 6_000,
            ..Default::default()
        }];
        let operations = Some(v1::OperationSummary { workers, ..Default::default() });
        for reachable in [false, true] {
            let members = vec![v1::Member { id: 1, reachable, ..Default::default() }];
            let status = v1::GetStatusResponse {
                members,
                operations: operations.clone(),
                ..Default::default()
            };
            assert_eq!(checks(&status).len(), usize::from(reachable));
        }
    }
}
