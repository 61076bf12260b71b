//! The rate limit for data on one network: a steady rate with a small burst.
//!
//! Copies for learners take the bandwidth that writes leave. They keep part of the burst free for writes, and have a
//! guaranteed share under any write load.

use ashlar_types::Time;
use core::time::Duration;

/// Of a hundred bytes that a network carries, how many may be data.
const DATA_PERCENT: u64 = 80;
/// Time in which no more leaves than that, whenever it begins.
const MEASURED_MILLIS: u64 = 1_000;
/// As much may leave at once as evenly leaves in this time. What waits leaves with a tick at the latest, and these are
/// 50 ms apart.
const AT_ONCE_MILLIS: u64 = 70;
const AT_ONCE: Duration = Duration::from_millis(AT_ONCE_MILLIS);

/// The same for copies that take what writes leave.
const COPIES_AT_ONCE: Duration = Duration::from_millis(50);
/// Of a hundred bytes that a network carries, how many copies get in any case.
const COPIES_PERCENT: u64 = 10;
/// The same of copies that clients wait for.
const AWAITED_COPIES_PERCENT: u64 = 40;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// Bytes that the network carries in a second.
    capacity: u64,
    /// Bytes that leave in a second, if something always waits.
    per_second: u64,
    /// When the last byte would have left, if all had left evenly.
    busy_until: Time,
    /// When the next copy has its share, although writes wait.
    copies_due: Time,
}

impl Budget {
    /// Of a network that carries so many bytes in a second.
    pub(super) const fn new(capacity: u64) -> Self {
        // A second may begin with what leaves at once, and that comes on top.
        let per_second = ceiling(capacity) / (MEASURED_MILLIS + AT_ONCE_MILLIS) * MEASURED_MILLIS;
        Self { capacity, per_second, busy_until: Time::ZERO, copies_due: Time::ZERO }
    }

    /// Most bytes that leave in any second.
    pub(super) const fn ceiling(&self) -> u64 {
        ceiling(self.capacity)
    }

    /// Whether so many bytes may leave now. If so, they do. A message that is longer than what may leave at once waits
    /// until all before it would have left evenly.
    pub(super) fn takes(&mut self, now: Time, bytes: usize) -> bool {
        let until = self.busy_until.max(now) + time_for(bytes, self.per_second);
        let fits = bytes == 0 || self.busy_until <= now || until <= now + AT_ONCE;
        if fits && bytes > 0 {
            self.busy_until = until;
        }
        fits
    }

    /// The same for a copy. `is_free`: no other data waits.
    pub(super) fn takes_copy(
        &mut self,
        now: Time,
        bytes: usize,
        (is_free, is_awaited): (bool, bool),
    ) -> bool {
        if bytes == 0 {
            return true;
        }
        let until = self.busy_until.max(now) + time_for(bytes, self.per_second);
        let is_left = is_free && (self.busy_until <= now || until <= now + COPIES_AT_ONCE);
        if !is_left && (now < self.copies_due || now + AT_ONCE < self.busy_until) {
            return false;
        }
        let percent = if is_awaited { AWAITED_COPIES_PERCENT } else { COPIES_PERCENT };
        // Whoever has a share may come late for it, as between ticks nobody asks.
        let since = if is_left { now } else { self.copies_due.max(now - AT_ONCE) };
        self.copies_due = since + time_for(bytes, self.capacity / 100 * percent);
        self.busy_until = until;
        true
    }
}

const fn ceiling(capacity: u64) -> u64 {
    capacity / 100 * DATA_PERCENT
}

/// How long so many bytes take at a rate.
fn time_for(bytes: usize, per_second: u64) -> Duration {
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
        // A second on a network of 1 Gbit/s, in which writes take whatever they can, or there are none.
        let copies = |has_writes: bool, is_awaited| {
            let (mut budget, mut copies) = (Budget::new(125_000_000), 0);
            for tick in 0..20 {
                let now = Time::from_millis(1_000 + 50 * tick);
                while budget.takes_copy(now, COPY, (!has_writes, is_awaited)) {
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
