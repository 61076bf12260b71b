//! Paces the reads of uploads, so that clients come first (design.md section 14).
//!
//! An idle node reads as fast as it can. A busy one reads the larger of two rates: what its load leaves
//! (`copy_pace.rs`), and a part of its disk's speed. Both are small, because the worker hashes, compresses
//! and stores each byte, often on the same hosts. Writes to volumes with snapshots add to the rate, so that no schedule
//! falls behind them.

use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::{BLOCK_SIZE, Time};
use core::time::Duration;

const SPEED_DIVISOR: u64 = 32;
/// Each chunk has several replicas, and only one is read.
const WRITES_DIVISOR: u64 = 2;
const CREDIT_BYTES_MAX: i64 = 1 << 20;
/// A read from memory says nothing about the disk.
const READ_TIME_MIN: Duration = Duration::from_micros(250);

/// A token bucket whose rate varies.
#[derive(Debug, Default)]
pub(super) struct UploadPace {
    credit_bytes: i64,
    refilled: Time,
    /// A moving mean over reads of the full length.
    read_time: Option<Duration>,
}

const fn bytes_of(blocks: u32) -> u64 {
    blocks as u64 * BLOCK_SIZE as u64
}

impl UploadPace {
    /// `rate_left` is what the load leaves for uploads; `None`: uploads need not yield.
    pub(super) fn refill(&mut self, now: Time, rate_left: Option<u64>) {
        let passed = now.since(core::mem::replace(&mut self.refilled, now)).as_nanos();
        let earned = rate_left.map_or(u128::MAX, |rate| {
            let per_read = u128::from(bytes_of(IO_BLOCKS_MAX) / SPEED_DIVISOR);
            let by_speed = self.read_time.map_or(0, |time| passed * per_read / time.as_nanos());
            by_speed.max(passed * u128::from(rate) / 1_000_000_000)
        });
        self.add(u64::try_from(earned).unwrap_or(u64::MAX));
    }

    fn add(&mut self, bytes: u64) {
        self.credit_bytes = self.credit_bytes.saturating_add_unsigned(bytes).min(CREDIT_BYTES_MAX);
    }

    pub(super) fn note_write(&mut self, blocks: u32) {
        self.add(bytes_of(blocks) / WRITES_DIVISOR);
    }

    pub(super) const fn allows_read(&self) -> bool {
        self.credit_bytes >= 0
    }

    /// A read that could not wait any longer leaves no more debt than another.
    pub(super) fn note_begun(&mut self, blocks: u32) {
        self.credit_bytes =
            self.credit_bytes.saturating_sub_unsigned(bytes_of(blocks)).max(-CREDIT_BYTES_MAX);
    }

    pub(super) fn note_ended(&mut self, blocks: u32, took: Duration) {
        if blocks == IO_BLOCKS_MAX {
            let mean = self.read_time.map_or(took, |mean| (mean * 7 + took) / 8);
            self.read_time = Some(mean.max(READ_TIME_MIN));
        }
    }
}
