//! The limits at which a busy leader turns callers away, and the errors of all such limits.
//!
//! The queues in front of the member are in `controlplane/src/admission.rs`.

use crate::errors::api_error;
use ashlar_proto::reason::ApiError;
use std::time::Duration;

/// How long after its last refusal a zone reports overload.
pub const REPORTED_FOR: Duration = Duration::from_secs(5);
/// Most calls that wait at the leader for a quorum.
pub(crate) const PENDING_MAX: usize = 1_024;
/// Most attach calls that wait for nodes. Beyond that the oldest are answered, so that stuck volumes block no others.
pub(crate) const ADOPTIONS_MAX: usize = 256;

/// The limit that a caller has met.
#[derive(Clone, Copy, Debug)]
pub enum Overload {
    /// Calls of one class in progress.
    Calls,
    /// Open watches.
    Watchers,
    /// The member's input queue.
    Inputs,
    /// Calls that wait at the leader.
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
