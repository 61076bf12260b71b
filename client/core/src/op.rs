//! A request and its parts. Each part is sent in one frame.

use crate::content::Content;
use crate::refused::StoreSet;
use crate::unaligned::UnalignedWrite;
use crate::{OpError, OpId};
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::backoff::Backoff;
use ashlar_types::{BlockData, BlockRange, ChunkIndex, Epoch, NodeId, RequestId, SessionId, Time};

/// A request of a user.
#[derive(Debug)]
pub(crate) struct Op {
    /// Order of submission.
    pub(crate) number: u64,
    pub(crate) kind: OpKind,
    /// The mode of a zeroing; [`Zeroes::Holes`] for all other requests.
    pub(crate) zeroes: Zeroes,
    /// Parts that are not done.
    pub(crate) parts_left: u32,
    pub(crate) submitted: Time,
    pub(crate) failed: Option<OpError>,
    /// The request has already been completed to the user (it timed out). Its parts in flight still block overlapping
    /// writes.
    pub(crate) reported: bool,
}

/// How a zeroing stores whole blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zeroes {
    /// As holes: their space is freed.
    Holes,
    /// As allocated zeroes, like other data.
    Content,
}

/// The result collected so far. `skip` and `len` select the requested bytes from the blocks read.
#[derive(Debug)]
pub(crate) enum OpKind {
    Read {
        pieces: Vec<ReadPiece>,
        skip: usize,
        len: usize,
    },
    BlockStatus {
        /// Runs of blocks with data: block offset from the start of the request, and block count.
        runs: Vec<(u32, u32)>,
        skip: usize,
        len: usize,
    },
    /// A write or a zeroing. A long zeroing runs in steps; `held.rs` tracks its remainder.
    Write,
}

/// Part of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadPiece {
    /// Block offset from the start of the request.
    pub(crate) skipped_blocks: u32,
    /// The content; holes read as zero. Its range is relative to the chunk.
    pub(crate) data: BlockData,
}

impl Op {
    pub(crate) const fn writes(&self) -> bool {
        matches!(self.kind, OpKind::Write)
    }

    /// Whether a later flush waits for this request. A flush need not cover unacknowledged requests, and waits for them
    /// only because they are about to complete. Allocated zeroes can take minutes.
    pub(crate) const fn holds_flushes(&self) -> bool {
        self.writes() && matches!(self.zeroes, Zeroes::Holes)
    }

    /// The result, once all parts are done.
    pub(crate) fn outcome(self) -> Result<Content, OpError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        Ok(match self.kind {
            OpKind::Read { mut pieces, skip, len } => {
                pieces.sort_unstable_by_key(|piece| piece.skipped_blocks);
                Content::of_read(pieces, skip, len)
            }
            OpKind::BlockStatus { mut runs, skip, len } => {
                runs.sort_unstable();
                Content::of_block_status(&runs, skip, len)
            }
            OpKind::Write => Content::default(),
        })
    }
}

/// A piece of a request that one frame carries.
#[derive(Debug)]
pub(crate) struct RequestPart {
    pub(crate) op: OpId,
    pub(crate) chunk: ChunkIndex,
    pub(crate) range: BlockRange,
    pub(crate) skipped_blocks: u32,
    pub(crate) content: PartContent,
    pub(crate) state: PartState,
    pub(crate) backoff: Backoff,
    /// How many times the primary has reported the range as unreadable.
    pub(crate) unreadable: u8,
    /// The stores that last rejected it for lack of space, if any.
    pub(crate) refused_by: Option<StoreSet>,
}

#[derive(Debug)]
pub(crate) enum PartContent {
    Read,
    BlockStatus,
    Write(BlockData),
    /// The bytes to write, until the partially covered blocks have been read. It then becomes a [`Self::Write`].
    Unaligned(Box<UnalignedWrite>),
}

/// ```text
///            earlier write over                link up, room
///  Ordered ----------------------> Ready(node) -------------> InFlight --> (over)
///                                    ^  |                        |
///                                    |  | no configuration       | refused, link lost, other primary;
///                                    |  v                        | an unaligned write has read a block
///                                    | Unrouted                  v
///                                    +-------------------- Waiting / Ready
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartState {
    /// Waits for an overlapping earlier write.
    Ordered,
    /// Waits for the chunk's configuration, which is not known.
    Unrouted,
    /// Queued for the primary's node, under this ticket; also while it waits for space there (`refused.rs`).
    Ready { node: NodeId, ticket: u64 },
    /// Temporarily rejected: retried at this time.
    Waiting { until: Time },
    /// Sent with this many payload bytes, and not yet answered.
    InFlight {
        node: NodeId,
        session: SessionId,
        id: RequestId,
        epoch: Epoch,
        sent: Time,
        bytes: usize,
    },
}

impl RequestPart {
    pub(crate) const fn is_write(&self) -> bool {
        !matches!(self.content, PartContent::Read | PartContent::BlockStatus)
    }

    /// Payload size of its next send.
    pub(crate) fn content_bytes(&self) -> usize {
        match &self.content {
            PartContent::Write(data) => data.data.len(),
            PartContent::Read | PartContent::BlockStatus | PartContent::Unaligned(_) => 0,
        }
    }

    /// Whether it is still queued under this ticket.
    pub(crate) const fn is_queued(&self, ticket: u64) -> bool {
        matches!(self.state, PartState::Ready { ticket: own, .. } if own == ticket)
    }
}
