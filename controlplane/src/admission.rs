//! Admission: every limit at which a member turns callers away because it is busy.
//!
//! Calls for other zones have their own limits (`region/gate.rs`), so that a hung zone takes no place here.

use crate::errors::api_error;
use ashlar_proto::reason::ApiError;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Total cost of the calls in flight across all clients.
const COST_MAX: usize = 1_024;
/// Most open watches.
const WATCHERS_MAX: usize = 256;
/// Capacity of the member's input queue: about a second of work. More would only add latency.
pub(crate) const INPUTS_MAX: usize = 4_096;
/// Most calls that wait at the leader for a quorum or for nodes.
pub(crate) const PENDING_MAX: usize = 1_024;

/// The limit that a caller has met.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Overload {
    Calls,
    Watchers,
    Inputs,
    Pending,
    /// Raft holds too many uncommitted bytes.
    Log,
}

impl From<Overload> for ApiError {
    fn from(overload: Overload) -> Self {
        api_error::throttled(match overload {
            Overload::Calls => "too many calls are in progress",
            Overload::Watchers => "this member has reached its limit of watchers",
            Overload::Inputs => "too many calls are waiting for this member",
            Overload::Pending => "too many calls are waiting",
            Overload::Log => "too many changes are pending",
        })
    }
}

/// The places of calls and watches for this zone.
#[derive(Debug)]
pub(crate) struct CallAdmission {
    calls: Semaphore,
    watchers: Arc<Semaphore>,
}

impl CallAdmission {
    pub(crate) fn new() -> Self {
        Self { calls: Semaphore::new(COST_MAX), watchers: Arc::new(Semaphore::new(WATCHERS_MAX)) }
    }

    /// Admits a call of this cost until the permit is dropped.
    pub(crate) fn call(&self, cost: u32) -> Result<SemaphorePermit<'_>, ApiError> {
        self.calls.try_acquire_many(cost).map_err(|_| Overload::Calls.into())
    }

    /// Admits a watch until the permit is dropped.
    pub(crate) fn watch(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.watchers).try_acquire_owned().map_err(|_| Overload::Watchers.into())
    }
}
