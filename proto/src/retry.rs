//! Which failed calls a client repeats, and how it treats a zone that asks it to wait.

use crate::client::is_broken;
use crate::reason::{ApiError, ErrorReason, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tonic::{Code, Status};

/// Calls that earn one retry.
const CALLS_PER_RETRY: u32 = 10;
/// Retries that a client can save up, and starts with.
const SAVED_MAX: u32 = 10;
/// Minimum remaining time for a retry. With less, it would time out and hide the last member's error.
const RETRY_TIME_LEFT_MIN: Duration = Duration::from_millis(500);

/// Limits the retries of shed calls to a tenth of all calls. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct RetryBudget {
    calls_owed: Arc<AtomicU32>,
}

impl RetryBudget {
    fn update(&self, change: impl FnMut(u32) -> Option<u32>) -> bool {
        self.calls_owed.try_update(Ordering::Relaxed, Ordering::Relaxed, change).is_ok()
    }

    pub(crate) fn on_call(&self) {
        self.update(|owed| owed.checked_sub(1));
    }

    pub(crate) fn take_retry(&self) -> bool {
        self.update(|owed| {
            Some(owed + CALLS_PER_RETRY).filter(|owed| *owed <= SAVED_MAX * CALLS_PER_RETRY)
        })
    }
}

/// The reason and retry-after of a refusal that only waiting can end.
pub(crate) fn pushback(status: &Status) -> Option<(Reason, Duration)> {
    let error = ApiError::from_status(status)?;
    let must_wait =
        matches!(error.reason, Reason::Throttled | Reason::ZoneShedding) || error.awaits_reclaim();
    error.retry_after.filter(|_| must_wait).map(|wait| (error.reason, wait))
}

/// Whether a call that failed with this status is worth retrying, on another member or later on the same one.
#[must_use]
pub fn is_worth_retrying(status: &Status, left: Duration) -> bool {
    let passes = || {
        ApiError::from_status(status)
            .is_some_and(|error| error.reason == Reason::Throttled || error.awaits_reclaim())
    };
    match status.code() {
        // A member that exits breaks the connection, which can produce several codes.
        _ if is_broken(status) => true,
        Code::Unavailable | Code::Cancelled | Code::Unknown => true,
        // This attempt had only part of the time, and the retry is the same call.
        Code::DeadlineExceeded => left > RETRY_TIME_LEFT_MIN,
        Code::ResourceExhausted => passes(),
        _ => false,
    }
}

/// Whether a member says only that no leader has decided the call.
#[must_use]
pub fn is_undecided(error: &ApiError) -> bool {
    use ErrorReason::{DeadlineExceeded, NoQuorum, NotLeader, ShuttingDown};
    matches!(error.exact_reason(), Some(NotLeader | NoQuorum | ShuttingDown | DeadlineExceeded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_was_too_slow_or_ended_is_followed_by_the_next() {
        let (much, little) = (Duration::from_secs(7), Duration::from_millis(150));
        let late = ApiError::new(Reason::DeadlineExceeded, "not committed in time").to_status();
        assert!(is_worth_retrying(&late, much));
        assert!(!is_worth_retrying(&late, little), "it says what it waited for");
        let mut status = Status::internal("h2 protocol error");
        assert!(!is_worth_retrying(&status, much), "a member said so");
        status.set_source(Arc::new(std::io::Error::other("the connection has ended")));
        assert!(is_worth_retrying(&status, much));
    }
}
