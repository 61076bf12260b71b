//! The data that the workload writes, and its verification on reads.
//!
//! A block has [`CELLS`] cells with unaligned boundaries, and requests begin and end at any boundary. A write fills
//! each cell with a repeated word that identifies the write and the cell. So every byte can be traced to its write,
//! however many unaligned writes hit the block: lost bytes next to a write show too old a version, and a torn cell
//! shows none.

use crate::checker::{CELL_BORDERS, CELLS, CellVersions};
use ashlar_types::BLOCK_SIZE;
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;
use std::ops::Range;

const WORD: usize = size_of::<u64>();
/// Bits of a word: version, then block, then cell; the client is above.
const VERSION_BITS: u32 = 28;
const BLOCK_BITS: u32 = 22;
const CELL_BITS: u32 = 3;

const _: () = assert!(CELLS < 1 << CELL_BITS);

/// A contiguous range of cells: the extent of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CellSpan {
    /// First block.
    pub(crate) first: u64,
    /// Blocks.
    pub(crate) count: u64,
    /// First cell in the first block.
    pub(crate) from: usize,
    /// End cell (exclusive) in the last block.
    pub(crate) to: usize,
}

impl CellSpan {
    /// Whole blocks.
    pub(crate) const fn aligned(first: u64, count: u64) -> Self {
        Self { first, count, from: 0, to: CELLS }
    }

    pub(crate) const fn is_aligned(&self) -> bool {
        self.from == 0 && self.to == CELLS
    }

    /// Each block with its cells.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = (u64, Range<usize>)> + use<> {
        let Self { first, count, from, to } = *self;
        let last = first + count - 1;
        (first..=last).map(move |block| {
            let from = if block == first { from } else { 0 };
            let to = if block == last { to } else { CELLS };
            (block, from..to)
        })
    }

    /// Byte offset in the volume.
    pub(crate) fn offset(&self) -> u64 {
        self.first * BLOCK_SIZE as u64 + border(self.from) as u64
    }

    /// Bytes.
    pub(crate) fn len(&self) -> u64 {
        (self.first + self.count - 1) * BLOCK_SIZE as u64 + border(self.to) as u64 - self.offset()
    }
}

fn border(cell: usize) -> usize {
    CELL_BORDERS.get(cell).copied().unwrap_or(BLOCK_SIZE)
}

/// Total size of the cells in bytes.
pub(crate) fn bytes_in(cells: &Range<usize>) -> usize {
    border(cells.end) - border(cells.start)
}

/// What one client has written to its volume.
#[derive(Debug)]
pub(crate) struct WrittenContent {
    client: u64,
    /// For each block, the versions that wrote zeroes, and their cells. A hole may be any of them.
    zeroed: BTreeMap<u64, Vec<(u64, Range<usize>)>>,
}

impl WrittenContent {
    pub(crate) const fn new(client: usize) -> Self {
        Self { client: client as u64, zeroed: BTreeMap::new() }
    }

    /// Hands the record over to the client's next process.
    pub(crate) fn hand_over(&mut self) -> Self {
        Self { client: self.client, zeroed: core::mem::take(&mut self.zeroed) }
    }

    /// The word of a cell, without the version.
    const fn word(&self, block: u64, cell: usize) -> u64 {
        let place = (((self.client + 1) << CELL_BITS) | cell as u64) << BLOCK_BITS;
        (place | block) << VERSION_BITS
    }

    /// Appends the content of some cells of a block version.
    pub(crate) fn fill(&self, block: u64, cells: Range<usize>, version: u64, to: &mut BytesMut) {
        for cell in cells {
            let word = (self.word(block, cell) | version).to_le_bytes();
            let len = bytes_in(&(cell..cell + 1));
            let end = to.len() + len;
            to.extend_from_slice(&word.repeat(len.div_ceil(WORD)));
            to.truncate(end);
        }
    }

    /// Records that a block version zeroes some cells.
    pub(crate) fn zero(&mut self, block: u64, cells: Range<usize>, version: u64) {
        self.zeroed.entry(block).or_default().push((version, cells));
    }

    /// Blocks that were ever fully zeroed.
    pub(crate) fn zeroed_blocks(&self) -> impl Iterator<Item = u64> {
        let whole =
            |zeroings: &[(u64, Range<usize>)]| zeroings.iter().any(|(_, c)| c.len() == CELLS);
        self.zeroed.iter().filter(move |(_, zeroings)| whole(zeroings)).map(|(block, _)| *block)
    }

    /// The version in each cell of a whole block; `None` if a cell matches no write of this client. A hole has no
    /// bytes.
    pub(crate) fn versions_of(
        &self,
        block: u64,
        floor: &CellVersions,
        content: Option<&Bytes>,
    ) -> Option<CellVersions> {
        self.versions_in(block, 0..CELLS, floor, content.map(Bytes::as_ref))
    }

    /// Likewise for some cells, given only their bytes. The other cells take the floor's versions.
    pub(crate) fn versions_in(
        &self,
        block: u64,
        cells: Range<usize>,
        floor: &CellVersions,
        content: Option<&[u8]>,
    ) -> Option<CellVersions> {
        let mut versions = *floor;
        let mut rest = content.unwrap_or_default();
        for cell in cells {
            let version = versions.get_mut(cell)?;
            let shown = match content {
                None => 0,
                Some(_) => {
                    let (bytes, behind) = rest.split_at_checked(bytes_in(&(cell..cell + 1)))?;
                    rest = behind;
                    word_repeated_in(bytes)?
                }
            };
            *version = if shown == 0 {
                self.zeroing_of(block, cell, *version)
            } else {
                let version = shown & ((1 << VERSION_BITS) - 1);
                (shown - version == self.word(block, cell)).then_some(version)?
            };
        }
        Some(versions)
    }

    /// The version that best explains a zero cell: never written, or one of the zeroings.
    fn zeroing_of(&self, block: u64, cell: usize, floor: u64) -> u64 {
        let zeroings = self.zeroed.get(&block).map_or(&[][..], Vec::as_slice);
        let of_cell = zeroings.iter().filter(|(_, cells)| cells.contains(&cell));
        let all = || core::iter::once(0).chain(of_cell.clone().map(|(version, _)| *version));
        all().find(|version| *version >= floor).or_else(|| all().last()).unwrap_or(0)
    }
}

/// The word that bytes repeat, if they do.
fn word_repeated_in(bytes: &[u8]) -> Option<u64> {
    let word = bytes.first_chunk::<WORD>()?;
    let repeats = bytes.get(WORD..)? == bytes.get(..bytes.len() - WORD)?;
    repeats.then_some(u64::from_le_bytes(*word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_shows_the_write_of_each_cell_and_nothing_foreign() {
        let mut content = WrittenContent::new(3);
        let mut bytes = BytesMut::new();
        content.fill(7, 0..2, 5, &mut bytes);
        content.fill(7, 2..CELLS, 4, &mut bytes);
        assert_eq!(bytes.len(), BLOCK_SIZE);
        let whole = bytes.clone().freeze();
        let floor = [0; CELLS];
        assert_eq!(content.versions_of(7, &floor, Some(&whole)), Some([5, 5, 4, 4, 4]));
        assert_eq!(content.versions_of(8, &floor, Some(&whole)), None, "another block");
        assert_eq!(WrittenContent::new(2).versions_of(7, &floor, Some(&whole)), None);
        let from = border(1);
        let part = whole.get(from..border(3));
        assert_eq!(content.versions_in(7, 1..3, &floor, part), Some([0, 5, 4, 0, 0]));
        // A byte of the adjacent cell, corrupted by an unaligned write.
        if let Some(byte) = bytes.get_mut(from) {
            *byte ^= 1;
        }
        assert_eq!(content.versions_of(7, &floor, Some(&bytes.freeze())), None);
        content.zero(7, 1..3, 6);
        assert_eq!(content.versions_of(7, &[0, 5, 5, 0, 0], None), Some([0, 6, 6, 0, 0]));
        assert_eq!(content.versions_of(7, &[5; CELLS], None), Some([0, 6, 6, 0, 0]), "lost");
    }

    #[test]
    fn a_span_is_the_bytes_between_its_first_and_its_last_cell() {
        assert_eq!(CellSpan::aligned(2, 3).len(), 3 * BLOCK_SIZE as u64);
        let span = CellSpan { first: 2, count: 2, from: 1, to: 1 };
        let bytes: usize = span.blocks().map(|(_, cells)| bytes_in(&cells)).sum();
        assert_eq!((span.offset(), span.len()), (2 * 4_096 + 13, 4_096));
        assert_eq!(span.len(), bytes as u64);
    }
}
