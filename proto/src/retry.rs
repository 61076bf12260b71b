//! How a client treats a zone that asks it to wait.

use crate::reason::{ApiError, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tonic::Status;

/// Calls that earn one retry.
const CALLS_PER_RETRY: u32 = 10;
/// Retries that a client can save up, and starts with.
const SAVED_MAX: u32 = 10;

/// Limits the retries of shed calls to a tenth of all calls. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct RetryBudget {
    calls_owed: Arc<AtomicU32>,
}

impl RetryBudget {
    fn update(&self, change: impl FnMut(u32) -> Option<u32>) -> bool {
        self.calls_owed.fetch_update(Ordering::Relaxed, Ordering::Relaxed, change).is_ok()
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
