//! The server side of the NBD protocol: parses requests and encodes replies. Pure.
//!
//! Fixed newstyle handshake and transmission as specified by the NetworkBlockDevice project
//! (`doc/proto.md`): [`Handshake`] first, then [`next_request`] and the reply encoders.
//! Supported: GO, INFO, LIST, EXPORT_NAME, ABORT, structured replies with holes, the metadata context
//! `base:allocation` with BLOCK_STATUS, FLUSH, FUA, TRIM, WRITE_ZEROES (fast without NO_HOLE), CACHE, DF.
//! Refused with the error for it: TLS, extended headers, other metadata contexts.
//!
//! Bounds: every length that a client sends is checked before anything is allocated for it. An option has at most
//! [`OPTION_BYTES_MAX`], a payload [`PAYLOAD_BYTES_MAX`]. Violations of the bounds or of the protocol end the
//! connection with an [`NbdError`].

mod context;
mod handshake;
mod starttls;
#[cfg(test)]
#[allow(clippy::cast_possible_truncation, reason = "test data is small")]
mod tests;
mod transmission;

use alloc::string::String;
use thiserror::Error;

pub use handshake::{Handshake, HandshakeResult, HandshakeStep, NegotiatedOptions};
#[doc(hidden)]
pub use starttls::{deny_options, starts_tls};
pub use transmission::{
    DATA_HEAD_BYTES, HOLE_BYTES, NbdCommand, NbdRequest, ParsedRequest, SIMPLE_REPLY_BYTES,
    StatusExtent, data_head, error_chunk, error_reply, hole_chunk, next_request, simple_reply,
    status_chunk,
};

/// Largest option that a client may send: four times the longest export name.
pub const OPTION_BYTES_MAX: u32 = 16 << 10;
/// Largest payload of a request, and the largest read: what every NBD client may expect.
pub const PAYLOAD_BYTES_MAX: u32 = 32 << 20;
/// Longest name of an export.
pub const NAME_BYTES_MAX: usize = 4_096;

/// An export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// Its name. Clients may also use the empty name if there is no other export, except the same one for readers.
    pub name: String,
    /// Another name for it: the volume's id.
    pub id: String,
    /// Bytes.
    pub size_bytes: u64,
    /// Writes are refused.
    pub read_only: bool,
}

/// Suffix of the export names for read-only clients. Volume names have no slash.
const FOR_READERS: &str = "/ro";

impl Export {
    /// The export for read-only clients: NBD has no flag with which a client can request read-only access.
    #[must_use]
    pub fn for_readers(&self) -> Self {
        let named = |name: &str| [name, FOR_READERS].concat();
        Self { name: named(&self.name), id: named(&self.id), read_only: true, ..*self }
    }

    fn is_for_readers(&self) -> bool {
        self.name.ends_with(FOR_READERS)
    }

    /// Transmission flags: what the export supports, for a client with or without structured replies.
    #[must_use]
    pub const fn flags(&self, structured: bool) -> u16 {
        const HAS_FLAGS: u16 = 1;
        const READ_ONLY: u16 = 1 << 1;
        const SEND_FLUSH: u16 = 1 << 2;
        const SEND_FUA: u16 = 1 << 3;
        const SEND_TRIM: u16 = 1 << 5;
        const SEND_WRITE_ZEROES: u16 = 1 << 6;
        const SEND_DF: u16 = 1 << 7;
        // Writes are on stable media before they are acknowledged, so a flush on one connection covers the
        // acknowledged writes of all connections.
        const CAN_MULTI_CONN: u16 = 1 << 8;
        const SEND_CACHE: u16 = 1 << 10;
        const SEND_FAST_ZERO: u16 = 1 << 11;
        let flags = HAS_FLAGS | SEND_FLUSH | CAN_MULTI_CONN | SEND_CACHE;
        let flags = if structured { flags | SEND_DF } else { flags };
        if self.read_only {
            flags | READ_ONLY
        } else {
            flags | SEND_FUA | SEND_TRIM | SEND_WRITE_ZEROES | SEND_FAST_ZERO
        }
    }
}

/// Error numbers of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum NbdErrno {
    /// Not permitted: a write to a read-only export.
    Perm = 1,
    /// Input or output failed.
    Io = 5,
    /// The request is malformed.
    Invalid = 22,
    /// A write beyond the end.
    NoSpace = 28,
    /// Larger than the limit.
    Overflow = 75,
    /// Allocated zeroes cannot be written fast.
    NotSupported = 95,
}

/// Why a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NbdError {
    /// The client has set unknown flags in its handshake.
    #[error("invalid client flags {0:#x} in the newstyle handshake")]
    ClientFlags(u32),
    /// A client without the fixed-newstyle flag, which accepts no option replies, sent an option other than
    /// EXPORT_NAME.
    #[error("NBD option {0} requires fixed newstyle negotiation")]
    NoReplies(u32),
    /// An option or request does not start with its magic number.
    #[error("malformed NBD {0}: wrong magic number")]
    Magic(&'static str),
    /// An option is larger than the limit.
    #[error("NBD option of {0} bytes, above the limit of {OPTION_BYTES_MAX}")]
    OptionTooLarge(u32),
    /// A write's payload is larger than the limit that was announced.
    #[error("NBD payload of {0} bytes, above the limit of {PAYLOAD_BYTES_MAX}")]
    PayloadTooLarge(u32),
    /// EXPORT_NAME, which cannot be answered with an error, named an unknown export.
    #[error("unknown export")]
    UnknownExport,
}
