//! An exact set of blocks, kept as runs: a trim of a whole chunk costs as little as a write.

use crate::ranges::{joined, without};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::BlockRange;

/// Runs by their first block. They neither overlap nor touch.
#[derive(Debug, Default)]
pub(super) struct BlockSet(BTreeMap<u32, BlockRange>);

impl BlockSet {
    pub(super) fn insert(&mut self, mut range: BlockRange) {
        while let Some((_, &run)) = self.0.range(..=range.end()).next_back()
            && run.end() >= range.first
        {
            self.0.remove(&run.first);
            range = joined(run.min(range), run.max(range));
        }
        self.0.insert(range.first, range);
    }

    pub(super) fn contains(&self, block: u32) -> bool {
        self.0.range(..=block).next_back().is_some_and(|(_, run)| run.contains(block))
    }

    /// The parts of a range that are not in the set, in order.
    pub(super) fn gaps(&self, range: BlockRange) -> Vec<BlockRange> {
        let before = self.0.range(..range.first).next_back();
        let runs = before.into_iter().chain(self.0.range(range.first..range.end()));
        without(range, &runs.map(|(_, run)| *run).collect::<Vec<_>>())
    }

    pub(super) fn runs(&self) -> usize {
        self.0.len()
    }
}
