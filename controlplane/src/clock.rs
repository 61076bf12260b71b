//! Where the shell reads the time that it gives the member.

use crate::member::Now;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_types::Time;

pub(crate) fn now() -> Now {
    let clock = SystemClock;
    Now { time: Time::from_nanos(clock.now_nanos()), wall_millis: clock.wall_millis() }
}
