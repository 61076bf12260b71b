//! Stages without I/O: checksums of blocks, and frames.

use std::hint::black_box;
use std::io::{IoSlice, Read};
use std::time::{Duration, Instant};

use ashlar_env::disk::RecycledBuf;
use ashlar_proto::checksum;
use ashlar_proto::frame::{FrameInput, FrameQueue, push_message};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{Epoch, Lsn};
use bytes::BytesMut;

use crate::{Cost, WriteLoad, chunk};

/// The size of a node's reads.
const READ_BYTES: usize = 128 << 10;

/// What the client does once for each write.
pub(crate) fn checksum(load: WriteLoad) -> Cost {
    let (content, began, mut writes) = (load.content(), Instant::now(), 0);
    while writes == 0 || began.elapsed() < load.time {
        for _ in 0..load.depth {
            black_box(checksum::of_blocks(black_box(&content.data)).collect::<Vec<_>>());
        }
        writes += load.depth;
    }
    let elapsed = began.elapsed();
    Cost { name: "checksum", writes, elapsed, cpu: elapsed }
}

/// One hop: encodes a write, then decodes it and verifies its blocks. The copy in between is not counted, because the
/// kernel does it.
pub(crate) fn framing(load: WriteLoad) -> anyhow::Result<Cost> {
    let (lsn, data) = (Lsn::ZERO, load.content());
    let mirror =
        DataMessage::Mirror { chunk: chunk(0), epoch: Epoch(1), lsn, committed: lsn, data };
    let mut queue = FrameQueue::default();
    let mut input = FrameInput::new(BytesMut::new(), READ_BYTES, RecycledBuf::new);
    let (began, mut cpu, mut writes) = (Instant::now(), Duration::ZERO, 0);
    while writes == 0 || began.elapsed() < load.time {
        let encoding = Instant::now();
        (0..load.depth).for_each(|_| push_message(&mirror, &mut queue));
        cpu += encoding.elapsed();
        while !queue.is_empty() {
            transfer(&mut queue, &mut input)?;
            let decoding = Instant::now();
            while black_box(input.next_frame()?).is_some() {
                writes += 1;
            }
            cpu += decoding.elapsed();
        }
    }
    Ok(Cost { name: "framing", writes, elapsed: cpu, cpu })
}

/// Moves some bytes from the front of the queue, as a connection would.
fn transfer(queue: &mut FrameQueue, input: &mut FrameInput<RecycledBuf>) -> anyhow::Result<()> {
    let mut front = [IoSlice::new(&[])];
    queue.io_slices(&mut front);
    let [front] = front;
    let append = |buffer: &mut BytesMut| {
        let count = front.len().min(buffer.capacity() - buffer.len());
        buffer.extend_from_slice(front.split_at(count).0);
        Ok(count)
    };
    let count = input.read(append, |places| (&*front).read_vectored(places))?;
    queue.advance(count);
    Ok(())
}
