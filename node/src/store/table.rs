//! The checksum table (format 6): the checksums of all blocks are on disk, and only a part of them is in memory.
//!
//! The file `table` has 4 bytes for each block of the data file. It is divided into **segments** of adjacent slots, each
//! with two copies. A checkpoint only appends its changes to the **summaries** (`summary.rs`), and keeps the new
//! checksums in the **index** (`index.rs`). A **sweep** writes a whole segment, many changes at once (`sweep.rs`).
//!
//! Rules:
//! - A checksum comes from the index, else from a page of the table that matches the CRC in the summaries. So a
//!   damaged, outdated or misplaced page is noticed. Its blocks are then damaged, and repaired from a peer.
//! - Nothing that the superblock refers to is overwritten.
//! - These files grow before the data file, so a checkpoint never needs space for them.

mod convert;
mod index;
mod summary;
mod sweep;

use std::sync::Arc;

use ashlar_env::disk::{DiskError, DiskFile};

use super::format::{PAGE, SLOT_BLOCKS, as_u64};

pub use convert::TableStatus;
pub(super) use convert::{Conversion, remove};
pub(super) use index::{DiskSums, TableIndex, TablePage};
pub(super) use summary::{SummaryEnd, load};
pub(super) use sweep::TableWriter;

/// The table, and the summaries of even and of odd rounds.
pub(super) const FILES: [&str; 3] = ["table", "summary-0", "summary-1"];

/// Checksums in a page of the table.
const PAGE_BLOCKS: u32 = 1024;

/// The size of a segment, in pages of the table. A store keeps the one that it began with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentSize(pub(super) u8);

impl Default for SegmentSize {
    /// 256 slots. Tests have several segments with few slots.
    fn default() -> Self {
        if cfg!(test) { Self(1) } else { Self::MAX }
    }
}

impl SegmentSize {
    pub(super) const MAX: Self = Self(64);

    fn pages(self) -> u32 {
        u32::from(self.0)
    }

    fn bytes(self) -> usize {
        usize::from(self.0) * PAGE
    }

    fn slots(self) -> u32 {
        self.pages() * (PAGE_BLOCKS / SLOT_BLOCKS)
    }

    /// Where a copy of a page is. In all three files, the two copies alternate in stripes of this size.
    fn offset(self, page: u32, copy: bool) -> u64 {
        let (stripe, within) = (u64::from(page / self.pages()), u64::from(page % self.pages()));
        ((stripe * 2 + u64::from(copy)) * u64::from(self.pages()) + within) * as_u64(PAGE)
    }

    /// The sizes of [`FILES`] for a data file of so many slots. They grow in large steps, since each takes a sync.
    fn file_sizes(self, slots: u32) -> [u64; 3] {
        let segments = slots.div_ceil(self.slots());
        let segments = segments.next_power_of_two().min(segments.next_multiple_of(16));
        let summary = sweep::round_bytes_max(self, segments).next_multiple_of(as_u64(self.bytes()));
        [u64::from(segments) * as_u64(self.bytes()), summary, summary].map(|bytes| 2 * bytes)
    }
}

/// The open [`FILES`].
#[derive(Clone, Debug)]
pub(crate) struct TableFiles {
    pub(super) table: Arc<dyn DiskFile>,
    summaries: [Arc<dyn DiskFile>; 2],
    size: SegmentSize,
}

impl TableFiles {
    pub(super) fn open<E>(
        size: SegmentSize,
        open: impl Fn(&'static str) -> Result<Arc<dyn DiskFile>, E>,
    ) -> Result<Self, E> {
        let [table, even, odd] = FILES;
        Ok(Self { table: open(table)?, summaries: [open(even)?, open(odd)?], size })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<dyn DiskFile>> {
        std::iter::once(&self.table).chain(&self.summaries)
    }

    fn summary(&self, round: u64) -> &dyn DiskFile {
        let [even, odd] = &self.summaries;
        if round.is_multiple_of(2) { &**even } else { &**odd }
    }

    /// Allocates, durably, what a data file of so many slots needs.
    pub(super) fn reserve(&self, slots: u32) -> Result<(), DiskError> {
        for (file, bytes) in self.all().zip(self.size.file_sizes(slots)) {
            if file.size()? < bytes {
                file.preallocate(bytes)?;
                file.sync_data()?;
            }
        }
        Ok(())
    }
}
