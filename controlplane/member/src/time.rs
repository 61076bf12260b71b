//! The time of an input, and how often ticks come.

use ashlar_types::Time;
use std::time::Duration;

/// How often `MemberInput::Tick` is due: Raft's and the planner's step.
pub const TICK_MILLIS: u64 = 50;

/// Both clocks, read at the same moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, used for all decisions.
    pub time: Time,
    /// Milliseconds since 1970: for display, and for the expiry of client tokens.
    pub wall_millis: u64,
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
