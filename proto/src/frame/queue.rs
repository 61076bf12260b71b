//! Encoded frames waiting for a socket. Headers and bodies of all frames share a buffer; blocks
//! are not copied. The NBD export queues its replies in the same way.

use super::{HEADER_BYTES, header};
use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use std::io::{self, IoSlice};

/// Size of the buffer of headers and bodies that is kept for later frames.
const HEADS_KEPT_BYTES: usize = 32 << 10;
/// Slices per vectored write: headers and blocks of 64 writes.
const SLICES_MAX: usize = 128;
/// The same for a short queue, where clearing a long list would take longer than filling it.
const SLICES_FEW: usize = 8;

/// Frames encoded and not yet written, as a list of slices for one vectored write.
#[derive(Debug, Default)]
pub struct FrameQueue {
    heads: Vec<u8>,
    /// Bytes at the start of `heads` that have been written.
    written: usize,
    /// The blocks of each frame that has any, and the position in `heads` that they follow.
    blocks: VecDeque<(usize, Bytes)>,
    waiting_bytes: usize,
    /// Added to [`HEADS_KEPT_BYTES`].
    more_kept_bytes: usize,
}

impl FrameQueue {
    /// An empty queue that keeps a larger buffer, for callers that copy short content into it.
    #[must_use]
    pub fn keeping_more(bytes: usize) -> Self {
        Self { more_kept_bytes: bytes, ..Self::default() }
    }

    /// Queues what `put` appends to the shared buffer. It must leave the earlier bytes alone.
    pub fn push_head(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        let start = self.heads.len();
        put(&mut self.heads);
        self.waiting_bytes += self.heads.len() - start;
    }

    /// Queues bytes without copying them.
    pub fn push_blocks(&mut self, blocks: Bytes) {
        if !blocks.is_empty() {
            self.waiting_bytes += blocks.len();
            self.blocks.push_back((self.heads.len(), blocks));
        }
    }

    /// Encodes a frame at the end of the queue. `put_body` appends the bytes of its body.
    pub(super) fn push(
        &mut self,
        kind: u8,
        data: Option<&Bytes>,
        put_body: impl FnOnce(&mut Vec<u8>),
    ) {
        self.push_head(|heads| {
            let start = heads.len();
            heads.extend_from_slice(&[0; HEADER_BYTES]);
            put_body(heads);
            if let Some((head, body)) =
                heads.get_mut(start..).and_then(|frame| frame.split_at_mut_checked(HEADER_BYTES))
            {
                head.copy_from_slice(&header(kind, body, data.map_or(0, Bytes::len)));
            }
        });
        if let Some(data) = data {
            self.push_blocks(data.clone());
        }
    }

    /// Whether the queue is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.waiting_bytes == 0
    }

    /// Number of bytes in the queue.
    #[must_use]
    pub const fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Calls `write`, a vectored write, until it would block. Returns whether everything is written.
    ///
    /// # Errors
    /// Any other error of `write`.
    pub fn write(
        &mut self,
        mut write: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<bool> {
        while !self.is_empty() {
            let written = if 2 * self.blocks.len() < SLICES_FEW {
                self.write_once::<SLICES_FEW>(&mut write)
            } else {
                self.write_once::<SLICES_MAX>(&mut write)
            };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn write_once<const SLICES: usize>(
        &self,
        write: impl FnOnce(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); SLICES];
        let used = self.io_slices(&mut slices);
        write(slices.get(..used).unwrap_or_default())
    }

    /// Fills `slices` from the front of the queue for one vectored write, and returns how many were
    /// filled.
    pub fn io_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let (mut from, mut used) = (self.written, 0);
        let blocks = self.blocks.iter().map(|(at, blocks)| (*at, &blocks[..]));
        for (at, blocks) in blocks.chain([(self.heads.len(), &[][..])]) {
            let heads = self.heads.get(std::mem::replace(&mut from, at)..at).unwrap_or_default();
            for part in [heads, blocks].into_iter().filter(|part| !part.is_empty()) {
                let Some(slice) = slices.get_mut(used) else { return used };
                *slice = IoSlice::new(part);
                used += 1;
            }
        }
        used
    }

    /// Removes the first `count` bytes after they were written.
    pub fn advance(&mut self, mut count: usize) {
        if count >= self.waiting_bytes {
            return self.clear();
        }
        self.waiting_bytes -= count;
        while let Some((at, blocks)) = self.blocks.front_mut()
            && count > *at - self.written
        {
            count -= *at - std::mem::replace(&mut self.written, *at);
            if count < blocks.len() {
                blocks.advance(std::mem::take(&mut count));
            } else {
                count -= blocks.len();
                self.blocks.pop_front();
            }
        }
        self.written += count;
        // A queue that is never empty must not grow forever.
        if self.written > HEADS_KEPT_BYTES.max(self.heads.len() / 2) {
            self.heads.drain(..self.written);
            self.blocks.iter_mut().for_each(|(at, _)| *at -= self.written);
            self.written = 0;
        }
    }

    /// Empties the queue.
    pub fn clear(&mut self) {
        self.heads.clear();
        self.heads.shrink_to(HEADS_KEPT_BYTES + self.more_kept_bytes);
        self.blocks.clear();
        (self.written, self.waiting_bytes) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_is_never_empty_sends_every_byte_once_and_stays_small() {
        let (mut queue, mut expected, mut sent) = (FrameQueue::default(), Vec::new(), Vec::new());
        for nth in 0..5_000_usize {
            let (body, data) = (nth.to_le_bytes(), Bytes::from(vec![7; nth % 3 * 50]));
            queue.push(1, Some(&data), |out| out.extend(body));
            expected.extend([&header(1, &body, data.len())[..], &body, &data].concat());
            // The socket takes all but a remainder that varies.
            let mut room = queue.waiting_bytes().saturating_sub(1 + nth * 7 % 900);
            let write = |slices: &[IoSlice<'_>]| {
                let bytes: Vec<u8> =
                    slices.iter().flat_map(|slice| slice.to_vec()).take(room).collect();
                sent.extend(&bytes);
                room -= bytes.len();
                if bytes.is_empty() {
                    Err(io::ErrorKind::WouldBlock.into())
                } else {
                    Ok(bytes.len())
                }
            };
            assert!(!queue.write(write).unwrap());
            assert!(queue.heads.len() < 2 * HEADS_KEPT_BYTES);
        }
        assert!(queue.write(|slices| io::Write::write_vectored(&mut sent, slices)).unwrap());
        assert!(sent == expected);
    }
}
