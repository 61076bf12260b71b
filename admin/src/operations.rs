//! Follows an operation that a call has started, and shows its progress. The operation goes on if the caller leaves.

use crate::connect::from_status;
use crate::failure::{Failure, FailureKind};
use crate::v1::OperationState;
use crate::{Admin, v1};
use ashlar_proto::operation_error::OperationError;
use std::time::{Duration, Instant};

/// Shortest and longest interval between two looks. It grows with the time that has been waited.
const LOOK_EVERY: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];
/// How long a control plane that no longer answers is waited for, unless the caller's timeout is longer.
const SILENCE_MAX: Duration = Duration::from_secs(30);

impl Admin {
    /// Returns the operation once it is neither pending nor running, or `is_enough` accepts it.
    pub(crate) async fn await_operation(
        &self,
        what: &str,
        id: &str,
        is_enough: impl Fn(&v1::Operation) -> bool,
    ) -> Result<v1::Operation, Failure> {
        let (request, mut show) =
            (v1::GetOperationRequest { operation: id.to_owned() }, (self.progress)());
        let (began, mut answered) = (Instant::now(), Instant::now());
        loop {
            tokio::time::sleep((began.elapsed() / 20).clamp(LOOK_EVERY[0], LOOK_EVERY[1])).await;
            let operation = match self.control.request(what, &request).await {
                Ok(answer) => answer.operation.unwrap_or_default(),
                Err(failure) if may_pass(&failure) && answered.elapsed() < SILENCE_MAX => continue,
                Err(failure) => {
                    return Err(failure.try_next(format!(
                        "the operation may go on: see `ashlar operation show {id}`"
                    )));
                }
            };
            answered = Instant::now();
            if is_enough(&operation)
                || !matches!(operation.state(), OperationState::Pending | OperationState::Running)
            {
                return Ok(operation);
            }
            let now = progress_of(operation);
            if !now.phase.is_empty() {
                show(&now);
            }
        }
    }
}

fn may_pass(failure: &Failure) -> bool {
    matches!(
        failure.kind(),
        FailureKind::Unavailable | FailureKind::Timeout | FailureKind::Throttled
    )
}

fn progress_of(operation: v1::Operation) -> v1::SnapshotProgress {
    let v1::OperationProgress { phase, done, total, .. } =
        operation.progress.clone().unwrap_or_default();
    let phase = match operation.state() {
        _ if operation.compensating => operation.step,
        OperationState::Pending if operation.error.is_empty() => {
            format!("waiting for {}", operation.waits_for)
        }
        OperationState::Pending => format!("to be tried again after {}", operation.error),
        _ => phase,
    };
    v1::SnapshotProgress { operation: operation.id, phase, done, total, ..Default::default() }
}

/// Why an operation has ended without success.
pub(crate) fn failure_of(what: &str, operation: &v1::Operation) -> Failure {
    let id = &operation.id;
    if operation.state() == OperationState::Cancelled {
        return Failure::new(FailureKind::Conflict, what)
            .because(format!("operation {id} was cancelled"));
    }
    let OperationError { reason, why, .. } = OperationError::decode(&operation.error);
    let failure = from_status(what, &reason.error(why).into());
    match operation.state() {
        OperationState::DeadLetter => {
            failure.try_next(format!("remove the cause, and run `ashlar operation redrive {id}`"))
        }
        _ => failure,
    }
}
