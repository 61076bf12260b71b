//! The time as the member is given it, and where its shell reads it.

use ashlar_env::clock::{Clock, SystemClock};
use ashlar_types::Time;

/// Both clocks, read at the same moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, used for all decisions.
    pub time: Time,
    /// Milliseconds since 1970: for display, and for the expiry of client tokens.
    pub wall_millis: u64,
}

pub(crate) fn now() -> Now {
    let clock = SystemClock;
    Now { time: Time::from_nanos(clock.now_nanos()), wall_millis: clock.wall_millis() }
}
