//! Inputs of the data core.

use crate::beats::BeatNews;
use crate::outbox::{ConnectionId, Endpoint, ReadTicket};
use crate::peers::PeerProcess;
use crate::record::JournalSeq;
use ashlar_types::message::cluster::Order;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{BlockData, NodeId, StoreId, VolumeId};

/// Everything that the data core reacts to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeInput {
    /// Time passes; every 50 ms or so. More often is harmless.
    Tick,
    /// A frame arrived. A peer's network is the one that it came over.
    Frame {
        /// The sender.
        from: Endpoint,
        /// The message.
        message: DataMessage,
    },
    /// All frames that had arrived are handled: questions that serve several of them are sent now.
    BatchEnd,
    /// A connection that this node dialled is established, and hellos are exchanged.
    LinkUp {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The process at the other end.
        process: PeerProcess,
    },
    /// A dialled connection broke or could not be made.
    LinkDown {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The connection was refused: no process listens there.
        refused: bool,
    },
    /// A client's connection ended.
    ClientGone {
        /// Which.
        connection: ConnectionId,
        /// The only volume that was asked for over it.
        volume: VolumeId,
    },
    /// All records of a store up to this one are on stable media.
    Durable {
        /// The store.
        store: StoreId,
        /// The last of them.
        seq: JournalSeq,
    },
    /// A store has failed. Records that were not durable may or may not be on its disk.
    StoreFailed {
        /// The store.
        store: StoreId,
    },
    /// The store has answered a read. The content is `None` if the range cannot be read.
    BlocksRead {
        /// The read.
        ticket: ReadTicket,
        /// Content of the whole range.
        content: Option<BlockData>,
    },
    /// A message of the beat core.
    Beats(BeatNews),
    /// A stream to the control plane was opened: the node reports all its replicas.
    ControlUp,
    /// The stream has ended.
    ControlLost,
    /// A message of the control plane.
    Control(Order),
    /// Room in a store.
    Space {
        /// The store.
        store: StoreId,
        /// What it can hold, in bytes.
        capacity_bytes: u64,
        /// What is taken, in bytes.
        used_bytes: u64,
    },
}
