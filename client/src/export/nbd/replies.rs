//! Replies that wait for a client's socket.

use super::Socket;
use ashlar_proto::frame::FrameQueue;
use bytes::Bytes;
use std::io;

/// Shorter data is copied after its header, because a reference would keep a whole receive buffer in memory.
const COPY_BELOW: usize = 16 << 10;
/// Buffer space that is kept for such copies: 64 reads of 4 KiB.
const COPIES_KEPT_BYTES: usize = 256 << 10;

/// Replies queued for the socket.
#[derive(Debug)]
pub(super) struct Replies {
    pub(super) queue: FrameQueue,
}

impl Replies {
    pub(super) fn new() -> Self {
        Self { queue: FrameQueue::keeping_more(COPIES_KEPT_BYTES) }
    }

    pub(super) fn head(&mut self, bytes: &[u8]) {
        self.queue.push_head(|heads| heads.extend_from_slice(bytes));
    }

    pub(super) fn data(&mut self, data: Bytes) {
        if data.len() < COPY_BELOW { self.head(&data) } else { self.queue.push_blocks(data) }
    }

    /// Writes what the socket takes. Returns whether everything is written.
    pub(super) fn write(&mut self, stream: &Socket) -> io::Result<bool> {
        self.queue.write(|slices| stream.try_write_vectored(slices))
    }
}
