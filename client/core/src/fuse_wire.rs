//! The server side of Linux's FUSE protocol, for a file system with one file: parses messages into commands and
//! encodes replies. Pure.
//!
//! [`negotiate`] answers the kernel's first message, [`answer`] every later one. This module decides what the file
//! supports: it stands for a disk, so writes do not change its size, punching a hole gives space back, and no other
//! file can be created. Follows the kernel's header `include/uapi/linux/fuse.h`, from version 7.31 on (Linux 5.4).
//!
//! No answer depends on an earlier message, so a server can take over from another one without its state. When the
//! kernel repeats a request, its id has an additional bit set; the answer has the same id, as always.
//!
//! Bounds: a message has at most [`MESSAGE_BYTES_MAX`]; every length in it is checked against the bytes received.

mod reply;
mod request;
#[cfg(test)]
#[allow(clippy::cast_possible_truncation, reason = "test data is small")]
mod tests;

use crate::narrow::narrow;
use bytes::Bytes;
use thiserror::Error;

pub use reply::{done, grown, read_head, refusal, resend, written};

/// Name of the file.
pub const FILE_NAME: &str = "volume";
/// Largest write that the kernel may send: as many blocks as a frame can carry.
pub const WRITE_BYTES_MAX: u32 = 1 << 20;
/// Largest message that the kernel may send: a write with its headers.
pub const MESSAGE_BYTES_MAX: usize = WRITE_BYTES_MAX as usize + 4096;
/// Maximum number of outstanding asynchronous kernel requests: a few can pass 256 writes that wait for space, and the
/// volume still has capacity for synchronous ones.
const BACKGROUND_MAX: u16 = 272;

const MAJOR: u32 = 7;
const MINOR_MIN: u32 = 31;

/// Inode numbers of the directory and of the file in it.
const ROOT: u64 = 1;
const FILE: u64 = 2;

/// The Linux error numbers used here.
mod errno {
    pub(super) const NOT_PERMITTED: i32 = 1;
    pub(super) const NOT_FOUND: i32 = 2;
    pub(super) const IS_A_FOLDER: i32 = 21;
    pub(super) const INVALID: i32 = 22;
    pub(super) const TOO_LARGE: i32 = 27;
    pub(super) const NO_SPACE: i32 = 28;
    pub(super) const READ_ONLY: i32 = 30;
    pub(super) const NOT_BUILT: i32 = 38;
    pub(super) const NOT_SUPPORTED: i32 = 95;
}

/// Attributes of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileAttributes {
    /// Bytes.
    pub size_bytes: u64,
    /// Writes are refused.
    pub read_only: bool,
    /// Owner.
    pub user: u32,
    /// Group.
    pub group: u32,
    /// All its timestamps, in seconds since 1970.
    pub made_seconds: u64,
}

/// A parsed kernel message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FuseMessage<'a> {
    /// Id of the request, for the answer.
    pub unique: u64,
    /// The action to take.
    pub answer: FuseAction<'a>,
}

/// The action to take for a message. Ranges lie within the file and are not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FuseAction<'a> {
    /// Send this.
    Now(Bytes),
    /// Read, then send [`read_head`] and the bytes.
    Read {
        /// First byte.
        offset: u64,
        /// Bytes.
        len: u32,
    },
    /// Write, then send [`written`].
    Write {
        /// First byte.
        offset: u64,
        /// The bytes.
        data: &'a [u8],
    },
    /// Zero the range and free its space, then send [`done`].
    Zero {
        /// First byte.
        offset: u64,
        /// Bytes.
        len: u64,
    },
    /// Wait for the writes before it, then send [`done`].
    Flush,
    /// No reply is expected.
    Nothing,
    /// Send this: it is the last message.
    Last(Bytes),
}

/// Why a connection to the kernel cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FuseError {
    /// Its length differs from the one in its header, or is too short for a message.
    #[error("truncated FUSE message")]
    NotWhole,
    /// The first message is not the one that negotiates the version.
    #[error("the first FUSE message is request {0}, not INIT")]
    NoVersion(u32),
    /// The kernel is too old.
    #[error("the kernel has FUSE {0}.{1}; {MAJOR}.{MINOR_MIN} (Linux 5.4) is needed")]
    Version(u32, u32),
}

/// Result of the negotiation with the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NegotiatedFeatures {
    /// The kernel can resend unanswered requests (Linux 6.9).
    pub resends: bool,
}

/// Answers the kernel's first message.
///
/// # Errors
/// It is another message, or the kernel's version is too old.
pub fn negotiate(message: &[u8]) -> Result<(Bytes, NegotiatedFeatures), FuseError> {
    const ASYNC_READ: u32 = 1;
    const BIG_WRITES: u32 = 1 << 5;
    const ASYNC_DIRECT_IO: u32 = 1 << 15;
    const MAX_PAGES: u32 = 1 << 22;
    const HAS_RESEND: u32 = 1 << (39 - 32);
    let (head, mut body) = request::split(message)?;
    if head.opcode != request::INIT {
        return Err(FuseError::NoVersion(head.opcode));
    }
    let mut next = || body.u32().ok_or(FuseError::NotWhole);
    let (major, minor, readahead, flags) = (next()?, next()?, next()?, next()?);
    if major != MAJOR || minor < MINOR_MIN {
        return Err(FuseError::Version(major, minor));
    }
    // Absent before Linux 5.17.
    let more_flags = next().unwrap_or(0);
    let wanted = ASYNC_READ | BIG_WRITES | ASYNC_DIRECT_IO | MAX_PAGES;
    let reply = reply::terms(head.unique, MINOR_MIN, readahead, flags & wanted);
    Ok((reply, NegotiatedFeatures { resends: more_flags & HAS_RESEND != 0 }))
}

/// Parses a message into a command.
///
/// # Errors
/// The message is malformed: the connection must be closed.
pub fn answer<'a>(message: &'a [u8], file: &FileAttributes) -> Result<FuseMessage<'a>, FuseError> {
    let (head, body) = request::split(message)?;
    let unique = head.unique;
    let decided = request::parse(head, body).ok_or(errno::INVALID);
    let answer = decided
        .and_then(|request| file.decide(unique, &request))
        .unwrap_or_else(|errno| FuseAction::Now(Bytes::copy_from_slice(&refusal(unique, errno))));
    Ok(FuseMessage { unique, answer })
}

impl FileAttributes {
    fn decide<'a>(
        &self,
        unique: u64,
        request: &request::FuseRequest<'a>,
    ) -> Result<FuseAction<'a>, i32> {
        use request::FuseRequest;
        let now = |bytes| Ok(FuseAction::Now(bytes));
        match *request {
            FuseRequest::Lookup { parent: ROOT, name } if name == FILE_NAME.as_bytes() => {
                now(reply::entry(unique, FILE, self))
            }
            FuseRequest::Lookup { .. } => Err(errno::NOT_FOUND),
            // Times and modes are not kept. That is not an error, because tools that prepare a device set them.
            FuseRequest::SetAttributes { node: FILE, size: Some(size) }
                if size != self.size_bytes =>
            {
                Err(errno::NOT_PERMITTED)
            }
            FuseRequest::Attributes { node } | FuseRequest::SetAttributes { node, .. } => {
                match node {
                    ROOT | FILE => now(reply::attributes(unique, node, self)),
                    _ => Err(errno::NOT_FOUND),
                }
            }
            FuseRequest::Open { node: FILE } => now(reply::opened(unique, true)),
            FuseRequest::Open { .. } => Err(errno::IS_A_FOLDER),
            FuseRequest::OpenFolder => now(reply::opened(unique, false)),
            FuseRequest::ReadFolder { offset, len } => now(reply::entries(unique, offset, len)),
            FuseRequest::Status => now(reply::status(unique, self)),
            FuseRequest::Read { offset, len } => match self.within(offset, u64::from(len)) {
                0 => now(Bytes::copy_from_slice(&read_head(unique, 0))),
                // No more than was asked for.
                within => {
                    Ok(FuseAction::Read { offset, len: u32::try_from(within).unwrap_or(len) })
                }
            },
            FuseRequest::Write { .. } | FuseRequest::Allocate { .. } if self.read_only => {
                Err(errno::READ_ONLY)
            }
            FuseRequest::Write { offset, data } => self.write(unique, offset, data),
            FuseRequest::Allocate { offset, len, mode } => self.allocate(unique, offset, len, mode),
            FuseRequest::Sync => Ok(FuseAction::Flush),
            // Acknowledged writes are durable: there is nothing to do on closing.
            FuseRequest::Close => now(Bytes::copy_from_slice(&done(unique))),
            FuseRequest::Forget => Ok(FuseAction::Nothing),
            FuseRequest::End => Ok(FuseAction::Last(Bytes::copy_from_slice(&done(unique)))),
            FuseRequest::Other => Err(errno::NOT_BUILT),
        }
    }

    fn write<'a>(&self, unique: u64, offset: u64, data: &'a [u8]) -> Result<FuseAction<'a>, i32> {
        if data.is_empty() {
            return Ok(FuseAction::Now(Bytes::copy_from_slice(&written(unique, 0))));
        }
        let len: usize = narrow(self.within(offset, data.len() as u64));
        match data.get(..len) {
            Some(data) if !data.is_empty() => Ok(FuseAction::Write { offset, data }),
            Some(_) | None => Err(errno::NO_SPACE),
        }
    }

    /// Punching a hole and zeroing a range both free space. The kernel blocks all other writes and trims of the file
    /// until the reply. Allocated zeroes would wait for space on a full disk, where only a trim frees any. Rejecting
    /// the request would be worse: `fallocate -z` would fail, and a loop device would stop forwarding write-zeroes.
    fn allocate<'a>(
        &self,
        unique: u64,
        offset: u64,
        len: u64,
        mode: u32,
    ) -> Result<FuseAction<'a>, i32> {
        const KEEP_SIZE: u32 = 1;
        const PUNCH_HOLE: u32 = 2;
        const ZERO_RANGE: u32 = 16;
        let within = self.within(offset, len);
        if mode & !(KEEP_SIZE | PUNCH_HOLE | ZERO_RANGE) != 0 {
            return Err(errno::NOT_SUPPORTED);
        }
        // Space is allocated by writing, and the file cannot grow: there is nothing to do.
        if mode & (PUNCH_HOLE | ZERO_RANGE) == 0 && within < len {
            return Err(errno::TOO_LARGE);
        }
        if mode & (PUNCH_HOLE | ZERO_RANGE) == 0 || within == 0 {
            return Ok(FuseAction::Now(Bytes::copy_from_slice(&done(unique))));
        }
        Ok(FuseAction::Zero { offset, len: within })
    }

    /// The part of a range that lies within the file.
    fn within(&self, offset: u64, len: u64) -> u64 {
        self.size_bytes.saturating_sub(offset).min(len)
    }
}
