//! Messages on the TCP connections between clients and nodes and between nodes.
//!
//! | message | from | to | answered by |
//! |---|---|---|---|
//! | `Read`, `Write`, `FindConfig` | client | primary (or any replica) | `ReadDone`, `WriteDone`, `ConfigIs`, `Refused` |
//! | `BlockStatus` | client | primary | `BlockStatusReply`, `Refused` |
//! | `Inspect` | reader | replica in sync | `Inspected`, `Refused` |
//! | `Beat` | node | node | `BeatReply` |
//! | `Adopt` | primary | replica | nothing, or `PeerRefused` |
//! | `Collect` | primary of a new term | replica | `Collected`, `PeerRefused` |
//! | `Fetch` | primary of a new term | replica with the longest history | `Fetched` |
//! | `OpenTerm` | primary of a new term | replica | `MirrorAck` of the opening, `PeerRefused` |
//! | `OpenLearner` | primary | learner | `MirrorAck` of the base, `PeerRefused` |
//! | `Mirror` | primary | replica | `MirrorAck`, `PeerRefused` |
//! | `Committed` | primary | replica | nothing |
//! | `Confirm` | primary | secondary | `Confirmed`, `PeerRefused` |
//! | `Copy` | primary | learner | `CopyAck` |
//! | `Recall` | primary | in-sync secondary | `Recalled`, `PeerRefused` |
//! | `Compare` | primary | in-sync secondary | nothing, or `PeerRefused` |
//! | `Relay` | node without a stream to the control plane | node with one | nothing |
//! | `Relayed` | that node | the node that it relays for | nothing |
//!
//! A node sends every message for a peer, answers included, on the connection that it dialled
//! itself, so each direction between two nodes is one ordered stream. Heartbeats and their answers
//! have connections of their own ([`Lane`]).

use crate::blocks::{BlockData, BlockRange};
use crate::config::ChunkConfig;
use crate::epoch::{Epoch, Generation, Lsn, SessionId, StartNumber, Term};
use crate::id::{ChunkId, NodeId, RequestId, StoreId, VolumeId, ZoneId};
use crate::message::cluster::{ControlUp, Order};
use crate::time::Time;
use alloc::boxed::Box;
use alloc::vec::Vec;
use thiserror::Error;

#[doc(hidden)]
pub use crate::compat::Stamp;

/// Version of the frames that this build supports; raised when a message changes its format.
pub const DATA_PROTOCOL_VERSION: u16 = 6;

/// Version in the hello of a client that sends [`DataMessage::Inspect`]. It is otherwise identical to
/// [`DATA_PROTOCOL_VERSION`], which all other senders use, so that releases with and without that request interoperate.
/// A release without it rejects such a client with a version error.
pub const INSPECT_PROTOCOL_VERSION: u16 = 7;

/// Version in the hello of a node that sends its [`crate::InstallationId`] right after it: 16 bytes, zero if it has none
/// yet. It is otherwise identical to [`DATA_PROTOCOL_VERSION`].
pub const INSTALLATION_PROTOCOL_VERSION: u16 = 8;

/// Which of a node's two networks a connection runs over (design.md section 2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Network {
    /// Client I/O, mirroring, control traffic.
    Primary,
    /// Heartbeats, and mirroring between two nodes whose primary network is down. Never client I/O.
    Replication,
}

impl Network {
    /// The other one.
    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Primary => Self::Replication,
            Self::Replication => Self::Primary,
        }
    }
}

/// What a connection between two nodes carries. Each lane has its own connections, so that a
/// heartbeat never waits behind data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Everything except heartbeats.
    Data,
    /// Heartbeats and their answers only.
    Beats,
}

/// First frame from the side that dialled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// [`DATA_PROTOCOL_VERSION`], [`INSPECT_PROTOCOL_VERSION`] of a client, or [`INSTALLATION_PROTOCOL_VERSION`] of a
    /// node.
    pub version: u16,
    /// The zone that the dialling side expects.
    pub zone: ZoneId,
    /// The kind of the dialling side.
    pub role: HelloRole,
}

/// What dials a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloRole {
    /// A client of a volume, attached or read-only.
    Client {
        /// The volume.
        volume: VolumeId,
        /// Generation of its attachment; [`Generation::READER`] for a read-only client.
        generation: Generation,
        /// Number of this connection within the attachment.
        session: SessionId,
        /// Signed proof of the right to use the volume (`proto/src/token.rs`).
        token: Vec<u8>,
    },
    /// Another node of the zone.
    Node {
        /// The dialling node.
        node: NodeId,
        /// Its stores.
        stores: Vec<StoreId>,
        /// Start number of its process.
        start: StartNumber,
        /// The network it dialled over.
        network: Network,
        /// What the connection carries.
        lane: Lane,
    },
}

/// First frame from the side that accepted the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloReply {
    /// The connection is accepted.
    Welcome {
        /// Version of the accepting side.
        version: u16,
        /// The accepting node.
        node: NodeId,
        /// Its stores.
        stores: Vec<StoreId>,
        /// Start number of its process.
        start: StartNumber,
    },
    /// The connection is refused, and closed after this frame.
    Refused(HelloRefusal),
}

/// Why a hello is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HelloRefusal {
    /// The dialling side speaks another version.
    #[error("unsupported protocol version {theirs}; this node supports version {ours}")]
    Version {
        /// Version of the accepting side.
        ours: u16,
        /// Version of the dialling side.
        theirs: u16,
    },
    /// The dialling side expects another zone.
    #[error("this node belongs to another zone")]
    Zone,
    /// A client dialled the replication network, which carries no client I/O.
    #[error("clients are served on the primary network only")]
    Network,
    /// Too many connections are open.
    #[error("too many connections; try again later")]
    Full,
    /// The client's token is not accepted.
    #[error("the attachment's token was rejected: {0}")]
    Token(TokenRefusal),
}

/// Why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TokenRefusal {
    /// There is none.
    #[error("it is missing; attach the volume")]
    Missing,
    /// Its bytes cannot be parsed.
    #[error("it is malformed; attach the volume again")]
    Malformed,
    /// Written by a newer release.
    #[error("its version is newer than this node supports; upgrade the node")]
    Version,
    /// It has no valid signature of this zone.
    #[error("it is not signed by this zone; attach the volume in this zone")]
    Signature,
    /// It names another volume or attachment than the hello.
    #[error("it is for another volume or attachment than the one requested")]
    OtherAttachment,
    /// It has expired, and this node has not seen the attachment before.
    #[error("it has expired, and this node has not seen the attachment before; request a new one")]
    Expired,
    /// The node has accepted a later attachment of the volume.
    #[error("it was superseded by a later attachment; attach the volume again to use it here")]
    Superseded,
    /// The node has not received the zone's public key yet.
    #[error("this node has not received the zone's public key yet; try again later")]
    NoKey,
}

/// The configuration and attachment that a client's request is valid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestFence {
    /// Chunk that the request touches.
    pub chunk: ChunkId,
    /// Epoch of the configuration that the client knows.
    pub epoch: Epoch,
    /// Generation of the client's attachment; [`Generation::READER`] for a read-only client.
    pub generation: Generation,
    /// Number of the client's connection.
    pub session: SessionId,
}

/// All messages of a data connection after the hellos.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataMessage {
    /// A client reads the committed content of a range.
    Read {
        /// Number of the request.
        id: RequestId,
        /// Checked by the primary before it serves the request.
        stamp: RequestFence,
        /// What to read.
        range: BlockRange,
    },
    /// A client writes a range; holes trim or zero their blocks.
    Write {
        /// Number of the request.
        id: RequestId,
        /// Checked by the primary before it serves the request.
        stamp: RequestFence,
        /// The content.
        data: BlockData,
    },
    /// A client asks for the newest configuration that this node knows.
    FindConfig {
        /// Number of the request.
        id: RequestId,
        /// The chunk.
        chunk: ChunkId,
    },
    /// The committed content.
    ReadDone {
        /// Number of the request.
        id: RequestId,
        /// The content of the whole range.
        data: BlockData,
    },
    /// A client asks which blocks have data, which costs much less than reading them.
    BlockStatus {
        /// Number of the request.
        id: RequestId,
        /// Checked by the primary before it serves the request.
        stamp: RequestFence,
        /// At most [`crate::limit::BLOCK_STATUS_BLOCKS_MAX`] blocks.
        range: BlockRange,
    },
    /// Which blocks had data when the request was served.
    BlockStatusReply {
        /// Number of the request.
        id: RequestId,
        /// The range asked for.
        range: BlockRange,
        /// The runs of blocks with data, in order; all other blocks are holes.
        written: Vec<BlockRange>,
    },
    /// A reader asks a replica, primary or not, for its own content, to compare it with that of the
    /// others.
    Inspect {
        /// Number of the request.
        id: RequestId,
        /// The epoch must be the one that the replica has adopted.
        stamp: RequestFence,
        /// At most [`crate::limit::INSPECT_BLOCKS_MAX`] blocks.
        range: BlockRange,
    },
    /// The replica's content. All of it is committed, so replicas at the same position have identical content.
    Inspected {
        /// Number of the request.
        id: RequestId,
        /// Position of the replica's last write.
        at: Lsn,
        /// The content of the whole range.
        data: BlockData,
    },
    /// The write is on stable media at every in-sync replica, and these are at least `copies_min`.
    WriteDone {
        /// Number of the request.
        id: RequestId,
    },
    /// The newest configuration that this node knows.
    ConfigIs {
        /// Number of the request.
        id: RequestId,
        /// The configuration.
        config: Box<ChunkConfig>,
    },
    /// The request was not served.
    Refused {
        /// Number of the request.
        id: RequestId,
        /// The reason.
        refusal: Refusal,
    },

    /// Numbered heartbeat, sent over each network every 150 ms; asks for a read lease (design.md
    /// 4.4).
    Beat {
        /// Counts up in the process that sends it.
        number: u64,
        /// Chunks that the receiver excluded from the lease, with the epochs that the sender has
        /// adopted since.
        adopted: Vec<(ChunkId, Epoch)>,
        /// Stores of the sender that are short of space: primaries hold back writes that need new
        /// space there (design.md section 8).
        short_of_space: Vec<StoreId>,
        /// The sender's stream to the control plane is open, so it can relay messages.
        has_control: bool,
        /// For how long, in milliseconds, the sender's data core has made no progress. Heartbeats
        /// have a thread of their own and do not show it.
        behind_millis: u32,
    },
    /// Answer to a heartbeat, with its number. Nothing else renews a lease.
    BeatReply {
        /// The number of the beat.
        number: u64,
        /// Start number of the process that grants the lease.
        start: StartNumber,
        /// The granter's clock, to detect one that runs faster than leases allow for.
        clock: Time,
        /// Whether the lease is renewed, counted from the receipt of the heartbeat.
        granted: bool,
        /// Chunks that the lease does not cover: another replica is primary under these epochs.
        except: Vec<(ChunkId, Epoch)>,
    },
    /// A committed configuration that the sender has adopted. Sent by the primary, or by the previous primary, which
    /// thereby gives up its read leases on the chunk.
    Adopt {
        /// The configuration.
        config: Box<ChunkConfig>,
    },
    /// A primary that opens a term asks for the replica's history. The replica adopts the
    /// configuration and refuses lower terms from then on.
    Collect {
        /// The configuration that the term runs under.
        config: Box<ChunkConfig>,
        /// The new term.
        term: Term,
    },
    /// Answer to [`Self::Collect`].
    Collected {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch of the `Collect` that this answers.
        epoch: Epoch,
        /// Term of the `Collect` that this answers.
        term: Term,
        /// The replica's history.
        history: History,
    },
    /// A primary that takes over reads a range that it lacks from the replica with the longest
    /// history.
    Fetch {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch of the primary.
        epoch: Epoch,
        /// The new term.
        term: Term,
        /// At most [`crate::limit::IO_BLOCKS_MAX`] blocks.
        range: BlockRange,
    },
    /// The replica's content of the range, committed or not.
    Fetched {
        /// The chunk.
        chunk: ChunkId,
        /// Term of the `Fetch` that this answers.
        term: Term,
        /// The content.
        data: BlockData,
    },
    /// Opens a term at a replica.
    OpenTerm {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch that the term is opened under.
        epoch: Epoch,
        /// The new term.
        term: Term,
        /// Every replica must have all writes up to here.
        base: Lsn,
        /// All ranges that may differ between replicas; the primary overwrites them first.
        overwrite: Vec<BlockRange>,
    },
    /// Starts to fill a learner: it then receives all writes after `base`, and a copy of every
    /// block.
    OpenLearner {
        /// The configuration that names the learner.
        config: Box<ChunkConfig>,
        /// Everything up to here is committed.
        base: Lsn,
        /// The learner process being filled; another process answers with its own start number.
        learner_start: StartNumber,
    },
    /// One write of the chunk, in order.
    Mirror {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch that the primary writes under.
        epoch: Epoch,
        /// Position of the write.
        lsn: Lsn,
        /// Everything up to here is committed.
        committed: Lsn,
        /// The content.
        data: BlockData,
    },
    /// All writes of the term up to `lsn` are on stable media at the sender, without a gap.
    MirrorAck {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch that the sender has adopted.
        epoch: Epoch,
        /// End of the contiguous durable prefix.
        lsn: Lsn,
        /// Start number of the sender's process.
        start: StartNumber,
        /// Base of the fill whose stream the sender has received; `None` outside of a fill.
        fill: Option<Lsn>,
    },
    /// Everything up to `lsn` is committed.
    Committed {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch that the primary writes under.
        epoch: Epoch,
        /// The committed position.
        lsn: Lsn,
    },
    /// A primary without a read lease asks whether it is still the primary (design.md 4.4).
    Confirm {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch of the primary.
        epoch: Epoch,
        /// Term of the primary.
        term: Term,
        /// Number of the question; one question covers all waiting reads.
        round: u64,
    },
    /// The sender knew of no later epoch or term when it answered.
    Confirmed {
        /// The chunk.
        chunk: ChunkId,
        /// Term of the question.
        term: Term,
        /// Number of the question.
        round: u64,
    },
    /// Blocks for a learner. They contain only writes that are committed or that the learner has acknowledged.
    Copy {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch of the primary.
        epoch: Epoch,
        /// Position at which the blocks were read; later writes at the learner take precedence.
        read_at: Lsn,
        /// The learner process that this copy is for; any other ignores it.
        learner_start: StartNumber,
        /// Number of the copy within this fill. Its highest 18 bits tell a busy learner how late it may answer.
        number: u64,
        /// The content, holes included.
        data: BlockData,
    },
    /// The copy with this number is on stable media.
    CopyAck {
        /// The chunk.
        chunk: ChunkId,
        /// Term of the fill.
        term: Term,
        /// The learner's process.
        learner_start: StartNumber,
        /// Number of the copy.
        number: u64,
    },
    /// A primary that cannot read a block asks a secondary for its content at `at` or later. It
    /// holds back writes to the block meanwhile.
    Recall {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch of the primary.
        epoch: Epoch,
        /// A committed position, not below the last write to the block.
        at: Lsn,
        /// The blocks.
        range: BlockRange,
    },
    /// The content at that position.
    Recalled {
        /// The chunk.
        chunk: ChunkId,
        /// Position in the request.
        at: Lsn,
        /// The content.
        data: BlockData,
    },
    /// Digest of a range at the primary. A secondary whose content differs at that position reports
    /// its range as damaged.
    Compare {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch of the primary.
        epoch: Epoch,
        /// End of the primary's prefix.
        at: Lsn,
        /// The blocks.
        range: BlockRange,
        /// Computed from the checksums of the blocks.
        digest: u64,
    },
    /// A message for the control plane, from a node whose stream is down to a peer whose stream is
    /// open.
    Relay {
        /// One of the sender's stores.
        store: StoreId,
        /// The message.
        message: Box<ControlUp>,
    },
    /// A message of the control plane, passed on by a peer.
    Relayed {
        /// With the term of the leader that sent it.
        order: Box<Order>,
    },
    /// The sender cannot follow the primary's last message about the chunk.
    PeerRefused {
        /// The chunk.
        chunk: ChunkId,
        /// The reason.
        refusal: PeerRefusal,
    },
}

/// What one replica knows of a chunk's writes; all of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// End of the contiguous prefix.
    pub last: Lsn,
    /// Everything up to here is known to be committed.
    pub committed: Lsn,
    /// Writes not known to be committed, in order, and ranges that the opening of a term listed and
    /// that are not overwritten yet (these carry the position of the opening). For a learner, first
    /// the ranges that earlier fills left different, at position zero.
    pub uncommitted: Vec<Uncommitted>,
}

impl History {
    /// First entry of a learner that has recorded every fill since it was in sync. No other entry
    /// is empty.
    pub const KNOWS_FILLS: Uncommitted =
        Uncommitted { lsn: Lsn::ZERO, range: BlockRange::new(0, 0) };

    /// Whether the learner has everything up to `last`, even if a primary other than the requester has begun to fill
    /// it.
    #[must_use]
    pub fn knows_fills(&self) -> bool {
        self.uncommitted.first() == Some(&Self::KNOWS_FILLS)
    }
}

/// A range whose content may differ between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uncommitted {
    /// Position of the write.
    pub lsn: Lsn,
    /// Its blocks.
    pub range: BlockRange,
}

/// Why a client's request was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The client's epoch is not the current one; here is the current configuration.
    #[error("the chunk's configuration has changed")]
    WrongEpoch(Box<ChunkConfig>),
    /// This node is not the primary; here is the newest configuration it knows.
    #[error("this node is not the primary of the chunk")]
    NotPrimary(Box<ChunkConfig>),
    /// Another attachment may write now: final for this client.
    #[error(
        "the volume is now attached elsewhere (generation {current}); this attachment has ended"
    )]
    WrongGeneration {
        /// The generation that is attached.
        current: Generation,
    },
    /// A newer connection of the same attachment has taken over: final for this connection.
    #[error("superseded by a newer session of this attachment")]
    SessionEnded,
    /// The node holds no replica of the chunk.
    #[error("this node holds no replica of the chunk")]
    UnknownChunk,
    /// The primary cannot serve yet; try again later.
    #[error("the chunk is not ready: {0}")]
    NotReady(NotReady),
    /// The request breaks a limit or lies outside the chunk: final for this request.
    #[error("the request is malformed: outside the chunk, too large, or too many in flight")]
    BadRequest,
    /// No reachable replica has the range intact: it cannot be read, or fails its checksum. In reply to an `Inspect`,
    /// this refers only to the replica asked.
    #[error("{0} cannot be read: it is damaged in every reachable replica")]
    Unreadable(BlockRange),
}

/// Why a chunk cannot serve yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotReady {
    /// Not all replicas of the new term have answered.
    #[error("the primary is taking over")]
    OpeningTerm,
    /// The queue of waiting requests is full, or a write needs space in a full store.
    #[error("too many requests are waiting for this chunk")]
    QueueFull,
    /// The replica has writes that it does not know to be committed. Only in answer to an `Inspect`.
    #[error("some of its writes are not known to be committed")]
    Uncommitted,
}

/// Why a replica refuses a message of its primary.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PeerRefusal {
    /// The replica has adopted a later epoch, with this configuration.
    #[error("this replica has adopted a later epoch")]
    LowerEpoch(Box<ChunkConfig>),
    /// The replica follows a later term.
    #[error("this replica follows the later term {0}")]
    LowerTerm(Term),
    /// The replica has not adopted the epoch of the message yet.
    #[error("the message is from a later epoch than {0}, which this replica has adopted")]
    NotAdopted(Epoch),
    /// Writes are missing between the replica's prefix and the message.
    #[error("writes after {0} are missing on this replica")]
    Gap(Lsn),
    /// The process being filled has been replaced.
    #[error("the learner process has restarted; its start number is now {0}")]
    OtherStart(StartNumber),
    /// The node does not hold this replica, or no longer does.
    #[error("this node does not hold the replica")]
    NotHeld,
    /// The range cannot be read, or its content differs from the primary's.
    #[error("{0} is damaged on this replica")]
    Damaged(BlockRange),
}

impl DataMessage {
    /// Bytes of content that the message carries. Holes have none.
    #[must_use]
    pub fn content_bytes(&self) -> usize {
        match self {
            Self::Write { data, .. }
            | Self::ReadDone { data, .. }
            | Self::Inspected { data, .. }
            | Self::Fetched { data, .. }
            | Self::Mirror { data, .. }
            | Self::Copy { data, .. }
            | Self::Recalled { data, .. } => data.data.len(),
            _without_content => 0,
        }
    }

    /// The chunk that a message between nodes is about; `None` for heartbeats, relays and client
    /// messages.
    #[must_use]
    pub fn peer_chunk(&self) -> Option<ChunkId> {
        match self {
            Self::Adopt { config }
            | Self::Collect { config, .. }
            | Self::OpenLearner { config, .. } => Some(config.chunk),
            Self::Collected { chunk, .. }
            | Self::Fetch { chunk, .. }
            | Self::Fetched { chunk, .. }
            | Self::OpenTerm { chunk, .. }
            | Self::Mirror { chunk, .. }
            | Self::MirrorAck { chunk, .. }
            | Self::Committed { chunk, .. }
            | Self::Confirm { chunk, .. }
            | Self::Confirmed { chunk, .. }
            | Self::Copy { chunk, .. }
            | Self::CopyAck { chunk, .. }
            | Self::Recall { chunk, .. }
            | Self::Recalled { chunk, .. }
            | Self::Compare { chunk, .. }
            | Self::PeerRefused { chunk, .. } => Some(*chunk),
            Self::Read { .. }
            | Self::BlockStatus { .. }
            | Self::BlockStatusReply { .. }
            | Self::Inspect { .. }
            | Self::Inspected { .. }
            | Self::Write { .. }
            | Self::FindConfig { .. }
            | Self::ReadDone { .. }
            | Self::WriteDone { .. }
            | Self::ConfigIs { .. }
            | Self::Refused { .. }
            | Self::Beat { .. }
            | Self::BeatReply { .. }
            | Self::Relay { .. }
            | Self::Relayed { .. } => None,
        }
    }
}
