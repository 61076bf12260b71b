//! Latency before and since the faults, and the allowed increase.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;

/// Allowed p99 latency, in percent of that before the faults.
const SLOWER_PERCENT: u32 = 120;

/// This increase is always allowed: anything less is noise.
const SLOWER_BY: Duration = Duration::from_millis(10);

/// A call or a write waits about this many times for a CPU or the disk.
const TURNS: u32 = 4;

/// Start time and duration of an operation.
pub(crate) type LatencySample = (Instant, Duration);

/// A p99 latency, before and since the faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct P99Comparison {
    /// Number of samples since the first fault.
    pub count: usize,
    /// p99 before the faults, in milliseconds.
    pub before_millis: f64,
    /// p99 since the first fault.
    pub since_millis: f64,
}

/// Compares the samples that began before a moment with the later ones.
pub(crate) fn compare(times: &[LatencySample], struck: Instant) -> P99Comparison {
    let p99 = |is_meant: fn(Instant, Instant) -> bool| {
        let meant = times.iter().filter(|(began, _)| is_meant(*began, struck));
        let mut took: Vec<Duration> = meant.map(|(_, took)| *took).collect();
        took.sort_unstable();
        let slow = took.get(took.len().saturating_sub(1) * 99 / 100).copied();
        (took.len(), slow.unwrap_or_default())
    };
    let (_, before) = p99(|began, struck| began < struck);
    let (count, since) = p99(|began, struck| began >= struck);
    P99Comparison { count, before_millis: millis(before), since_millis: millis(since) }
}

/// The highest latency in milliseconds, by the second since `began` in which the operations started.
pub(crate) fn highest_each_second(times: &[LatencySample], began: Instant) -> Vec<(f64, f64)> {
    let mut highest: BTreeMap<u64, Duration> = BTreeMap::new();
    for (at, took) in times {
        let most = highest.entry(at.saturating_duration_since(began).as_secs()).or_default();
        *most = (*took).max(*most);
    }
    highest.into_iter().map(|(second, took)| (second as f64, millis(took))).collect()
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

impl P99Comparison {
    /// The rule of [`Self::allowed_millis`] in words.
    pub(crate) fn allowed_growth() -> String {
        format!(
            "{} % or {} ms, plus {TURNS} times the host's growth",
            SLOWER_PERCENT - 100,
            SLOWER_BY.as_millis()
        )
    }

    /// The allowed p99 in milliseconds, adjusted for the host's own slowdown.
    pub(crate) fn allowed_millis(&self, host: &Self) -> f64 {
        let slower = self.before_millis * f64::from(SLOWER_PERCENT) / 100.0;
        let least = self.before_millis + millis(SLOWER_BY);
        let of_host = (host.since_millis - host.before_millis).max(0.0) * f64::from(TURNS);
        slower.max(least) + of_host
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compared(before_millis: f64, since_millis: f64) -> P99Comparison {
        P99Comparison { count: 100, before_millis, since_millis }
    }

    #[test]
    fn the_slowest_hundredth_before_is_beside_that_since() {
        let struck = Instant::now() + Duration::from_secs(100);
        let time = |number: u32| {
            let early = Duration::from_millis(u64::from(number) + 1);
            [(struck - early, early), (struck + early, early * 3)]
        };
        let times: Vec<LatencySample> = (1..=200).flat_map(time).collect();
        let found = compare(&times, struck);
        assert_eq!(found, P99Comparison { count: 200, ..compared(199.0, 597.0) });
        assert_eq!(compare(&[], struck), P99Comparison::default());
    }

    #[test]
    fn each_second_shows_its_slowest_operation() {
        let (began, millis) = (Instant::now(), Duration::from_millis);
        let times =
            [(100, 7), (900, 4), (2_500, 3)].map(|(at, took)| (began + millis(at), millis(took)));
        assert_eq!(highest_each_second(&times, began), [(0.0, 7.0), (2.0, 3.0)]);
    }

    #[test]
    fn a_fifth_more_is_allowed_and_what_the_host_itself_is_slower() {
        let calm = compared(2.0, 1.0);
        assert_eq!(compared(100.0, 0.0).allowed_millis(&calm), 120.0);
        assert_eq!(compared(5.0, 0.0).allowed_millis(&calm), 15.0);
        assert_eq!(compared(100.0, 0.0).allowed_millis(&compared(1.0, 6.0)), 140.0);
    }
}
