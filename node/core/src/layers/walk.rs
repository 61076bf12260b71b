//! A read, from the top layer down. It looks at a layer's data, then at its mask, then at its parent: trims and merges
//! write in the opposite order, so it misses nothing that they move.
//!
//! The store is not asked for each layer. It gets the places of all of them, and reads the topmost that has any of the
//! blocks. That shows the data of several layers at one moment, before their masks are looked at. So it is used only if
//! no mask has changed since the request.

use super::job::LayerFetch;
use super::masks::{MaskCache, zeros};
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::layers::{Lanes, LayerTable, assemble, by_mask_block, masked_runs};
use ashlar_types::message::data::DataMessage;
use ashlar_types::ranges::{joined, take_out, union};
use ashlar_types::{BlockData, BlockRange, RequestId};
use core::iter::successors;

#[derive(Debug)]
pub(super) struct LayerWalk {
    lane: u8,
    is_status: bool,
    /// The client takes holes from the base, so it must get trimmed blocks as data.
    has_base: bool,
    /// The blocks that no layer has decided yet.
    open: Vec<BlockRange>,
    /// Further such runs, each with the lane at which it goes on once `open` is decided.
    postponed: Vec<(u8, BlockRange)>,
    /// Once the lane's data is read: the block from which its mask is still to be applied.
    mask_from: Option<u32>,
    /// The part whose mask is being read, and the version of the cache.
    reading_mask: Option<(BlockRange, u64)>,
    /// The version of the masks when the store was last asked for data.
    asked_under: u64,
    /// What the store has read in a lower lane, because the lanes down to that one had none of the blocks.
    from_below: Option<BlockData>,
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
            postponed: Vec::new(),
            mask_from: None,
            reading_mask: None,
            asked_under: 0,
            from_below: None,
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
            if let Some(fetch) = self.next_for_open(lanes, table, masks) {
                return Some(fetch);
            }
            let (lane, run) = self.postponed.pop()?;
            (self.lane, self.open, self.mask_from, self.from_below) = (lane, vec![run], None, None);
        }
    }

    /// Takes the news that the lane's data is unreadable. That read has covered the blocks between the open runs too, which
    /// upper layers hide. If there are any, the damage may be there: then it goes on run by run, and returns true.
    pub(super) fn avoid_hidden_blocks(&mut self) -> bool {
        let has_hidden = self.mask_from.is_none() && self.open.len() > 1;
        if has_hidden {
            self.postponed.extend(self.open.drain(1..).map(|run| (self.lane, run)));
        }
        has_hidden
    }

    fn next_for_open(
        &mut self,
        lanes: Lanes,
        table: &LayerTable,
        masks: &MaskCache,
    ) -> Option<LayerFetch> {
        loop {
            let span = joined(*self.open.first()?, *self.open.last()?);
            let Some(from) = self.mask_from else {
                let place = lanes.in_lane(self.lane, span);
                if self.is_status {
                    return Some(LayerFetch::Status(place));
                }
                if !self.take_from_below(lanes, masks) {
                    self.asked_under = masks.version;
                    let parents = successors(table.parent(self.lane), |lane| table.parent(*lane));
                    let below = parents.filter(|_| masks.is_settled());
                    let below = below.map(|lane| lanes.in_lane(lane, span)).collect();
                    return Some(LayerFetch::Topmost(place, below));
                }
                continue;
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

    /// Learns the data of the present lane from the store's last answer, if that still tells it.
    fn take_from_below(&mut self, lanes: Lanes, masks: &MaskCache) -> bool {
        let Some(data) = self.from_below.take().filter(|_| masks.version == self.asked_under)
        else {
            return false;
        };
        self.take_data(data, lanes);
        true
    }

    /// Takes data of the present lane or of a lower one, which means that the present lane has none.
    fn take_data(&mut self, data: BlockData, lanes: Lanes) {
        self.mask_from = Some(0);
        let range = lanes.seen(data.range);
        if lanes.in_lane(self.lane, range) != data.range {
            self.from_below = Some(data);
            return;
        }
        let data = BlockData { range, ..data };
        let found = take_out(&mut self.open, &data.written());
        self.content.extend(found.into_iter().filter_map(|run| data.part(run)));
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
            (DataMessage::ReadDone { data, .. }, None) => self.take_data(data, lanes),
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
