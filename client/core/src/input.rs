//! Inputs and effects of the client's core.

use crate::content::Content;
use alloc::vec::Vec;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{
    BlockRange, ChunkConfig, Generation, Geometry, GeometryError, NodeId, SessionId, VolumeId,
};
use bytes::Bytes;
use core::time::Duration;
use thiserror::Error;

/// Most parts (pieces of requests, one frame each) in progress per volume. A part holds at most 1 MiB, typically
/// 4 KiB. This bounds the table of parts; the shell bounds the bytes.
pub const PARTS_MAX: usize = 4_096;
/// Most parts that one request may split into. Callers split larger requests.
pub const PARTS_PER_REQUEST_MAX: usize = 512;

const _: () = assert!(PARTS_PER_REQUEST_MAX < PARTS_MAX && PARTS_MAX < u16::MAX as usize);

/// A volume, and the attachment under which it is used.
#[derive(Clone, Debug)]
pub struct VolumeSettings {
    /// The volume.
    pub volume: VolumeId,
    /// Its size and the size of its chunks.
    pub geometry: Geometry,
    /// Generation of the attachment; [`Generation::READER`] for a reader beside it, which refuses
    /// writes and is fenced by no attachment.
    pub generation: Generation,
    /// Number of the first connection; later ones count up. It must be above every number that this attachment
    /// has used before (callers keep a durable counter).
    pub first_session: SessionId,
    /// Refuse writes here, whatever the attachment allows.
    pub read_only: bool,
    /// What happens when a request cannot be carried out for a long time.
    pub policy: WaitPolicy,
}

/// What happens when a request cannot be carried out for a long time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WaitPolicy {
    /// Wait until it can be carried out: the device never returns an error for a transient fault.
    #[default]
    Wait,
    /// Fail the request with [`OpError::TimedOut`] after this time.
    EioAfter(Duration),
}

/// Id of a request, chosen by the caller and never used twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// What a user of the volume asks for. Offsets and lengths are in bytes and need no alignment: what is not whole
/// blocks is read, modified and written in order with everything that overlaps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Io {
    /// Read.
    Read {
        /// First byte.
        offset: u64,
        /// Bytes, not zero.
        len: u32,
    },
    /// Say where there is data, to whole blocks: pieces as of a read, those with data without bytes.
    Survey {
        /// First byte.
        offset: u64,
        /// Bytes, not zero.
        len: u32,
    },
    /// Write; durable when complete.
    Write {
        /// First byte.
        offset: u64,
        /// The bytes, not empty.
        data: Bytes,
    },
    /// Make a range read as zero and give its space back: discard and write-zeroes alike.
    Zero {
        /// First byte.
        offset: u64,
        /// Bytes, not zero.
        len: u64,
    },
    /// Complete when every write submitted before is.
    Flush,
}

impl Io {
    /// Whether it changes what others read, or may.
    pub(crate) const fn writes(&self) -> bool {
        match self {
            Self::Read { .. } | Self::Survey { .. } | Self::Flush => false,
            Self::Write { .. } | Self::Zero { .. } => true,
        }
    }

    /// First byte and length of what it is about.
    pub(crate) fn range(&self) -> Option<(u64, u64)> {
        match self {
            Self::Read { offset, len } | Self::Survey { offset, len } => {
                Some((*offset, u64::from(*len)))
            }
            Self::Write { offset, data } => Some((*offset, data.len() as u64)),
            Self::Zero { offset, len } => Some((*offset, *len)),
            Self::Flush => None,
        }
    }
}

/// Everything that the core reacts to. Repeated and late events of connections are harmless.
#[derive(Clone, Debug)]
pub enum ClientInput {
    /// A user asks for something.
    Submit {
        /// Name of the request.
        op: OpId,
        /// What is asked for.
        request: Io,
    },
    /// A user wants zeroes that take space as other content does, so that later writes over them need none. In all
    /// else it is an [`Io::Zero`], except that a flush does not wait for it: it can take minutes.
    Allocate {
        /// Name of the request.
        op: OpId,
        /// First byte.
        offset: u64,
        /// Bytes, not zero.
        len: u64,
    },
    /// The connection that [`ClientEffect::Connect`] asked for was admitted by the node.
    LinkUp {
        /// The node.
        node: NodeId,
        /// Number of the connection.
        session: SessionId,
    },
    /// The connection failed or ended.
    LinkDown {
        /// The node.
        node: NodeId,
        /// Number of the connection.
        session: SessionId,
    },
    /// The node sent a message on this connection.
    Message {
        /// The node.
        node: NodeId,
        /// Number of the connection.
        session: SessionId,
        /// The message, checksums verified.
        message: DataMessage,
    },
    /// The answer to [`ClientEffect::RefreshMap`], or configurations from another source.
    Map {
        /// Newest configurations known there.
        configs: Vec<ChunkConfig>,
    },
    /// [`ClientEffect::RefreshMap`] has failed.
    MapFailed,
    /// [`ClientEffect::RefreshMap`] has failed because the zone has no such volume.
    NoVolume,
    /// The volume has this size now, and its chunks serve. Volumes never shrink: a smaller size is out of date.
    Grow {
        /// Its size and that of its chunks.
        geometry: Geometry,
    },
    /// Due at [`crate::VolumeCore::next_wake`]. An early tick is harmless.
    Tick,
}

/// What the shell must do.
#[derive(Debug)]
pub enum ClientEffect {
    /// Send the message on this connection; drop the message if the connection is gone.
    Send {
        /// The node.
        node: NodeId,
        /// Number of the connection.
        session: SessionId,
        /// The message.
        message: DataMessage,
    },
    /// Dial the node and send a hello with this session number. Answer with [`ClientInput::LinkUp`] or
    /// [`ClientInput::LinkDown`].
    Connect {
        /// The node.
        node: NodeId,
        /// Number of the connection.
        session: SessionId,
    },
    /// Close the connection; no [`ClientInput::LinkDown`] is needed for it.
    Disconnect {
        /// The node.
        node: NodeId,
        /// Number of the connection.
        session: SessionId,
    },
    /// The request has ended.
    Complete {
        /// Name of the request.
        op: OpId,
        /// Its outcome.
        result: Result<Content, OpError>,
    },
    /// Ask the control plane for the map. Answer exactly once: with [`ClientInput::Map`], [`ClientInput::MapFailed`] or
    /// [`ClientInput::NoVolume`].
    RefreshMap,
}

/// Effects in the order in which they were decided.
pub type ClientOutbox = Vec<ClientEffect>;

/// Why a request failed. A transient fault is a reason only under [`WaitPolicy::EioAfter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpError {
    /// The right to use the volume is gone for good: attach again.
    #[error("fenced: {0}")]
    Fenced(Fence),
    /// The request lies outside the volume or is empty.
    #[error("request refused: {0}")]
    Range(GeometryError),
    /// The request splits into more parts than are allowed. Callers split such requests.
    #[error("the request splits into more than {PARTS_PER_REQUEST_MAX} parts")]
    TooLarge,
    /// It was submitted although [`crate::VolumeCore::has_room`] was false.
    #[error("too many requests are in progress")]
    Full,
    /// The volume is attached for reading, or its user wants no writes.
    #[error("attached read-only: writes are refused")]
    ReadOnly,
    /// A node found the request malformed: a defect of this client.
    #[error("a node refused the request as malformed")]
    Refused,
    /// The range is damaged and could not be repaired in time.
    #[error("damaged: {0} of a chunk cannot be read")]
    Unreadable(BlockRange),
    /// The policy of the volume asks for an error after so long.
    #[error("no answer within the time that the volume's policy allows")]
    TimedOut,
}

/// Why an attachment is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Fence {
    /// Another attachment of the volume is newer, or it was detached.
    #[error("generation {current} of the volume is attached now, this is generation {ours}")]
    Generation {
        /// The newer generation.
        current: Generation,
        /// The generation of this attachment.
        ours: Generation,
    },
    /// Another process uses the same attachment.
    #[error("another process has taken over this attachment")]
    Session,
    /// A reader's volume is no more.
    #[error("the volume was deleted")]
    Deleted,
}
