//! Sets of blocks as lists of ranges.

use crate::BlockRange;
use alloc::vec::Vec;

/// From the beginning of `first` to the end of both.
#[must_use]
pub fn joined(first: BlockRange, second: BlockRange) -> BlockRange {
    BlockRange::new(first.first, first.end().max(second.end()) - first.first)
}

/// Sorts the ranges, and merges those that overlap or are adjacent.
#[must_use]
pub fn union(mut ranges: Vec<BlockRange>) -> Vec<BlockRange> {
    ranges.sort_unstable();
    let mut whole: Vec<BlockRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match whole.last_mut() {
            Some(last) if range.first <= last.end() => *last = joined(*last, range),
            _ => whole.push(range),
        }
    }
    whole
}

/// The run of a union that contains the first block of a range, or else the next run.
fn from(union: &[BlockRange], block: u32) -> &[BlockRange] {
    union.split_at(union.partition_point(|run| run.end() <= block)).1
}

/// Whether a [`union`] covers all of a range.
#[must_use]
pub fn covers(union: &[BlockRange], range: BlockRange) -> bool {
    let first = from(union, range.first).first();
    first.is_some_and(|run| run.first <= range.first && range.end() <= run.end())
}

/// What is left of a range without the runs of a [`union`].
#[must_use]
pub fn without(range: BlockRange, union: &[BlockRange]) -> Vec<BlockRange> {
    let mut left = Vec::new();
    let mut first = range.first;
    for run in from(union, first).iter().take_while(|run| run.first < range.end()) {
        if first < run.first {
            left.push(BlockRange::new(first, run.first - first));
        }
        first = run.end();
    }
    if first < range.end() {
        left.push(BlockRange::new(first, range.end() - first));
    }
    left
}

/// Takes the blocks of a [`union`] out of `open`, and returns those that were in it.
pub fn take_out(open: &mut Vec<BlockRange>, union: &[BlockRange]) -> Vec<BlockRange> {
    if union.is_empty() {
        return Vec::new();
    }
    let left: Vec<_> = open.iter().flat_map(|run| without(*run, union)).collect();
    let taken = open.iter().flat_map(|run| without(*run, &left)).collect();
    *open = left;
    taken
}
