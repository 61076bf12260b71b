//! Rate limit on store reads for clients that compare replicas. As in the scrub, reads are evenly paced and run one at
//! a time, so that comparing whole volumes adds little latency to other I/O.

use ashlar_types::pace::Pace;
use ashlar_types::{BlockData, BlockRange, Time};

/// Blocks per second: 16 MiB, the default scrub rate of an idle node.
const BLOCKS_PER_SECOND: u32 = 4_096;
/// Burst size in blocks.
const BURST_BLOCKS: u32 = 1_024;

/// The rate limiter for inspection reads.
#[derive(Debug)]
pub(crate) struct Inspections {
    pace: Pace,
    is_reading: bool,
}

impl Inspections {
    pub(crate) const fn new() -> Self {
        Self { pace: Pace::new(BLOCKS_PER_SECOND, BURST_BLOCKS), is_reading: false }
    }

    /// Begins a read if the limit allows. It is charged one block, so that reads of holes are paced too.
    pub(crate) fn begin(&mut self, now: Time) -> bool {
        let may_begin = !self.is_reading && self.pace.left(now) > 0;
        if may_begin {
            self.is_reading = true;
            self.pace.take(now, 1);
        }
        may_begin
    }

    /// Completes a read. Any cost above the limit delays the next reads.
    pub(crate) fn end(&mut self, now: Time, range: BlockRange, content: Option<&BlockData>) {
        self.is_reading = false;
        // A damaged range costs a read too, and may be requested repeatedly.
        self.pace.take(now, content.map_or(range.count as usize, BlockData::data_blocks));
    }
}
