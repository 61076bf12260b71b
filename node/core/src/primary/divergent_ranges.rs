//! The ranges that a new term overwrites, because replicas may differ there (design.md 4.5).
//!
//! A range longer than a frame belongs to a trim: no other write is that long (`ClientRequest::is_too_long`). No
//! replica knows it to be committed, so it may simply be completed, without reading, sending or comparing content: one
//! range and one write, whatever its size. Where concurrent writes overlap it, the content of the longest history wins.

use crate::ranges::{joined, union, without};
use alloc::vec::Vec;
use ashlar_types::limit::{IO_BLOCKS_MAX, UNCOMMITTED_RANGES_MAX};
use ashlar_types::message::data::Uncommitted;
use ashlar_types::{BlockRange, Lsn};

/// Longest trim that is overwritten with the current content although it is known to be committed: 256 MiB. Replicas of
/// the previous release reject an opening that omits anything they do not know to be committed.
const COMMITTED_TRIM_BLOCKS_MAX: u32 = 256 * IO_BLOCKS_MAX;

/// Maximum ranges in an opening that includes such trims. Every follower returns all of them at the next opening, in
/// one frame (`UNCOMMITTED_RANGES_MAX` fit), and a trim may be split around each.
const RANGES_WITH_COMMITTED_TRIMS_MAX: usize = UNCOMMITTED_RANGES_MAX / 2;

/// Whether a differing range is to be overwritten with holes.
pub(super) const fn is_trim(range: BlockRange) -> bool {
    range.count > IO_BLOCKS_MAX
}

/// The disjoint ranges that writes after `committed` may have left different.
pub(super) fn divergent_ranges(
    entries: impl IntoIterator<Item = Uncommitted>,
    committed: Lsn,
) -> Vec<BlockRange> {
    let (mut short, mut trims, mut known) = (Vec::new(), Vec::new(), Vec::new());
    for Uncommitted { lsn, range } in entries {
        match is_trim(range) {
            false => short.push(range),
            true if lsn > committed => trims.push(range),
            // Identical on all replicas, as are later writes over it, which must be preserved.
            true if range.count <= COMMITTED_TRIM_BLOCKS_MAX => known.push(range),
            true => {}
        }
    }
    let mut all = pieces(short);
    let mut ranges_left = RANGES_WITH_COMMITTED_TRIMS_MAX.saturating_sub(all.len());
    for range in union(known) {
        let count = range.pieces(IO_BLOCKS_MAX).count();
        if count <= ranges_left {
            ranges_left -= count;
            all.extend(range.pieces(IO_BLOCKS_MAX));
        }
    }
    let mut all = pieces(all);
    let others = union(all.clone());
    all.extend(union(trims).into_iter().flat_map(|range| without(range, &others)));
    all
}

/// Sorts the ranges and merges those that overlap. Adjacent ranges are merged as long as they fit in one frame and one
/// journal record. No range is split, so each write stays atomic if the primary dies between two pieces (design.md
/// section 8). The exception is overlapping ranges that together exceed a frame; a client never has two such writes in
/// flight.
fn pieces(mut ranges: Vec<BlockRange>) -> Vec<BlockRange> {
    ranges.sort_unstable();
    let mut whole: Vec<BlockRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match whole.last_mut() {
            Some(last) if range.first < last.end() => *last = joined(*last, range),
            _ => whole.push(range),
        }
    }
    let mut pieces: Vec<BlockRange> = Vec::with_capacity(whole.len());
    for range in whole {
        match pieces.last_mut() {
            Some(last)
                if range.first == last.end() && last.count + range.count <= IO_BLOCKS_MAX =>
            {
                *last = joined(*last, range);
            }
            _ => pieces.extend(range.pieces(IO_BLOCKS_MAX)),
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ranges::covers;
    use ashlar_types::{Epoch, StartNumber, Term};

    #[test]
    fn ranges_are_sorted_and_merged_into_frames() {
        let ranges = alloc::vec![
            BlockRange::new(600, 1),
            BlockRange::new(0, 200),
            BlockRange::new(200, 10),
            BlockRange::new(5, 1),
        ];
        let expected = [BlockRange::new(0, 210), BlockRange::new(600, 1)];
        assert_eq!(pieces(ranges), expected);
    }

    #[test]
    fn no_write_is_cut_between_two_frames() {
        let ranges = alloc::vec![
            BlockRange::new(0, 200),
            BlockRange::new(200, 100),
            BlockRange::new(300, 8)
        ];
        let expected = [BlockRange::new(0, 200), BlockRange::new(200, 108)];
        assert_eq!(pieces(ranges), expected);
        // Only overlapping ranges that together exceed a frame are split.
        let ranges = alloc::vec![BlockRange::new(0, 200), BlockRange::new(100, 200)];
        let expected = [BlockRange::new(0, 256), BlockRange::new(256, 44)];
        assert_eq!(pieces(ranges), expected);
    }

    fn entry(counter: u64, first: u32, count: u32) -> Uncommitted {
        let term = Term { elected: Epoch(1), start: StartNumber(1) };
        Uncommitted { lsn: Lsn { term, counter }, range: BlockRange::new(first, count) }
    }

    #[test]
    fn a_trim_of_any_size_is_one_range_but_where_something_else_was_written() {
        let whole = entry(7, 0, 1 << 23);
        let at = |counter| entry(counter, 0, 1).lsn;
        assert_eq!(divergent_ranges([whole], at(6)), [whole.range]);
        assert_eq!(divergent_ranges([whole], at(7)), [], "it is committed: everybody has it");
        let known = entry(7, 0, 1_000);
        let pieces: Vec<BlockRange> = known.range.pieces(IO_BLOCKS_MAX).collect();
        assert_eq!(
            divergent_ranges([known], at(7)),
            pieces,
            "with their content: later writes may be there"
        );
        let parts = divergent_ranges([entry(5, 3, 1), whole, entry(9, 5_000, 8)], at(4));
        let expected = [(3, 1), (5_000, 8), (0, 3), (4, 4_996), (5_008, (1 << 23) - 5_008)];
        assert_eq!(parts, expected.map(|(first, count)| BlockRange::new(first, count)));
    }

    /// Followers answer the next opening with these ranges, in one frame.
    #[test]
    fn known_trims_make_no_opening_longer_than_its_secondaries_can_answer() {
        let trims = (0..64).map(|nth| entry(u64::from(nth), nth * 70_000, 65_536));
        let writes = (0..1_000).map(|nth| entry(100 + u64::from(nth), nth * 1_000, 1));
        let at = |counter| entry(counter, 0, 1).lsn;
        // Each of three followers names them.
        let all: Vec<Uncommitted> = trims.chain(writes).collect();
        let named = divergent_ranges(all.iter().chain(&all).chain(&all).copied(), at(99));
        assert!(named.len() <= UNCOMMITTED_RANGES_MAX, "{} ranges", named.len());
        assert!(named.len() > 1_256, "some of the trims are named: {}", named.len());
        assert!(all.iter().skip(64).all(|write| covers(&union(named.clone()), write.range)));
    }
}
