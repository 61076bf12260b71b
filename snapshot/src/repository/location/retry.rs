//! Decides how long a request to a bucket is repeated.
//!
//! Within [`patiently`] it is repeated for minutes, because a failure would cost all that an operation has done.
//! Elsewhere somebody waits for the answer, and is soon told the cause.

use super::credentials::BucketKeys;
use super::trust;
use crate::repository::cause;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::{Error, Result, RetryError};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a request of an operation is repeated after its first failure.
const PATIENCE: Duration = Duration::from_secs(600);
/// Retries of any other request.
const QUICK_RETRIES: u32 = 4;
const BETWEEN_TRIES: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(100), max: Duration::from_secs(10) };

tokio::task_local! {
    /// Set during an operation: whether a server has answered it.
    static WAS_ANSWERED: Cell<bool>;
}

/// Runs the step of an operation. Tasks that it spawns are not included.
pub(crate) fn patiently<F: Future>(work: F) -> impl Future<Output = F::Output> {
    WAS_ANSWERED.scope(Cell::new(false), work)
}

fn failure(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: "S3", source: source.into() }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TryFailure {
    /// The server is overloaded, or the connection broke.
    Passing,
    /// It has had its time already.
    TimedOut,
    /// Nothing listens there.
    Unreachable,
    /// The session has ended. Whatever renews the keys may be late.
    Expired,
    /// The keys are not accepted.
    Denied,
    Final,
}

fn find<T: std::error::Error + 'static>(error: &Error) -> Option<&T> {
    let first: &dyn std::error::Error = error;
    std::iter::successors(Some(first), |&one| one.source()).find_map(|one| one.downcast_ref())
}

fn classify(error: &Error, has_session: bool) -> TryFailure {
    if let Some(broken) = find::<HttpError>(error) {
        return match broken.kind() {
            HttpErrorKind::InvalidRequest => TryFailure::Final,
            HttpErrorKind::Timeout => TryFailure::TimedOut,
            HttpErrorKind::Connect => TryFailure::Unreachable,
            _ => TryFailure::Passing,
        };
    }
    let answer = find::<RetryError>(error);
    let status = answer.and_then(RetryError::status).map(|status| status.as_u16());
    let body = answer.and_then(RetryError::body).unwrap_or_default();
    classify_answer(status.unwrap_or_default(), body, has_session)
}

fn classify_answer(status: u16, body: &str, has_session: bool) -> TryFailure {
    let says = |codes: &[&str]| codes.iter().any(|code| body.contains(&format!("<Code>{code}<")));
    let is_about_session = [
        "ExpiredToken",
        "TokenRefreshRequired",
        "InvalidToken",
        "InvalidTokenId",
        "InvalidAccessKeyId",
    ];
    match status {
        // Not implemented, and out of space.
        501 | 507 => TryFailure::Final,
        408 | 409 | 429 | 499 | 500.. => TryFailure::Passing,
        _ if says(&["RequestTimeout", "IncompleteBody", "SlowDown", "InternalError"]) => {
            TryFailure::Passing
        }
        // The answer to HEAD has no body.
        400 | 403 if has_session && (body.is_empty() || says(&is_about_session)) => {
            TryFailure::Expired
        }
        401 | 403 => TryFailure::Denied,
        _ => TryFailure::Final,
    }
}

/// Repeats a request. After a lost reply, a conditional write may find its own object: its callers recognise that.
pub(super) async fn repeat<T, F: Future<Output = Result<T>>>(
    keys: &BucketKeys,
    one: impl Fn() -> F,
) -> Result<T> {
    let (mut waits, mut first_failure, mut has_warned) = (Backoff::new(BETWEEN_TRIES), None, false);
    loop {
        let used = keys.current();
        let outcome = one().await;
        let is_answer =
            outcome.as_ref().err().is_none_or(|error| find::<HttpError>(error).is_none());
        let was_answered = WAS_ANSWERED.try_with(|was| was.replace(was.get() || is_answer)).ok();
        let error = match outcome {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if let Some(explained) = trust::explain(&cause(&error)) {
            return Err(failure(explained));
        }
        let has_time = first_failure.get_or_insert_with(Instant::now).elapsed() < PATIENCE;
        let (is_patient, is_early) = (was_answered.is_some(), waits.attempts() < QUICK_RETRIES);
        let goes_on = match classify(&error, used.token.is_some()) {
            TryFailure::Passing => is_patient || is_early,
            TryFailure::TimedOut => is_patient,
            // An operation that has reached nobody yet loses nothing.
            TryFailure::Unreachable => was_answered == Some(true) || is_early,
            TryFailure::Expired if is_patient => true,
            TryFailure::Expired | TryFailure::Denied => is_early && keys.current() != used,
            TryFailure::Final => false,
        };
        if !goes_on || !has_time {
            return Err(error);
        }
        if !is_early && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                "repeating a request to the repository for up to {PATIENCE:?}: {}",
                cause(&error)
            );
        }
        sleep(waits.next_wait(rand::random())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::link::SILENCE_MIN;
    use super::*;

    /// How long a request takes whose tries all go like this.
    async fn time_of<F: Future<Output = Result<()>>>(one: impl Fn() -> F) -> Duration {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b").unwrap();
        let (keys, began) =
            (BucketKeys::at(file.path().to_str().unwrap()).unwrap(), Instant::now());
        repeat(&keys, one).await.ok();
        began.elapsed()
    }

    fn broken(kind: HttpErrorKind) -> impl Future<Output = Result<()>> {
        std::future::ready(Err(failure(HttpError::new_boxed(kind, "broken".into()))))
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_operation_repeats_for_minutes_and_not_for_ever() {
        let reset = || broken(HttpErrorKind::Interrupted);
        let hang = || async {
            sleep(SILENCE_MIN).await;
            broken(HttpErrorKind::Timeout).await
        };
        let patient = PATIENCE..PATIENCE + 3 * SILENCE_MIN;
        assert!(time_of(reset).await < Duration::from_secs(2));
        assert_eq!(time_of(hang).await, SILENCE_MIN);
        assert!(patient.contains(&patiently(time_of(reset)).await));
        assert!(patient.contains(&patiently(time_of(hang)).await));
    }

    #[tokio::test(start_paused = true)]
    async fn an_operation_waits_for_a_server_that_is_down_once_it_has_had_an_answer() {
        let refuse = || broken(HttpErrorKind::Connect);
        let step = async {
            assert!(time_of(refuse).await < Duration::from_secs(2));
            time_of(|| async { Ok(()) }).await;
            assert!(time_of(refuse).await >= PATIENCE);
        };
        patiently(step).await;
    }

    #[test]
    fn keys_that_may_only_read_and_a_full_server_are_not_waited_for() {
        let answers = [(403, "<Code>AccessDenied</Code>"), (507, ""), (404, ""), (403, "")];
        assert_eq!(
            answers.map(|(status, body)| classify_answer(status, body, true)),
            [TryFailure::Denied, TryFailure::Final, TryFailure::Final, TryFailure::Expired]
        );
    }
}
