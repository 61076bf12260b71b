//! The workers that the leader has heard from, and the progress of the steps that they have claimed.
//!
//! None of what is kept here is logged. A new leader gives every running step the full time to report.

use crate::text::cut;
use crate::time::millis;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::operation::{
    OperationChange, OperationEvent, OperationRecord, OperationStage, SILENCE_MAX,
};
use ashlar_proto::v1;
use ashlar_types::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// Most workers that the status lists. A zone has one per member.
const WORKERS_MAX: usize = 32;
/// Most faults of snapshots that are kept of a worker.
const FAULTS_MAX: usize = 8;
/// How long the status lists a worker that no longer calls.
const LISTED_FOR: Duration = Duration::from_secs(600);
/// How often claims and schedules are looked at.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// What the leader has heard from workers.
#[derive(Debug, Default)]
pub(crate) struct KnownWorkers {
    by_name: BTreeMap<String, (Time, v1::WorkerStatus)>,
    /// By operation and attempt.
    claims: BTreeMap<(u64, u32), ClaimWatch>,
    checked: Time,
}

#[derive(Debug)]
struct ClaimWatch {
    heard: Time,
    advanced: Time,
    progress: Option<v1::OperationProgress>,
}

impl KnownWorkers {
    fn claim(&mut self, now: Time, operation: &OperationRecord) -> &mut ClaimWatch {
        let fresh = ClaimWatch { heard: now, advanced: now, progress: None };
        self.claims.entry((operation.number, operation.attempt)).or_insert(fresh)
    }

    pub(crate) fn progress(&self, operation: &OperationRecord) -> Option<v1::OperationProgress> {
        self.claims.get(&(operation.number, operation.attempt))?.progress.clone()
    }

    pub(crate) fn statuses(&self, now: Time) -> Vec<v1::WorkerStatus> {
        let shown = |(heard, status): &(Time, v1::WorkerStatus)| v1::WorkerStatus {
            heard_millis_ago: millis(now.since(*heard)),
            ..status.clone()
        };
        self.by_name.values().map(shown).collect()
    }

    /// The name of a running worker whose repository is not this worker's.
    pub(crate) fn user_of_another_repository(
        &self,
        now: Time,
        worker: &v1::WorkerStatus,
    ) -> Option<String> {
        let running = self.by_name.values().filter(|(heard, _)| now.since(*heard) < SILENCE_MAX);
        let mut opened = running.map(|(_, other)| other).filter(|one| !one.repository.is_empty());
        opened.find(|other| other.repository != worker.repository).map(|other| other.name.clone())
    }

    /// The failure of a running step whose worker is silent or stands still.
    fn overdue(&mut self, now: Time, operation: &OperationRecord) -> Option<OperationChange> {
        let deadline = Duration::from_millis(operation.step()?.deadline_millis);
        let watch = self.claim(now, operation);
        let text = if now.since(watch.heard) >= SILENCE_MAX {
            format!("the worker was silent for {} s", SILENCE_MAX.as_secs())
        } else if !deadline.is_zero() && now.since(watch.advanced) >= deadline {
            format!("the step made no progress for {} s", deadline.as_secs())
        } else {
            return None;
        };
        let failed = OperationChange::of(OperationEvent::Fail, operation.number);
        Some(OperationChange { attempt: operation.attempt, text, ..failed })
    }

    /// Records what a worker says about itself.
    pub(crate) fn on_status(&mut self, now: Time, worker: &v1::WorkerStatus) {
        let v1::WorkerStatus { name, repository, error, shedding_for, snapshot_faults, .. } =
            worker;
        if self.by_name.len() < WORKERS_MAX || self.by_name.contains_key(name) {
            let status = v1::WorkerStatus {
                name: name.clone(),
                repository: cut(repository),
                error: cut(error),
                shedding_for: cut(shedding_for),
                heard_millis_ago: 0,
                folder_fault: worker.folder_fault,
                snapshot_faults: snapshot_faults
                    .iter()
                    .take(FAULTS_MAX)
                    .map(|one| cut(one))
                    .collect(),
            };
            self.by_name.insert(name.clone(), (now, status));
        }
    }

    pub(crate) fn forget(&mut self, worker: &str) {
        self.by_name.remove(worker);
    }

    /// The worker that has claimed the operation's step has reported.
    pub(crate) fn on_heard(&mut self, now: Time, operation: &OperationRecord) {
        self.claim(now, operation).heard = now;
    }

    /// Records the progress of a step. Only a change counts as an advance.
    pub(crate) fn on_progress(
        &mut self,
        now: Time,
        operation: &OperationRecord,
        progress: &v1::OperationProgress,
    ) {
        let watch = self.claim(now, operation);
        let progress = Some(v1::OperationProgress { phase: cut(&progress.phase), ..*progress });
        if progress != watch.progress {
            (watch.advanced, watch.progress) = (now, progress);
        }
    }

    pub(crate) fn is_check_due(&self, now: Time) -> bool {
        now.since(self.checked) >= CHECK_EVERY
    }

    /// Forgets silent workers and ended claims. Returns the failures of the steps that are overdue.
    pub(crate) fn check(&mut self, now: Time, state: &ZoneState) -> Vec<OperationChange> {
        // Workers are not to blame for a time in which this member stood still.
        if now.since(std::mem::replace(&mut self.checked, now)) >= SILENCE_MAX / 2 {
            self.claims.values_mut().for_each(|watch| watch.heard = now);
        }
        self.by_name.retain(|_, (heard, _)| now.since(*heard) < LISTED_FOR);
        self.claims.retain(|(number, attempt), _| {
            state.operation(*number).is_some_and(|operation| operation.is_claimed_as(*attempt))
        });
        let running = state.operations().filter(|one| one.stage() == OperationStage::Running);
        running.filter_map(|operation| self.overdue(now, operation)).collect()
    }
}
