//! Rate limit on store reads for clients that compare replicas. As in the scrub, reads are evenly paced and run one at
//! a time, so that comparing whole volumes adds little latency to other I/O.

use ashlar_types::pace::Pace;
use ashlar_types::{BlockData, BlockRange, Time};

/// Blocks in a second: 16 MiB, the rate at which an idle node scrubs unless it is told otherwise.
const BLOCKS_PER_SECOND: u32 = 4_096;
/// Blocks that may be read at once after a pause.
const BLOCKS_AT_ONCE: u32 = 1_024;

/// See the module.
#[derive(Debug)]
pub(crate) struct Inspections {
    pace: Pace,
    is_reading: bool,
}

impl Inspections {
    pub(crate) const fn new() -> Self {
        Self { pace: Pace::new(BLOCKS_PER_SECOND, BLOCKS_AT_ONCE), is_reading: false }
    }

    /// Begins a read, if there may be one now. It costs as much as one block, so that holes are paced too.
    pub(crate) fn begin(&mut self, now: Time) -> bool {
        let may_begin = !self.is_reading && self.pace.left(now) > 0;
        if may_begin {
            self.is_reading = true;
            self.pace.take(now, 1);
        }
        may_begin
    }

    /// The read of a range has been answered. What it took beyond the limit delays the next ones.
    pub(crate) fn end(&mut self, now: Time, range: BlockRange, content: Option<&BlockData>) {
        self.is_reading = false;
        // What is damaged was read as well, and may be asked for again and again.
        self.pace.take(now, content.map_or(range.count as usize, BlockData::data_blocks));
    }
}
