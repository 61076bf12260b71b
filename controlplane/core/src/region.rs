//! Calls to other zones: their kinds, their limits, and which member is called.

pub mod bulkhead;
pub mod remote_calls;
