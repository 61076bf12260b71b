//! Paces callers that ignore their retry-after, by holding back their next refusal.
//!
//! A refusal costs nearly as much as a cheap call, so a crowd that retries at once takes the processor from everybody.
//! Only refusals are held, only of such callers, and only while there are many.

use super::caller::CallerId;
use alloc::collections::BTreeMap;
use ashlar_types::Time;
use core::time::Duration;

/// Refusals a second that cost too little to matter.
const QUICK_PER_SECOND: u32 = 50;
/// The longest hold.
const HELD_MAX: Duration = Duration::from_secs(3);
/// Most callers that are remembered. All others count as early then.
const CALLERS_MAX: usize = 16_384;
const SECOND: Duration = Duration::from_secs(1);

/// The refusals of one member.
#[derive(Debug, Default)]
pub struct HeldRefusals {
    /// When each refused caller may call again.
    not_before: BTreeMap<CallerId, Time>,
    /// The start of the present second, and the refusals in it.
    second: (Time, u32),
    last_second: u32,
}

impl HeldRefusals {
    /// How long to hold a refusal with this retry-after.
    pub fn hold(&mut self, now: Time, caller: CallerId, retry_after: Duration) -> Duration {
        let passed = now.since(self.second.0);
        if passed >= SECOND {
            self.last_second = if passed < 2 * SECOND { self.second.1 } else { 0 };
            self.second = (now, 0);
            self.not_before.retain(|_, until| now < *until);
        }
        self.second.1 = self.second.1.saturating_add(1);
        let is_full = self.not_before.len() >= CALLERS_MAX;
        let is_early = self.not_before.get(&caller).map_or(is_full, |until| now < *until);
        let are_many = self.second.1.max(self.last_second) > QUICK_PER_SECOND;
        let hold = if is_early && are_many { HELD_MAX } else { Duration::ZERO };
        if !is_full || self.not_before.contains_key(&caller) {
            self.not_before.insert(caller, now + hold + retry_after.min(HELD_MAX));
        }
        hold
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn only_those_of_a_crowd_that_come_back_early_are_held() {
        let mut refusals = HeldRefusals::default();
        let mut hold = |millis, caller: u32| {
            let now = Time::ZERO + Duration::from_millis(millis);
            refusals.hold(now, CallerId(format!("{caller}").into()), SECOND)
        };
        assert!((0..10).all(|millis| hold(millis, 0).is_zero()), "one script in a loop");
        assert!((1..1_000).all(|caller| hold(100, caller).is_zero()), "first refusals");
        assert_eq!(hold(101, 1), HELD_MAX);
        assert_eq!(hold(1_100, 2), Duration::ZERO, "it has waited");
        assert_eq!(hold(60_000, 1), Duration::ZERO);
    }
}
