//! Blocks that the last view of their chunk cannot read. A snapshot that may have doubts holds zeros for them.

use ashlar_proto::v1;
use ashlar_types::BLOCK_SIZE;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Most of a volume. Each takes several calls to find, and a place in the manifest.
const BLOCKS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct UnreadableBlocks(Mutex<GivenUp>);

#[derive(Debug, Default)]
struct GivenUp {
    /// Blocks from this offset on must be read.
    below: u64,
    offsets: BTreeSet<u64>,
    /// What a clone shares with chunks of its parent that no replica has; at most one for each chunk.
    inherited: BTreeMap<u64, u64>,
}

impl UnreadableBlocks {
    fn lock(&self) -> MutexGuard<'_, GivenUp> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets blocks below this offset be given up. Until then, none is.
    pub(crate) fn allow_below(&self, offset: u64) {
        self.lock().below = offset;
    }

    /// False if the block at this offset may not be given up.
    pub(super) fn give_up(&self, offset: u64) -> bool {
        let mut all = self.lock();
        let is_allowed = offset < all.below && all.offsets.len() < BLOCKS_MAX;
        all.offsets.extend(is_allowed.then_some(offset));
        is_allowed
    }

    /// The same for what a clone inherits within these bytes.
    pub(super) fn give_up_inherited(&self, bytes: Range<u64>) -> bool {
        let mut all = self.lock();
        let length = bytes.end.min(all.below).saturating_sub(bytes.start);
        all.inherited.extend((length > 0).then_some((bytes.start, length)));
        length > 0
    }

    pub(super) fn has_any_in(&self, bytes: Range<u64>) -> bool {
        let all = self.lock();
        all.offsets.range(bytes.clone()).next().is_some()
            || all.inherited.range(bytes).next().is_some()
    }

    pub(crate) fn doubts(&self) -> Vec<v1::DoubtfulRange> {
        let (mut doubts, length) = (Vec::<v1::DoubtfulRange>::new(), BLOCK_SIZE as u64);
        let kind = v1::DoubtKind::Missing.into();
        let missing =
            |offset, length| v1::DoubtfulRange { offset, length, kind, ..Default::default() };
        for &offset in &self.lock().offsets {
            match doubts.last_mut().filter(|last| last.offset + last.length == offset) {
                Some(last) => last.length += length,
                None => doubts.push(missing(offset, length)),
            }
        }
        doubts
            .extend(self.lock().inherited.iter().map(|(offset, length)| missing(*offset, *length)));
        doubts
    }
}
