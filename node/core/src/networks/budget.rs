//! The rate limit for data on one network: a steady rate with a small burst.
//!
//! Copies for learners take the bandwidth that writes leave. They keep part of the burst free for writes, and have a
//! guaranteed share under any write load.

use ashlar_types::Time;
use core::time::Duration;

/// Percentage of a network's capacity that data may use.
const DATA_PERCENT: u64 = 80;
/// The sliding window over which that limit holds.
const MEASURED_MILLIS: u64 = 1_000;
/// Burst size, as time at the steady rate. Queued data is sent on the next tick at the latest, and ticks are 50 ms
/// apart.
const BURST_MILLIS: u64 = 70;
const AT_ONCE: Duration = Duration::from_millis(BURST_MILLIS);

/// Burst size for copies that use the bandwidth left by writes.
const COPY_BURST: Duration = Duration::from_millis(50);
/// Percentage of a network's capacity that is guaranteed to copies.
const COPIES_PERCENT: u64 = 10;
/// The guaranteed percentage for copies that clients wait for.
const AWAITED_COPIES_PERCENT: u64 = 40;

/// The rate limiter of one network.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// The network's capacity in bytes per second.
    capacity: u64,
    /// The steady rate in bytes per second.
    per_second: u64,
    /// When the last byte would have been sent at the steady rate.
    busy_until: Time,
    /// When the guaranteed share admits the next copy, even if writes are queued.
    copies_due: Time,
}

impl Budget {
    /// The budget of a network with this capacity in bytes per second.
    pub(super) const fn new(capacity: u64) -> Self {
        // A window may begin with a full burst, on top of the steady rate.
        let per_second = ceiling(capacity) / (MEASURED_MILLIS + BURST_MILLIS) * MEASURED_MILLIS;
        Self { capacity, per_second, busy_until: Time::ZERO, copies_due: Time::ZERO }
    }

    /// Changes the capacity. What has been sent stays charged.
    pub(super) const fn resize(&mut self, capacity: u64) {
        *self = Self {
            busy_until: self.busy_until,
            copies_due: self.copies_due,
            ..Self::new(capacity)
        };
    }

    /// Maximum bytes sent in any second.
    pub(super) const fn ceiling(&self) -> u64 {
        ceiling(self.capacity)
    }

    /// Whether this many bytes may be sent now; if so, they are charged. A message larger than the burst waits until
    /// all earlier ones would have been sent at the steady rate.
    pub(super) fn takes(&mut self, now: Time, bytes: usize) -> bool {
        let until = self.busy_until.max(now) + transfer_time(bytes, self.per_second);
        let fits = bytes == 0 || self.busy_until <= now || until <= now + AT_ONCE;
        if fits && bytes > 0 {
            self.busy_until = until;
        }
        fits
    }

    /// Takes back a part of the last charges.
    pub(super) fn refund(&mut self, bytes: usize) {
        self.busy_until = self.busy_until - transfer_time(bytes, self.per_second);
    }

    /// Admits and charges a copy. `is_free`: no other data is queued.
    pub(super) fn try_charge_copy(
        &mut self,
        now: Time,
        bytes: usize,
        (is_free, is_awaited): (bool, bool),
    ) -> bool {
        if bytes == 0 {
            return true;
        }
        let until = self.busy_until.max(now) + transfer_time(bytes, self.per_second);
        let is_left = is_free && (self.busy_until <= now || until <= now + COPY_BURST);
        if !is_left && (now < self.copies_due || now + AT_ONCE < self.busy_until) {
            return false;
        }
        let percent = if is_awaited { AWAITED_COPIES_PERCENT } else { COPIES_PERCENT };
        // A copy may claim its share late, as nothing polls between ticks.
        let since = if is_left { now } else { self.copies_due.max(now - AT_ONCE) };
        self.copies_due = since + transfer_time(bytes, self.capacity / 100 * percent);
        self.busy_until = until;
        true
    }
}

const fn ceiling(capacity: u64) -> u64 {
    capacity / 100 * DATA_PERCENT
}

/// The time needed to send `bytes` at a rate.
fn transfer_time(bytes: usize, per_second: u64) -> Duration {
    let nanos = (bytes as u64).saturating_mul(1_000_000_000) / per_second.max(1);
    Duration::from_nanos(nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_is_longer_than_what_leaves_at_once_waits_for_all_before_it() {
        let mut budget = Budget::new(1_250_000);
        let mut takes = |millis, bytes| budget.takes(Time::from_millis(millis), bytes);
        assert!(takes(1_000, 1 << 20), "nothing is before it");
        assert!(!takes(2_000, 1) && takes(2_000, 0));
        assert!(takes(2_060, 1) && !takes(2_060, 1 << 20));
        assert!(takes(2_130, 1 << 20));
    }

    #[test]
    fn copies_leave_room_for_writes_and_have_a_share_if_there_is_none() {
        const COPY: usize = 1 << 18;
        // One second on a 1 Gbit/s network, with either saturating writes or none.
        let copies = |has_writes: bool, is_awaited| {
            let (mut budget, mut copies) = (Budget::new(125_000_000), 0);
            for tick in 0..20 {
                let now = Time::from_millis(1_000 + 50 * tick);
                while budget.try_charge_copy(now, COPY, (!has_writes, is_awaited)) {
                    copies += 1;
                }
                assert!(budget.takes(now, 4_096), "a write finds room at once");
                while has_writes && budget.takes(now, 4_096) {}
            }
            copies
        };
        let alone = copies(false, false);
        assert!(alone > 300, "{alone}: copies take what is left");
        let (usual, awaited) = (copies(true, false), copies(true, true));
        assert!((40..=55).contains(&usual), "{usual} copies are 10 %");
        assert!((170..=205).contains(&awaited), "{awaited} copies are 40 %");
    }
}
