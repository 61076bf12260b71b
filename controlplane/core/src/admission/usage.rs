//! How much each caller has used lately, with exponential decay.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::Time;
use core::time::Duration;

/// The usage of one call of cost 1. Large, so that it decays smoothly.
pub(super) const UNIT: u64 = 1 << 10;
/// Most callers that are remembered. The lighter half is forgotten then.
const CALLERS_MAX: usize = 16_384;

/// Usage that loses one part in `SECONDS` every second.
#[derive(Debug, Default)]
pub(super) struct RecentUsage<const SECONDS: u64> {
    used: BTreeMap<String, u64>,
    decayed_at: Time,
}

impl<const SECONDS: u64> RecentUsage<SECONDS> {
    pub(super) fn of(&mut self, now: Time, caller: &str) -> u64 {
        self.decay(now);
        self.used.get(caller).copied().unwrap_or(0)
    }

    pub(super) fn decay(&mut self, now: Time) {
        let passed = now.since(self.decayed_at).as_secs();
        if passed > 0 {
            self.decayed_at = self.decayed_at + Duration::from_secs(passed);
            self.used.retain(|_, used| {
                *used = *used * SECONDS.saturating_sub(passed) / SECONDS;
                *used > 0
            });
        }
    }

    pub(super) fn add(&mut self, caller: &str, amount: u64) {
        if self.used.len() >= CALLERS_MAX {
            let mut all: Vec<u64> = self.used.values().copied().collect();
            let median = *all.select_nth_unstable(CALLERS_MAX / 2).1;
            self.used.retain(|_, used| *used > median);
        }
        *self.used.entry(caller.into()).or_default() += amount;
    }

    pub(super) fn refund(&mut self, caller: &str, amount: u64) {
        if let Some(used) = self.used.get_mut(caller) {
            *used = used.saturating_sub(amount);
        }
    }

    pub(super) fn heaviest(&self) -> Option<&str> {
        self.used.iter().max_by_key(|(_, used)| **used).map(|(caller, _)| caller.as_str())
    }
}
