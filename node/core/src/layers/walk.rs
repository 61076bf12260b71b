//! A read, from the top layer down. It looks at a layer's data, then at its mask, then at its parent: trims and merges
//! write in the opposite order, so it misses nothing that they move.

use super::job::LayerFetch;
use super::masks::{MaskCache, zeros};
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::layers::{Lanes, LayerTable, assemble, by_mask_block, masked_runs};
use ashlar_types::message::data::DataMessage;
use ashlar_types::ranges::{joined, take_out, union};
use ashlar_types::{BlockData, BlockRange, RequestId};

#[derive(Debug)]
pub(super) struct LayerWalk {
    lane: u8,
    is_status: bool,
    /// The client takes holes from the base, so it must get trimmed blocks as data.
    has_base: bool,
    /// The blocks that no layer has decided yet.
    open: Vec<BlockRange>,
    /// Once the lane's data is read: the block from which its mask is still to be applied.
    mask_from: Option<u32>,
    /// The part whose mask is being read, and the version of the cache.
    reading_mask: Option<(BlockRange, u64)>,
    content: Vec<BlockData>,
    written: Vec<BlockRange>,
}

impl LayerWalk {
    pub(super) fn new(lane: u8, range: BlockRange, is_status: bool, has_base: bool) -> Self {
        let (open, content, written) = (vec![range], Vec::new(), Vec::new());
        Self {
            lane,
            is_status,
            has_base,
            open,
            mask_from: None,
            reading_mask: None,
            content,
            written,
        }
    }

    /// `None` once it has its answer.
    pub(super) fn next(
        &mut self,
        lanes: Lanes,
        table: &LayerTable,
        masks: &MaskCache,
    ) -> Option<LayerFetch> {
        loop {
            let span = joined(*self.open.first()?, *self.open.last()?);
            let Some(from) = self.mask_from else {
                let fetch = if self.is_status { LayerFetch::Status } else { LayerFetch::Content };
                return Some(fetch(lanes.in_lane(self.lane, span)));
            };
            let parent = table.parent(self.lane)?;
            let Some(part) = by_mask_block(span).find(|part| part.first >= from) else {
                (self.lane, self.mask_from) = (parent, None);
                continue;
            };
            let block = lanes.mask(self.lane, part.first);
            let Some(mask) = masks.get(block) else {
                self.reading_mask = Some((part, masks.version));
                return Some(LayerFetch::Content(block));
            };
            self.apply_mask(mask, part);
        }
    }

    fn apply_mask(&mut self, mask: &[u8], part: BlockRange) {
        self.mask_from = Some(part.end());
        let trimmed = take_out(&mut self.open, &masked_runs(mask, part));
        match (self.has_base, self.is_status) {
            (true, true) => self.written.extend(trimmed),
            (true, false) => self.content.extend(trimmed.into_iter().map(zeros)),
            (false, _) => {}
        }
    }

    pub(super) fn take(&mut self, answer: DataMessage, lanes: Lanes, masks: &mut MaskCache) {
        self.mask_from = Some(0);
        match (answer, self.reading_mask.take()) {
            (DataMessage::ReadDone { data, .. }, Some((part, version))) => {
                masks.keep(&data, version);
                self.apply_mask(&data.data, part);
            }
            (DataMessage::ReadDone { data, .. }, None) => {
                let data = BlockData { range: lanes.seen(data.range), ..data };
                let found = take_out(&mut self.open, &data.written());
                self.content.extend(found.into_iter().filter_map(|run| data.part(run)));
            }
            (DataMessage::BlockStatusReply { written, .. }, _) => {
                let written: Vec<_> = written.into_iter().map(|run| lanes.seen(run)).collect();
                self.written.extend(take_out(&mut self.open, &written));
            }
            (other, _) => unreachable!("a read was answered with {other:?}"),
        }
    }

    pub(super) fn answer(self, id: RequestId, range: BlockRange) -> DataMessage {
        match self.is_status {
            true => DataMessage::BlockStatusReply { id, range, written: union(self.written) },
            false => DataMessage::ReadDone { id, data: assemble(range, self.content) },
        }
    }
}
