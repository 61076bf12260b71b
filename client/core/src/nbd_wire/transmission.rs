//! Requests and replies after the handshake.

use super::context::ALLOCATION_ID;
use super::{HandshakeResult, NbdErrno, NbdError, PAYLOAD_BYTES_MAX};
use crate::narrow::narrow;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_MAGIC: u32 = 0x6744_6698;
const STRUCTURED_MAGIC: u32 = 0x668e_33ef;
const REQUEST_BYTES: usize = 28;
/// Bytes allocated for a payload before any of it has arrived.
const PAYLOAD_PREALLOC_BYTES: usize = 1 << 20;

/// FUA. Writes are on stable media before they are acknowledged, so it changes nothing. Allowed with any command.
const FLAG_FUA: u16 = 1;
/// NO_HOLE: allocate space for the zeroes, so that later overwrites need none.
const FLAG_NO_HOLE: u16 = 1 << 1;
const FLAG_DF: u16 = 1 << 2;
const FLAG_REQ_ONE: u16 = 1 << 3;
/// FAST_ZERO: zero only if that is faster than writing zeroes, which it is without NO_HOLE.
const FLAG_FAST_ZERO: u16 = 1 << 4;

const COMMAND_READ: u16 = 0;
const COMMAND_WRITE: u16 = 1;
const COMMAND_DISCONNECT: u16 = 2;
const COMMAND_FLUSH: u16 = 3;
const COMMAND_TRIM: u16 = 4;
const COMMAND_CACHE: u16 = 5;
const COMMAND_WRITE_ZEROES: u16 = 6;
const COMMAND_BLOCK_STATUS: u16 = 7;

const CHUNK_DONE: u16 = 1;
const CHUNK_DATA: u16 = 1;
const CHUNK_HOLE: u16 = 2;
const CHUNK_BLOCK_STATUS: u16 = 5;
const CHUNK_ERROR: u16 = (1 << 15) + 1;

/// Flags of `base:allocation` for a hole: nothing is stored, and it reads as zero.
const STATE_HOLE_AND_ZERO: u32 = 3;

/// Bytes of a simple reply.
pub const SIMPLE_REPLY_BYTES: usize = 16;
/// Bytes of the header of every chunk.
const CHUNK_HEAD_BYTES: usize = 20;
/// Bytes of a structured data chunk before its data.
pub const DATA_HEAD_BYTES: usize = 28;
/// Bytes of a structured hole chunk.
pub const HOLE_BYTES: usize = 32;

/// A valid request: it lies within the export, and its length is not zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NbdRequest {
    /// The client's id for the request, for the reply.
    pub cookie: u64,
    /// The requested operation.
    pub command: NbdCommand,
}

/// What a client requests. Offsets and lengths are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NbdCommand {
    /// Read.
    Read {
        /// First byte.
        offset: u64,
        /// Bytes.
        len: u32,
        /// Answer in one data chunk, holes filled with zeroes.
        one_piece: bool,
    },
    /// Write.
    Write {
        /// First byte.
        offset: u64,
        /// The bytes.
        data: Bytes,
    },
    /// Discard, or write zeroes: the range reads as zero afterwards.
    Zero {
        /// First byte.
        offset: u64,
        /// Bytes.
        len: u32,
    },
    /// Write allocated zeroes.
    Provision {
        /// First byte.
        offset: u64,
        /// Bytes.
        len: u32,
    },
    /// Read ahead, without sending content: damage is found and repaired before the data is needed.
    Cache {
        /// First byte.
        offset: u64,
        /// Bytes.
        len: u32,
    },
    /// Report where there is data from `offset` on; the reply may cover less than the range.
    Status {
        /// First byte.
        offset: u64,
        /// Bytes that the client is interested in.
        len: u32,
        /// Answer with one extent, within the range.
        one: bool,
    },
    /// Flush: answered when all writes acknowledged before are on stable media.
    Flush,
    /// The client is disconnecting; no reply.
    Disconnect,
}

/// A request, or the reason for rejecting it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParsedRequest {
    /// A request to execute.
    Request(NbdRequest),
    /// To be answered with this error, by [`error_reply`].
    Refuse {
        /// The client's id for the request.
        cookie: u64,
        /// The error.
        errno: NbdErrno,
        /// Requests of this kind are answered with content, so with structured replies the error is structured,
        /// too.
        chunked: bool,
    },
}

/// Removes the next request from the front of `input`, if it has arrived completely.
///
/// # Errors
/// The connection must be closed.
pub fn next_request(
    input: &mut BytesMut,
    agreed: &HandshakeResult,
) -> Result<Option<ParsedRequest>, NbdError> {
    let mut head: &[u8] = input;
    if head.len() < REQUEST_BYTES {
        return Ok(None);
    }
    if head.get_u32() != REQUEST_MAGIC {
        return Err(NbdError::Magic("request"));
    }
    let (flags, command) = (head.get_u16(), head.get_u16());
    let (cookie, offset, len) = (head.get_u64(), head.get_u64(), head.get_u32());
    let mut payload = Bytes::new();
    if command == COMMAND_WRITE {
        if len > PAYLOAD_BYTES_MAX {
            return Err(NbdError::PayloadTooLarge(len));
        }
        let whole = REQUEST_BYTES + usize::try_from(len).unwrap_or(usize::MAX);
        if input.len() < whole {
            // One allocation instead of several that double. For an unusually large payload, the buffer grows only
            // by as much as the client has already sent.
            let at_once = input.len().max(PAYLOAD_PREALLOC_BYTES);
            input.reserve((whole - input.len()).min(at_once));
            return Ok(None);
        }
        input.advance(REQUEST_BYTES);
        payload = input.split_to(whole - REQUEST_BYTES).freeze();
    } else {
        input.advance(REQUEST_BYTES);
    }
    let chunked = matches!(command, COMMAND_READ | COMMAND_BLOCK_STATUS);
    let is_trim = command == COMMAND_TRIM;
    let (command, flags_known) = match command {
        COMMAND_READ => {
            let one_piece = flags & FLAG_DF != 0;
            let known = if agreed.structured { FLAG_DF } else { 0 };
            (NbdCommand::Read { offset, len, one_piece }, known)
        }
        COMMAND_WRITE => (NbdCommand::Write { offset, data: payload }, 0),
        COMMAND_TRIM => (NbdCommand::Zero { offset, len }, 0),
        COMMAND_WRITE_ZEROES if flags & FLAG_NO_HOLE != 0 => {
            (NbdCommand::Provision { offset, len }, FLAG_NO_HOLE | FLAG_FAST_ZERO)
        }
        COMMAND_WRITE_ZEROES => (NbdCommand::Zero { offset, len }, FLAG_FAST_ZERO),
        COMMAND_CACHE => (NbdCommand::Cache { offset, len }, 0),
        COMMAND_BLOCK_STATUS => {
            let one = flags & FLAG_REQ_ONE != 0;
            (NbdCommand::Status { offset, len, one }, FLAG_REQ_ONE)
        }
        COMMAND_FLUSH => (NbdCommand::Flush, 0),
        COMMAND_DISCONNECT => (NbdCommand::Disconnect, 0),
        _ => return Ok(Some(ParsedRequest::Refuse { cookie, errno: NbdErrno::Invalid, chunked })),
    };
    let unknown = flags & !(flags_known | FLAG_FUA);
    let is_slow = matches!(command, NbdCommand::Provision { .. });
    Ok(Some(match refusal(&command, unknown, offset, len, agreed) {
        // Beyond the end, only requests that store data fail with "no space".
        Some(NbdErrno::NoSpace) if is_trim => {
            ParsedRequest::Refuse { cookie, errno: NbdErrno::Invalid, chunked }
        }
        Some(errno) => ParsedRequest::Refuse { cookie, errno, chunked },
        None if is_slow && flags & FLAG_FAST_ZERO != 0 => {
            ParsedRequest::Refuse { cookie, errno: NbdErrno::NotSupported, chunked }
        }
        None => ParsedRequest::Request(NbdRequest { cookie, command }),
    }))
}

fn refusal(
    command: &NbdCommand,
    unknown_flags: u16,
    offset: u64,
    len: u32,
    agreed: &HandshakeResult,
) -> Option<NbdErrno> {
    let (writes, sized) = match command {
        NbdCommand::Flush | NbdCommand::Disconnect => return None,
        NbdCommand::Read { .. } | NbdCommand::Cache { .. } => (false, true),
        NbdCommand::Status { .. } if !agreed.allocation => return Some(NbdErrno::Invalid),
        NbdCommand::Status { .. } => (false, false),
        NbdCommand::Write { .. } | NbdCommand::Zero { .. } | NbdCommand::Provision { .. } => {
            (true, false)
        }
    };
    if writes && agreed.export.read_only {
        return Some(NbdErrno::Perm);
    }
    // Reject unknown flags: the client would rely on their semantics.
    if len == 0 || unknown_flags != 0 {
        return Some(NbdErrno::Invalid);
    }
    if sized && len > PAYLOAD_BYTES_MAX {
        return Some(NbdErrno::Overflow);
    }
    let end = offset.checked_add(u64::from(len));
    match (end.is_some_and(|end| end <= agreed.export.size_bytes), writes) {
        (true, _) => None,
        (false, true) => Some(NbdErrno::NoSpace),
        (false, false) => Some(NbdErrno::Invalid),
    }
}

/// A reply without data; `errno` 0 is success.
#[must_use]
pub fn simple_reply(cookie: u64, errno: u32) -> [u8; SIMPLE_REPLY_BYTES] {
    let mut bytes = [0; SIMPLE_REPLY_BYTES];
    let mut out: &mut [u8] = &mut bytes;
    out.put_u32(SIMPLE_MAGIC);
    out.put_u32(errno);
    out.put_u64(cookie);
    bytes
}

/// The reply to a rejected request.
pub fn error_reply(out: &mut impl BufMut, cookie: u64, errno: NbdErrno, structured: bool) {
    if structured {
        out.put_slice(&error_chunk(cookie, errno));
    } else {
        out.put_slice(&simple_reply(cookie, errno as u32));
    }
}

/// Header of a reply with `len` bytes of data read at `offset`.
#[must_use]
pub fn data_head(cookie: u64, offset: u64, len: u32, last: bool) -> [u8; DATA_HEAD_BYTES] {
    let mut bytes = [0; DATA_HEAD_BYTES];
    let mut out: &mut [u8] = &mut bytes;
    chunk_head(&mut out, last, CHUNK_DATA, cookie, len + 8);
    out.put_u64(offset);
    bytes
}

/// A range that reads as zero.
#[must_use]
pub fn hole_chunk(cookie: u64, offset: u64, len: u32, last: bool) -> [u8; HOLE_BYTES] {
    let mut bytes = [0; HOLE_BYTES];
    let mut out: &mut [u8] = &mut bytes;
    chunk_head(&mut out, last, CHUNK_HOLE, cookie, 12);
    out.put_u64(offset);
    out.put_u32(len);
    bytes
}

/// A run of bytes that has data, or has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusExtent {
    /// Bytes.
    pub len: u32,
    /// Nothing is stored there.
    pub hole: bool,
}

/// Reply to BLOCK_STATUS: where there is data, from the requested offset on. Needs at least one extent.
pub fn status_chunk(out: &mut impl BufMut, cookie: u64, extents: &[StatusExtent]) {
    let bytes: u32 = narrow(4 + 8 * extents.len());
    let mut head = [0; CHUNK_HEAD_BYTES];
    chunk_head(&mut &mut head[..], true, CHUNK_BLOCK_STATUS, cookie, bytes);
    out.put_slice(&head);
    out.put_u32(ALLOCATION_ID);
    for extent in extents {
        out.put_u32(extent.len);
        out.put_u32(if extent.hole { STATE_HOLE_AND_ZERO } else { 0 });
    }
}

/// Error reply to a request that is answered by chunks.
#[must_use]
pub fn error_chunk(cookie: u64, errno: NbdErrno) -> [u8; 26] {
    let mut bytes = [0; 26];
    let mut out: &mut [u8] = &mut bytes;
    chunk_head(&mut out, true, CHUNK_ERROR, cookie, 6);
    out.put_u32(errno as u32);
    out.put_u16(0);
    bytes
}

fn chunk_head(out: &mut &mut [u8], last: bool, kind: u16, cookie: u64, len: u32) {
    out.put_u32(STRUCTURED_MAGIC);
    out.put_u16(if last { CHUNK_DONE } else { 0 });
    out.put_u16(kind);
    out.put_u64(cookie);
    out.put_u32(len);
}
