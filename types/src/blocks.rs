//! Blocks: the 4 KiB unit of the data path, ranges of them, and their content with checksums.

use crate::checksums::Checksums;
use crate::limit::IO_BLOCKS_MAX;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use thiserror::Error;

#[doc(hidden)]
pub use crate::compat::Sums;

/// Bytes of a block. Checksums are per block from the client to the disk.
pub const BLOCK_SIZE: usize = 4096;

/// A run of blocks within one chunk. Never empty once validated by a geometry or a frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockRange {
    /// First block, counted from the start of the chunk.
    pub first: u32,
    /// Number of blocks.
    pub count: u32,
}

impl BlockRange {
    /// A range from its first block and length.
    #[must_use]
    pub const fn new(first: u32, count: u32) -> Self {
        Self { first, count }
    }

    /// The block after the last one.
    #[must_use]
    pub const fn end(self) -> u32 {
        self.first.saturating_add(self.count)
    }

    /// Whether the two ranges have a block in common.
    #[must_use]
    pub const fn overlaps(self, other: Self) -> bool {
        self.first < other.end() && other.first < self.end()
    }

    /// Whether `block` lies within the range.
    #[must_use]
    pub const fn contains(self, block: u32) -> bool {
        self.first <= block && block < self.end()
    }

    /// The blocks that both ranges have, if any.
    #[must_use]
    pub fn intersection(self, other: Self) -> Option<Self> {
        let first = self.first.max(other.first);
        let end = self.end().min(other.end());
        (first < end).then(|| Self::new(first, end - first))
    }

    /// The blocks, in order.
    pub fn blocks(self) -> impl Iterator<Item = u32> + Clone {
        self.first..self.end()
    }

    /// The range cut into pieces of at most `count_max` blocks, in order.
    pub fn pieces(self, count_max: u32) -> impl Iterator<Item = Self> {
        let step = count_max.max(1);
        (0..self.count.div_ceil(step)).map(move |i| {
            let first = self.first + i * step;
            Self::new(first, step.min(self.end() - first))
        })
    }
}

impl fmt::Debug for BlockRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.first, self.count)
    }
}

impl fmt::Display for BlockRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "blocks {}+{}", self.first, self.count)
    }
}

/// CRC32C of each block of a range; a hole is a block that reads as zero and has no stored bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockChecksums {
    /// Every block is a hole: a trim, a write of zeroes, or a range that was never written.
    Holes,
    /// Every block has data, one checksum each.
    Full(Checksums),
    /// One entry for each block of the range; `None` is a hole.
    Mixed(Vec<Option<u32>>),
}

/// The content of a range, as writes, reads, mirrors and copies carry it.
///
/// `data` holds only the blocks that are not holes, one after the other.
#[derive(Clone, PartialEq, Eq)]
pub struct BlockData {
    /// Its blocks within the chunk.
    pub range: BlockRange,
    /// A checksum for each block that is not a hole.
    pub sums: BlockChecksums,
    /// The bytes of the blocks that are not holes.
    pub data: Bytes,
}

/// Why the content of a range is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BlockDataError {
    /// An empty range, or one whose end does not fit 32 bits.
    #[error("the range of blocks is empty or ends beyond 32 bits")]
    Range,
    /// More blocks with data than a frame may carry.
    #[error("more than {IO_BLOCKS_MAX} blocks with data in one request")]
    TooLarge,
    /// The number of checksums or bytes does not match the range.
    #[error("the number of checksums or data bytes does not match the range")]
    Length,
}

impl BlockData {
    /// A range of holes: it reads as zero and carries no bytes.
    #[must_use]
    pub const fn holes(range: BlockRange) -> Self {
        Self { range, sums: BlockChecksums::Holes, data: Bytes::new() }
    }

    /// The runs of blocks that have data, in order.
    #[must_use]
    pub fn written(&self) -> Vec<BlockRange> {
        let BlockChecksums::Mixed(sums) = &self.sums else {
            let all = matches!(self.sums, BlockChecksums::Full(_)).then_some(self.range);
            return all.into_iter().collect();
        };
        let mut runs: Vec<BlockRange> = Vec::new();
        for (block, _) in self.range.blocks().zip(sums).filter(|(_, sum)| sum.is_some()) {
            match runs.last_mut().filter(|run| run.end() == block) {
                Some(run) => run.count += 1,
                None => runs.push(BlockRange::new(block, 1)),
            }
        }
        runs
    }

    /// Number of blocks that have data.
    #[must_use]
    #[inline]
    pub fn data_blocks(&self) -> usize {
        match &self.sums {
            BlockChecksums::Holes => 0,
            BlockChecksums::Full(sums) => sums.len(),
            BlockChecksums::Mixed(sums) => sums.iter().flatten().count(),
        }
    }

    /// The part that lies in `range`, or `None` if they have no block in common. Shares the bytes.
    #[must_use]
    pub fn part(&self, range: BlockRange) -> Option<Self> {
        let range = self.range.intersection(range)?;
        let (skipped, count) = ((range.first - self.range.first) as usize, range.count as usize);
        let data_blocks = |sums: &[Option<u32>]| sums.iter().flatten().count() * BLOCK_SIZE;
        let (sums, from, bytes) = match &self.sums {
            BlockChecksums::Holes => return Some(Self::holes(range)),
            BlockChecksums::Full(sums) => {
                let part = sums.part(range.first - self.range.first, range.count)?;
                (BlockChecksums::Full(part), skipped * BLOCK_SIZE, count * BLOCK_SIZE)
            }
            BlockChecksums::Mixed(sums) => {
                let part = sums.get(skipped..skipped + count)?;
                let from = data_blocks(sums.get(..skipped)?);
                (BlockChecksums::Mixed(part.to_vec()), from, data_blocks(part))
            }
        };
        let is_there = from + bytes <= self.data.len();
        is_there.then(|| Self { range, sums, data: self.data.slice(from..from + bytes) })
    }

    /// Checks that range, checksums and bytes match each other and keep to the limits. The
    /// checksums themselves are verified by the receiver of the bytes.
    ///
    /// # Errors
    /// The first mismatch found.
    pub fn check(&self) -> Result<(), BlockDataError> {
        let count = self.range.count as usize;
        if count == 0 || self.range.first.checked_add(self.range.count).is_none() {
            return Err(BlockDataError::Range);
        }
        let listed = match &self.sums {
            BlockChecksums::Holes => count,
            BlockChecksums::Full(sums) => sums.len(),
            BlockChecksums::Mixed(sums) => sums.len(),
        };
        if listed != count || self.data.len() != self.data_blocks() * BLOCK_SIZE {
            return Err(BlockDataError::Length);
        }
        if self.data_blocks() > IO_BLOCKS_MAX as usize {
            return Err(BlockDataError::TooLarge);
        }
        Ok(())
    }

    /// Each block with its checksum and bytes (`None` for a hole), in order. Cheap: the bytes are
    /// shared, not copied. Ends early on content that [`Self::check`] would refuse.
    pub fn iter(&self) -> impl Iterator<Item = (u32, Option<(u32, Bytes)>)> + '_ {
        let mut offset = 0_usize;
        self.range.blocks().enumerate().map_while(move |(i, block)| {
            let sum = match &self.sums {
                BlockChecksums::Holes => None,
                BlockChecksums::Full(sums) => Some(*sums.get(i)?),
                BlockChecksums::Mixed(sums) => *sums.get(i)?,
            };
            let Some(sum) = sum else { return Some((block, None)) };
            let end = offset + BLOCK_SIZE;
            if end > self.data.len() {
                return None;
            }
            let bytes = self.data.slice(offset..end);
            offset = end;
            Some((block, Some((sum, bytes))))
        })
    }
}

impl fmt::Debug for BlockData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with {} bytes", self.range, self.data.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn ranges_meet_only_where_they_share_a_block() {
        let a = BlockRange::new(4, 4);
        assert!(!a.overlaps(BlockRange::new(8, 1)));
        assert!(!a.overlaps(BlockRange::new(0, 4)));
        assert_eq!(a.intersection(BlockRange::new(6, 9)), Some(BlockRange::new(6, 2)));
        let pieces: Vec<_> = BlockRange::new(1, 5).pieces(2).collect();
        assert_eq!(pieces, [BlockRange::new(1, 2), BlockRange::new(3, 2), BlockRange::new(5, 1)]);
    }

    #[test]
    fn a_part_has_the_blocks_of_the_whole() {
        let range = BlockRange::new(10, 4);
        let bytes = |fill: u8| vec![fill; BLOCK_SIZE];
        let data = Bytes::from([bytes(1), bytes(3)].concat());
        let mixed = BlockData {
            range,
            sums: BlockChecksums::Mixed(vec![None, Some(1), None, Some(3)]),
            data,
        };
        let full = BlockData {
            range,
            sums: BlockChecksums::Full(vec![0, 1, 2, 3].into()),
            data: Bytes::from([bytes(0), bytes(1), bytes(2), bytes(3)].concat()),
        };
        for whole in [mixed, full, BlockData::holes(range)] {
            for part in [BlockRange::new(11, 2), BlockRange::new(0, 12), BlockRange::new(13, 9)] {
                let got = whole.part(part).unwrap();
                assert_eq!(got.check(), Ok(()));
                let expected = whole.iter().filter(|(block, _)| part.contains(*block));
                assert!(got.iter().eq(expected), "{part}");
            }
            assert_eq!(whole.part(BlockRange::new(14, 1)), None);
        }
    }

    #[test]
    fn content_that_does_not_fit_its_range_is_refused() {
        let range = BlockRange::new(0, 2);
        let good = BlockData {
            range,
            sums: BlockChecksums::Mixed(vec![None, Some(7)]),
            data: Bytes::from(vec![1; BLOCK_SIZE]),
        };
        assert_eq!(good.check(), Ok(()));
        assert_eq!(good.iter().count(), 2);
        let short = BlockData { data: Bytes::new(), ..good.clone() };
        assert_eq!(short.check(), Err(BlockDataError::Length));
        let few = BlockData { sums: BlockChecksums::Full(vec![1].into()), ..good };
        assert_eq!(few.check(), Err(BlockDataError::Length));
        assert_eq!(
            BlockData::holes(BlockRange::new(u32::MAX, 2)).check(),
            Err(BlockDataError::Range)
        );
        assert_eq!(BlockData::holes(BlockRange::new(0, 1 << 20)).check(), Ok(()));
    }
}
