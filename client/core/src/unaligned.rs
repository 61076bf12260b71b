//! Read-modify-write for a write that begins or ends within a block.
//!
//! Invariants:
//! - blocks are read only while the write is active in the write order (`order.rs`): no overlapping write is in flight
//!   from the first read to the acknowledgement, so writing back loses none;
//! - once merged, it is a whole-block write and is resent as such, without another read.

use alloc::boxed::Box;
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange};
use bytes::{Bytes, BytesMut};

/// Bytes or zeroes that cover their blocks only partly.
#[derive(Debug)]
pub(crate) struct UnalignedWrite {
    range: BlockRange,
    /// Bytes from the start of the range to the first one written.
    skip: usize,
    /// Bytes written.
    len: usize,
    /// The bytes; `None`: zeroes.
    data: Option<Bytes>,
    /// The first block. If it is the only one, it also holds the data after the written bytes.
    front: CutBlock,
    /// The last block, if there are several.
    back: CutBlock,
}

/// The state of a block at either end of the range.
#[derive(Debug)]
enum CutBlock {
    /// Fully overwritten: its old content does not matter.
    Overwritten,
    /// Still to be read.
    Unread,
    /// Its content; empty for a hole.
    Read(Bytes),
}

impl CutBlock {
    fn new(is_cut: bool) -> Self {
        if is_cut { Self::Unread } else { Self::Overwritten }
    }

    const fn is_unread(&self) -> bool {
        matches!(self, Self::Unread)
    }

    /// Its bytes in this range; empty if it is overwritten or a hole.
    fn kept(&self, range: core::ops::Range<usize>) -> &[u8] {
        match self {
            Self::Read(bytes) => bytes.get(range).unwrap_or_default(),
            Self::Overwritten | Self::Unread => &[],
        }
    }
}

impl UnalignedWrite {
    pub(crate) const fn is_zeroing(&self) -> bool {
        self.data.is_none()
    }

    /// A write of `len` bytes (zeroes if there is no `data`), starting `skip` bytes into a block range.
    pub(crate) fn new(
        range: BlockRange,
        skip: usize,
        len: usize,
        data: Option<Bytes>,
    ) -> Box<Self> {
        let whole = range.count as usize * BLOCK_SIZE;
        assert!(
            skip < BLOCK_SIZE && whole - (skip + len) < BLOCK_SIZE,
            "an unaligned write covers a block that it does not change"
        );
        assert!(len < whole, "an aligned write is treated as unaligned");
        let (cuts_front, cuts_back) = (skip > 0, skip + len < whole);
        let is_single = range.count == 1;
        let front = CutBlock::new(cuts_front || (is_single && cuts_back));
        let back = CutBlock::new(cuts_back && !is_single);
        Box::new(Self { range, skip, len, data, front, back })
    }

    /// The blocks to read next; none once all preserved bytes are known.
    pub(crate) fn unread(&self) -> Option<BlockRange> {
        let BlockRange { first, count } = self.range;
        match (self.front.is_unread(), self.back.is_unread()) {
            // Never include a block between them: it is overwritten, and the write must succeed even if it is
            // unreadable.
            (true, true) if count == 2 => Some(self.range),
            (true, _) => Some(BlockRange::new(first, 1)),
            (false, true) => Some(BlockRange::new(first + count - 1, 1)),
            (false, false) => None,
        }
    }

    /// Accepts the content of [`Self::unread`].
    pub(crate) fn take(&mut self, data: &BlockData) {
        let (first, last) = (self.range.first, self.range.end() - 1);
        for (block, content) in data.iter() {
            let bytes = content.map(|(_, bytes)| bytes).unwrap_or_default();
            if block == first && self.front.is_unread() {
                self.front = CutBlock::Read(bytes);
            } else if block == last && self.back.is_unread() {
                self.back = CutBlock::Read(bytes);
            }
        }
    }

    /// The whole range: what was read, with the written bytes in their place.
    pub(crate) fn merged(&self) -> Bytes {
        assert!(self.unread().is_none(), "merged with a block that was not read");
        let total = self.range.count as usize * BLOCK_SIZE;
        let mut whole = BytesMut::with_capacity(total);
        whole.extend_from_slice(self.front.kept(0..self.skip));
        whole.resize(self.skip, 0);
        match &self.data {
            Some(data) => whole.extend_from_slice(data),
            None => whole.resize(self.skip + self.len, 0),
        }
        let last = if self.range.count == 1 { &self.front } else { &self.back };
        let written_of_last = whole.len() - (total - BLOCK_SIZE);
        whole.extend_from_slice(last.kept(written_of_last..BLOCK_SIZE));
        whole.resize(total, 0);
        whole.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use alloc::vec::Vec;
    use ashlar_types::BlockChecksums;

    fn fill_of(block: u32) -> u8 {
        u8::try_from(block).unwrap()
    }

    /// Serves the reads from blocks filled with 1, 2, 3 and so on; block 9 is a hole.
    fn merge(range: BlockRange, skip: usize, data: &[u8]) -> (Vec<BlockRange>, Bytes) {
        let bytes = Bytes::copy_from_slice(data);
        let mut write = UnalignedWrite::new(range, skip, data.len(), Some(bytes));
        let mut reads = Vec::new();
        while let Some(unread) = write.unread() {
            reads.push(unread);
            let there = |block: u32| block != 9;
            let sums = unread.blocks().map(|block| there(block).then_some(0)).collect();
            let bytes = unread.blocks().filter(|block| there(*block));
            let data = bytes.flat_map(|block| vec![fill_of(block); BLOCK_SIZE]).collect::<Vec<_>>();
            write.take(&BlockData {
                range: unread,
                sums: BlockChecksums::Mixed(sums),
                data: data.into(),
            });
        }
        (reads, write.merged())
    }

    #[test]
    fn only_blocks_that_are_cut_are_read_and_only_written_bytes_change() {
        let r = BlockRange::new;
        for (range, skip, len, reads) in [
            (r(3, 1), 5, 7, vec![r(3, 1)]),
            (r(3, 1), 0, 7, vec![r(3, 1)]),
            (r(3, 2), 0, BLOCK_SIZE + 1, vec![r(4, 1)]),
            (r(3, 2), 1, 2 * BLOCK_SIZE - 1, vec![r(3, 1)]),
            (r(3, 2), BLOCK_SIZE - 1, 2, vec![r(3, 2)]),
            (r(8, 2), 4, BLOCK_SIZE, vec![r(8, 2)]),
            (r(3, 9), 1, 9 * BLOCK_SIZE - 2, vec![r(3, 1), r(11, 1)]),
        ] {
            let (done, merged) = merge(range, skip, &vec![0xff; len]);
            assert_eq!(done, reads);
            let before =
                range.blocks().flat_map(|b| [if b == 9 { 0 } else { fill_of(b) }; BLOCK_SIZE]);
            let mut expected: Vec<u8> = before.collect();
            expected[skip..skip + len].fill(0xff);
            assert!(merged[..] == expected, "{range} from {skip}, {len} bytes");
        }
    }
}
