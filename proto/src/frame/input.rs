//! Receive buffering for frames.
//!
//! Small frames share a buffer, so that one read gets many. The blocks of a large frame are read into a separate
//! buffer, which the caller provides. If that is aligned, they are written to disk from there, without a copy.

use super::{AnyFrame, Frame, FrameError, FrameHeader, message};
use bytes::{Buf, Bytes, BytesMut};
use std::io::{self, IoSliceMut};

/// Block data of at least this size gets its own buffer, at the cost of one read per frame.
pub const LARGE_BYTES: usize = 64 << 10;

/// Read-ahead limit after a large frame, since the next is probably large too: enough for its header, and its body with
/// the checksums of 256 blocks.
const AHEAD_BYTES: usize = 2 << 10;

/// Buffers received bytes and splits them into frames. `B` is the buffer type for large frames.
#[derive(Debug)]
pub struct FrameInput<B> {
    shared: BytesMut,
    /// Size of the shared buffer.
    read_bytes: usize,
    /// Returns a buffer of this length. Its content does not matter.
    allocate: fn(usize) -> B,
    /// The large frame whose blocks are arriving. It comes before what is in the shared buffer.
    large: Option<Large<B>>,
    /// Whether the last frame that has begun is large.
    was_large: bool,
}

#[derive(Debug)]
struct Large<B> {
    kind: u8,
    body: BytesMut,
    blocks: B,
    /// Bytes of the blocks that have arrived.
    arrived: usize,
}

impl<B: AsRef<[u8]> + AsMut<[u8]> + Send + 'static> FrameInput<B> {
    /// Begins with bytes that have `arrived`. One read takes up to `read_bytes` of small frames.
    pub fn new(arrived: BytesMut, read_bytes: usize, allocate: fn(usize) -> B) -> Self {
        Self { shared: arrived, read_bytes, allocate, large: None, was_large: false }
    }

    /// Takes the next complete frame. Call it again until it returns `None`, then [`Self::read`].
    ///
    /// # Errors
    /// If the bytes are not a valid frame; the connection cannot be used any more.
    ///
    /// # Panics
    /// If `allocate` returns a buffer of another length.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        self.next_with(message::decode)
    }

    /// Like [`Self::next_frame`], which rejects the later kinds of frames.
    ///
    /// # Errors
    /// As [`Self::next_frame`].
    #[doc(hidden)]
    pub fn next_any_frame(&mut self) -> Result<Option<AnyFrame>, FrameError> {
        self.next_with(message::decode_any)
    }

    fn next_with<T>(
        &mut self,
        decode: impl Fn(u8, &[u8], Bytes) -> Result<T, FrameError>,
    ) -> Result<Option<T>, FrameError> {
        if let Some(large) =
            self.large.take_if(|large| large.arrived == large.blocks.as_ref().len())
        {
            return decode(large.kind, &large.body, Bytes::from_owner(large.blocks)).map(Some);
        }
        if self.large.is_some() {
            return Ok(None);
        }
        let Some(header) = FrameHeader::at(&self.shared)? else { return Ok(None) };
        self.was_large = header.data_bytes >= LARGE_BYTES;
        let Some(arrived) = self.shared.len().checked_sub(header.head_bytes()) else {
            return Ok(None);
        };
        if arrived >= header.data_bytes {
            let body = header.take_body(&mut self.shared)?;
            let blocks = self.shared.split_to(header.data_bytes).freeze();
            return decode(header.kind, &body, blocks).map(Some);
        }
        if self.was_large {
            let body = header.take_body(&mut self.shared)?;
            let mut blocks = (self.allocate)(header.data_bytes);
            assert_eq!(
                blocks.as_ref().len(),
                header.data_bytes,
                "the allocated buffer has the wrong length"
            );
            self.shared.copy_to_slice(blocks.as_mut().split_at_mut(arrived).0);
            self.large = Some(Large { kind: header.kind, body, blocks, arrived });
        }
        Ok(None)
    }

    /// Reads once from the connection and returns the read's result. Uses either `append`, into a buffer's free space,
    /// or `fill`, a vectored read.
    ///
    /// # Errors
    /// The read's error.
    pub fn read(
        &mut self,
        append: impl FnOnce(&mut BytesMut) -> io::Result<usize>,
        fill: impl FnOnce(&mut [IoSliceMut<'_>]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.shared.is_empty() {
            // If no frame uses the buffer any more, begin again at its start, which is in the CPU's cache.
            let _is_reclaimed = self.shared.try_reclaim(self.read_bytes);
        }
        let least = if self.was_large { AHEAD_BYTES } else { self.read_bytes / 4 };
        if self.shared.capacity() - self.shared.len() < least {
            self.shared.reserve(self.read_bytes);
        }
        if !self.was_large {
            return append(&mut self.shared);
        }
        let rest =
            self.large.as_mut().and_then(|large| large.blocks.as_mut().get_mut(large.arrived..));
        let (rest, mut ahead) = (rest.unwrap_or_default(), [0; AHEAD_BYTES]);
        let missing = rest.len();
        let count = fill(&mut [IoSliceMut::new(rest), IoSliceMut::new(&mut ahead)])?;
        if let Some(large) = &mut self.large {
            large.arrived += count.min(missing);
        }
        self.shared.extend_from_slice(ahead.split_at(count.saturating_sub(missing)).0);
        Ok(count)
    }
}
