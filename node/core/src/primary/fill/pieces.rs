//! A sparse bitmap of the blocks of a chunk that are to be copied. With ranges alone, small writes scattered over a
//! chunk would lead to a full copy.
//!
//! It has one bit per block, so that a returning replica gets only what was written. Only non-zero words are stored. If
//! even these are too many, each bit stands for a piece of several blocks.

use super::copies::SHORT_COPIES_MAX;
use alloc::collections::BTreeMap;
use ashlar_types::BlockRange;

/// Pieces per word.
const WORD: u32 = u64::BITS;
/// Maximum words, unless pieces would become longer than a copy: enough for a whole 1 GiB chunk, in about 100 KB.
const WORDS_MAX: usize = 1 << 12;
/// Maximum words for one range. No write is that long; a trim of a whole volume, or a full copy, must be cheap.
const WORDS_OF_RANGE_MAX: u32 = 16;

/// A set of equally sized pieces of a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PieceSet {
    /// Blocks per piece: a power of two.
    size: u32,
    copy_blocks: u32,
    /// Words by index. None is 0.
    words: BTreeMap<u32, u64>,
}

/// A mask of `count` bits, at least one, starting at bit `from`.
const fn bits(from: u32, count: u32) -> u64 {
    u64::MAX >> (WORD - count) << from
}

/// Number of runs of set bits in a word.
const fn runs(word: u64) -> u32 {
    (word & !(word << 1)).count_ones()
}

impl PieceSet {
    /// An empty set, for copies of `copy_blocks` blocks.
    pub(crate) fn none(copy_blocks: u32) -> Self {
        Self { size: 1, copy_blocks: copy_blocks.max(1), words: BTreeMap::new() }
    }

    /// Adds every piece that a range touches.
    pub(crate) fn note(&mut self, range: BlockRange) {
        let Some(last_block) = range.end().checked_sub(1).filter(|_| range.count > 0) else {
            return;
        };
        self.coarsen_while(|pieces| range.count / pieces.size / WORD > WORDS_OF_RANGE_MAX);
        let (first, last) = (range.first / self.size, last_block / self.size);
        for at in first / WORD..=last / WORD {
            let (from, to) = (first.max(at * WORD), last.min(at * WORD + (WORD - 1)));
            *self.words.entry(at).or_default() |= bits(from % WORD, to - from + 1);
        }
        self.coarsen_while(|pieces| pieces.words.len() > WORDS_MAX);
    }

    /// Adds all pieces of another set.
    pub(crate) fn join(&mut self, other: &Self) {
        let mut other = other.clone();
        self.coarsen_while(|pieces| pieces.size < other.size);
        other.coarsen_while(|pieces| pieces.size < self.size);
        assert!(self.size == other.size, "the sets have different piece sizes");
        for (at, word) in other.words {
            *self.words.entry(at).or_default() |= word;
        }
        self.coarsen_while(|pieces| pieces.words.len() > WORDS_MAX);
    }

    /// Repeatedly doubles the piece size, as long as a piece fits in a copy.
    fn coarsen_while(&mut self, is_too_fine: impl Fn(&Self) -> bool) {
        while self.size <= self.copy_blocks / 2 && is_too_fine(self) {
            self.size *= 2;
            for (at, word) in core::mem::take(&mut self.words) {
                let pairs = (0..WORD / 2).filter(|pair| word & bits(2 * pair, 2) != 0);
                let half: u64 = pairs.map(|pair| bits(pair, 1)).sum();
                *self.words.entry(at / 2).or_default() |= half << (at % 2 * WORD / 2);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// The runs of blocks within a range, in order.
    pub(crate) fn runs_in(&self, range: BlockRange) -> impl Iterator<Item = BlockRange> + '_ {
        let words =
            self.words.range(range.first / self.size / WORD..=range.end() / self.size / WORD);
        let of_word = move |(at, word): (&u32, &u64)| {
            let (at, mut left) = (*at, *word);
            core::iter::from_fn(move || {
                let from = Some(left.trailing_zeros()).filter(|from| *from < WORD)?;
                let count = (left >> from).trailing_ones();
                left &= !bits(from, count);
                Some(BlockRange::new((at * WORD + from) * self.size, count * self.size))
            })
        };
        let mut runs =
            words.flat_map(of_word).filter_map(move |run| run.intersection(range)).peekable();
        core::iter::from_fn(move || {
            let mut run = runs.next()?;
            while let Some(next) = runs.next_if(|next| next.first == run.end()) {
                run.count += next.count;
            }
            Some(run)
        })
    }

    /// Total number of blocks.
    pub(in crate::primary) fn blocks(&self) -> u32 {
        let count: u32 = self.words.values().map(|word| word.count_ones()).sum();
        count.saturating_mul(self.size)
    }

    /// The set's weight in blocks, including gaps that may be closed; `None` if it exceeds the given number of
    /// full-length copies.
    pub(in crate::primary) fn weight_within(&self, copies: u32) -> Option<u32> {
        let shortest = self.copy_blocks.div_ceil(SHORT_COPIES_MAX);
        self.words.values().try_fold(0, |sum, word| {
            let weight = (word.count_ones() * self.size).max(runs(*word) * shortest);
            Some(sum + weight).filter(|sum| *sum <= copies * self.copy_blocks)
        })
    }

    /// Closes the gaps between the first pieces where one long copy is faster than several short ones.
    pub(in crate::primary) fn close_first_gaps(&mut self) {
        let Some(word) = self.words.values_mut().next() else { return };
        let span = WORD - word.leading_zeros() - word.trailing_zeros();
        if runs(*word) * self.copy_blocks.div_ceil(SHORT_COPIES_MAX) >= span * self.size {
            *word = bits(word.trailing_zeros(), span);
        }
    }

    /// Removes and returns the first run of consecutive pieces: at most `blocks_max` blocks, and none beyond the end of
    /// the chunk.
    pub(in crate::primary) fn take(
        &mut self,
        blocks_max: u32,
        chunk_blocks: u32,
    ) -> Option<BlockRange> {
        let (at, word) = self.words.first_key_value()?;
        let (first, most) = (at * WORD + word.trailing_zeros(), (blocks_max / self.size).max(1));
        let mut next = first;
        while let Some(mut word) =
            self.words.first_entry().filter(|word| *word.key() == next / WORD)
        {
            let count = (word.get() >> (next % WORD)).trailing_ones().min(most - (next - first));
            if count == 0 {
                break;
            }
            *word.get_mut() &= !bits(next % WORD, count);
            if *word.get() == 0 {
                word.remove();
            }
            next += count;
        }
        let first_block = first * self.size;
        let blocks = ((next - first) * self.size).min(chunk_blocks.checked_sub(first_block)?);
        Some(BlockRange::new(first_block, blocks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use alloc::vec::Vec;
    use core::iter;

    /// `count` blocks scattered over a chunk, and their set.
    fn scattered(count: u32, chunk_blocks: u32) -> (BTreeSet<u32>, PieceSet) {
        let block = |nth: u32| nth.wrapping_mul(2_654_435_761).rotate_left(13) % chunk_blocks;
        let (blocks, mut pieces) =
            ((0..count).map(block).collect::<BTreeSet<_>>(), PieceSet::none(64));
        blocks.iter().for_each(|at| pieces.note(BlockRange::new(*at, 1)));
        (blocks, pieces)
    }

    fn taken(mut pieces: PieceSet, chunk_blocks: u32) -> BTreeSet<u32> {
        let ranges = iter::from_fn(|| pieces.take(4_096, chunk_blocks));
        ranges.flat_map(|range| range.first..range.end()).collect()
    }

    #[test]
    fn every_piece_that_was_touched_is_taken_once() {
        let mut pieces = PieceSet { size: 4, ..PieceSet::none(64) };
        assert!(pieces.is_empty() && pieces.take(64, 1_000).is_none());
        pieces.note(BlockRange::new(5, 1));
        pieces.note(BlockRange::new(250, 20));
        pieces.note(BlockRange::new(999, 1));
        pieces.note(BlockRange::new(0, 0));
        assert_eq!(pieces.blocks(), 4 * (1 + 6 + 1));
        let taken: Vec<BlockRange> = iter::from_fn(|| pieces.take(16, 1_000)).collect();
        let expected = [(4, 4), (248, 16), (264, 8), (996, 4)].map(|(f, c)| BlockRange::new(f, c));
        assert_eq!(taken, expected);
        assert!(pieces.is_empty());
    }

    #[test]
    fn a_whole_chunk_ends_where_it_ends() {
        for (blocks, size) in [(1 << 14, 16), (1 << 31, 64)] {
            let mut pieces = PieceSet::none(64);
            pieces.note(BlockRange::new(0, blocks));
            assert_eq!((pieces.size, pieces.blocks()), (size, blocks));
            let taken = iter::from_fn(|| pieces.take(4_096, blocks));
            assert_eq!(taken.map(|range| u64::from(range.count)).sum::<u64>(), blocks.into());
            pieces.note(BlockRange::new(0, 8));
            assert_eq!(pieces.take(64, 8), Some(BlockRange::new(0, 8)));
        }
    }

    #[test]
    fn of_scattered_writes_exactly_their_blocks_are_taken() {
        for (count, chunk_blocks) in [(800, 1 << 14), (50_000, 1 << 18), (4_000, 1 << 24)] {
            let (blocks, pieces) = scattered(count, chunk_blocks);
            assert!(taken(pieces, chunk_blocks) == blocks, "{count} of {chunk_blocks}");
        }
    }

    #[test]
    fn too_many_of_them_take_no_more_memory_and_none_is_lost() {
        let ((many, coarse), (few, fine)) = (scattered(12_000, 1 << 22), scattered(99, 1 << 21));
        assert!(coarse.size > 1 && coarse.words.len() <= WORDS_MAX);
        for (mut one, other) in [(coarse.clone(), &fine), (fine.clone(), &coarse)] {
            one.join(other);
            let all = taken(one, 1 << 24);
            assert!(all.is_superset(&many) && all.is_superset(&few) && all.len() < 1 << 20);
        }
    }

    #[test]
    fn only_small_gaps_are_closed() {
        for (step, first) in [(2, 63), (20, 1)] {
            let mut pieces = PieceSet::none(64);
            (0..64).step_by(step).for_each(|at| pieces.note(BlockRange::new(at, 1)));
            pieces.close_first_gaps();
            assert_eq!(pieces.take(64, 64).map(|range| range.count), Some(first), "{step}");
        }
    }

    #[test]
    fn a_short_copy_counts_as_an_eighth_of_a_long_one() {
        let mut pieces = PieceSet::none(64);
        (0..32).for_each(|nth| pieces.note(BlockRange::new(nth * 5, 1)));
        assert_eq!([4, 3].map(|copies| pieces.weight_within(copies)), [Some(256), None]);
    }
}
