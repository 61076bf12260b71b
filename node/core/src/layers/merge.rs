//! Empties a lane, part by part: into its parent, whose name is gone, or into nothing.
//!
//! It changes only blocks of the parent that the lane hides, and removes from the lane only what the parent then has.

use super::job::{LayerFetch, LayerReads, LayerWork, WriteStages};
use super::masks::mask_with;
use super::{ChunkLayers, LayerContext};
use alloc::vec::Vec;
use ashlar_types::layers::{Lanes, LayerMerge, masked_runs};
use ashlar_types::limit::{BLOCK_STATUS_BLOCKS_MAX, PART_BLOCKS};
use ashlar_types::{BlockData, BlockRange, Time};
use core::time::Duration;

/// After a pass that had to leave parts behind, mostly for lack of space.
const REST: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct MergeCursor {
    pub(super) merge: LayerMerge,
    /// Below this block, the lane and its mask are empty.
    empty_to: u32,
    /// Beyond `empty_to` once a step has failed: later ones may free the space that it needs.
    next: u32,
    rests_until: Time,
    /// When its last step began.
    stepped: Time,
}

impl MergeCursor {
    pub(super) const fn new(merge: LayerMerge) -> Self {
        Self { merge, empty_to: 0, next: 0, rests_until: Time::ZERO, stepped: Time::ZERO }
    }

    /// The lane for a client's write. What is merged of the head stays empty, or the merge would never end.
    pub(super) fn lane_for(&mut self, head: u8, range: BlockRange) -> u8 {
        let Some(parent) = self.merge.into.filter(|_| self.merge.from == head) else { return head };
        if range.end() <= self.empty_to {
            return parent;
        }
        let empty_to = self.empty_to.min(range.first - range.first % PART_BLOCKS);
        if self.next == self.empty_to {
            self.next = empty_to;
        }
        self.empty_to = empty_to;
        head
    }
}

#[derive(Debug)]
pub(super) struct MergeStep {
    merge: LayerMerge,
    /// The lane that takes the mask. A layer without a parent needs none.
    mask_into: Option<u8>,
    /// Where the next step begins.
    end: u32,
}

impl MergeStep {
    /// Moves the mask of a range, and then its first part with data.
    pub(super) fn plan(
        &mut self,
        lanes: Lanes,
        range: BlockRange,
        fetched: &LayerReads,
    ) -> Result<WriteStages, LayerFetch> {
        let LayerMerge { from, into } = self.merge;
        let punch = |lane, run| BlockData::holes(lanes.in_lane(lane, run));
        let written =
            fetched.written.as_ref().ok_or(LayerFetch::Status(lanes.in_lane(from, range)))?;
        let mask = fetched.content(lanes.mask(from, range.first))?;
        let (masked, mut stages) = (masked_runs(&mask.data, range), WriteStages::new());
        if let Some(parent) = self.mask_into.filter(|_| !masked.is_empty()) {
            let theirs = fetched.content(lanes.mask(parent, range.first))?;
            stages.push_back(Vec::from_iter(mask_with(theirs, &masked, true)));
        }
        stages.extend(into.map(|parent| masked.iter().map(|run| punch(parent, *run)).collect()));
        stages.push_back(Vec::from_iter(mask_with(mask, &masked, false)));
        let Some(first) = written.first().map(|run| lanes.seen(*run).first) else {
            return Ok(stages);
        };
        let part = BlockRange::new(first - first % PART_BLOCKS, PART_BLOCKS.min(lanes.visible));
        self.end = part.end();
        if let Some(parent) = into {
            let data = fetched.content(lanes.in_lane(from, part))?;
            let data = BlockData { range: lanes.in_lane(parent, part), ..data.clone() };
            stages.push_back(data.written().into_iter().filter_map(|run| data.part(run)).collect());
        }
        stages.push_back([punch(from, part)].into());
        Ok(stages)
    }
}

impl ChunkLayers {
    /// Whether it has use for one of the node's places. A chunk that is stuck keeps none.
    pub(crate) fn wants_to_merge(&self, now: Time) -> bool {
        let is_stuck =
            |cursor: MergeCursor| self.lock.is_some() && now.since(cursor.stepped) > REST;
        self.merge.is_some_and(|cursor| now >= cursor.rests_until && !is_stuck(cursor))
    }

    pub(super) fn continue_merge(&mut self, context: &mut LayerContext<'_>) {
        let may_merge = self.may_merge && !self.is_held(context.now);
        let (Some(table), Some(cursor), true) = (&self.table, &mut self.merge, may_merge) else {
            return;
        };
        let MergeCursor { merge, empty_to, next, .. } = *cursor;
        cursor.stepped = context.now;
        if empty_to == self.lanes.visible {
            return self.store(table.merged(merge), false, context);
        }
        let end = (next + 1).next_multiple_of(BLOCK_STATUS_BLOCKS_MAX).min(self.lanes.visible);
        let step = MergeStep {
            merge,
            mask_into: merge.into.filter(|it| table.parent(*it).is_some()),
            end,
        };
        self.start_own(BlockRange::new(next, end - next), LayerWork::Merge(step), context);
    }

    pub(super) fn on_merge_step(
        &mut self,
        range: BlockRange,
        step: &MergeStep,
        is_done: bool,
        now: Time,
    ) {
        let Some(cursor) = &mut self.merge else {
            unreachable!("the table has changed under a merge")
        };
        if is_done && cursor.empty_to == range.first {
            cursor.empty_to = step.end;
        }
        cursor.next = step.end;
        if cursor.next == self.lanes.visible && cursor.empty_to < cursor.next {
            (cursor.next, cursor.rests_until, self.may_merge) =
                (cursor.empty_to, now + REST, false);
        }
    }
}
