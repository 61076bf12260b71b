//! Slows callers down before the table of client tokens is full.
//!
//! The table holds a day of [`CHANGES_PER_SECOND`] and one burst. A caller may take only a part of what is left of the
//! burst, so some always remains for those who have used less.

use super::caller::CallerId;
use super::usage::{RecentUsage, UNIT};
use crate::region::remote_calls::CallClass;
use crate::state::action::{TokenRule, ZoneAction};
use crate::state::client_tokens::{MANY_TOKENS_MAX, TOKENS_FOR_VOLUMES_MAX};
use crate::state::{TOKEN_LIFE_MILLIS, TOKENS_MAX, ZoneState};
use ashlar_types::Time;
use core::time::Duration;

/// The rate of mutating calls that a zone sustains for ever.
pub const CHANGES_PER_SECOND: u64 = 12;
/// The calls that it accepts beyond that rate.
const BURST: u64 = 300_000;
const _: () =
    assert!(CHANGES_PER_SECOND * TOKEN_LIFE_MILLIS / 1_000 + BURST < MANY_TOKENS_MAX as u64);
const INTERVAL_MICROS: u64 = 1_000_000 / CHANGES_PER_SECOND;

/// A leader's account of the table.
#[derive(Debug)]
pub struct TokenBudget {
    /// When the sustained rate has paid for all calls so far.
    paid_at: Time,
    callers: RecentUsage<1_024>,
    groups: RecentUsage<1_024>,
}

impl TokenBudget {
    /// Continues from the calls that earlier leaders accepted. `at_millis` is the zone's clock.
    #[must_use]
    pub fn new(now: Time, at_millis: u64, state: &ZoneState) -> Self {
        let micros = |millis: u64| millis.saturating_mul(1_000);
        let paid = state
            .call_millis()
            .fold(0, |paid, at| micros(at).max(paid).saturating_add(INTERVAL_MICROS));
        let owed = paid.saturating_sub(micros(at_millis.max(state.clock_millis())));
        Self {
            paid_at: now + Duration::from_micros(owed),
            callers: RecentUsage::default(),
            groups: RecentUsage::default(),
        }
    }

    /// Counts a call. False if its caller has to wait.
    pub fn take(
        &mut self,
        now: Time,
        (caller, class): (&CallerId, CallClass),
        action: &ZoneAction,
        state: &ZoneState,
    ) -> bool {
        // A caller that is slowed for creating volumes can still attach them, and take them over.
        let weight = match action.token() {
            TokenRule::Normal(Some(_)) if class == CallClass::Change => 8,
            TokenRule::Normal(Some(_)) => 4,
            TokenRule::Urgent(Some(_)) => 2,
            TokenRule::Normal(None) | TokenRule::Urgent(None) | TokenRule::Untracked => {
                return true;
            }
        };
        let left = if state.tokens_max() == MANY_TOKENS_MAX {
            let owed = u64::try_from(self.paid_at.since(now).as_micros()).unwrap_or(u64::MAX);
            BURST.saturating_sub(owed / INTERVAL_MICROS)
        } else if state.token_count() < TOKENS_FOR_VOLUMES_MAX {
            (TOKENS_MAX - state.token_count()) as u64
        } else {
            // The small table of a lower feature level has its own rules for the rest.
            return true;
        };
        let used =
            self.callers.of(now, &caller.0) * weight + self.groups.of(now, caller.group()) / 4;
        if used / UNIT >= left {
            return false;
        }
        self.callers.add(&caller.0, UNIT);
        self.groups.add(caller.group(), UNIT);
        self.paid_at = self.paid_at.max(now) + Duration::from_micros(INTERVAL_MICROS);
        true
    }
}
