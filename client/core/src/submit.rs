//! Accepts requests: splits each into parts, and enters the writing parts into the write order. A long zeroing is split
//! in steps.

use crate::input::{ClientEffect, ClientOutbox, Io, OpError, OpId, PARTS_PER_REQUEST_MAX};
use crate::narrow::narrow;
use crate::op::{Op, OpKind, PartContent, PartState, RequestPart, Zeroes};
use crate::tick::PART_RETRY;
use crate::unaligned::UnalignedWrite;
use crate::volume::{Checksum, VolumeCore};
use alloc::vec::Vec;
use ashlar_types::backoff::Backoff;
use ashlar_types::limit::{BLOCK_STATUS_BLOCKS_MAX, CHUNK_BYTES_MIN, IO_BLOCKS_MAX, IO_BYTES_MAX};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkIndex, Geometry, GeometryError, Time,
};
use bytes::Bytes;
use core::ops::Range;
use smallvec::SmallVec;

const BLOCK: u64 = BLOCK_SIZE as u64;
/// Maximum number of parts per zeroing step: far below the limit per request, so that zeroing a large volume leaves
/// capacity for other requests.
pub(crate) const ZERO_PARTS_MAX: usize = 64;
/// Maximum size of one part of a zeroing. Overlapping writes wait for the whole part.
const ZERO_PART_BYTES: u64 = CHUNK_BYTES_MIN;
/// [`ZERO_PARTS_MAX`] for allocated zeroes: as much as a few large writes, because the nodes hold the data.
const CONTENT_PARTS_MAX: usize = 16;
/// The payload shared by all such parts.
static ZEROES: [u8; IO_BYTES_MAX] = [0; IO_BYTES_MAX];

const _: () = assert!(ZERO_PARTS_MAX <= PARTS_PER_REQUEST_MAX);
const _: () = assert!(CONTENT_PARTS_MAX <= ZERO_PARTS_MAX && IO_BYTES_MAX.is_power_of_two());

/// How zeroings are split.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ZeroStep {
    /// Maximum number of parts per step.
    pub(crate) parts_max: usize,
    /// Maximum size of a part: a power of two, at least one block.
    pub(crate) part_bytes: u64,
}

impl Default for ZeroStep {
    fn default() -> Self {
        Self { parts_max: ZERO_PARTS_MAX, part_bytes: ZERO_PART_BYTES }
    }
}

/// The initial state of a request.
struct SubmitPlan {
    /// Accumulates the result.
    kind: OpKind,
    parts: PlannedParts,
    /// The range left for later steps of a zeroing; empty for all other requests.
    rest: Range<u64>,
}

/// Most requests have one part.
type PlannedParts = SmallVec<(PartPosition, PartContent), 1>;

impl VolumeCore {
    /// `zeroes` is the mode of a zeroing; other requests ignore it.
    pub(crate) fn on_submit(
        &mut self,
        now: Time,
        id: OpId,
        request: Io,
        zeroes: Zeroes,
        out: &mut ClientOutbox,
    ) {
        let number = self.number_next;
        self.number_next += 1;
        let planned = self.check_request(&request).and_then(|()| self.plan(request, zeroes));
        match planned {
            Ok(None) => {
                self.flushes.push_back((number, id));
                self.end_flushes(out);
            }
            Ok(Some(SubmitPlan { kind, parts, rest })) => {
                let op = Op {
                    number,
                    kind,
                    zeroes,
                    parts_left: 0,
                    submitted: now,
                    failed: None,
                    reported: false,
                };
                if op.holds_flushes() {
                    self.writes_open.insert(number);
                } else if op.writes() {
                    self.allocations.insert(id);
                }
                let before = self.ops.insert(id, op);
                assert!(before.is_none(), "duplicate request id");
                self.held.add_remainder(number, rest);
                self.begin_parts(now, id, parts, out);
            }
            Err(error) => out.push(ClientEffect::Complete { op: id, result: Err(error) }),
        }
    }

    fn check_request(&self, request: &Io) -> Result<(), OpError> {
        if let Some((offset, len)) = request.range() {
            let end = offset.checked_add(len).ok_or(OpError::Range(GeometryError::OutOfRange))?;
            if len == 0 {
                return Err(OpError::Range(GeometryError::Empty));
            }
            if end > self.settings.geometry.size_bytes() {
                return Err(OpError::Range(GeometryError::OutOfRange));
            }
        }
        let is_readers_write = self.is_reader() && request.writes() && !self.is_filler;
        if is_readers_write || (self.settings.read_only && request.writes()) {
            return Err(OpError::ReadOnly);
        }
        self.fenced.map_or(Ok(()), |fence| Err(OpError::Fenced(fence)))
    }

    /// The parts of a request; none for a flush.
    fn plan(&self, request: Io, zeroes: Zeroes) -> Result<Option<SubmitPlan>, OpError> {
        let geometry = self.settings.geometry;
        let mut rest = 0..0;
        let (kind, parts) = match request {
            Io::Flush => return Ok(None),
            Io::Read { offset, len } => {
                let TouchedBlocks { first, count, skip } = touched(offset, u64::from(len))?;
                let parts = positions(geometry, first, count, IO_BLOCKS_MAX)?;
                let kind = OpKind::Read { pieces: Vec::new(), skip, len: len as usize };
                (kind, parts.into_iter().map(|at| (at, PartContent::Read)).collect())
            }
            Io::Survey { offset, len } => {
                let TouchedBlocks { first, count, skip } = touched(offset, u64::from(len))?;
                let parts = positions(geometry, first, count, BLOCK_STATUS_BLOCKS_MAX)?;
                let kind = OpKind::BlockStatus { runs: Vec::new(), skip, len: len as usize };
                (kind, parts.into_iter().map(|at| (at, PartContent::BlockStatus)).collect())
            }
            Io::Write { offset, data } => {
                (OpKind::Write, write_parts(geometry, self.checksum, offset, data)?)
            }
            Io::Zero { offset, len } => {
                let end = offset + len;
                let parts_max = self.zero_parts_max(zeroes);
                let (parts, next) = self.zero_parts(&(offset..end), zeroes, parts_max);
                rest = next..end;
                (OpKind::Write, parts)
            }
        };
        if self.parts.room() < parts.len() {
            return Err(OpError::Full);
        }
        Ok(Some(SubmitPlan { kind, parts, rest }))
    }

    fn begin_parts(&mut self, now: Time, id: OpId, parts: PlannedParts, out: &mut ClientOutbox) {
        self.op_mut(id).parts_left = narrow(parts.len());
        for (position, content) in parts {
            let PartPosition { chunk: index, range, skipped_blocks } = position;
            let part = RequestPart {
                op: id,
                chunk: index,
                range,
                skipped_blocks,
                content,
                state: PartState::Ordered,
                backoff: Backoff::new(PART_RETRY),
                unreadable: 0,
                refused_by: None,
            };
            let writes = part.is_write();
            let slot = self.parts.insert(part);
            self.chunk_mut(index).parts += 1;
            if writes && self.is_held_back(slot) {
                continue;
            }
            if !writes || self.chunk_mut(index).order.enter(slot, range) {
                self.route(now, slot, out);
            }
        }
    }

    /// Whether a new writing part must wait for an earlier long zeroing.
    fn is_held_back(&mut self, slot: u16) -> bool {
        if self.held.is_empty() {
            return false;
        }
        let RequestPart { op, chunk, range, .. } = *self.parts.get(slot);
        let start = u64::from(chunk.0) * self.settings.geometry.chunk_bytes();
        let bytes = start + u64::from(range.first) * BLOCK..start + u64::from(range.end()) * BLOCK;
        let number = self.op_mut(op).number;
        self.held.enter(number, slot, bytes)
    }

    /// Enters the writes that are no longer blocked by a zeroing into their chunks' write order.
    pub(crate) fn release_held(&mut self, now: Time, out: &mut ClientOutbox) {
        let mut freed = Vec::new();
        self.held.release(&mut freed);
        for slot in freed {
            let RequestPart { chunk, range, .. } = *self.parts.get(slot);
            if self.chunk_mut(chunk).order.enter(slot, range) {
                self.route(now, slot, out);
            }
        }
    }

    /// Called when a request has no parts left. Starts the next step if it is an unfinished zeroing; returns false if
    /// the request is done.
    pub(crate) fn continue_zeroing(&mut self, now: Time, id: OpId, out: &mut ClientOutbox) -> bool {
        let op = self.op_mut(id);
        if op.reported || op.failed.is_some() {
            return false;
        }
        let (number, zeroes) = (op.number, op.zeroes);
        let parts = self.next_step(number, zeroes);
        if parts.is_empty() {
            return false;
        }
        // Each step restarts the timeout: a long zeroing that makes progress is not stuck.
        self.op_mut(id).submitted = now;
        self.begin_parts(now, id, parts, out);
        self.release_held(now, out);
        true
    }

    /// The parts of a zeroing's next step; none if nothing remains, or for other requests.
    fn next_step(&mut self, number: u64, zeroes: Zeroes) -> PlannedParts {
        let parts_max = self.zero_parts_max(zeroes);
        let mut parts = PlannedParts::new();
        while parts.len() < parts_max
            && let Some(range) = self.held.next_of(number, self.zero_part_bytes(zeroes))
        {
            let (more, next) = self.zero_parts(&range, zeroes, parts_max - parts.len());
            self.held.begin(number, &(range.start..next));
            parts.extend(more);
        }
        parts
    }

    /// Number of parts in a zeroing's next step. It shrinks as the part table fills, so that hundreds of long zeroings
    /// leave capacity for other requests. At least one slot is free, because a zeroing continues when its last part has
    /// ended.
    fn zero_parts_max(&self, zeroes: Zeroes) -> usize {
        let parts_max = match zeroes {
            Zeroes::Holes => self.zero_step.parts_max,
            Zeroes::Content => self.zero_step.parts_max.min(CONTENT_PARTS_MAX),
        };
        (self.parts.room() / ZERO_PARTS_MAX).clamp(1, parts_max)
    }

    /// All of them are powers of two, so no part crosses the end of a chunk.
    fn zero_part_bytes(&self, zeroes: Zeroes) -> u64 {
        let part_bytes = self.zero_step.part_bytes.min(self.settings.geometry.chunk_bytes());
        match zeroes {
            Zeroes::Holes => part_bytes,
            Zeroes::Content => part_bytes.min(IO_BYTES_MAX as u64),
        }
    }

    /// The payload that zeroes whole blocks.
    fn zeroed(&self, range: BlockRange, zeroes: Zeroes) -> BlockData {
        match zeroes {
            Zeroes::Holes => BlockData::holes(range),
            Zeroes::Content => {
                let bytes = range.count as usize * BLOCK_SIZE;
                with_sums(self.checksum, range, Bytes::from_static(&ZEROES).slice(..bytes))
            }
        }
    }

    /// A limited number of parts that zero a byte range, and the offset of the next part.
    fn zero_parts(
        &self,
        bytes: &Range<u64>,
        zeroes: Zeroes,
        parts_max: usize,
    ) -> (PlannedParts, u64) {
        let (mut at, end) = (bytes.start, bytes.end);
        let (chunk_bytes, part_bytes) =
            (self.settings.geometry.chunk_bytes(), self.zero_part_bytes(zeroes));
        let mut parts = PlannedParts::new();
        while at < end && parts.len() < parts_max {
            let block_end = (at / BLOCK + 1) * BLOCK;
            let whole_blocks_end = (end / BLOCK * BLOCK).min((at / part_bytes + 1) * part_bytes);
            let is_aligned = at.is_multiple_of(BLOCK) && at < whole_blocks_end;
            let next = if is_aligned { whole_blocks_end } else { end.min(block_end) };
            // Block and chunk numbers fit in 32 bits (`Geometry::new`).
            let first = at % chunk_bytes / BLOCK;
            let range = BlockRange::new(narrow(first), narrow((next - at).div_ceil(BLOCK)));
            let content = if is_aligned {
                PartContent::Write(self.zeroed(range, zeroes))
            } else {
                let len = narrow(next - at);
                PartContent::Unaligned(UnalignedWrite::new(range, bytes_into_block(at), len, None))
            };
            let chunk = ChunkIndex(narrow(at / chunk_bytes));
            parts.push((PartPosition { chunk, range, skipped_blocks: 0 }, content));
            at = next;
        }
        (parts, at)
    }
}

/// The blocks that a byte range touches.
struct TouchedBlocks {
    first: u64,
    count: u32,
    /// Bytes from the start of the first block.
    skip: usize,
}

fn touched(offset: u64, len: u64) -> Result<TouchedBlocks, OpError> {
    let (first, end) = (offset / BLOCK, (offset + len).div_ceil(BLOCK));
    let count = u32::try_from(end - first).map_err(|_| OpError::TooLarge)?;
    Ok(TouchedBlocks { first, count, skip: bytes_into_block(offset) })
}

fn bytes_into_block(offset: u64) -> usize {
    narrow(offset % BLOCK)
}

/// Position of a part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartPosition {
    chunk: ChunkIndex,
    range: BlockRange,
    skipped_blocks: u32,
}

/// Pieces of at most `blocks_max` blocks, none of which crosses a chunk border.
fn positions(
    geometry: Geometry,
    first: u64,
    count: u32,
    blocks_max: u32,
) -> Result<SmallVec<PartPosition, 1>, OpError> {
    let mut positions = SmallVec::new();
    for part in geometry.split(first, count).map_err(OpError::Range)? {
        for range in
            split_at_zeroing_boundaries(part.range).flat_map(|range| range.pieces(blocks_max))
        {
            if positions.len() >= PARTS_PER_REQUEST_MAX {
                return Err(OpError::TooLarge);
            }
            let skipped_blocks = part.skipped_blocks + (range.first - part.range.first);
            positions.push(PartPosition { chunk: part.chunk, range, skipped_blocks });
        }
    }
    Ok(positions)
}

/// Splits a chunk range at the same boundaries as zeroings, so that a trim of a whole write covers each write part with
/// a single trim part (`refused.rs`).
fn split_at_zeroing_boundaries(range: BlockRange) -> impl Iterator<Item = BlockRange> {
    let step: u32 = narrow(ZERO_PART_BYTES / BLOCK);
    let steps = range.first / step..range.end().div_ceil(step);
    steps.filter_map(move |nth| BlockRange::new(nth * step, step).intersection(range))
}

fn write_parts(
    geometry: Geometry,
    checksum: Checksum,
    offset: u64,
    mut data: Bytes,
) -> Result<PlannedParts, OpError> {
    let TouchedBlocks { first, count, mut skip } = touched(offset, data.len() as u64)?;
    let positions = positions(geometry, first, count, IO_BLOCKS_MAX)?;
    let part = |position: PartPosition| {
        let range = position.range;
        let whole = range.count as usize * BLOCK_SIZE;
        // Only the first part can begin within a block, only the last one can end within one.
        let skipped = core::mem::take(&mut skip);
        let len = data.len().min(whole - skipped);
        let bytes = data.split_to(len);
        let content = if len == whole {
            PartContent::Write(with_sums(checksum, range, bytes))
        } else {
            PartContent::Unaligned(UnalignedWrite::new(range, skipped, len, Some(bytes)))
        };
        (position, content)
    };
    Ok(positions.into_iter().map(part).collect())
}

/// Adds the block checksums, which are stored on disk. This is the only place that computes checksums of write data.
pub(crate) fn with_sums(checksum: Checksum, range: BlockRange, data: Bytes) -> BlockData {
    BlockData { range, sums: BlockChecksums::Full(checksum(&data)), data }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_write_lies_in_two_parts_of_a_zeroing() {
        let geometry = Geometry::new(1 << 30, 1 << 30).unwrap();
        let parts = positions(geometry, ZERO_PART_BYTES / BLOCK - 1, 3, IO_BLOCKS_MAX).unwrap();
        let parts: Vec<_> = parts.iter().map(|at| (at.skipped_blocks, at.range.count)).collect();
        assert_eq!(parts, [(0, 1), (1, 2)]);
    }
}
