//! Plain counters for latencies and for the age of queues. Neither reads a clock or takes a lock.

use ashlar_types::Time;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds.
const BOUNDS: [u64; 12] = [
    100, 300, 1_000, 3_000, 10_000, 30_000, 100_000, 300_000, 1_000_000, 3_000_000, 10_000_000,
    30_000_000,
];

/// A histogram of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies {
    buckets: [u64; BOUNDS.len()],
    count: u64,
    sum_micros: u64,
}

impl Latencies {
    /// The requests since an earlier copy, and the sum of their microseconds.
    #[must_use]
    pub const fn since(&self, earlier: &Self) -> (u64, u64) {
        (self.count - earlier.count, self.sum_micros - earlier.sum_micros)
    }

    /// Counts one duration.
    #[inline]
    pub fn add(&mut self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some((count, _)) =
            self.buckets.iter_mut().zip(BOUNDS).find(|(_, most)| micros <= *most)
        {
            *count += 1;
        }
        self.count += 1;
        self.sum_micros = self.sum_micros.saturating_add(micros);
    }

    /// The sum in seconds, the count, and each bucket with its bound.
    pub(crate) fn in_seconds(&self) -> (f64, u64, Vec<(f64, u64)>) {
        let seconds = |micros| micros as f64 / 1e6;
        (
            seconds(self.sum_micros),
            self.count,
            BOUNDS.map(seconds).into_iter().zip(self.buckets).collect(),
        )
    }
}

/// Finds the age of a queue that is served in order from samples of its counters, so that no item needs a timestamp.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueAge {
    /// How many items had entered, and when.
    mark: (u64, Time),
}

impl QueueAge {
    /// How long the oldest item has waited at least, given how many have ever entered and left.
    pub fn sample(&mut self, now: Time, entered: u64, left: u64) -> Duration {
        if left >= self.mark.0 || entered < self.mark.0 {
            self.mark = (entered, now);
        }
        now.since(self.mark.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_ages_only_while_its_old_items_stay() {
        let mut age = QueueAge::default();
        let samples =
            [(1, 5, 5), (2, 9, 6), (3, 12, 8), (4, 15, 8), (5, 20, 9), (6, 20, 20), (9, 20, 20)];
        let ages = samples.map(|(second, entered, left)| {
            age.sample(Time::ZERO + Duration::from_secs(second), entered, left).as_secs()
        });
        assert_eq!(ages, [0, 0, 1, 2, 0, 0, 0]);
    }
}
