//! A view: one replica as it was at a cut. It is the replica's present content, except for the blocks that have been
//! overwritten since. Those are in scratch space, unless they were holes.

use super::block_set::BlockSet;
use super::scratch::ScratchBlock;
use crate::durable::ReplicaDurable;
use crate::outbox::ReadTicket;
use crate::primary::PieceSet;
use crate::ranges::{union, without};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::layers::{ChunkLayout, LAYERS_MAX, changed_by};
use ashlar_types::message::cut::{CutId, CutRefusal, ViewState};
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, StoreId, Term};
use core::mem::take;

/// Most runs of overwritten blocks: every second block of a 1 GiB chunk.
const RUNS_MAX: usize = 1 << 17;

#[derive(Debug)]
pub(super) struct ReplicaView {
    pub(super) cut: CutId,
    pub(super) store: StoreId,
    pub(super) state: ViewState,
    /// The term that the replica followed.
    term: Term,
    /// The layout of the chunk.
    layout: ChunkLayout,
    /// The blocks that are preserved; `None`: all.
    needed: Option<PieceSet>,
    overwritten: BlockSet,
    /// Reads of overwritten blocks in progress, each with the number of blocks still to come.
    pub(super) saving: BTreeMap<ReadTicket, (BlockRange, u32)>,
    pub(super) saved: BTreeMap<u32, ScratchBlock>,
    /// Why it can no longer be read.
    pub(super) lost: Option<CutRefusal>,
}

impl ReplicaView {
    pub(super) fn new(cut: CutId, durable: &ReplicaDurable, has_changed: Option<bool>) -> Self {
        let state = ViewState {
            epoch: durable.config.epoch,
            is_in_sync: durable.config.is_in_sync(durable.replica),
            last: durable.last,
            committed: durable.committed,
            uncommitted: union(durable.uncommitted.iter().map(|entry| entry.range).collect()),
            lists_all_uncommitted: durable.lists_all_uncommitted(),
            is_intact: false,
            has_changed,
        };
        Self {
            cut,
            store: durable.replica.store,
            state,
            term: durable.term,
            layout: durable.config.layout(),
            needed: None,
            overwritten: BlockSet::default(),
            saving: BTreeMap::new(),
            saved: BTreeMap::new(),
            lost: None,
        }
    }

    /// Whether the replica is still in the epoch and term of the view.
    pub(super) fn binds(&self, durable: &ReplicaDurable) -> bool {
        (durable.config.epoch, durable.term, durable.last.term)
            == (self.state.epoch, self.term, self.state.last.term)
    }

    /// The blocks from this one to the end of the lane that `start` is in.
    pub(super) fn rest(&self, start: u32, from: u32) -> BlockRange {
        let end = (start | (self.layout.visible_blocks() - 1))
            .saturating_add(1)
            .min(self.layout.encode());
        BlockRange::new(from, end.saturating_sub(from))
    }

    /// The preserved runs within a range, in order: the needed blocks in every lane, and all metadata of layers.
    pub(super) fn needed_in(&self, range: BlockRange) -> impl Iterator<Item = BlockRange> + '_ {
        let visible = self.layout.visible_blocks();
        (range.first / visible..range.end().min(self.layout.encode()).div_ceil(visible)).flat_map(
            move |lane| {
                let start = lane * visible;
                let range = range.intersection(BlockRange::new(start, visible));
                let needed = self.needed.as_ref().filter(|_| lane < LAYERS_MAX.into());
                let some = needed.into_iter().zip(range).flat_map(move |(needed, range)| {
                    needed.runs_in(BlockRange::new(range.first - start, range.count))
                });
                let some = some.map(move |run| BlockRange::new(start + run.first, run.count));
                range.filter(|_| needed.is_none()).into_iter().chain(some)
            },
        )
    }

    pub(super) fn narrow(&mut self, mut changes: PieceSet, also: &[BlockRange]) {
        let also = also
            .iter()
            .filter_map(|range| range.intersection(BlockRange::new(0, self.layout.encode())));
        let also = also.map(|range| changed_by(self.layout, range));
        union(also.collect()).into_iter().for_each(|range| changes.note(range));
        self.needed.get_or_insert(changes);
    }

    /// Notes a write, and returns the parts to save before it; `None` if they are too many.
    pub(super) fn overwrite(
        &mut self,
        range: BlockRange,
        parts_max: usize,
    ) -> Option<Vec<BlockRange>> {
        let parts = self.needed_in(range).flat_map(|run| self.overwritten.gaps(run));
        let parts: Vec<BlockRange> = parts.take(parts_max + 1).collect();
        if !parts.is_empty() {
            self.overwritten.insert(range);
        }
        (parts.len() <= parts_max && self.overwritten.runs() <= RUNS_MAX).then_some(parts)
    }

    /// Notes a result of a read of overwritten blocks. Returns whether it was the last.
    pub(super) fn note_read(&mut self, ticket: ReadTicket, range: BlockRange) -> bool {
        let Some((_, left)) = self.saving.get_mut(&ticket) else {
            unreachable!("a view has forgotten a read in progress")
        };
        *left -= range.count;
        *left == 0 && self.saving.remove(&ticket).is_some()
    }

    /// Ends the view. Returns its reads in progress and its saved blocks.
    pub(super) fn lose(
        &mut self,
        reason: CutRefusal,
    ) -> (impl Iterator<Item = ReadTicket> + use<>, BTreeMap<u32, ScratchBlock>) {
        self.lost.get_or_insert(reason);
        (self.needed, self.overwritten) = (None, BlockSet::default());
        (take(&mut self.saving).into_keys(), take(&mut self.saved))
    }

    /// Whether overwritten blocks of a range are still being read.
    pub(super) fn is_saving(&self, range: BlockRange) -> bool {
        self.saving.values().any(|(saving, _)| saving.overlaps(range))
    }

    /// How to turn the replica's content of a range into the view's; `None` if they are the same. Nothing of the range
    /// may be in the process of saving.
    pub(super) fn patch(&self, range: BlockRange) -> Option<ViewPatch> {
        let origin =
            |block| self.overwritten.contains(block).then(|| self.saved.get(&block).copied());
        (self.overwritten.gaps(range) != [range])
            .then(|| ViewPatch(range.blocks().map(origin).collect()))
    }

    /// The preserved runs within the range of a block status of the replica, each with whether it was a hole at the
    /// cut. Nothing of the range may be in the process of saving.
    pub(super) fn runs<'a>(
        &'a self,
        status: &BlockData,
    ) -> impl Iterator<Item = (BlockRange, bool)> + 'a {
        let unchanged = status.written().into_iter().flat_map(|run| self.overwritten.gaps(run));
        let saved = self.saved.range(status.range.first..status.range.end());
        let data =
            union(unchanged.chain(saved.map(|(block, _)| BlockRange::new(*block, 1))).collect());
        self.needed_in(status.range).flat_map(move |run| {
            let holes = without(run, &data);
            let written = without(run, &holes).into_iter().map(|part| (part, false));
            let mut parts: Vec<_> =
                written.chain(holes.into_iter().map(|part| (part, true))).collect();
            parts.sort_unstable();
            parts
        })
    }
}

/// For each block of a range: `None` if it is unchanged, and else where it is saved, unless it was a hole.
#[derive(Debug)]
pub(super) struct ViewPatch(Vec<Option<Option<ScratchBlock>>>);

impl ViewPatch {
    /// The blocks to load, in order.
    pub(super) fn saved(&self) -> Vec<ScratchBlock> {
        self.0.iter().flatten().flatten().copied().collect()
    }

    /// The content at the cut.
    pub(super) fn apply(&self, present: &BlockData, loaded: &[u8]) -> BlockData {
        let (mut sums, mut data) =
            (Vec::new(), Vec::with_capacity(present.data.len() + loaded.len()));
        let mut loaded = loaded.chunks(BLOCK_SIZE);
        for ((_, now), origin) in present.iter().zip(&self.0) {
            let block = match origin {
                None => now.as_ref().map(|(sum, bytes)| (*sum, &bytes[..])),
                Some(saved) => saved.and_then(|saved| Some((saved.sum, loaded.next()?))),
            };
            sums.push(block.map(|(sum, _)| sum));
            data.extend_from_slice(block.map_or(&[], |(_, bytes)| bytes));
        }
        BlockData { range: present.range, sums: BlockChecksums::Mixed(sums), data: data.into() }
    }
}
