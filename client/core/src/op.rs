//! A request, and its parts: one part is what one frame carries.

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
    /// Of a zeroing; [`Zeroes::Holes`] for every other request.
    pub(crate) zeroes: Zeroes,
    /// Parts that are not done.
    pub(crate) parts_left: u32,
    pub(crate) submitted: Time,
    pub(crate) failed: Option<OpError>,
    /// The user has been answered already (the request timed out). Its parts in flight still hold back
    /// overlapping writes.
    pub(crate) reported: bool,
}

/// What a zeroing leaves in whole blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zeroes {
    /// Nothing: their space is given back.
    Holes,
    /// Zeroes that are stored as other content is.
    Content,
}

/// What is collected for the answer. `skip` and `len` are the bytes wanted of the blocks read.
#[derive(Debug)]
pub(crate) enum OpKind {
    Read {
        pieces: Vec<ReadPiece>,
        skip: usize,
        len: usize,
    },
    Survey {
        /// Runs of blocks with data: blocks from the start of the request, and how many.
        runs: Vec<(u32, u32)>,
        skip: usize,
        len: usize,
    },
    /// A write or a zeroing. A long zeroing runs in steps; `held.rs` has what it has not begun.
    Write,
}

/// Part of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadPiece {
    /// Blocks from the start of the request.
    pub(crate) skipped_blocks: u32,
    /// The content; holes read as zero. Its range is counted within the chunk.
    pub(crate) data: BlockData,
}

impl Op {
    pub(crate) const fn writes(&self) -> bool {
        matches!(self.kind, OpKind::Write)
    }

    /// Whether a flush behind it waits for it. A flush owes nothing to requests without an answer, and waits for them
    /// because they are about to have one. Zeroes that are stored can take minutes.
    pub(crate) const fn holds_flushes(&self) -> bool {
        self.writes() && matches!(self.zeroes, Zeroes::Holes)
    }

    /// The answer, once no part is left.
    pub(crate) fn outcome(self) -> Result<Content, OpError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        Ok(match self.kind {
            OpKind::Read { mut pieces, skip, len } => {
                pieces.sort_unstable_by_key(|piece| piece.skipped_blocks);
                Content::of_read(pieces, skip, len)
            }
            OpKind::Survey { mut runs, skip, len } => {
                runs.sort_unstable();
                Content::of_survey(&runs, skip, len)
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
    /// How often the primary has refused the range as unreadable.
    pub(crate) unreadable: u8,
    /// It has been refused for lack of space, last by these stores.
    pub(crate) refused_by: Option<StoreSet>,
}

#[derive(Debug)]
pub(crate) enum PartContent {
    Read,
    Survey,
    Write(BlockData),
    /// What is written of it, until the blocks that it cuts are read: then it is a [`Self::Write`].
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
    /// Refused for now: sent again at this time.
    Waiting { until: Time },
    /// Sent, with so many bytes of content, and not answered.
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
        !matches!(self.content, PartContent::Read | PartContent::Survey)
    }

    /// Bytes of content that it is sent with next.
    pub(crate) fn content_bytes(&self) -> usize {
        match &self.content {
            PartContent::Write(data) => data.data.len(),
            PartContent::Read | PartContent::Survey | PartContent::Unaligned(_) => 0,
        }
    }

    /// Whether it is still queued under this ticket.
    pub(crate) const fn is_queued(&self, ticket: u64) -> bool {
        matches!(self.state, PartState::Ready { ticket: own, .. } if own == ticket)
    }
}
