//! Long work as operations of a zone: starts one, follows it, and runs its steps.

use crate::progress::WorkProgress;
use crate::repository::Repository;
use crate::repository::find::volume_of;
use crate::service::ProgressStream;
use crate::take::{self, SnapshotRun};
use crate::worker::ControlCalls;
use crate::{SnapshotError, SnapshotWorker, access, copy, flatten, restore, revert, schedules};
use ashlar_proto::operation_error::OperationError;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1::{self, OperationState};
use ashlar_types::VolumeId;
use ashlar_types::texts::OperationSubject;
use futures::{StreamExt, stream};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(crate) const CREATE: &str = "snapshot-create";
pub(crate) const COPY: &str = "snapshot-copy";
pub(crate) const VERIFY: &str = "snapshot-verify";
pub(crate) const RESTORE: &str = "volume-restore";
const REVERT: &str = "volume-revert";
const FLATTEN: &str = "volume-flatten";

/// Shortest and longest interval between two looks at running work. It grows with the work's age.
const LOOK_EVERY: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];
/// How long a caller waits for a control plane that no longer answers.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// An operation to start.
#[derive(Clone)]
pub(crate) struct NewOperation {
    pub(crate) kind: &'static str,
    /// Empty: the worker's own.
    pub(crate) zone: String,
    pub(crate) subject: String,
    pub(crate) parameters: Vec<u8>,
    pub(crate) client_token: String,
}

impl NewOperation {
    pub(crate) fn new(
        kind: &'static str,
        subject: String,
        request: &impl Message,
        token: &str,
    ) -> Self {
        Self {
            kind,
            zone: String::new(),
            subject,
            parameters: request.encode_to_vec(),
            client_token: token.to_owned(),
        }
    }
}

fn pause(began: Instant) -> Duration {
    (began.elapsed() / 20).clamp(LOOK_EVERY[0], LOOK_EVERY[1])
}

fn message(operation: &str, progress: v1::OperationProgress) -> v1::SnapshotProgress {
    let v1::OperationProgress { phase, done, total, taken_unix_millis, .. } = progress;
    v1::SnapshotProgress {
        operation: operation.to_owned(),
        phase,
        done,
        total,
        taken_unix_millis,
        ..Default::default()
    }
}

pub(crate) fn parameters<M: Message + Default>(
    operation: &v1::Operation,
) -> Result<M, SnapshotError> {
    M::decode(operation.parameters.as_slice())
        .map_err(|_| SnapshotError::invalid("malformed parameters"))
}

/// A failure as text for the zone's log, from which [`failure_of`] restores the reason.
pub(crate) fn failure_text(error: &SnapshotError) -> String {
    OperationError::encode(error.reason(), &error.to_string())
}

fn failure_of(operation: &v1::Operation) -> SnapshotError {
    let OperationError { reason, why, has_redrive_advice } =
        OperationError::decode(&operation.error);
    let id = &operation.id;
    SnapshotError::Refused(
        reason,
        match operation.state() {
            OperationState::DeadLetter if !has_redrive_advice => {
                format!("{why}; try again with `ashlar operation redrive {id}`")
            }
            OperationState::Cancelled => format!("operation {id} was cancelled"),
            _ => why.to_owned(),
        },
    )
}

impl SnapshotWorker {
    pub(crate) async fn start(
        &self,
        control: &ControlCalls,
        new: NewOperation,
    ) -> Result<String, SnapshotError> {
        self.check_zone(control, &new.zone).await?;
        let started = control.call(&self.start_request(new, false)).await?;
        self.has_work.notify_one();
        Ok(started.operation.unwrap_or_default().id)
    }

    /// Refuses another zone that has no repository: it has no worker either, so its operation would wait forever.
    pub(crate) async fn check_zone(
        &self,
        control: &ControlCalls,
        zone: &str,
    ) -> Result<(), SnapshotError> {
        if zone.is_empty() || zone == self.zone {
            return Ok(());
        }
        // An earlier release lacks this call, and a busy zone sheds it first.
        let request = v1::GetConfigRequest { zone: zone.to_owned() };
        let settings = control.impatient(true).call(&request).await.unwrap_or_default().settings;
        let is_unset = |setting: &v1::ConfigSetting| {
            setting.value.is_none() && setting.files.iter().all(|file| file.value.is_none())
        };
        if settings.iter().any(|one| one.key == "snapshots.repository" && is_unset(one)) {
            let why = format!(
                "zone {zone} has no repository: run `ashlar config set snapshots.repository LOCATION --zone {zone}`"
            );
            return Err(SnapshotError::Refused(ErrorReason::NoRepository, why));
        }
        Ok(())
    }

    /// Whether an earlier call with its token has started the operation.
    pub(crate) async fn has_started(
        &self,
        control: &ControlCalls,
        new: NewOperation,
    ) -> Result<bool, SnapshotError> {
        Ok(control.call(&self.start_request(new, true)).await?.operation.is_some())
    }

    fn start_request(&self, new: NewOperation, dry_run: bool) -> v1::StartOperationRequest {
        let NewOperation { kind, zone, subject, parameters, client_token } = new;
        let (zone, kind) =
            (if zone.is_empty() { self.zone.clone() } else { zone }, kind.to_owned());
        v1::StartOperationRequest { zone, kind, subject, parameters, client_token, dry_run }
    }

    /// Starts an operation and follows it until it ends, or until it has reached the step `until`. Without a control
    /// plane the work runs within the call.
    pub(crate) async fn follow(
        self: &Arc<Self>,
        new: NewOperation,
        until: Option<&'static str>,
    ) -> Result<ProgressStream, SnapshotError> {
        let Some(control) = self.control.clone() else { return Ok(self.run_here(new)) };
        let id = self.start(&control, new).await?;
        let first = message(
            &id,
            v1::OperationProgress { phase: "queued".to_owned(), ..Default::default() },
        );
        let (worker, began) = (Arc::clone(self), Instant::now());
        let next = move |last: Option<v1::SnapshotProgress>| {
            let (worker, control) = (Arc::clone(&worker), control.clone());
            async move {
                let Some(last) = last else { return Ok(None) };
                let (next, is_last) = worker.next_change(&control, &last, (began, until)).await?;
                Ok(Some((next.clone(), (!is_last).then_some(next))))
            }
        };
        Ok(stream::iter([Ok(first.clone())]).chain(stream::try_unfold(Some(first), next)).boxed())
    }

    async fn next_change(
        &self,
        control: &ControlCalls,
        last: &v1::SnapshotProgress,
        (began, until): (Instant, Option<&str>),
    ) -> Result<(v1::SnapshotProgress, bool), SnapshotError> {
        let (id, mut answered) = (&last.operation, Instant::now());
        loop {
            sleep(pause(began)).await;
            let operation = match control
                .call(&v1::GetOperationRequest { operation: id.clone() })
                .await
            {
                Ok(answer) => answer.operation.unwrap_or_default(),
                Err(error) if error.is_transient() && answered.elapsed() < SILENCE_MAX => continue,
                Err(error) => {
                    return Err(SnapshotError::Refused(
                        error.reason(),
                        format!("cannot follow operation {id}: {error}"),
                    ));
                }
            };
            answered = Instant::now();
            let steps: Vec<_> = operation
                .steps
                .iter()
                .take_while(|step| Some(step.name.as_str()) != until)
                .collect();
            let has_reached =
                until.is_some() && !operation.compensating && steps.iter().all(|step| step.done);
            if has_reached || operation.state() == OperationState::Succeeded {
                let output = steps
                    .iter()
                    .map(|step| String::from_utf8_lossy(&step.output))
                    .collect::<String>();
                return Ok((self.result(&operation, &output).await?, true));
            }
            if !matches!(operation.state(), OperationState::Pending | OperationState::Running) {
                return Err(failure_of(&operation));
            }
            let phase = match (operation.state(), operation.error.as_str()) {
                _ if operation.compensating => "undo".to_owned(),
                (OperationState::Pending, "") => operation.waits_for.clone(),
                (OperationState::Pending, error) => format!("to be tried again after {error}"),
                _ => operation.progress.as_ref().map(|now| now.phase.clone()).unwrap_or_default(),
            };
            let next = message(
                id,
                v1::OperationProgress { phase, ..operation.progress.unwrap_or_default() },
            );
            if next != *last && !next.phase.is_empty() {
                return Ok((next, false));
            }
        }
    }

    /// Runs the only step of an operation that no zone knows. It stops when the stream is dropped.
    pub(crate) fn run_here(self: &Arc<Self>, new: NewOperation) -> ProgressStream {
        let id = format!("call-{}", uuid::Uuid::new_v4().simple());
        let operation = v1::Operation {
            id,
            kind: new.kind.to_owned(),
            parameters: new.parameters,
            ..Default::default()
        };
        let (worker, progress, began) =
            (Arc::clone(self), Arc::new(WorkProgress::default()), Instant::now());
        let shared = Arc::clone(&progress);
        // A task of its own, because a caller that reads slowly must not hold up the work.
        let work = ashlar_env::task::spawn_named("snapshot", async move {
            let output = crate::repository::patiently(worker.step(&operation, &shared)).await?;
            worker.result(&v1::Operation { id: String::new(), ..operation }, &output).await
        });
        let next = move |work: Option<ashlar_env::task::Task<_>>| {
            let progress = Arc::clone(&progress);
            async move {
                let mut work = work?;
                Some(match tokio::time::timeout(pause(began), &mut work).await {
                    Ok(ended) => (
                        ended
                            .unwrap_or_else(|stopped| Err(SnapshotError::Cut(stopped.to_string()))),
                        None,
                    ),
                    Err(_) => (Ok(message("", progress.get())), Some(work)),
                })
            }
        };
        stream::unfold(Some(work.abort_on_drop()), next).boxed()
    }

    /// The last message of an operation whose steps gave this output: snapshots' ids, or a volume's.
    async fn result(
        &self,
        operation: &v1::Operation,
        output: &str,
    ) -> Result<v1::SnapshotProgress, SnapshotError> {
        let mut result = message(
            &operation.id,
            v1::OperationProgress { phase: "done".to_owned(), ..Default::default() },
        );
        let mut ids = output.to_owned();
        if operation.kind == RESTORE {
            result.volume_id = restore::volume_of(operation);
            ids = parameters::<v1::RestoreSnapshotRequest>(operation)?.snapshot;
        }
        for id in ids.split_whitespace() {
            // The work is done, whatever has become of the snapshot since.
            let only_id = |_| v1::Snapshot { id: id.to_owned(), ..Default::default() };
            result.snapshots.push(self.describe(id).await.unwrap_or_else(only_id));
        }
        Ok(result)
    }

    /// Runs the present step of an operation, and returns its output.
    pub(crate) async fn step(
        &self,
        operation: &v1::Operation,
        progress: &WorkProgress,
    ) -> Result<String, SnapshotError> {
        // These open the repository only when they need it.
        let done = match (operation.kind.as_str(), &self.control) {
            (REVERT, Some(control)) => {
                Box::pin(revert::step(self, control, operation, progress)).await
            }
            (FLATTEN, Some(control)) => Box::pin(flatten::step(control, operation, progress)).await,
            _ => return self.step_in_repository(operation, progress).await,
        };
        done.map(|()| String::new())
    }

    async fn step_in_repository(
        &self,
        operation: &v1::Operation,
        progress: &WorkProgress,
    ) -> Result<String, SnapshotError> {
        let (repository, owner) = (&self.repository().await?, operation.id.as_str());
        match (operation.kind.as_str(), &self.control) {
            (CREATE | COPY, Some(control))
                if let Some(name) = schedules::without_volumes(operation) =>
            {
                let run = schedules::ScheduleRun {
                    worker: self,
                    repository,
                    control,
                    operation,
                    name,
                    progress,
                };
                Box::pin(run.step()).await.map(|()| String::new())
            }
            (CREATE, _) => self.create(repository, operation, progress).await,
            (COPY, _) => {
                let request: v1::CopySnapshotRequest = parameters(operation)?;
                let to = &self.copy_target(&request.to).await?;
                if let Some(volume) =
                    volume_of(&request.snapshot).filter(|_| operation.compensating)
                {
                    to.change(volume, |catalog| catalog.abort(owner)).await?;
                    return to.collect(volume, crate::unix_millis()).await.map(|()| String::new());
                }
                let (volume, entry) = repository.find(&request.snapshot).await?;
                let copied =
                    Box::pin(copy::copy([repository, to], (volume, &entry), (owner, 0), progress))
                        .await;
                self.unless_purged(&request.snapshot, copied).await.map(|()| request.snapshot)
            }
            (VERIFY, _) => {
                let id = parameters::<v1::VerifySnapshotRequest>(operation)?.snapshot;
                let (volume, entry) = repository.find(&id).await?;
                let verified = repository.verify(volume, &entry, progress).await;
                // The verdict holds even if it cannot be recorded.
                if let Err(SnapshotError::Damaged(damage)) = &verified {
                    drop(repository.mark_damage(volume, damage).await);
                }
                self.faults.look_soon();
                self.unless_purged(&id, verified).await.map(|()| id)
            }
            (RESTORE, Some(control)) => {
                progress.begin(&operation.step, 0);
                let request: v1::RestoreSnapshotRequest = parameters(operation)?;
                let output = Box::pin(restore::step(
                    (repository, control),
                    &self.faults,
                    operation,
                    &request,
                    progress,
                ))
                .await?;
                if operation.compensating || operation.step == "unpin" {
                    self.collect_purged(repository, volume_of(&request.snapshot).as_slice()).await;
                }
                Ok(output)
            }
            (kind, _) => Err(SnapshotError::Refused(
                ErrorReason::NotBuilt,
                format!("this worker cannot run {kind}"),
            )),
        }
    }

    pub(crate) async fn create(
        &self,
        repository: &Arc<Repository>,
        operation: &v1::Operation,
        progress: &WorkProgress,
    ) -> Result<String, SnapshotError> {
        let (mut request, owner) =
            (parameters::<v1::CreateSnapshotRequest>(operation)?, operation.id.as_str());
        let volumes: Vec<_> = request.volumes.iter().filter_map(|id| id.parse().ok()).collect();
        if operation.compensating {
            match take::abort(repository, &volumes, owner).await {
                // Trying again mends no catalog, and keeps the caller from learning of it.
                Ok(()) | Err(SnapshotError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
            self.collect_soon(volumes);
            return Ok(String::new());
        }
        let (control, is_repeated, cutter) =
            (self.control.as_ref(), !operation.history.is_empty(), &take::NodeCutter);
        let is_scheduled = OperationSubject::decode(&operation.subject)
            == OperationSubject::Schedule(&request.schedule);
        if let Some(control) = control.filter(|_| is_scheduled && is_repeated) {
            leave_out_departed(control, &request.schedule, &mut request.volumes).await;
        }
        let request = &request;
        let run = SnapshotRun {
            repository,
            control,
            cutter,
            request,
            owner,
            is_repeated,
            is_scheduled,
            progress,
        };
        let taken = run.take().await;
        if repository.has_flagged_damage() {
            self.faults.look_soon();
        }
        // Nobody waits for a schedule, and perhaps nobody after the cut: only a dead letter tells of their failure.
        let is_unattended = !request.schedule.is_empty()
            || (!request.recut && (is_repeated || progress.get().phase != "cut"));
        let ids = taken.map_err(|error| match error {
            // The next attempt takes the others.
            _ if error.reason() == ErrorReason::VolumeNotFound
                && is_scheduled
                && !is_repeated
                && volumes.len() > 1 =>
            {
                SnapshotError::Cut(error.to_string())
            }
            _ if error.reason() == ErrorReason::VolumeNotFound
                && (request.recut || !is_unattended) =>
            {
                error
            }
            // The first failure is the cause.
            _ if is_repeated && !request.recut => {
                let first = operation.history.first().map(|attempt| attempt.error.as_str());
                SnapshotError::Cut(format!("{error}: {}", first.unwrap_or_default()))
            }
            _ if is_unattended && error.is_permanent() => SnapshotError::Cut(error.to_string()),
            // Another attempt would cut at a later moment.
            _ if !is_unattended && !request.recut => {
                SnapshotError::Refused(error.reason(), error.to_string())
            }
            _ => error,
        })?;
        self.collect_purged(repository, &volumes).await;
        Ok(ids.join(" "))
    }

    /// Frees the snapshots that were purged by retention, or while this work needed them.
    pub(crate) async fn collect_purged(&self, repository: &Repository, volumes: &[VolumeId]) {
        for &volume in volumes {
            self.project_counts.note_changed(volume);
            let catalog = repository.catalog(volume).await.unwrap_or_default();
            self.collect_soon(catalog.has_expired(crate::unix_millis()).then_some(volume));
        }
    }
}

/// Leaves out the volumes that are deleted or have left the schedule. Keeps the last one, whose absence then ends the
/// operation.
async fn leave_out_departed(control: &ControlCalls, schedule: &str, volumes: &mut Vec<String>) {
    for volume in volumes.clone() {
        let found = access::fetch(&control.impatient(true), std::slice::from_ref(&volume)).await;
        let checked = found.and_then(|found| access::check_scheduled(&found, schedule));
        if volumes.len() > 1
            && checked.is_err_and(|error| error.reason() == ErrorReason::VolumeNotFound)
        {
            volumes.retain(|other| *other != volume);
        }
    }
}
