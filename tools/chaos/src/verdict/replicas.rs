//! Checks that all replicas of a volume are byte-identical once its load has ended.
//!
//! Only primaries serve reads, so a diverged replica would otherwise show only when it takes over.

use std::time::{Duration, Instant};

use ashlar_client::Volume;
use ashlar_client::replicas::{Comparison, compare_all};
use tokio::time::{sleep, timeout};

use crate::verdict::{CheckResult, check};

/// Timeout of a comparison. Each node serves 16 MiB/s, so a run's fully written volume takes 32 s.
const COMPARED_WITHIN: Duration = Duration::from_secs(120);

/// Time allowed for the flush before it.
const FLUSHED_WITHIN: Duration = Duration::from_secs(30);

/// Interval between comparisons, while the scrub repairs.
const COMPARE_INTERVAL: Duration = Duration::from_secs(2);

/// Compares all replicas of an idle volume (by id or name) in the zone whose control plane is at `endpoints`. Call it
/// within a tokio runtime.
pub async fn replicas_equal(endpoints: &[String], volume: &str) -> CheckResult {
    match compare_all(endpoints, volume, COMPARED_WITHIN).await {
        Ok(Comparison { replicas: 0, .. }) => not_compared("the volume has no replica"),
        Ok(comparison) => check_comparison(&comparison),
        Err(error) => not_compared(&error.to_string()),
    }
}

/// Likewise after the last write of a load. The scrub has `repaired_within` to make the replicas equal.
pub(crate) async fn equal_after_load(
    volume: &Volume,
    endpoints: &[String],
    repaired_within: Duration,
) -> CheckResult {
    match timeout(FLUSHED_WITHIN, volume.flush()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return not_compared(&format!("the last flush failed: {error}")),
        Err(_) => return not_compared("the last flush was not acknowledged"),
    }
    let began = Instant::now();
    loop {
        let check = replicas_equal(endpoints, &volume.id().to_string()).await;
        if check.passed || began.elapsed() >= repaired_within {
            return check;
        }
        sleep(COMPARE_INTERVAL).await;
    }
}

/// Replicas that could not be compared may differ, so the check fails.
pub(crate) fn not_compared(why: &str) -> CheckResult {
    let found = format!("not compared: {why}");
    CheckResult { passed: false, found, ..check_comparison(&Comparison::default()) }
}

fn check_comparison(comparison: &Comparison) -> CheckResult {
    let Comparison { chunks, replicas, differences } = comparison;
    let problems: Vec<String> = differences.iter().map(ToString::to_string).collect();
    let promise = "all replicas are byte-identical".to_owned();
    let found = format!("{replicas} replicas of {chunks} chunks are equal");
    check("replicas-equal", promise, &problems, found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_compared_is_never_called_equal() {
        let none = not_compared("node-2 has an earlier release");
        assert_eq!((none.name, none.passed), ("replicas-equal", false));
        assert_eq!(none.found, "not compared: node-2 has an earlier release");
        let all =
            check_comparison(&Comparison { chunks: 4, replicas: 12, differences: Vec::new() });
        assert_eq!((all.name, all.passed), ("replicas-equal", true));
        assert_eq!(all.found, "12 replicas of 4 chunks are equal");
    }

    #[tokio::test]
    async fn a_zone_that_is_not_reached_is_not_compared() {
        let none = replicas_equal(&[], "mine").await;
        assert!(!none.passed && none.found.starts_with("not compared: "), "{}", none.found);
    }
}
