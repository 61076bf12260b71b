//! `GetHealth` without the status passes no queue, so it is answered while other calls are shed.
//!
//! Its cost is bounded by sharing instead: callers that arrive together get one answer, begun after they arrived.

use crate::errors::api_error;
use crate::methods::{Reply, Request};
use ashlar_controlplane_member::admission::Overload;
use ashlar_proto::reason::ApiError;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout};

const ASK_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct SharedHealth {
    places: Semaphore,
    /// The last answer, and when it was asked for.
    last: Mutex<Option<(Instant, Reply)>>,
}

pub(super) fn is_shared(request: &Request) -> bool {
    matches!(request, Request::GetHealth(health) if !health.with_status && !request.may_be_stale())
}

impl SharedHealth {
    pub(super) fn new() -> Self {
        Self { places: Semaphore::new(crate::admission::CALLS_MAX), last: Mutex::default() }
    }

    pub(super) fn place(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        self.places.try_acquire().map_err(|_| Overload::Calls.into())
    }

    pub(super) async fn answer(
        &self,
        within: Duration,
        ask: impl Future<Output = Result<Reply, ApiError>>,
    ) -> Result<Reply, ApiError> {
        let arrived = Instant::now();
        let mut last = timeout(within, self.last.lock())
            .await
            .map_err(|_| api_error::deadline_passed_before_reply())?;
        match &*last {
            Some((asked, reply)) if *asked > arrived => return Ok(reply.clone()),
            Some((asked, _)) => sleep_until(*asked + ASK_EVERY).await,
            None => {}
        }
        Ok(last.insert((Instant::now(), ask.await?)).1.clone())
    }
}
