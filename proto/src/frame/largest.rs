//! Tests that the largest message of each kind fits into a frame. One that does not could never be sent.

use super::{Frame, FrameQueue, next_frame, push_message};
use ashlar_types::limit::{BLOCK_STATUS_BLOCKS_MAX, IO_BLOCKS_MAX, UNCOMMITTED_RANGES_MAX};
use ashlar_types::message::data::{DataMessage, History, Uncommitted};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkId, ChunkIndex, Epoch, Lsn, RequestId,
    StartNumber, Term, VolumeId,
};
use bytes::{Bytes, BytesMut};
use std::io::IoSlice;

/// Sends a message through a queue and back.
fn arrives(message: &DataMessage) {
    let mut queue = FrameQueue::default();
    push_message(message, &mut queue);
    let mut bytes = BytesMut::new();
    while !queue.is_empty() {
        let before = bytes.len();
        let mut slices = [IoSlice::new(&[]); 16];
        let used = queue.io_slices(&mut slices);
        slices[..used].iter().for_each(|slice| bytes.extend_from_slice(slice));
        queue.advance(bytes.len() - before);
    }
    let got = next_frame(&mut bytes).unwrap();
    assert!(matches!(got, Some(Frame::Message(got)) if got == *message));
}

#[test]
fn the_largest_messages_are_frames() {
    let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
    let chunk = ChunkId { volume, index: ChunkIndex(0) };
    let term = Term { elected: Epoch(2), start: StartNumber(1) };
    let (epoch, lsn) = (Epoch(2), Lsn { term, counter: u64::MAX });
    let many = u32::try_from(UNCOMMITTED_RANGES_MAX).unwrap();
    let ranges = || (0..many).map(|nth| BlockRange::new(nth * 2, 1));
    // A trim is written around each of them.
    let overwrite: Vec<BlockRange> = ranges().chain(ranges()).collect();
    arrives(&DataMessage::OpenTerm { chunk, epoch, term, base: lsn, overwrite });
    let uncommitted = ranges().map(|range| Uncommitted { lsn, range }).collect();
    let history = History { last: lsn, committed: lsn, uncommitted };
    arrives(&DataMessage::Collected { chunk, epoch, term, history });
    let whole = BlockData::holes(BlockRange::new(0, 1 << 24));
    arrives(&DataMessage::Mirror { chunk, epoch, lsn, committed: lsn, data: whole });
    let written = (0..BLOCK_STATUS_BLOCKS_MAX / 2).map(|nth| BlockRange::new(nth * 2, 1)).collect();
    let range = BlockRange::new(0, BLOCK_STATUS_BLOCKS_MAX);
    arrives(&DataMessage::BlockStatusReply { id: RequestId(1), range, written });
    let block = vec![7; BLOCK_SIZE];
    let data = Bytes::from(block.repeat(IO_BLOCKS_MAX as usize));
    let sums = BlockChecksums::Full(vec![crc32c::crc32c(&block); IO_BLOCKS_MAX as usize].into());
    let data = BlockData { range: BlockRange::new(0, IO_BLOCKS_MAX), sums, data };
    arrives(&DataMessage::Mirror { chunk, epoch, lsn, committed: lsn, data });
}
