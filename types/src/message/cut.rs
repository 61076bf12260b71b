//! Messages between a snapshot worker and the nodes (design.md section 14).
//!
//! | request | answered by |
//! |---|---|
//! | `Hold`, `Release`, `Narrow`, `Renew`, `End` | `Done` |
//! | `Describe` | `Described` |
//! | `List` | `Listed` |
//! | `Read` | `Content` |
//!
//! Any request may be `Refused` instead. A node passes a request for another node on to it, and the reply back.

use crate::blocks::{BlockData, BlockRange};
use crate::codec::{BufMut, CodecError, Reader, Wire};
use crate::config::ChunkConfig;
use crate::epoch::{Epoch, Lsn};
use crate::id::{ChunkId, ChunkIndex, NodeId, ReplicaId, RequestId, StoreId, VolumeId};
use crate::message::sealed::SealedBytes;
use alloc::vec::Vec;
use core::time::Duration;
use thiserror::Error;

/// Version in the hello of a snapshot worker. It has the client's role with a snapshot token; the other fields of that
/// role are ignored.
pub const CUT_PROTOCOL_VERSION: u16 = 9;
/// Longest hold: well below the second after which a replica counts as slow.
pub const HOLD_MAX: Duration = Duration::from_millis(320);
/// A node ends a cut that no request has named for this long.
pub const CUT_EXPIRES_AFTER: Duration = Duration::from_secs(60);
/// Most volumes of one cut.
pub const CUT_VOLUMES_MAX: usize = 256;
/// Most unanswered requests on a worker's connection.
pub const CUT_REQUESTS_MAX: usize = 32;
/// Most blocks of a relayed read. It shares a connection with mirrored writes, and when sealed it fits a frame's body.
pub const RELAYED_BLOCKS_MAX: u32 = 32;

/// Identifies one attempt at a cut. Random, and never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CutId(pub u128);

impl CutId {
    /// As the parent of a cut: it only reads the base of a clone, and leaves the marks of that volume alone.
    pub const UNMARKED: Self = Self(u128::MAX);
}

/// A request or its reply, which repeats all fields but the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutMessage {
    /// The node that serves the request.
    pub node: NodeId,
    /// The worker's connection at the node that relays. Set by that node.
    pub connection: u64,
    /// Number of the request.
    pub id: RequestId,
    /// The cut.
    pub cut: CutId,
    /// What is asked or answered.
    pub body: CutBody,
}

/// What a [`CutMessage`] asks or answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutBody {
    /// Opens a view of every replica of these volumes, and confirms no later write until `Release`.
    Hold {
        /// Each with the cut of its parent snapshot, if change marks since then are wanted.
        volumes: Vec<(VolumeId, Option<CutId>)>,
        /// The hold ends by itself after this time, at most [`HOLD_MAX`].
        millis: u32,
    },
    /// Ends the hold, and records for each view whether it was intact.
    Release,
    /// Asks for the node's replicas of a volume.
    Describe {
        /// The volume.
        volume: VolumeId,
        /// The first chunk of interest.
        from: ChunkIndex,
    },
    /// Says which blocks of some views will be read. Until then a view preserves all of them.
    Narrow {
        /// The volume.
        volume: VolumeId,
        /// What is needed of each chunk's view.
        views: Vec<(ChunkIndex, ViewNeed)>,
    },
    /// Asks which blocks a view preserves, and which of them are holes.
    List {
        /// The chunk.
        chunk: ChunkId,
        /// The first block of interest. In a layered chunk, the list ends with its lane.
        from: u32,
    },
    /// Reads blocks that a view preserves.
    Read {
        /// The chunk.
        chunk: ChunkId,
        /// At most [`crate::limit::IO_BLOCKS_MAX`] blocks.
        range: BlockRange,
    },
    /// Keeps the cut from expiring. Also answered for an unknown cut, so it can probe a relay.
    Renew,
    /// Ends the cut with its hold and its views. Change marks stay.
    End,
    /// Any of these on its way through a relay.
    SealedRequest {
        /// The whole message.
        bytes: SealedBytes,
    },

    /// The request was carried out.
    Done,
    /// Answer to `Describe`.
    Described {
        /// The node.
        node: NodeAtCut,
        /// Its replicas, by chunk.
        replicas: Vec<ReplicaAtCut>,
        /// Where to continue, unless these are the last.
        next: Option<ChunkIndex>,
    },
    /// Answer to `List`.
    Listed {
        /// Runs of blocks in order, each with whether it is a hole.
        runs: Vec<(BlockRange, bool)>,
        /// Where to continue, unless these are the last.
        next: Option<u32>,
    },
    /// Answer to `Read`.
    Content {
        /// The content at the cut.
        data: BlockData,
    },
    /// The request was not carried out.
    Refused {
        /// The reason.
        refusal: CutRefusal,
    },
    /// Any of these on its way through a relay.
    SealedReply {
        /// The whole message.
        bytes: SealedBytes,
    },
}

impl CutBody {
    /// Whether a worker sends it.
    #[must_use]
    pub const fn is_request(&self) -> bool {
        !matches!(
            self,
            Self::Done
                | Self::Described { .. }
                | Self::Listed { .. }
                | Self::Content { .. }
                | Self::Refused { .. }
                | Self::SealedReply { .. }
        )
    }
}

/// Which blocks of a view a worker will read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ViewNeed {
    /// None: the view is closed.
    Nothing,
    /// Those marked since the parent's cut, or all if the marks are gone.
    Changes {
        /// And these.
        also: Vec<BlockRange>,
    },
}

/// What a node knows of itself and its zone, when it is asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAtCut {
    /// Its working stores.
    pub stores: Vec<StoreId>,
    /// One of them has lost records, or was restored from an older state.
    pub has_lost_data: bool,
    /// The nodes of the zone, if the control plane has listed them to this process.
    pub peers: Vec<NodeId>,
}

/// A replica when its node is asked, and its view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaAtCut {
    /// The replica.
    pub replica: ReplicaId,
    /// The configuration that it has adopted by now.
    pub config: ChunkConfig,
    /// It is not known to have lost anything.
    pub is_sound: bool,
    /// Learners and suspect replicas have none.
    pub view: Option<ViewState>,
}

/// A replica when its view was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewState {
    /// The adopted epoch.
    pub epoch: Epoch,
    /// Whether it was in sync under that epoch, or else stale.
    pub is_in_sync: bool,
    /// Its last write.
    pub last: Lsn,
    /// Everything up to here was known to be committed.
    pub committed: Lsn,
    /// Blocks that may differ between replicas, in order.
    pub uncommitted: Vec<BlockRange>,
    /// Whether that list is complete.
    pub lists_all_uncommitted: bool,
    /// Until `Release`, it kept its epoch and term, and confirmed no later write.
    pub is_intact: bool,
    /// Whether any block is marked since the parent's cut; `None` without marks since then.
    pub has_changed: Option<bool>,
}

/// Why a node refuses a worker's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CutRefusal {
    /// The zone's feature level is too low.
    #[error("the zone's feature level does not allow snapshots")]
    Level,
    /// The request breaks a limit, repeats a cut, or reads what the view does not preserve.
    #[error("the request is malformed, or outside the view")]
    BadRequest,
    /// Too many cuts are open, or too many reads wait.
    #[error("too many snapshots are in progress on the node")]
    Busy,
    /// The relay has no connection to the node.
    #[error("the relaying node cannot reach it")]
    Unreachable,
    /// The view was closed, has expired, or ended with its replica or process.
    #[error("the view has ended")]
    NoView,
    /// Overwritten blocks could not be saved.
    #[error("the node has no scratch space left for overwritten blocks")]
    NoScratchSpace,
    /// Writes never wait for a view.
    #[error("blocks were overwritten faster than the node could save them")]
    Overrun,
    /// Blocks of the view could not be read.
    #[error("blocks are unreadable, or too many were trimmed at once to be saved")]
    Unreadable,
}

/// Implements [`Wire`] for enums: the variant's number, then its fields in the order listed.
macro_rules! wire_enum {
    ($($name:ident { $($number:literal $variant:ident { $($field:ident),* })* })*) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut impl BufMut) {
                match self {$(
                    Self::$variant { $($field),* } => {
                        out.put_u8($number);
                        $($field.put(out);)*
                    }
                )*}
            }
            fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
                match u8::get(from)? {
                    $($number => Ok(Self::$variant { $($field: Wire::get(from)?),* }),)*
                    other => Err(CodecError::Case(other)),
                }
            }
        }
    )*};
}
pub(super) use wire_enum;

wire_enum! {
    CutBody {
        0 Hold { volumes, millis }
        1 Release {}
        2 Describe { volume, from }
        3 Narrow { volume, views }
        4 List { chunk, from }
        5 Read { chunk, range }
        6 Renew {}
        7 End {}
        8 SealedRequest { bytes }
        64 Done {}
        65 Described { node, replicas, next }
        66 Listed { runs, next }
        67 Content { data }
        68 Refused { refusal }
        69 SealedReply { bytes }
    }
    ViewNeed {
        0 Nothing {}
        1 Changes { also }
    }
    CutRefusal {
        0 Level {}
        1 BadRequest {}
        2 Busy {}
        3 Unreachable {}
        4 NoView {}
        5 NoScratchSpace {}
        6 Overrun {}
        7 Unreadable {}
    }
}

crate::wire_struct! {
    CutId { 0 }
    CutMessage { node, connection, id, cut, body }
    NodeAtCut { stores, has_lost_data, peers }
    ReplicaAtCut { replica, config, is_sound, view }
    ViewState {
        epoch, is_in_sync, last, committed, uncommitted, lists_all_uncommitted, is_intact, has_changed,
    }
}

/// Only range and checksums: a frame carries the bytes after its body.
impl Wire for BlockData {
    fn put(&self, out: &mut impl BufMut) {
        self.range.put(out);
        self.sums.put(out);
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { range: Wire::get(from)?, sums: Wire::get(from)?, data: bytes::Bytes::new() })
    }
}
