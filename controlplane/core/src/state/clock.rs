//! Chooses the wall time that a leader's commands carry.
//!
//! The zone clock is the latest time that any command carried. It never goes back, and client tokens expire by it. A
//! wall clock that briefly jumps years ahead would therefore do harm in two ways:
//! - all tokens would expire, and a retried call would execute twice. So a leader trusts its clock immediately only if
//!   the tokens of the last hour survive. Otherwise the zone clock waits until the leader's clock has shown such a time
//!   for some minutes, as it does after the zone was off for days. Calls made meanwhile carry the earlier time and may
//!   still be retried, for example by clients waiting for nodes to start. So the zone clock then advances in steps, an
//!   hour apart;
//! - no token would expire for years afterwards, until there are so many that every call is rejected. So if the zone
//!   clock is far ahead of the leader's, the leader advances it from there at the rate of real time.
//!
//! Schedules and retries also wait by the zone clock. So while it is a little ahead, it slows down instead of stopping.
//!
//! This is decided here, not where commands are applied, so that members of every release apply them identically.

use crate::state::{TOKEN_LIFE_MILLIS, ZoneState};
use ashlar_types::Time;
use core::time::Duration;

/// How far the zone clock may be ahead and stand still.
const STANDS_STILL_MAX_MILLIS: u64 = 60 * 1_000;
/// How far the zone clock may be ahead before the leader stops waiting for its own to catch up: clock corrections step
/// back by less. Tokens live longer by up to this much.
const AHEAD_MAX_MILLIS: u64 = 60 * 60 * 1_000;
/// Minimum lifetime of tokens under one leader, whatever its wall clock shows.
const TOKEN_RETENTION_MIN: Duration = Duration::from_secs(60 * 60);
const TOKEN_RETENTION_MIN_MILLIS: u64 = TOKEN_RETENTION_MIN.as_secs() * 1_000;
/// Largest jump of the wall clock, beyond the elapsed time this leader has measured, that is trusted immediately.
const UNSEEN_MAX_MILLIS: u64 = TOKEN_LIFE_MILLIS - TOKEN_RETENTION_MIN_MILLIS;
/// A larger jump is trusted once it has persisted this long: a wrong clock is corrected sooner.
const JUMP_TRUSTED_AFTER: Duration = Duration::from_secs(5 * 60);

/// The time that a leader's commands carry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandClock {
    /// The time of this leader's first reading, and the zone clock at that time.
    began: Option<(Time, u64)>,
    /// While the wall clock is not fully trusted: when the next step is allowed, and the time trusted so far.
    untrusted_jump: Option<(Time, u64)>,
    /// Since when the zone clock runs independently of the wall clock, and its value then.
    ahead: Option<(Time, u64)>,
}

impl CommandClock {
    /// The time for a command, in milliseconds since 1970, from the leader's wall clock and the zone clock. Call it
    /// periodically even without a command, so that it can track how long a clock jump has persisted.
    pub fn millis(&mut self, now: Time, wall_millis: u64, state: &ZoneState) -> u64 {
        let zone_millis = state.clock_millis();
        let wall_millis = self.trusted_wall_clock(now, wall_millis, state);
        if zone_millis <= wall_millis.saturating_add(STANDS_STILL_MAX_MILLIS) {
            self.ahead = None;
            return wall_millis;
        }
        let waits = zone_millis <= wall_millis.saturating_add(AHEAD_MAX_MILLIS);
        // The zone clock can be later than that if entries of a former leader were applied meanwhile.
        let on = |ahead: (Time, u64)| {
            let millis = extrapolate(now, ahead);
            if waits { millis - (millis - ahead.1) / 8 } else { millis }
        };
        if let Some(millis) = self.ahead.map(on).filter(|millis| *millis >= zone_millis) {
            return millis.max(wall_millis);
        }
        self.ahead = Some((now, zone_millis));
        zone_millis
    }

    /// The wall clock, capped at the trusted time while it is far ahead.
    fn trusted_wall_clock(&mut self, now: Time, wall_millis: u64, state: &ZoneState) -> u64 {
        let zone_millis = state.clock_millis();
        // Nothing is committed yet that could expire.
        if zone_millis == 0 {
            return wall_millis;
        }
        let seen = extrapolate(now, *self.began.get_or_insert((now, zone_millis)));
        if wall_millis <= seen.saturating_add(UNSEEN_MAX_MILLIS) {
            self.untrusted_jump = None;
            return wall_millis;
        }
        let (mut next, mut upto) =
            self.untrusted_jump.unwrap_or((now + JUMP_TRUSTED_AFTER, zone_millis));
        if now >= next {
            let is_new =
                |called: u64| called.saturating_add(TOKEN_RETENTION_MIN_MILLIS) > zone_millis;
            let has_calls = state.call_millis().next_back().is_some_and(is_new);
            upto = if has_calls { zone_millis.saturating_add(UNSEEN_MAX_MILLIS) } else { u64::MAX };
            next = now + TOKEN_RETENTION_MIN;
        }
        if wall_millis <= upto {
            (self.began, self.untrusted_jump) = (Some((now, wall_millis)), None);
            return wall_millis;
        }
        self.untrusted_jump = Some((next, upto));
        upto.max(zone_millis)
    }
}

/// The current value of a clock that showed `from` at `since`.
fn extrapolate(now: Time, (since, from): (Time, u64)) -> u64 {
    let passed = u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX);
    from.saturating_add(passed)
}
