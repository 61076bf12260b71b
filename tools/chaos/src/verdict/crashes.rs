//! Checks that no process of the region crashes during a run.
//!
//! A supervisor restarts a crashed process at once, and the zone survives that like any injected kill. So no other check
//! would notice a broken invariant, which makes a process panic.

use std::collections::BTreeMap;

use crate::region::backends::RunningRegion;
use crate::region::faults::{Faults, blocking};
use crate::verdict::{CheckResult, check};

/// How often each process has crashed so far, by name.
#[derive(Debug)]
pub(crate) struct CrashCounts(BTreeMap<String, u64>);

impl CrashCounts {
    /// The counts of all zones.
    pub(crate) async fn of(region: &RunningRegion) -> anyhow::Result<Self> {
        let region = region.clone();
        blocking(move || {
            let count = |name: &String| Ok((name.clone(), region.backend.crashes(name)?));
            let counts = region.processes.iter().map(|process| count(&process.name));
            counts.collect::<anyhow::Result<_>>().map(Self)
        })
        .await
    }

    /// Checks the crashes since these counts, except those that the run's faults explain.
    pub(crate) async fn check_since(&self, region: &RunningRegion, faults: &Faults) -> CheckResult {
        let is_explained = |name: &str| {
            let mut named = region.processes.iter().filter(|process| process.name == name);
            named.any(|process| faults.may_have_crashed(process))
        };
        let problems = match Self::of(region).await {
            Ok(now) => now.since(self, is_explained),
            Err(error) => vec![format!("{error:#}")],
        };
        let promise = "no process crashes, unless a fault takes its disk, memory or descriptors";
        check("no-crash", promise.to_owned(), &problems, "none did".to_owned())
    }

    fn since(&self, before: &Self, is_explained: impl Fn(&str) -> bool) -> Vec<String> {
        let has_crashed = |name: &String, count: &u64| before.0.get(name) < Some(count);
        let crashed =
            self.0.iter().filter(|(name, count)| has_crashed(name, count) && !is_explained(name));
        crashed.map(|(name, _)| format!("{name} crashed: see its log")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_crashes_that_no_fault_explains_count() {
        let counts = |counts: [u64; 5]| {
            CrashCounts(
                ["a", "b", "c", "d", "e"].map(str::to_owned).into_iter().zip(counts).collect(),
            )
        };
        let found = counts([1, 1, 0, 4, 4]).since(&counts([0, 1, 0, 3, 0]), |name| name == "e");
        assert_eq!(found, ["a crashed: see its log", "d crashed: see its log"]);
    }
}
