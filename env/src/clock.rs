//! Clocks: a monotonic one that counts through suspend, and wall time for display.
//!
//! Leases use only [`Clock::now_nanos`] (`CLOCK_BOOTTIME`, design.md 4.4), so a machine that was
//! suspended has lost its leases. Wall time is for display and records, for the expiry of tokens,
//! and for the first start number of a node that has lost all its stores.

use std::fmt;
use std::sync::atomic::{AtomicI8, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// Reads the time. A read is cheap (a vDSO call), but shells still read once per batch, not once
/// per request.
pub trait Clock: Send + Sync + fmt::Debug {
    /// Nanoseconds since an arbitrary origin in this boot. Never goes back; includes time in
    /// suspend.
    fn now_nanos(&self) -> u64;

    /// Milliseconds since the Unix epoch. May jump in either direction; for display and records
    /// only.
    fn wall_millis(&self) -> u64;
}

/// The environment variable through which `ashlar chaos` sets the [`drift`] of a member or node.
pub const DRIFT_VARIABLE: &str = "ASHLAR_CLOCK_DRIFT";

/// Largest drift, in percent.
pub const DRIFT_MAX: u8 = 50;

static DRIFT_PERCENT: AtomicI8 = AtomicI8::new(0);

/// Fault injection: makes [`SystemClock::now_nanos`] run `percent` fast, or slow if negative. The clock jumps, so call
/// it before the first reading. A library such as libfaketime cannot do this: it would also change the deadlines that
/// threads pass to the kernel.
pub fn drift(percent: i8) {
    DRIFT_PERCENT.store(percent, Ordering::Relaxed);
}

fn drifted(nanos: u64, percent: i8) -> u64 {
    if percent == 0 {
        return nanos;
    }
    (nanos / 100).saturating_mul(100_u64.saturating_add_signed(percent.into()))
}

/// The system's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now_nanos(&self) -> u64 {
        // `CLOCK_BOOTTIME` exists in every kernel since 2.6.39, so the call cannot fail. If it did,
        // 0 would be a time at which every lease has expired.
        clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0, |t| {
            let seconds = u64::try_from(t.tv_sec()).unwrap_or(0);
            let nanos = u64::try_from(t.tv_nsec()).unwrap_or(0);
            let nanos = seconds.saturating_mul(1_000_000_000).saturating_add(nanos);
            drifted(nanos, DRIFT_PERCENT.load(Ordering::Relaxed))
        })
    }

    fn wall_millis(&self) -> u64 {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .ok()
            .and_then(|d| u64::try_from(d.as_millis()).ok())
            .unwrap_or(0)
    }
}

/// A manually advanced clock, for tests and the simulator.
#[derive(Debug, Default)]
pub struct ManualClock {
    nanos: AtomicU64,
}

impl ManualClock {
    /// A clock that starts at `nanos`.
    #[must_use]
    pub fn new(nanos: u64) -> Self {
        Self { nanos: AtomicU64::new(nanos) }
    }

    /// Moves the clock forward by `nanos`.
    pub fn advance(&self, nanos: u64) {
        self.nanos.fetch_add(nanos, Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    fn now_nanos(&self) -> u64 {
        self.nanos.load(Ordering::Relaxed)
    }

    fn wall_millis(&self) -> u64 {
        self.now_nanos() / 1_000_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clock_does_not_go_back() {
        let clock = SystemClock;
        let mut last = clock.now_nanos();
        assert!(last > 0);
        for _ in 0..1000 {
            let now = clock.now_nanos();
            assert!(now >= last);
            last = now;
        }
        assert!(clock.wall_millis() > 1_600_000_000_000);
    }

    #[test]
    fn a_clock_that_drifts_is_fast_or_slow_by_so_many_percent() {
        assert_eq!([0, 10, -10].map(|percent| drifted(5_001, percent)), [5_001, 5_500, 4_500]);
    }

    #[test]
    fn manual_clock_moves_only_when_told() {
        let clock = ManualClock::new(5);
        assert_eq!(clock.now_nanos(), 5);
        clock.advance(2_000_000);
        assert_eq!(clock.now_nanos(), 2_000_005);
        assert_eq!(clock.wall_millis(), 2);
    }
}
