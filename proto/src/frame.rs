//! Frames of the two data networks: one header, one body, the blocks.
//!
//! ```text
//! byte 0   magic      u32  0x4D_4C_48_41 ("AHLM")
//!      4   kind       u8   which message (table in `frame/message.rs`)
//!      5   reserved   3    zero
//!      8   body_len   u32  at most BODY_BYTES_MAX
//!     12   data_len   u32  at most IO_BYTES_MAX, a multiple of BLOCK_SIZE
//!     16   body_crc   u32  CRC32C of the body
//!     20   header_crc u32  CRC32C of bytes 0..20
//!     24   body            fields of the message; for content also one CRC32C per block
//!          data            the blocks, verified against those CRCs on arrival
//! ```
//! The header has its own checksum so that no length is used before it is verified. The blocks'
//! checksums were computed by the client and are kept on disk, so data is verified once per hop and
//! never checksummed again.
//!
//! Encodes and decodes only: no sockets, and no rules about which side may send which message.

mod input;
mod message;
mod queue;

use crate::checksum;
use ashlar_types::blocks::{BLOCK_SIZE, BlockChecksums, BlockData, BlockDataError};
use ashlar_types::codec::{CodecError, Reader, Wire};
use ashlar_types::limit::IO_BYTES_MAX;
use ashlar_types::message::cut::{CutBody, CutMessage};
use ashlar_types::message::data::{DataMessage, Hello, HelloReply};
use ashlar_types::message::load::LoadReport;
use ashlar_types::message::marks::MarkReport;
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::message::sealed::SealedRelay;
use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

pub use input::{FrameInput, LARGE_BYTES};
pub use queue::FrameQueue;

/// Size of the header in bytes.
pub const HEADER_BYTES: usize = 24;
/// Largest body in bytes: the opening of a term with all its ranges, or a long history, fits.
pub const BODY_BYTES_MAX: usize = 256 << 10;
const MAGIC: u32 = 0x4D4C_4841;

/// A unit of a data connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// First frame from the side that dialled.
    Hello(Hello),
    /// First frame from the side that accepted the connection.
    HelloReply(HelloReply),
    /// All later frames.
    Message(DataMessage),
}

/// A [`Frame`], whose variants are fixed by a release, or one of the later kinds.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyFrame {
    Frame(Frame),
    Load(LoadReport),
    Marks(MarkReport),
    Cut(Box<CutMessage>),
    Sealed(SealedRelay),
    Compressed(Vec<u8>),
    Extended(Box<PeerMessage>),
}

/// Why received bytes are not a valid frame. The connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The magic number is wrong.
    #[error("not an Ashlar frame")]
    Magic,
    /// The header's checksum is wrong.
    #[error("checksum mismatch in the frame header")]
    HeaderChecksum,
    /// A length above the limit.
    #[error("the frame is too large: body {body_len}, data {data_len} bytes")]
    TooLarge {
        /// Length of the body in the header.
        body_len: u32,
        /// Length of the data in the header.
        data_len: u32,
    },
    /// The body's checksum is wrong.
    #[error("checksum mismatch in the frame body")]
    BodyChecksum,
    /// A block's checksum is wrong.
    #[error("checksum mismatch in block {block} of the frame")]
    DataChecksum {
        /// Number of the block within the chunk.
        block: u32,
    },
    /// An unknown kind of message.
    #[error("unknown message kind {0}")]
    Kind(u8),
    /// The body cannot be decoded as its kind of message.
    #[error("malformed frame body: {0}")]
    Body(#[from] CodecError),
    /// The relayed message is malformed, or of a kind that is never relayed.
    #[error("malformed relayed message")]
    Relayed,
    /// The content does not match its range.
    #[error("malformed frame content: {0}")]
    Content(#[from] BlockDataError),
}

/// Takes the next complete frame from the front of `input`. Call it again until it returns `None`,
/// then read more from the socket. A caller that reads only after `None` keeps `input` within the
/// size of one largest frame.
///
/// # Errors
/// If the bytes are not a valid frame; the connection cannot be used any more.
pub fn next_frame(input: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(header) = FrameHeader::at(input)? else { return Ok(None) };
    let total = header.head_bytes() + header.data_bytes;
    if input.len() < total {
        // One allocation for the whole frame instead of doubling with each read.
        input.reserve(total - input.len());
        return Ok(None);
    }
    let body = header.take_body(input)?;
    message::decode(header.kind, &body, input.split_to(header.data_bytes).freeze()).map(Some)
}

/// The verified header of a frame.
#[derive(Clone, Copy, Debug)]
struct FrameHeader {
    kind: u8,
    body_bytes: usize,
    data_bytes: usize,
    body_crc: u32,
}

impl FrameHeader {
    /// The header at the front of `input`, if it has arrived.
    fn at(input: &[u8]) -> Result<Option<Self>, FrameError> {
        let Some(header) = input.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let mut fields = Reader::new(header);
        if u32::get(&mut fields)? != MAGIC {
            return Err(FrameError::Magic);
        }
        let kind = u8::get(&mut fields)?;
        fields.take(3)?;
        let (body_len, data_len) = (u32::get(&mut fields)?, u32::get(&mut fields)?);
        let body_crc = u32::get(&mut fields)?;
        let header_crc = u32::get(&mut fields)?;
        let (summed, _) = header.split_at(HEADER_BYTES - 4);
        if checksum::of_bytes(summed) != header_crc {
            return Err(FrameError::HeaderChecksum);
        }
        let (body_bytes, data_bytes) = (body_len as usize, data_len as usize);
        if body_bytes > BODY_BYTES_MAX || data_bytes > IO_BYTES_MAX || data_bytes % BLOCK_SIZE != 0
        {
            return Err(FrameError::TooLarge { body_len, data_len });
        }
        Ok(Some(Self { kind, body_bytes, data_bytes, body_crc }))
    }

    /// Bytes of the frame before its blocks.
    const fn head_bytes(&self) -> usize {
        HEADER_BYTES + self.body_bytes
    }

    /// Takes these bytes, which have arrived, from the front of `input`. Returns the body.
    fn take_body(&self, input: &mut BytesMut) -> Result<BytesMut, FrameError> {
        input.advance(HEADER_BYTES);
        let body = input.split_to(self.body_bytes);
        if checksum::of_bytes(&body) != self.body_crc {
            return Err(FrameError::BodyChecksum);
        }
        Ok(body)
    }
}

/// Checks the structure and checksums of received content.
pub(crate) fn verified(data: BlockData) -> Result<BlockData, FrameError> {
    data.check()?;
    let mut found = checksum::of_blocks(&data.data);
    let mut is_wrong = |sum: &u32| found.next() != Some(*sum);
    let wrong = match &data.sums {
        // A range of holes has nothing to verify. Iterating over it would let a frame of 41 bytes, with
        // any length that its sender claims, keep a thread busy for minutes, even before the hello.
        BlockChecksums::Holes => None,
        BlockChecksums::Full(sums) => sums.iter().position(is_wrong),
        BlockChecksums::Mixed(sums) => {
            sums.iter().position(|sum| sum.as_ref().is_some_and(&mut is_wrong))
        }
    };
    drop(found);
    if let Some(block) = wrong.and_then(|nth| data.range.blocks().nth(nth)) {
        return Err(FrameError::DataChecksum { block });
    }
    Ok(data)
}

/// Appends a frame to the send queue.
pub fn push_frame(frame: &Frame, out: &mut FrameQueue) {
    let (kind, data) = message::kind_and_data(frame);
    out.push(kind, data, |body| message::put_body(frame, body));
}

/// Appends a message to the send queue.
pub fn push_message(message: &DataMessage, out: &mut FrameQueue) {
    let (kind, data) = message::message_kind_and_data(message);
    out.push(kind, data, |body| message::put_message_body(message, body));
}

/// Appends a load report to the send queue. It is not a [`Frame`], whose variants are fixed by a release.
#[doc(hidden)]
pub fn push_load_report(report: &LoadReport, out: &mut FrameQueue) {
    out.push(message::LOAD_REPORT, None, |body| report.put(body));
}

/// Appends the marks of stores to the send queue.
#[doc(hidden)]
pub fn push_mark_report(report: &MarkReport, out: &mut FrameQueue) {
    out.push(message::MARK_REPORT, None, |body| report.put(body));
}

/// Appends a message with the fields that its released frame lacks to the send queue.
#[doc(hidden)]
pub fn push_extended(message: &PeerMessage, out: &mut FrameQueue) {
    out.push(message::EXTENDED, None, |body| message::put_extended(message, body));
}

/// Appends a sealed message to the send queue.
#[doc(hidden)]
pub fn push_sealed(sealed: &SealedRelay, out: &mut FrameQueue) {
    out.push(message::SEALED, None, |body| sealed.put(body));
}

/// Appends a compressed frame to the send queue. Its end goes as data, in whole blocks, and the rest as the body.
#[doc(hidden)]
pub fn push_compressed(packed: &Bytes, out: &mut FrameQueue) {
    let (head, blocks) = packed.split_at(packed.len() % BLOCK_SIZE);
    out.push(message::COMPRESSED, Some(&packed.slice_ref(blocks)), |body| {
        body.extend_from_slice(head)
    });
}

/// Appends a message of a snapshot's cut to the send queue.
#[doc(hidden)]
pub fn push_cut_message(message: &CutMessage, out: &mut FrameQueue) {
    let data = if let CutBody::Content { data } = &message.body { Some(&data.data) } else { None };
    out.push(message::CUT, data, |body| message.put(body));
}

fn header(kind: u8, body: &[u8], data_len: usize) -> [u8; HEADER_BYTES] {
    let length = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
    let fields =
        [MAGIC, u32::from(kind), length(body.len()), length(data_len), checksum::of_bytes(body)];
    let mut header = [0; HEADER_BYTES];
    let (summed, sum) = header.split_at_mut(HEADER_BYTES - 4);
    for (bytes, field) in summed.as_chunks_mut::<4>().0.iter_mut().zip(fields) {
        bytes.copy_from_slice(&field.to_le_bytes());
    }
    sum.copy_from_slice(&checksum::of_bytes(summed).to_le_bytes());
    header
}

/// Reads range and checksums from the body and combines them with the frame's data.
fn content(body: &mut Reader<'_>, data: Bytes) -> Result<BlockData, FrameError> {
    verified(BlockData { range: Wire::get(body)?, sums: Wire::get(body)?, data })
}

#[cfg(test)]
mod largest;
#[cfg(test)]
mod tests;
