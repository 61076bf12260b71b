//! When the host's CPUs were saturated, and how long operations took apart from that.
//!
//! Docker needs seconds of CPU time to cut containers off, and on a small host the other zone then waits for a core. A
//! probe that only wakes up does not notice, because the scheduler prefers it. It is not known who uses the CPUs, so only a
//! little is excused: an operation that blocks for long still counts, and so does lasting saturation.

use std::time::{Duration, Instant};

use crate::report::latency::LatencySample;

/// CPUs that are idle for less than this part of the time are saturated.
const IDLE_PERCENT_MIN: u64 = 10;

/// A host that is saturated for more of the time excuses nothing, or no run could fail on it.
const SATURATED_PERCENT_MAX: f64 = 25.0;

/// The most that is subtracted from one operation. None waits longer for a core.
const EXCUSED_MAX: Duration = Duration::from_millis(200);

/// Idle and total time of all CPUs since boot, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IdleTicks {
    idle: u64,
    all: u64,
}

impl IdleTicks {
    pub(super) fn now() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    /// See proc_stat(5). The fields after the eighth repeat part of the first two.
    fn parse(stat: &str) -> Option<Self> {
        let fields = stat.lines().next()?.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        let (idle, waiting_for_io) = (ticks.get(3)?, ticks.get(4)?);
        Some(Self { idle: idle + waiting_for_io, all: ticks.iter().sum() })
    }

    pub(super) fn is_saturated_since(self, before: Self) -> bool {
        let (idle, all) =
            (self.idle.saturating_sub(before.idle), self.all.saturating_sub(before.all));
        idle * 100 < all * IDLE_PERCENT_MIN
    }
}

/// The saturated periods of a run, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Saturation {
    pub(super) periods: Vec<LatencySample>,
    /// For how long the host was measured.
    pub(super) measured: Duration,
}

impl Saturation {
    pub(super) fn percent(&self) -> f64 {
        let saturated: Duration = self.periods.iter().map(|(_, took)| *took).sum();
        100.0 * saturated.div_duration_f64(self.measured.max(Duration::from_nanos(1)))
    }

    /// The operations, each shortened by the time in which the host was saturated.
    pub(super) fn subtracted_from(&self, times: &[LatencySample]) -> Vec<LatencySample> {
        if self.percent() > SATURATED_PERCENT_MAX {
            return times.to_vec();
        }
        let shortened = |&(began, took): &LatencySample| {
            (began, took.saturating_sub(self.within(began, began + took).min(EXCUSED_MAX)))
        };
        times.iter().map(shortened).collect()
    }

    fn within(&self, from: Instant, to: Instant) -> Duration {
        let earlier = self.periods.partition_point(|(began, took)| *began + *took <= from);
        let periods = self.periods.iter().skip(earlier).take_while(|(began, _)| *began < to);
        periods.map(|&(began, took)| to.min(began + took) - from.max(began)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_that_are_hardly_idle_are_saturated() {
        let ticks = |busy: u64, idle: u64, io: u64| {
            IdleTicks::parse(&format!("cpu  {busy} 0 0 {idle} {io} 0 0 0 99 0\ncpu0 1")).unwrap()
        };
        let after = [ticks(19, 1, 0), ticks(18, 1, 1), ticks(0, 0, 0)];
        assert_eq!(
            after.map(|after| after.is_saturated_since(ticks(0, 0, 0))),
            [true, false, false]
        );
        assert!(IdleTicks::now().is_some() && IdleTicks::parse("cpu 1 2").is_none());
    }

    #[test]
    fn only_the_saturated_part_of_an_operation_is_excused() {
        let (start, millis) = (Instant::now(), Duration::from_millis);
        let span = |(at, took)| (start + millis(at), millis(took));
        let times = [(0, 100), (120, 50), (150, 100), (50, 3_000)].map(span);
        let left = |measured| {
            let saturation = Saturation {
                periods: [(100, 100), (300, 900)].map(span).into(),
                measured: millis(measured),
            };
            saturation
                .subtracted_from(&times)
                .iter()
                .map(|(_, took)| took.as_millis())
                .collect::<Vec<_>>()
        };
        assert_eq!(left(4_000), [100, 0, 50, 2_800]);
        assert_eq!(left(3_900), [100, 50, 100, 3_000], "the host is saturated too often");
    }
}
