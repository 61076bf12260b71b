//! Sets of blocks as lists of ranges. The cost does not depend on the number of blocks: a trim can cover a whole chunk.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::{BlockRange, Lsn};

pub(crate) use ashlar_types::ranges::{covers, joined, union, without};

/// The newest write to each block.
#[derive(Debug, Default)]
pub(crate) struct NewestWrites {
    /// Maps a run's first block to its exclusive end and the write that covers it.
    runs: BTreeMap<u32, (u32, Lsn)>,
}

impl NewestWrites {
    /// Records a write that is newer than all earlier ones.
    pub(crate) fn note(&mut self, range: BlockRange, lsn: Lsn) {
        self.cut(range.first);
        self.cut(range.end());
        while let Some((first, _)) = self.runs.range(range.first..range.end()).next() {
            let first = *first;
            self.runs.remove(&first);
        }
        self.runs.insert(range.first, (range.end(), lsn));
    }

    /// Splits the run that crosses `at`.
    fn cut(&mut self, at: u32) {
        let Some((first, (end, lsn))) = self.runs.range_mut(..at).next_back() else { return };
        if *end > at {
            let (first, end, lsn) = (*first, *end, *lsn);
            self.runs.insert(first, (at, lsn));
            self.runs.insert(at, (end, lsn));
        }
    }

    /// The parts of a range that no write after `at` has touched.
    pub(crate) fn untouched(&self, range: BlockRange, at: Lsn) -> Vec<BlockRange> {
        let before = self.runs.range(..range.first).next_back();
        let inside = self.runs.range(range.first..range.end());
        let later = before.into_iter().chain(inside).filter(|(_, (_, lsn))| *lsn > at);
        let later = later.map(|(first, (end, _))| BlockRange::new(*first, end - first));
        without(range, &union(later.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use ashlar_types::{Epoch, StartNumber, Term};

    const BLOCKS: u32 = 24;

    fn lsn(counter: u64) -> Lsn {
        Lsn { term: Term { elected: Epoch(1), start: StartNumber(1) }, counter }
    }

    /// An endless, deterministic sequence of numbers.
    fn rng() -> impl FnMut(u32) -> u32 {
        let mut state = 0x9e37_79b9_u32;
        move |below| {
            state ^= state << 13;
            state ^= state >> 17;
            state ^= state << 5;
            state % below
        }
    }

    fn range(rng: &mut impl FnMut(u32) -> u32) -> BlockRange {
        let first = rng(BLOCKS);
        BlockRange::new(first, 1 + rng(BLOCKS - first))
    }

    fn blocks(ranges: &[BlockRange]) -> Vec<u32> {
        ranges.iter().flat_map(|range| range.blocks()).collect()
    }

    #[test]
    fn ranges_as_a_whole_say_what_their_blocks_say() {
        let mut rng = rng();
        for _ in 0..2_000 {
            let some: Vec<BlockRange> = (0..rng(5)).map(|_| range(&mut rng)).collect();
            let one = range(&mut rng);
            let whole = union(some.clone());
            let is_in = |block: &u32| some.iter().any(|range| range.contains(*block));
            assert_eq!(blocks(&whole), (0..BLOCKS).filter(is_in).collect::<Vec<_>>());
            assert!(whole.windows(2).all(|w| w[0].end() < w[1].first), "{whole:?}");
            assert_eq!(covers(&whole, one), one.blocks().all(|block| is_in(&block)));
            let left: Vec<u32> = one.blocks().filter(|block| !is_in(block)).collect();
            assert_eq!(blocks(&without(one, &whole)), left);
        }
    }

    #[test]
    fn the_newest_write_of_each_block_is_known() {
        let mut rng = rng();
        for _ in 0..200 {
            let (mut newest, mut each) = (NewestWrites::default(), vec![0; BLOCKS as usize]);
            for counter in 1..12 {
                let written = range(&mut rng);
                newest.note(written, lsn(counter));
                written.blocks().for_each(|block| each[block as usize] = counter);
                let (asked, at) = (range(&mut rng), u64::from(rng(12)));
                let old = asked.blocks().filter(|block| each[*block as usize] <= at);
                let expected: Vec<u32> = old.collect();
                assert_eq!(blocks(&newest.untouched(asked, lsn(at))), expected);
            }
        }
    }

    #[test]
    fn a_trim_of_a_whole_chunk_is_one_run() {
        let mut newest = NewestWrites::default();
        newest.note(BlockRange::new(0, 1 << 24), lsn(1));
        newest.note(BlockRange::new(5, 1), lsn(2));
        assert_eq!(newest.runs.len(), 3);
    }
}
